//! Connections to the brokers of a cluster, and requests to the broker that can answer them.

use super::ShareMember;
use ringlog_admin::partitions::{self, Isolation};
use ringlog_admin::retry::RETRY_PAUSE;
use ringlog_admin::routing::{self, Outage, Route, Transport};
use ringlog_admin::topology::{self, Addresses, Topology};
use ringlog_admin::{CoordinatorType, Operation, Place, Reply, Request, api, topics};
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_connection::{BrokerConnection, BrokerPool, ClientError, ConnectOptions, connect_to_any};
use ringlog_io::Runtime as _;
use ringlog_rt::RtWorld;
use ringlog_wire::generated::metadata_response::{MetadataResponse, MetadataResponseTopic};
use std::time::Duration;

/// How long to try again while a coordinator starts, or while a partition gets a new leader.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// While another broker answers, a broker gets this long for its first response, and four times what the other broker
/// took. Otherwise a broker that hangs, and isn't fenced yet, would hold up each command for the limit of a request.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

/// A broker that didn't answer a new connection in time.
struct Silence {
    error: ClientError,
    /// The time limit that the broker has missed. The next attempt gets twice as long, in case the broker is only slow.
    timeout: Duration,
    /// Until this time, the error is repeated without another attempt.
    until: Duration,
}

/// Connections to a cluster. Each is opened when it is needed.
pub struct ClusterClient {
    world: RtWorld,
    options: ConnectOptions,
    retries: bool,
    pool: BrokerPool,
    /// The address that answered last when any broker would do, and how long the connection took.
    contact: Option<(String, Duration)>,
    /// Brokers by address.
    silent: SortedMap<String, Silence>,
}

impl ClusterClient {
    #[must_use]
    pub fn new(world: &RtWorld, options: &ConnectOptions, bootstrap: &[String]) -> Self {
        let (world, options) = (world.clone(), options.clone());
        let pool = BrokerPool::new(bootstrap, Addresses::new());
        ClusterClient { world, options, retries: true, pool, contact: None, silent: SortedMap::new() }
    }

    /// For a caller that counts or repeats failures by itself: each request gets one attempt, with the full time limit.
    #[must_use]
    pub fn without_retries(self) -> Self {
        ClusterClient { retries: false, ..self }
    }

    /// Starts with brokers from earlier metadata, in case the bootstrap brokers have stopped since.
    #[must_use]
    pub fn knowing(mut self, brokers: &Addresses) -> Self {
        self.pool.learn(brokers.clone());
        self
    }

    /// The bootstrap addresses that the user gave.
    pub fn bootstrap(&self) -> &[String] {
        self.pool.bootstrap()
    }

    /// The brokers according to the latest metadata.
    pub fn addresses(&self) -> &Addresses {
        self.pool.brokers()
    }

    /// A member of a share group, with connections of its own.
    pub fn share_member(&self, group: &str, topics: &[String]) -> ShareMember {
        ShareMember::new(&self.world, &self.options, self.bootstrap(), group, topics)
    }

    /// Sets the timeout of each request. Retries also end after this time.
    pub fn limit_calls(&mut self, timeout: Duration) {
        self.options.timeout = timeout;
    }

    /// The address that answered last when any broker would do.
    pub fn contact(&self) -> Option<&str> {
        self.contact.as_ref().map(|(address, _)| address.as_str())
    }

    /// Connects to the first address that answers, which becomes the contact.
    async fn find_contact(&mut self, addresses: &[String]) -> Result<BrokerConnection, ClientError> {
        let connection = connect_to_any(&self.world.shared(), &self.options, addresses).await?;
        self.contact = Some((connection.broker().to_owned(), connection.greeting_time()));
        Ok(connection)
    }

    /// Asks any broker over a new connection, beginning with the broker that answered last.
    async fn look_up(&mut self, request: &Request) -> Result<Reply, ClientError> {
        let addresses = self.pool.bootstrap_first(self.contact.as_ref().map(|(address, _)| address));
        ask_and_close(Box::pin(self.find_contact(&addresses)).await?, request).await
    }

    /// Whether the error comes from a hung broker, whose partitions will soon get new leaders.
    pub fn is_hanging(&self, error: &ClientError) -> bool {
        self.silent.values().any(|silence| silence.error == *error)
    }

