//! Connections to the source of a mirror, and the questions that several tasks ask it. Every request only reads.

use ringlog_admin::partitions::{self, Isolation, LATEST};
use ringlog_admin::topology::Addresses;
use ringlog_admin::{Operation, Place, Reply, Request, api, topics};
use ringlog_base::{ErrorCode, SortedMap, TopicId, TopicPartition};
use ringlog_cluster::Mirror;
use ringlog_connection::{BrokerConnection, BrokerPool, ClientError, ConnectOptions, connect_to_any};
use ringlog_mirror::promotion::SourceEnds;
use ringlog_mirror::{Problem, SourceView};
use ringlog_security::sasl::ClientLogin;
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use ringlog_wire::generated::MetadataResponse;
use std::rc::Rc;
use std::time::Duration;

/// The time limit for connecting, and for the first byte of each response. A broker that has crashed without closing its
/// connections holds up its partitions for this long, which is about as long as Apache Kafka takes to replace it.
const TIMEOUT: Duration = Duration::from_secs(10);
const GREETING_MAX: Duration = Duration::from_secs(5);

/// The source's operators see this name in their logs, and can give it a quota.
const CLIENT_ID: &str = "ringlog-mirror";

/// Describes an error of the client. The text has no credentials.
pub(super) fn problem_of(error: impl Into<ClientError>) -> Problem {
    Problem::passing(match error.into() {
        ClientError::Unreachable { broker, why } => {
            format!("the source's broker {broker} can't be reached: {why}")
        }
        ClientError::Unsupported { broker, api, .. } => {
            format!("the source's broker {broker} is older than Apache Kafka 2.8, or lacks {api}")
        }
        // Apache Kafka's message for this error describes the whole connection, and differs each time.
        ClientError::Refused { api, code, .. } if code == ErrorCode::ClusterAuthorizationFailed.code() => {
            format!("the mirror's user lacks Describe on the cluster, which {api} needs")
        }
        ClientError::Refused { subject, code, .. } if code == ErrorCode::GroupAuthorizationFailed.code() => {
            format!("the mirror's user lacks Describe on {subject}")
        }
        error => format!("the source's {error}"),
    })
}

/// One task's connections to a source. Each is opened when it is needed.
pub(super) struct Source {
    node: Rc<NodeContext>,
    options: Result<ConnectOptions, Problem>,
    /// Empty until a new mirror has reached its source.
    cluster_id: String,
    pool: BrokerPool,
}

impl Source {
    pub(super) fn new(node: &Rc<NodeContext>, mirror: &Mirror) -> Self {
        let options = || {
            let tls = mirror.source.tls.as_ref().map(|tls| node.world().client_tls(tls)).transpose()?;
            let login = mirror.source.login.as_ref().map(|it| {
                let login = ClientLogin::new(&it.mechanism, it.user.clone(), it.password.as_str().to_owned());
                login.ok_or("the SASL mechanism must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512")
            });
            let mut options = ConnectOptions::new(CLIENT_ID, TIMEOUT, tls, login.transpose()?);
            options.greeting_max = GREETING_MAX;
            Ok(options)
        };
        Source {
            node: node.clone(),
            options: options().map_err(|why: String| Problem::passing(why)),
            cluster_id: mirror.source_cluster.clone(),
            pool: BrokerPool::new(&mirror.source.bootstrap, Addresses::new()),
        }
    }

    /// The same source for another task. The tasks share the keys that were derived from the password.
    pub(super) fn fork(&self) -> Self {
        let Source { node, options, cluster_id, pool } = self;
        let pool = BrokerPool::new(pool.bootstrap(), pool.brokers().clone());
        Source { node: node.clone(), options: options.clone(), cluster_id: cluster_id.clone(), pool }
    }

    pub(super) fn node(&self) -> &Rc<NodeContext> {
        &self.node
    }

    pub(super) fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The connection to a broker or, with `None`, to any. Each new connection checks which cluster it has reached.
    pub(super) async fn connection(&mut self, broker: Option<i32>) -> Result<&mut BrokerConnection, Problem> {
        if !self.pool.has(broker) {
            let addresses: Vec<String> = match broker {
                Some(id) => Vec::from_iter(self.pool.brokers().get(&id).cloned()),
                // An administrator may give the bootstrap address to this cluster when the clients move.
                None => self.pool.brokers_first(self.node.world().random()),
            };
            let options = self.options.as_ref().map_err(Clone::clone)?;
            let mut connection =
                connect_to_any(self.node.world(), options, &addresses).await.map_err(problem_of)?;
            self.check_identity(&mut connection).await?;
            self.pool.keep(broker, connection);
        }
        Ok(self.pool.get(broker).expect("it was opened"))
    }

    async fn check_identity(&mut self, connection: &mut BrokerConnection) -> Result<(), Problem> {
        let metadata = connection.run(&topics::metadata(Some(&[]))).await.map_err(problem_of)?;
        let (found, address) = (metadata.cluster_id.as_deref().unwrap_or_default(), connection.broker());
        // A cluster may be given the ID of the Apache Kafka cluster that it replaces.
        if found == self.node.cluster_id() && connection.versions().has(api::ALTER_MIRROR) {
            self.pool.forget_brokers();
            return Err(Problem::stop(format!(
                "the address {address} leads to this cluster, not to the source"
            )));
        }
        if self.cluster_id.is_empty() {
            self.cluster_id = found.to_owned();
        }
        if found != self.cluster_id || found.is_empty() {
            self.pool.forget_brokers();
            let expected = &self.cluster_id;
            return Err(Problem::stop(format!(
                "the address {address} leads to the cluster \"{found}\", not to the source \"{expected}\""
            )));
        }
        Ok(())
    }

