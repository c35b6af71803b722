//! A connection to a broker that sends one typed request at a time.

use super::error::ClientError;
use super::login::{SharedLogin, authenticate};
use super::versions::BrokerVersions;
use ringlog_admin::{Operation, Reply, Request, SupportedApi, api};
use ringlog_base::limits::FRAME_BYTES_MAX;
use ringlog_io::{CheckedTls, FrameReader, FrameWriter, NetError, World};
use ringlog_security::sasl::ClientLogin;
use ringlog_wire::generated::{ApiVersionsRequest, ApiVersionsResponse};
use ringlog_wire::{Decode, Encode, Str};
use std::rc::Rc;
use std::time::Duration;

/// The error code for an unsupported version of ApiVersions.
const UNSUPPORTED_VERSION: i16 = 35;

/// Settings for new connections.
#[derive(Clone)]
pub struct ConnectOptions {
    pub client_id: Str,
    /// Time limit for connecting, and for each response.
    pub timeout: Duration,
    /// A lower time limit for connecting and for the first response, which a broker that runs gives at once.
    pub greeting_max: Duration,
    /// `None` for connections that aren't encrypted.
    tls: Option<CheckedTls>,
    /// `None` for clients that don't authenticate by SASL.
    login: Option<SharedLogin>,
}

impl ConnectOptions {
    #[must_use]
    pub fn new(
        client_id: &str,
        timeout: Duration,
        tls: Option<CheckedTls>,
        login: Option<ClientLogin>,
    ) -> Self {
        ConnectOptions {
            client_id: client_id.into(),
            timeout,
            greeting_max: Duration::MAX,
            tls,
            login: login.map(SharedLogin::new),
        }
    }
}

/// A connection to one broker.
pub struct BrokerConnection {
    world: World,
    reader: Box<dyn FrameReader>,
    writer: Box<dyn FrameWriter>,
    versions: Rc<BrokerVersions>,
    broker: String,
    options: ConnectOptions,
    correlation_id: i32,
    /// Whether a response is missing, so that the next response may belong to an earlier request.
    is_lost: bool,
    greeting_time: Duration,
}

/// The parts of a connection, for code that sends and receives by itself.
pub struct ConnectionParts {
    pub reader: Box<dyn FrameReader>,
    pub writer: Box<dyn FrameWriter>,
    pub versions: Rc<BrokerVersions>,
}

impl BrokerConnection {
    /// Connects to HOST:PORT, requests the broker's API versions, and authenticates.
    ///
    /// # Errors
    /// The address can't be reached, there is no Kafka broker, or one side doesn't accept the other.
    pub async fn open(world: &World, broker: &str, options: &ConnectOptions) -> Result<Self, ClientError> {
        Self::open_within(world, broker, options, options.timeout.min(options.greeting_max)).await
    }

    /// Like `open`, with another time limit for connecting and for the first response. A broker that runs gives that
    /// response at once.
    ///
    /// # Errors
    /// As for `open`.
    pub async fn open_within(
        world: &World,
        broker: &str,
        options: &ConnectOptions,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let (begun, impatient) = (world.mono(), ConnectOptions { timeout, ..options.clone() });
        let stream =
            world.connect_to_broker(broker, options.tls.as_ref(), timeout).await.map_err(|error| {
                let why = if let NetError::Unreachable(why) = error { why } else { error.to_string() };
                ClientError::Unreachable { broker: broker.to_owned(), why }
            })?;
        let (reader, writer) = stream.split();
        let versions = Rc::default();
        let mut connection = BrokerConnection {
            world: world.clone(),
            reader,
            writer,
            versions,
            broker: broker.to_owned(),
            options: impatient,
            correlation_id: 0,
            is_lost: false,
            greeting_time: Duration::ZERO,
        };
        connection.versions = Rc::new(connection.request_versions().await?);
        connection.options.timeout = options.timeout;
        connection.greeting_time = world.mono().saturating_sub(begun);
        if let Some(login) = &options.login {
            authenticate(&mut connection, login).await?;
        }
        Ok(connection)
    }

    /// A broker that doesn't support this version of ApiVersions responds in version 0 with an error. The request is
    /// then repeated in version 0.
    async fn request_versions(&mut self) -> Result<BrokerVersions, ClientError> {
        let request = ApiVersionsRequest {
            client_software_name: Str::from_static("ringlog"),
            client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
            ..ApiVersionsRequest::default()
        };
        let what = api::API_VERSIONS;
        let frame = self.exchange(what, what.max, &request).await?;
        let first: Result<ApiVersionsResponse, _> = what.decode(what.max, frame.clone());
        if let Ok(answer) = first.as_ref().map_err(drop)
            && answer.error_code != UNSUPPORTED_VERSION
        {
            return self.read_versions(answer);
        }
        let frame = self.exchange(what, 0, &ApiVersionsRequest::default()).await?;
        let second: Result<ApiVersionsResponse, _> = what.decode(0, frame);
        let answer = second.map_err(|_| self.malformed(what))?;
        self.read_versions(&answer)
    }

    fn read_versions(&self, answer: &ApiVersionsResponse) -> Result<BrokerVersions, ClientError> {
        match answer.error_code {
            0 => Ok(BrokerVersions::new(answer)),
            code => Err(self.refused(api::API_VERSIONS, "this client", code, None)),
        }
    }

    #[must_use]
    pub fn broker(&self) -> &str {
        &self.broker
    }

    pub(super) fn world(&self) -> &World {
        &self.world
    }

