//! Connections to the brokers of a cluster, and requests to the broker that can answer them.

use super::offsets::is_leader_moving;
pub(crate) use super::target::BrokerFlags;
use super::target::Target;
use ringlog_admin::{Operation, Recipient, Reply, Request, topics};
use ringlog_base::ErrorCode;
use ringlog_client::{
    BrokerConnection, ClientError, ConnectOptions, CoordinatorType, ShareMember, api, connect_to_any,
    find_coordinator,
};
use ringlog_conf::address::join_host_port;
use ringlog_io::Runtime as _;
use ringlog_rt::{PageLogin, RtWorld};
use ringlog_wire::Str;
use ringlog_wire::generated::metadata_response::{MetadataResponse, MetadataResponseTopic};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long to try again while a coordinator starts, or while a partition gets a new leader.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The cluster may still name a broker that has crashed this long ago as a coordinator.
const CRASH_NOTICE: Duration = Duration::from_secs(3);

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// While another broker answers, a broker gets this long for its first response, and four times what the other broker
/// took. Otherwise a broker that hangs, and isn't fenced yet, would hold up each command for the limit of a request.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for the first response if no other broker answers.
const GREETING_MAX: Duration = Duration::from_secs(10);

/// A broker that didn't answer a new connection in time.
struct Silence {
    error: ClientError,
    /// The time limit that the broker has missed. The next attempt gets twice as long, in case the broker is only slow.
    timeout: Duration,
    /// Until this time, the error is repeated without another attempt.
    until: Duration,
}

/// Connections to a cluster. Each is opened when it is needed.
pub(crate) struct Session {
    pub(crate) world: RtWorld,
    pub(crate) page_login: PageLogin,
    /// The admin address that the context has.
    pub(crate) admin: Option<String>,
    options: ConnectOptions,
    bootstrap: Vec<String>,
    /// Connections by node ID.
    open: BTreeMap<i32, BrokerConnection>,
    /// HOST:PORT of the brokers by node ID.
    brokers: BTreeMap<i32, String>,
    controller: i32,
    /// The address that answered last when any broker would do, and how long the connection took.
    contact: Option<(String, Duration)>,
    /// Brokers by address.
    silent: BTreeMap<String, Silence>,
}

impl Session {
    pub(crate) fn new(world: RtWorld, target: &Target) -> Self {
        let Target { bootstrap, admin, security } = target.clone();
        let mut options = security.connect_options("ringlog-cli", Duration::from_secs(60));
        options.greeting_max = GREETING_MAX;
        Session {
            world,
            options,
            page_login: security.page_login(),
            admin,
            bootstrap,
            open: BTreeMap::new(),
            brokers: BTreeMap::new(),
            controller: -1,
            contact: None,
            silent: BTreeMap::new(),
        }
    }

    /// The bootstrap addresses that the user gave.
    pub(crate) fn bootstrap(&self) -> &[String] {
        &self.bootstrap
    }

    /// HOST:PORT of the brokers by node ID, according to the latest metadata.
    pub(crate) fn addresses(&self) -> &BTreeMap<i32, String> {
        &self.brokers
    }

    /// A member of a share group, with connections of its own.
    pub(crate) fn share_member(&self, group: &str, topics: &[String]) -> ShareMember {
        ShareMember::new(&self.world, &self.options, &self.bootstrap, group, topics)
    }

    /// Sets the timeout of each request. Retries also end after this time.
    pub(crate) fn limit_calls(&mut self, timeout: Duration) {
        self.options.timeout = timeout;
    }

    /// The address that answered last when any broker would do.
    pub(crate) fn contact(&self) -> Option<&str> {
        self.contact.as_ref().map(|(address, _)| address.as_str())
    }

