//! Connections to the brokers of a cluster, and requests to the broker that can answer them.

use super::offsets::is_leader_moving;
use clap::Args;
use ringlog_base::ErrorCode;
use ringlog_client::{
    BrokerConnection, ClientError, ClientSecurity, ConnectOptions, CoordinatorType, SupportedApi, api,
    connect_to_any, connect_to_coordinator,
};
use ringlog_io::World as _;
use ringlog_rt::{PageLogin, RtWorld};
use ringlog_wire::generated::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ringlog_wire::generated::metadata_response::{MetadataResponse, MetadataResponseTopic};
use ringlog_wire::{Decode, Encode, Str};
use std::collections::BTreeMap;
use std::time::Duration;

/// The default bootstrap address.
pub(crate) const DEFAULT_BROKER: &str = "127.0.0.1:9092";

/// How long to try again while a coordinator starts, or while a partition gets a new leader.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The flags that select a cluster, the security settings and the output format.
#[derive(Clone, Debug, Default, Args)]
pub struct BrokerFlags {
    /// Brokers of the cluster, separated by commas. One that answers is enough [default: 127.0.0.1:9092].
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub bootstrap: Vec<String>,
    /// Read the settings for TLS and SASL from this properties file, in the format of Apache Kafka's tools.
    #[arg(long, value_name = "FILE")]
    pub command_config: Option<String>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

impl BrokerFlags {
    /// Whether one of the flags was given.
    #[must_use]
    pub fn are_given(&self) -> bool {
        !self.bootstrap.is_empty() || self.command_config.is_some() || self.json
    }
}

/// Connections to a cluster. Each is opened when it is needed.
pub(crate) struct Session {
    pub(crate) world: RtWorld,
    pub(crate) page_login: PageLogin,
    options: ConnectOptions,
    bootstrap: Vec<String>,
    /// Connections by node ID.
    open: BTreeMap<i32, BrokerConnection>,
    /// HOST:PORT of the brokers by node ID.
    brokers: BTreeMap<i32, String>,
    controller: i32,
}

impl Session {
    pub(crate) fn new(world: RtWorld, flags: &BrokerFlags, security: &ClientSecurity) -> Self {
        let mut bootstrap = flags.bootstrap.clone();
        if bootstrap.is_empty() {
            bootstrap.push(DEFAULT_BROKER.to_owned());
        }
        Session {
            world,
            options: ConnectOptions::new("ringlog-cli", Duration::from_secs(60), security),
            page_login: security.page_login(),
            bootstrap,
            open: BTreeMap::new(),
            brokers: BTreeMap::new(),
            controller: -1,
        }
    }

    /// The bootstrap addresses that the user gave.
    pub(crate) fn bootstrap(&self) -> &[String] {
        &self.bootstrap
    }

    /// Sets the time limit of each request.
    pub(crate) fn limit_calls(&mut self, timeout: Duration) {
        self.options.timeout = timeout;
    }

    /// The addresses to try, in order: the bootstrap addresses, and then the cluster's other brokers, because a
    /// bootstrap broker may be restarting.
    fn contacts(&self) -> Vec<String> {
        let others = self.brokers.values().filter(|address| !self.bootstrap.contains(address));
        self.bootstrap.iter().chain(others).cloned().collect()
    }

