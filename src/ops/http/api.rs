//! A listener for programs. A connection serves many requests, and every request has a user.

use super::connections::OpenConnections;
use super::login::{Credentials, LOGINS_MAX, LoginError, LoginRunner, Logins, User};
use super::sender::{Door, LocalPeers, Sender};
use super::server::{
    HEAD_BYTES_MAX, HEAD_TIMEOUT, Listener, accept, begins_with_tls, bind, encrypt, next_data,
};
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use ringlog_base::memory::{Holder, Lease, Pool, Share, poll_for_memory};
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Time limit from the end of a response to the end of the next request's head.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit for a request's body, with the wait for its memory.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a request checks whether the service has started, and the pause in between.
const START_POLLS_MAX: u32 = 1000;
const START_PAUSE: Duration = Duration::from_millis(10);

/// A body of up to this size needs no reservation. The number of connections limits that memory.
pub const UNCOUNTED_BYTES_MAX: usize = 16 << 10;

/// A request's body is parsed, and parts of it are copied, so it counts this many times.
const BODY_COPIES: usize = 3;

pub struct ApiRequest {
    /// GET, POST, PUT or DELETE. HEAD arrives as GET.
    pub method: Method,
    /// The path and the query, still percent-encoded.
    pub target: String,
    pub body: Vec<u8>,
    /// The reservation for the body.
    pub memory: Option<Lease>,
    pub user: User,
    /// A few permits that all connections of the client's address share. With them, one address can't fill a queue.
    pub permits: Arc<Semaphore>,
}

pub struct ApiResponse {
    pub status: u16,
    pub body: String,
}

/// Answers requests. All calls are made on the server's one thread, so they must not block.
pub trait Api: Send + Sync {
    /// Requests wait until this is true.
    fn has_started(&self) -> bool;

    /// The future is dropped if the client disconnects.
    fn respond(self: Arc<Self>, request: ApiRequest) -> Pin<Box<dyn Future<Output = ApiResponse> + Send>>;

    /// The response with which the server refuses a request.
    fn refuse(&self, status: u16, why: &str) -> ApiResponse;

    /// Called for each response.
    fn count(&self, status: u16);
}

pub struct ApiSettings {
    pub media_type: &'static str,
    /// The names under which clients know this machine.
    pub own_names: Vec<String>,
    /// Maximum number of connections that have sent a request.
    pub connections_max: usize,
    pub body_bytes_max: usize,
    /// The pools for the bodies of requests and of responses.
    pub request_memory: Arc<Pool>,
    pub response_memory: Arc<Pool>,
    /// How many calls of `spawn_blocking` the API has running at most.
    pub blocking_threads: usize,
}

/// A server that isn't running yet.
pub struct ApiServer {
    runtime: Runtime,
    service: Arc<Service>,
}

pub(super) struct Service {
    api: Arc<dyn Api>,
    logins: LoginRunner,
    settings: ApiSettings,
}

impl ApiServer {
    /// # Errors
    /// The async runtime can't be created.
    pub fn new(api: Arc<dyn Api>, logins: Arc<dyn Logins>, settings: ApiSettings) -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        builder.enable_all().max_blocking_threads(settings.blocking_threads + LOGINS_MAX).thread_name("api");
        let service = Arc::new(Service { api, logins: LoginRunner::new(logins), settings });
        Ok(ApiServer { runtime: builder.build()?, service })
    }

    /// Accepts clients on an address, as soon as the server runs. Returns the address with its port.
    ///
    /// # Errors
    /// The address isn't local, is in use, or requires privileges.
    pub fn listen(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let _runtime = self.runtime.enter();
        let listener = bind(address)?;
        let (bound, open) =
            (listener.local_addr()?, OpenConnections::new(self.service.settings.connections_max));
        self.runtime.spawn(accept(listener, open, self.service.clone()));
        Ok(bound)
    }

    /// Serves on this thread until the process ends.
    pub fn run(self) {
        self.runtime.block_on(std::future::pending())
    }
}

/// One type for streams with and without TLS, so that hyper is compiled once.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

struct Connection {
    service: Arc<Service>,
    door: Door,
    address: IpAddr,
    /// The client's certificate, in DER.
    certificate: Option<Vec<u8>>,
    open: OpenConnections,
    /// Set by the first request.
    permits: OnceLock<Arc<Semaphore>>,
}

impl Listener<Service> for TcpListener {
    type Stream = TcpStream;

    async fn next(&self) -> io::Result<(TcpStream, IpAddr)> {
        self.accept().await.map(|(stream, peer)| (stream, peer.ip()))
    }

    /// A client that should have used TLS is told so in plain HTTP.
    async fn serve(stream: TcpStream, open: OpenConnections, service: Arc<Service>) -> io::Result<()> {
        let address = stream.peer_addr()?.ip().to_canonical();
        let door = Door::between(address, stream.local_addr()?.ip(), LocalPeers::None);
        stream.set_nodelay(true)?;
        let tls =
            if begins_with_tls(&stream, HEAD_TIMEOUT).await? { service.logins.logins.tls() } else { None };
        let (stream, door, certificate): (Box<dyn Stream>, _, _) = match tls {
            Some(tls) => {
                let (stream, certificate) = encrypt(stream, tls, HEAD_TIMEOUT).await?;
                (Box::new(stream), Door::Encrypted, certificate)
            }
            None => (Box::new(stream), door, None),
        };
        let connection =
            Arc::new(Connection { service, door, address, certificate, open, permits: OnceLock::new() });
        let respond = service_fn(move |request| connection.clone().respond(request));
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), respond);
        served.await.map_err(io::Error::other)
    }
}