    /// Connects to any broker: to the broker that answered last, to a bootstrap address, or to another broker of the
    /// cluster, because a bootstrap broker may be restarting.
    async fn connect_to_contact(&mut self) -> Result<BrokerConnection, ClientError> {
        let known = self.bootstrap.iter().chain(self.brokers.values()).map(String::as_str);
        let mut addresses: Vec<String> = Vec::new();
        for address in self.contact().into_iter().chain(known) {
            if !addresses.iter().any(|earlier| earlier == address) {
                addresses.push(address.to_owned());
            }
        }
        let connection = connect_to_any(&self.world.shared(), &self.options, &addresses).await?;
        self.contact = Some((connection.broker().to_owned(), connection.greeting_time()));
        Ok(connection)
    }

    /// Connects to a certain broker, and gives up soon if it hangs.
    async fn connect(&mut self, address: &str) -> Result<BrokerConnection, ClientError> {
        let begun = self.world.mono();
        let timeout = match (self.silent.get(address), &self.contact) {
            (_, Some((contact, _))) if contact == address || self.brokers.len() == 1 => GREETING_MAX,
            (Some(silence), _) if begun < silence.until => return Err(silence.error.clone()),
            (Some(silence), _) => silence.timeout * 2,
            (None, Some((_, took))) => GREETING_TIMEOUT + *took * 4,
            (None, None) => GREETING_MAX,
        };
        let timeout = timeout.min(self.options.timeout);
        let opened =
            BrokerConnection::open_within(&self.world.shared(), address, &self.options, timeout).await;
        self.silent.remove(address);
        let now = self.world.mono();
        if let Err(error @ (ClientError::Lost { .. } | ClientError::Unreachable { .. })) = &opened
            && now >= begun + timeout
        {
            self.silent
                .insert(address.to_owned(), Silence { error: error.clone(), timeout, until: now + timeout });
        }
        opened
    }

    /// Whether the error is that of a broker that hangs. The cluster will soon give its partitions to other brokers.
    pub(crate) fn is_hanging(&self, error: &ClientError) -> bool {
        self.silent.values().any(|silence| silence.error == *error)
    }