    /// Requests the metadata of these topics, or of all with `None`, and remembers the brokers.
    pub async fn metadata(&mut self, names: Option<&[String]>) -> Result<MetadataResponse, ClientError> {
        let answer = decode_metadata(&self.look_up(&topics::metadata(names).request).await?)?;
        self.pool.learn(topology::addresses(&answer));
        Ok(answer)
    }

    /// Requests the metadata of a topic that must exist.
    pub async fn topic(&mut self, name: &str) -> Result<MetadataResponseTopic, ClientError> {
        let mut answer = self.metadata(Some(&[name.to_owned()])).await?;
        let code =
            answer.topics.first().map_or(ErrorCode::UnknownTopicOrPartition.code(), |it| it.error_code);
        // Partitions without a leader are reported, too.
        if code != 0 && code != ErrorCode::LeaderNotAvailable.code() {
            return Err(ClientError::Refused {
                broker: self.bootstrap().join(","),
                api: api::METADATA.name,
                subject: format!("topic {name}"),
                code,
                message: None,
            });
        }
        Ok(answer.topics.swap_remove(0))
    }

    /// The node IDs of the brokers.
    pub async fn broker_ids(&mut self) -> Result<Vec<i32>, ClientError> {
        if self.addresses().is_empty() {
            self.metadata(Some(&[])).await?;
        }
        Ok(self.addresses().keys().copied().collect())
    }

    /// The node ID of a broker that answers, for a request that any broker can take.
    pub async fn any_broker_id(&mut self) -> Result<i32, ClientError> {
        self.broker_ids().await?;
        if let Some(id) = self.contact_id() {
            return Ok(id);
        }
        // The user's name for the contact isn't the address that it advertises.
        let addresses: Vec<String> = self.addresses().values().cloned().collect();
        if addresses.is_empty() {
            let why = "the cluster lists no broker that runs; see `ringlog doctor`".to_owned();
            return Err(ClientError::Missing { what: "broker", why });
        }
        let connection = self.find_contact(&addresses).await?;
        let id = self.contact_id().expect("the address is a broker's");
        if !self.pool.has(Some(id)) {
            self.pool.keep(Some(id), connection);
        }
        Ok(id)
    }

    fn contact_id(&self) -> Option<i32> {
        let contact = self.contact()?;
        self.addresses().iter().find(|(_, address)| *address == contact).map(|(id, _)| *id)
    }

    /// The connection to a broker.
    pub async fn broker(&mut self, id: i32) -> Result<&mut BrokerConnection, ClientError> {
        if self.addresses().is_empty() {
            self.metadata(Some(&[])).await?;
        }
        if !self.pool.has(Some(id)) {
            let address = self.addresses().get(&id).cloned().ok_or_else(|| ClientError::Missing {
                what: "broker",
                why: format!("the cluster has no broker {id} that runs; see `ringlog cluster brokers`"),
            })?;
            let connection = self.connect(id, &address).await?;
            self.pool.keep(Some(id), connection);
        }
        Ok(self.pool.get(Some(id)).expect("it was opened"))
    }

    /// Closes all connections, for example to discard outstanding responses.
    pub fn disconnect(&mut self) {
        self.pool.disconnect_all();
    }

    /// Performs an operation with the broker that it is for.
    pub async fn run<T>(&mut self, operation: Operation<T>) -> Result<T, ClientError> {
        let mut result = None;
        self.send(&operation.request, &mut |reply| result = Some(operation.read(reply))).await?;
        Ok(result.expect("a response was read")?)
    }

    /// Performs an operation with each broker, and returns each broker's result.
    pub async fn run_each<T>(
        &mut self,
        operation: fn(i32) -> Operation<T>,
    ) -> Result<Vec<(i32, Result<T, ClientError>)>, ClientError> {
        let mut results = Vec::new();
        for id in self.broker_ids().await? {
            results.push((id, self.run(operation(id)).await));
        }
        Ok(results)
    }

    /// The box keeps the state of the routing out of each caller's future.
    async fn send(&mut self, request: &Request, read: &mut dyn FnMut(&Reply)) -> Result<(), ClientError> {
        Box::pin(routing::send(self, request, read)).await
    }

    /// Opens a connection of the caller's own to the coordinator of a group or transactional ID.
    pub async fn coordinator(
        &mut self,
        kind: CoordinatorType,
        name: &str,
    ) -> Result<BrokerConnection, ClientError> {
        Box::pin(routing::coordinator(self, kind, name)).await
    }