    /// How long it took to connect and to get the first response.
    #[must_use]
    pub fn greeting_time(&self) -> Duration {
        self.greeting_time
    }

    /// The API versions that the broker supports.
    #[must_use]
    pub fn versions(&self) -> &Rc<BrokerVersions> {
        &self.versions
    }

    /// Sends a request in the newest version that both sides support, and waits for the response.
    ///
    /// # Errors
    /// There is no common version, no response, or a malformed one.
    pub async fn call<A: Decode>(
        &mut self,
        what: SupportedApi,
        request: &dyn Encode,
    ) -> Result<A, ClientError> {
        let version = self.versions.pick(what, &self.broker)?;
        let frame = self.exchange(what, version, request).await?;
        what.decode(version, frame).map_err(|_| self.malformed(what))
    }

    /// Sends the request of an operation to this broker, whatever its recipient is, and reads the response.
    ///
    /// # Errors
    /// As for `call`, or the broker refuses the request.
    pub async fn run<T>(&mut self, operation: &Operation<T>) -> Result<T, ClientError> {
        Ok(operation.read(&self.ask(&operation.request).await?)?)
    }

    /// Like `run`, but leaves the response unread.
    ///
    /// # Errors
    /// There is no common version, or no response.
    pub async fn ask(&mut self, request: &Request) -> Result<Reply, ClientError> {
        let version = self.versions.pick(request.api, &self.broker)?;
        let frame = self.exchange(request.api, version, &*request.body).await?;
        Ok(Reply::new(request.api, version, frame, self.broker.clone()))
    }

    /// Sends a few small requests without waiting for each response, so that they take one round trip together.
    ///
    /// # Errors
    /// As for `ask`.
    pub async fn ask_all(&mut self, requests: &[&Request]) -> Result<Vec<Reply>, ClientError> {
        let mut replies = Vec::with_capacity(requests.len());
        for request in requests {
            self.send_request(request.api, &*request.body).await?;
        }
        for request in requests {
            let version = self.versions.pick(request.api, &self.broker)?;
            replies.push(Reply::new(
                request.api,
                version,
                self.receive(request.api).await?,
                self.broker.clone(),
            ));
        }
        Ok(replies)
    }

    /// Sends a request without waiting for the response, which `receive_response` returns.
    ///
    /// # Errors
    /// There is no common version, or the connection is closed.
    pub async fn send_request(
        &mut self,
        what: SupportedApi,
        request: &dyn Encode,
    ) -> Result<(), ClientError> {
        let version = self.versions.pick(what, &self.broker)?;
        self.send(what, version, request).await
    }

    /// Waits for the response to the oldest request sent with `send_request`.
    ///
    /// # Errors
    /// There is no response, or a malformed one.
    pub async fn receive_response<A: Decode>(&mut self, what: SupportedApi) -> Result<A, ClientError> {
        let version = self.versions.pick(what, &self.broker)?;
        let frame = self.receive(what).await?;
        what.decode(version, frame).map_err(|_| self.malformed(what))
    }

    /// Sends an encoded request and waits for the frame of its response.
    ///
    /// # Errors
    /// There is no response.
    pub async fn exchange_frame(
        &mut self,
        what: SupportedApi,
        pieces: &mut Vec<bytes::Bytes>,
    ) -> Result<bytes::Bytes, ClientError> {
        let lost = |why: NetError| ClientError::Lost { broker: self.broker.clone(), api: what.name, why };
        self.writer.send(pieces).await.map_err(lost)?;
        self.receive(what).await
    }

    async fn exchange(
        &mut self,
        what: SupportedApi,
        version: i16,
        request: &dyn Encode,
    ) -> Result<bytes::Bytes, ClientError> {
        self.send(what, version, request).await?;
        self.receive(what).await
    }

    async fn send(
        &mut self,
        what: SupportedApi,
        version: i16,
        request: &dyn Encode,
    ) -> Result<(), ClientError> {
        self.correlation_id += 1;
        let frame = what.frame(version, self.correlation_id, &self.options.client_id, request);
        let mut frame = frame.map_err(|_| self.malformed(what))?;
        let lost = |why: NetError| ClientError::Lost { broker: self.broker.clone(), api: what.name, why };
        self.writer.send(&mut frame).await.map_err(lost)
    }

    async fn receive(&mut self, what: SupportedApi) -> Result<bytes::Bytes, ClientError> {
        let frame = self.reader.next(FRAME_BYTES_MAX, self.options.timeout).await;
        self.is_lost |= frame.is_err();
        frame.map_err(|why| ClientError::Lost { broker: self.broker.clone(), api: what.name, why })
    }

    /// Whether a response has failed to arrive, which makes the connection unusable for further requests.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    fn malformed(&self, what: SupportedApi) -> ClientError {
        ClientError::Malformed { broker: self.broker.clone(), api: what.name }
    }

    /// Builds the `ClientError` for a response that contains an error code.
    #[must_use]
    pub fn refused(
        &self,
        what: SupportedApi,
        subject: &str,
        code: i16,
        message: Option<&str>,
    ) -> ClientError {
        ClientError::Refused {
            broker: self.broker.clone(),
            api: what.name,
            subject: subject.to_owned(),
            code,
            message: message.map(str::to_owned),
        }
    }

    pub fn close(&mut self) {
        self.writer.close();
    }

    /// Splits the connection into its parts, so that the caller can send and receive by itself.
    #[must_use]
    pub fn into_parts(self) -> ConnectionParts {
        ConnectionParts { reader: self.reader, writer: self.writer, versions: self.versions }
    }
}