    /// Requests the metadata of these topics, or of all with `None`, and remembers the brokers.
    pub(crate) async fn metadata(
        &mut self,
        names: Option<&[String]>,
    ) -> Result<MetadataResponse, ClientError> {
        let mut connection = self.connect_to_contact().await?;
        let answer = connection.run(&topics::metadata(names)).await?;
        connection.close();
        let brokers = answer.brokers.iter();
        let brokers: BTreeMap<i32, String> =
            brokers.map(|broker| (broker.node_id, join_host_port(&broker.host, broker.port))).collect();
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

    /// The node ID of a broker that answers, for a request that any broker can take.
    pub(crate) async fn any_broker_id(&mut self) -> Result<i32, ClientError> {
        self.broker_ids().await?;
        let id_of = |address: &str| self.brokers.iter().find(|(_, it)| *it == address).map(|(id, _)| *id);
        if let Some(id) = self.contact().and_then(id_of) {
            return Ok(id);
        }
        // The user's name for the contact isn't the address that it advertises.
        let addresses: Vec<String> = self.brokers.values().cloned().collect();
        if addresses.is_empty() {
            let why = "the cluster lists no broker that runs; see `ringlog doctor`".to_owned();
            return Err(ClientError::Missing { what: "broker", why });
        }
        let connection = connect_to_any(&self.world.shared(), &self.options, &addresses).await?;
        let id = id_of(connection.broker()).unwrap_or(0);
        self.contact = Some((connection.broker().to_owned(), connection.greeting_time()));
        self.open.entry(id).or_insert(connection);
        Ok(id)
    }

    /// The connection to a broker.
    pub(crate) async fn broker(&mut self, id: i32) -> Result<&mut BrokerConnection, ClientError> {
        if self.brokers.is_empty() {
            self.metadata(Some(&[])).await?;
        }
        if self.open.get(&id).is_none_or(BrokerConnection::is_lost) {
            let address = self.brokers.get(&id).cloned().ok_or_else(|| ClientError::Missing {
                what: "broker",
                why: format!("the cluster has no broker {id} that runs; see `ringlog cluster brokers`"),
            })?;
            let connection = self.connect(&address).await?;
            self.open.insert(id, connection);
        }
        Ok(self.open.get_mut(&id).expect("it was opened"))
    }

    /// Closes all connections, for example to discard outstanding responses.
    pub(crate) fn disconnect(&mut self) {
        self.open.values_mut().for_each(BrokerConnection::close);
        self.open.clear();
    }

    /// Performs an operation with the broker that it is for.
    pub(crate) async fn run<T>(&mut self, operation: Operation<T>) -> Result<T, ClientError> {
        let mut result = None;
        self.send(&operation.request, &mut |reply| result = Some(operation.read(reply))).await?;
        Ok(result.expect("a response was read")?)
    }

    /// Performs an operation with each broker, and returns each broker's result.
    pub(crate) async fn run_each<T>(
        &mut self,
        operation: fn(i32) -> Operation<T>,
    ) -> Result<Vec<(i32, Result<T, ClientError>)>, ClientError> {
        let mut results = Vec::new();
        for id in self.broker_ids().await? {
            results.push((id, self.run(operation(id)).await));
        }
        Ok(results)
    }

    /// Sends a request, and sends it again while its controller or coordinator is loading or moving.
    async fn send(&mut self, request: &Request, read: &mut dyn FnMut(&Reply)) -> Result<(), ClientError> {
        let (until, mut controller) = (self.retry_until(), None);
        loop {
            let reply = match (&request.to, controller) {
                (Recipient::Coordinator(kind, name), _) => {
                    let mut connection = self.coordinator(*kind, name).await?;
                    let reply = connection.ask(request).await?;
                    connection.close();
                    reply
                }
                (&Recipient::Broker(id), _) | (_, Some(id)) => self.broker(id).await?.ask(request).await?,
                (Recipient::AnyBroker | Recipient::Controller, None) => {
                    let id = self.any_broker_id().await?;
                    self.broker(id).await?.ask(request).await?
                }
            };
            read(&reply);
            let is_transient = match request.to {
                Recipient::Controller => reply.code() == ErrorCode::NotController.code(),
                Recipient::Coordinator(..) => is_coordinator_moving(reply.code()),
                // ListGroups and ListTransactions fail while any coordinator on the broker is loading its log.
                Recipient::AnyBroker | Recipient::Broker(_) => is_coordinator_loading(reply.code()),
            };
            if !is_transient || !self.is_before(until) {
                return Ok(());
            }
            self.pause().await;
            if request.to == Recipient::Controller {
                self.metadata(Some(&[])).await?;
                controller = Some(self.controller).filter(|id| self.brokers.contains_key(id));
            }
        }
    }

    /// Connects to the coordinator of a group or transactional ID. The first use of a coordinator creates its topic,
    /// which takes a moment.
    pub(crate) async fn coordinator(
        &mut self,
        kind: CoordinatorType,
        name: &str,
    ) -> Result<BrokerConnection, ClientError> {
        let until = self.retry_until();
        let (key, noticed_at) = (Str::from(name), self.world.mono() + CRASH_NOTICE);
        loop {
            let found = match find_coordinator(self.connect_to_contact().await?, &key, kind).await {
                Ok(address) => self.connect(&address).await,
                Err(error) => Err(error),
            };
            let is_moving = match &found {
                Err(ClientError::Unreachable { .. }) if self.is_before(noticed_at) => true,
                Err(ClientError::Refused { code, .. }) => is_coordinator_moving(*code),
                Err(error) => self.is_hanging(error),
                Ok(_) => false,
            };
            if !is_moving || !self.may_retry(until) {
                return found;
            }
            self.pause().await;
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
        self.world.mono() + RETRY_MAX.min(self.options.timeout)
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

/// Whether the error code means that a coordinator is still loading its log.
pub(crate) fn is_coordinator_loading(code: i16) -> bool {
    code == ErrorCode::CoordinatorLoadInProgress.code()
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