    /// Sends one ListOffsets request to each leader, for the partitions that `found` lacks. Returns the first error.
    pub async fn list_offsets_once(
        &mut self,
        places: &[Place],
        timestamp: i64,
        isolation: Isolation,
        found: &mut SortedMap<Place, Option<i64>>,
    ) -> Result<(), ClientError> {
        let missing = Vec::from_iter(places.iter().filter(|place| !found.contains_key(*place)).cloned());
        let mut outcome = Ok(());
        for (leader, places) in self.leaders(&missing).await? {
            let offsets = self.run(partitions::offsets(leader, &places, timestamp, isolation)).await;
            outcome = outcome.and(offsets.and_then(|offsets| {
                let mut outcome = Ok(());
                for (place, offset) in offsets {
                    outcome = outcome.and(offset.map(|offset| _ = found.insert(place, offset)));
                }
                Ok(outcome?)
            }));
        }
        outcome
    }

    /// Groups partitions by their leaders.
    pub async fn leaders(&mut self, places: &[Place]) -> Result<SortedMap<i32, Vec<Place>>, ClientError> {
        let names: SortedSet<&String> = places.iter().map(|(topic, _)| topic).collect();
        let names: Vec<String> = names.into_iter().cloned().collect();
        Ok(Topology::from(self.metadata(Some(&names)).await?).by_leader(places)?)
    }

    /// Waits before another attempt.
    pub async fn pause(&self) {
        self.world.sleep(RETRY_PAUSE).await;
    }

    pub fn is_before(&self, until: Duration) -> bool {
        self.world.mono() < until
    }

    /// Whether to retry: the deadline hasn't passed, and the user hasn't sent a second stop signal.
    pub fn may_retry(&self, until: Duration) -> bool {
        self.is_before(until) && self.world.stop_requests() < 2
    }
}

impl Transport for ClusterClient {
    type Connection = BrokerConnection;
    type Error = ClientError;

    /// Gives up soon if the broker hangs.
    async fn connect(&mut self, _: i32, address: &str) -> Result<BrokerConnection, ClientError> {
        let (begun, greeting_max) = (self.world.mono(), self.options.greeting_max);
        let timeout = match (self.silent.get(address), &self.contact) {
            _ if !self.retries => greeting_max,
            (_, Some((contact, _))) if contact == address || self.addresses().len() == 1 => greeting_max,
            (Some(silence), _) if begun < silence.until => return Err(silence.error.clone()),
            (Some(silence), _) => silence.timeout * 2,
            (None, Some((_, took))) => GREETING_TIMEOUT + *took * 4,
            (None, None) => greeting_max,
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

    async fn ask(&mut self, route: Route<BrokerConnection>, request: &Request) -> Result<Reply, ClientError> {
        let id = match route {
            Route::Lookup => return self.look_up(request).await,
            Route::Over(connection) => return ask_and_close(connection, request).await,
            Route::AnyBroker => self.any_broker_id().await?,
            Route::Broker(id) => id,
        };
        self.broker(id).await?.ask(request).await
    }

    fn outage(&self, error: &ClientError) -> Option<Outage> {
        let unreachable = matches!(error, ClientError::Unreachable { .. }).then_some(Outage::Unreachable);
        if self.is_hanging(error) { Some(Outage::Hanging) } else { unreachable }
    }

    fn timeout_error(&self, _: i16) -> Option<ClientError> {
        None
    }

    fn now(&self) -> Duration {
        self.world.mono()
    }

    fn retry_until(&self) -> Duration {
        self.world.mono() + RETRY_MAX.min(self.options.timeout)
    }

    async fn back_off(&self, until: Duration) -> bool {
        let retries = self.retries && self.may_retry(until);
        if retries {
            self.pause().await;
        }
        retries
    }
}

/// Not inlined, so that it is compiled in this package, which the quick start optimizes. There may be thousands of topics.
#[inline(never)]
fn decode_metadata(reply: &Reply) -> Result<MetadataResponse, ClientError> {
    Ok(reply.decode()?)
}

async fn ask_and_close(mut connection: BrokerConnection, request: &Request) -> Result<Reply, ClientError> {
    let reply = connection.ask(request).await?;
    connection.close();
    Ok(reply)
}