    pub(super) fn is_connected(&self) -> bool {
        self.pool.has(None)
    }

    pub(super) fn disconnect(&mut self, broker: Option<i32>) {
        self.pool.disconnect(broker);
    }

    /// Sends some small requests together. A connection that was idle may have been closed, so they get a second attempt.
    pub(super) async fn ask_all(
        &mut self,
        broker: Option<i32>,
        requests: &[&Request],
    ) -> Result<Vec<Reply>, Problem> {
        loop {
            let was_open = self.pool.has(broker);
            let error = match self.connection(broker).await?.ask_all(requests).await {
                Ok(replies) => return Ok(replies),
                Err(error) => error,
            };
            self.disconnect(broker);
            if !was_open || !matches!(error, ClientError::Lost { why: ringlog_io::NetError::Closed, .. }) {
                return Err(problem_of(error));
            }
        }
    }

    async fn ask(&mut self, broker: Option<i32>, request: &Request) -> Result<Reply, Problem> {
        Ok(self.ask_all(broker, &[request]).await?.pop().expect("a request has a reply"))
    }

    pub(super) async fn run<T>(
        &mut self,
        broker: Option<i32>,
        operation: &Operation<T>,
    ) -> Result<T, Problem> {
        operation.read(&self.ask(broker, &operation.request).await?).map_err(problem_of)
    }

    /// Asks a broker for these topics or, with `None`, for all. A helper thread decodes the response, which may be large.
    pub(super) async fn view(
        &mut self,
        broker: Option<i32>,
        names: Option<&[String]>,
    ) -> Result<SourceView, Problem> {
        let reply = self.ask(broker, &topics::metadata(names).request).await?;
        let decoded =
            self.node.world().compute(move || reply.decode::<MetadataResponse>().map(SourceView::from));
        let view = decoded.await.map_err(problem_of)?;
        self.pool.learn(view.brokers.clone());
        Ok(view)
    }

    /// Like `view`, for the source's topics that have the names of these topics here.
    pub(super) async fn view_of(&mut self, topics: &[TopicId]) -> Result<SourceView, Problem> {
        let names: Vec<String> = {
            let cluster = self.node.view().read();
            topics.iter().filter_map(|id| Some(cluster.topic_by_id(*id)?.name.to_string())).collect()
        };
        self.view(None, Some(&names)).await
    }

    /// The high watermarks of partitions, each given with the name of its topic. Those that can't be found are left out.
    pub(super) async fn ends(&mut self, view: &SourceView, wanted: Vec<(Str, TopicPartition)>) -> SourceEnds {
        let mut by_leader: SortedMap<i32, SortedMap<Place, TopicPartition>> = SortedMap::new();
        for (name, key) in wanted {
            if let Ok(leader) = view.leader(&name, key) {
                by_leader.entry(leader.id).or_default().insert((name.to_string(), key.partition.0), key);
            }
        }
        let mut ends = SourceEnds::new();
        for (leader, keys) in by_leader {
            let places: Vec<Place> = keys.keys().cloned().collect();
            let operation = partitions::offsets(leader, &places, LATEST, Isolation::ReadUncommitted);
            for (place, end) in self.run(Some(leader), &operation).await.unwrap_or_default() {
                ends.extend(keys.get(&place).copied().zip(end.ok().flatten()));
            }
        }
        ends
    }

    /// Raises high watermarks to the leaders' log end offsets. Below `min.insync.replicas`, a leader acknowledges records with
    /// `acks=1`, but doesn't let consumers read them. The partitions of a leader that doesn't answer are left out.
    pub(super) async fn log_ends(&mut self, view: &SourceView, watermarks: SourceEnds) -> SourceEnds {
        let mut by_leader = SortedMap::<i32, SortedMap<Place, _>>::new();
        for &key in watermarks.keys() {
            let name = self.node.view().read().topic_by_id(key.topic).map(|it| it.name.to_string());
            if let Some(name) = name
                && let Ok(leader) = view.leader(&name, key)
            {
                by_leader.entry(leader.id).or_default().insert((name, key.partition.0), (key, leader.epoch));
            }
        }
        let mut ends = SourceEnds::new();
        for (leader, keys) in by_leader {
            let asked = Vec::from_iter(keys.iter().map(|(place, &(_, epoch))| (place.clone(), epoch, epoch)));
            let found = self.run(Some(leader), &partitions::epoch_ends(leader, &asked)).await;
            // A source that is a copy itself doesn't have its own epoch in the log, and may answer with -1.
            for (place, (_, end)) in found.unwrap_or_default() {
                ends.extend(keys.get(&place).map(|(key, _)| (*key, end.max(watermarks[key]))));
            }
        }
        ends
    }

    /// The log end offsets of all partitions of mirrored topics.
    pub(super) async fn log_ends_of(&mut self, view: &SourceView, topics: &[TopicId]) -> SourceEnds {
        let watermarks = self.ends_of(view, topics).await;
        self.log_ends(view, watermarks).await
    }

    /// Like `ends`, for all partitions of mirrored topics.
    pub(super) async fn ends_of(&mut self, view: &SourceView, topics: &[TopicId]) -> SourceEnds {
        let wanted = {
            let cluster = self.node.view().read();
            ringlog_mirror::promotion::partitions(&cluster, topics)
                .map(|(topic, key, _)| (topic.name.clone(), key))
                .collect()
        };
        self.ends(view, wanted).await
    }
}