    /// Requests the metadata of these topics, or of all with `None`, and remembers the brokers.
    pub(crate) async fn metadata(
        &mut self,
        topics: Option<&[String]>,
    ) -> Result<MetadataResponse, ClientError> {
        let topic = |name: &String| MetadataRequestTopic {
            name: Some(Str::from(name.as_str())),
            ..MetadataRequestTopic::default()
        };
        let request = MetadataRequest {
            topics: topics.map(|names| names.iter().map(topic).collect()),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let mut connection = connect_to_any(&self.world, &self.options, &self.contacts()).await?;
        let answer: MetadataResponse = connection.call(api::METADATA, &request).await?;
        connection.close();
        let address = |host: &str, port: i32| match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        let brokers = answer.brokers.iter();
        let brokers: BTreeMap<i32, String> =
            brokers.map(|broker| (broker.node_id, address(&broker.host, broker.port))).collect();
        // A broker may have come back with another address.
        self.open.retain(|id, _| brokers.get(id) == self.brokers.get(id));
        (self.brokers, self.controller) = (brokers, answer.controller_id);
        Ok(answer)
    }

    /// Requests the metadata of a topic that must exist.
    pub(crate) async fn topic(&mut self, name: &str) -> Result<MetadataResponseTopic, ClientError> {
        let mut answer = self.metadata(Some(&[name.to_owned()])).await?;
        let code =
            answer.topics.first().map_or(ErrorCode::UnknownTopicOrPartition.code(), |it| it.error_code);
        // Partitions without a leader are reported, too.
        if code != 0 && code != ErrorCode::LeaderNotAvailable.code() {
            return Err(ClientError::Refused {
                broker: self.bootstrap.join(","),
                api: api::METADATA.name,
                subject: format!("topic {name}"),
                code,
                message: None,
            });
        }
        Ok(answer.topics.swap_remove(0))
    }

    /// The node IDs of the brokers.
    pub(crate) async fn broker_ids(&mut self) -> Result<Vec<i32>, ClientError> {
        if self.brokers.is_empty() {
            self.metadata(Some(&[])).await?;
        }
        Ok(self.brokers.keys().copied().collect())
    }

    /// The connection to a broker.
    pub(crate) async fn broker(&mut self, id: i32) -> Result<&mut BrokerConnection, ClientError> {
        if self.brokers.is_empty() {
            self.metadata(Some(&[])).await?;
        }
        if self.open.get(&id).is_none_or(BrokerConnection::is_lost) {
            let address = self.brokers.get(&id).ok_or_else(|| ClientError::Missing {
                what: "broker",
                why: format!("the cluster has no broker {id} that runs; see `ringlog cluster brokers`"),
            })?;
            let connection = BrokerConnection::open(&self.world, address, &self.options).await?;
            self.open.insert(id, connection);
        }
        Ok(self.open.get_mut(&id).expect("it was opened"))
    }

    /// Closes all connections, for example to discard outstanding responses.
    pub(crate) fn disconnect(&mut self) {
        self.open.values_mut().for_each(BrokerConnection::close);
        self.open.clear();
    }

    /// Sends a request to all brokers, and returns each broker's result.
    pub(crate) async fn call_all<A: Decode>(
        &mut self,
        what: SupportedApi,
        request: &impl Encode,
    ) -> Result<Vec<(i32, Result<A, ClientError>)>, ClientError> {
        let mut answers = Vec::new();
        for id in self.broker_ids().await? {
            let answer = match self.broker(id).await {
                Ok(broker) => broker.call(what, request).await,
                Err(error) => Err(error),
            };
            answers.push((id, answer));
        }
        Ok(answers)
    }

    /// Calls the controller. `code` finds the error in the response. Returns the response and the broker's address.
    pub(crate) async fn call_controller<A: Decode>(
        &mut self,
        what: SupportedApi,
        request: &impl Encode,
        code: impl Fn(&A) -> i16,
    ) -> Result<(A, String), ClientError> {
        let until = self.world.mono() + RETRY_MAX;
        loop {
            let ids = self.broker_ids().await?;
            // Kafka's brokers report a random broker as the controller, and forward requests to the real controller.
            let id = if ids.contains(&self.controller) {
                self.controller
            } else {
                ids.first().copied().unwrap_or(0)
            };
            let broker = self.broker(id).await?;
            let answer: A = broker.call(what, request).await?;
            let address = broker.broker().to_owned();
            if code(&answer) != ErrorCode::NotController.code() || self.world.mono() > until {
                return Ok((answer, address));
            }
            self.world.sleep(RETRY_PAUSE).await;
            self.metadata(Some(&[])).await?;
        }
    }

    /// Calls the coordinator of a group or transactional ID, and retries while the coordinator is loading or moving.
    /// `code` finds the error in the response. Returns the response and the broker's address.
    pub(crate) async fn call_coordinator<A: Decode>(
        &mut self,
        (kind, name): (CoordinatorType, &str),
        what: SupportedApi,
        request: &impl Encode,
        code: impl Fn(&A) -> i16,
    ) -> Result<(A, String), ClientError> {
        let until = self.world.mono() + RETRY_MAX;
        loop {
            let mut connection = self.coordinator(kind, name).await?;
            let answer: A = connection.call(what, request).await?;
            let broker = connection.broker().to_owned();
            connection.close();
            if !is_coordinator_moving(code(&answer)) || self.world.mono() > until {
                return Ok((answer, broker));
            }
            self.world.sleep(RETRY_PAUSE).await;
        }
    }

    /// Connects to the coordinator of a group or transactional ID. The first use of a coordinator creates its topic,
    /// which takes a moment.
    pub(crate) async fn coordinator(
        &mut self,
        kind: CoordinatorType,
        name: &str,
    ) -> Result<BrokerConnection, ClientError> {
        let until = self.world.mono() + RETRY_MAX;
        let key = Str::from(name);
        loop {
            let contacts = self.contacts();
            let found = connect_to_coordinator(&self.world, &self.options, &contacts, &key, kind).await;
            match found {
                Err(ClientError::Refused { code, .. })
                    if is_coordinator_moving(code) && self.may_retry(until) =>
                {
                    self.world.sleep(RETRY_PAUSE).await;
                }
                other => return other,
            }
        }
    }

    /// Waits before another attempt.
    pub(crate) async fn pause(&self) {
        self.world.sleep(RETRY_PAUSE).await;
    }

    pub(crate) fn is_before(&self, until: Duration) -> bool {
        self.world.mono() < until
    }

    /// Whether to retry: the deadline hasn't passed, and the user hasn't sent a second stop signal.
    pub(crate) fn may_retry(&self, until: Duration) -> bool {
        self.is_before(until) && self.world.stop_requests() < 2
    }

    /// The deadline for retries that begin now.
    pub(crate) fn retry_until(&self) -> Duration {
        self.world.mono() + RETRY_MAX
    }
}

/// Whether an error is transient, because a broker is restarting or a leader or coordinator is moving.
pub(crate) fn is_passing(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { code, .. } => is_leader_moving(*code) || is_coordinator_moving(*code),
        ClientError::Lost { .. } | ClientError::Unreachable { .. } => true,
        _ => false,
    }
}

/// Whether the error code means that a coordinator is loading or moving.
pub(crate) fn is_coordinator_moving(code: i16) -> bool {
    matches!(
        ErrorCode::from_code(code),
        Some(
            ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::NotCoordinator
        )
    )
}