/// Why the server itself answers a request.
enum Refusal {
    Login(LoginError),
    Other(StatusCode, String),
}

impl Connection {
    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Text>, Infallible> {
        let Service { api, settings, .. } = &*self.service;
        let mut response = Response::new(Text(None));
        let (status, body) = match self.answer(request).await {
            Ok(answer) => answer,
            Err(refusal) => {
                if let Refusal::Login(LoginError::Challenge(challenge)) = refusal {
                    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
                }
                let (status, why) = match &refusal {
                    Refusal::Login(error) => error.explain(),
                    Refusal::Other(status, why) => (*status, why.as_str()),
                };
                let ApiResponse { status, body } = api.refuse(status.as_u16(), why);
                (status, body.into())
            }
        };
        api.count(status);
        *response.body_mut() = Text(Some(body));
        *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(settings.media_type));
        headers.insert(CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
        headers.insert(X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
        Ok(response)
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<(u16, Bytes), Refusal> {
        let Service { api, logins, settings } = &*self.service;
        let refuse = |status, why: &str| Refusal::Other(status, why.to_owned());
        let permits = self.permits.get_or_init(|| self.open.begin_request(tokio::task::id(), "")).clone();
        let (head, body) = request.into_parts();
        let sender = Sender::of(self.door, &head);
        sender.check_is_program(&settings.own_names).map_err(|why| refuse(StatusCode::FORBIDDEN, why))?;
        let method = match head.method {
            Method::GET | Method::HEAD => Method::GET,
            Method::POST if sender.sends_form() => {
                let why = format!("Send the header Content-Type: {}.", settings.media_type);
                return Err(Refusal::Other(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
            }
            Method::POST | Method::PUT | Method::DELETE => head.method.clone(),
            _ => return Err(refuse(StatusCode::METHOD_NOT_ALLOWED, "Use GET, POST, PUT or DELETE.")),
        };
        let mut polls = 0..START_POLLS_MAX;
        while !api.has_started() {
            polls.next().ok_or_else(|| refuse(StatusCode::SERVICE_UNAVAILABLE, "The broker is starting."))?;
            sleep(START_PAUSE).await;
        }
        let credentials = Credentials {
            address: self.address,
            is_encrypted: self.door == Door::Encrypted,
            is_local: sender.is_in_tunnel(),
            authorization: head.headers.get(AUTHORIZATION).and_then(|it| it.to_str().ok()).map(str::to_owned),
            certificate: self.certificate.clone(),
        };
        let user = logins.log_in(credentials).await.map_err(Refusal::Login)?;
        let holder = user.holder();
        let (body, memory) = if body.is_end_stream() {
            (Vec::new(), None)
        } else {
            let read = timeout(BODY_TIMEOUT, read_body(body, settings, holder)).await;
            read.map_err(|_| refuse(StatusCode::REQUEST_TIMEOUT, "The body wasn't read within a minute."))??
        };
        let target = head.uri.path_and_query().map_or("/", |it| it.as_str()).to_owned();
        let request = ApiRequest { method, target, body, memory, user, permits };
        let ApiResponse { status, body } = api.clone().respond(request).await;
        // A change has been made by now, so its response must be sent.
        if body.len() <= UNCOUNTED_BYTES_MAX || [Method::PUT, Method::DELETE].contains(&head.method) {
            return Ok((status, body.into()));
        }
        let pool = &settings.response_memory;
        let lease = pool.try_lease(holder, body.len().min(pool.floor()), Share::ThreeQuarters);
        let why = "The broker has no memory for the response now. Try again.";
        let _lease = lease.ok_or_else(|| refuse(StatusCode::SERVICE_UNAVAILABLE, why))?;
        Ok((status, Bytes::from_owner(CountedText { body, _lease })))
    }
}

/// Reserves the memory of a large body all at once, so that half-read bodies can't block each other.
async fn read_body(
    mut body: Incoming,
    settings: &ApiSettings,
    holder: Holder,
) -> Result<(Vec<u8>, Option<Lease>), Refusal> {
    let bytes_max = settings.body_bytes_max;
    let too_large = || {
        Refusal::Other(StatusCode::PAYLOAD_TOO_LARGE, format!("At most {} MiB can be sent.", bytes_max >> 20))
    };
    let length = body.size_hint().exact().map_or(bytes_max, |it| usize::try_from(it).unwrap_or(usize::MAX));
    if length > bytes_max {
        return Err(too_large());
    }
    let (pool, mut bytes, mut lease) = (&settings.request_memory, Vec::new(), None);
    while let Some(data) = next_data(&mut body).await {
        let data =
            data.map_err(|_| Refusal::Other(StatusCode::BAD_REQUEST, "The body is incomplete.".to_owned()))?;
        if bytes.len() + data.len() > bytes_max {
            return Err(too_large());
        }
        if lease.is_none() && bytes.len() + data.len() > UNCOUNTED_BYTES_MAX {
            let reserve = || {
                lease =
                    pool.try_lease(holder, (BODY_COPIES * length).min(pool.floor()), Share::ThreeQuarters);
                lease.is_some()
            };
            poll_for_memory(reserve, sleep).await;
        }
        bytes.extend_from_slice(&data);
    }
    Ok((bytes, lease))
}

/// A large response, whose memory is returned when it has been sent.
struct CountedText {
    body: String,
    _lease: Lease,
}

impl AsRef<[u8]> for CountedText {
    fn as_ref(&self) -> &[u8] {
        self.body.as_bytes()
    }
}

/// A body of one piece.
struct Text(Option<Bytes>);

impl Body for Text {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.take().map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_ref().map_or(0, Bytes::len) as u64)
    }
}
