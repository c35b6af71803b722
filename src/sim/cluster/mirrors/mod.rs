//! A cluster that mirrors another, while both suffer faults and lose their connections to each other.
//!
//! | file | duty |
//! |---|---|
//! | `workload` | the clients of both clusters |
//! | `moves` | runs that end with a promotion or a failover |
//! | `coverage` | topics and groups that are left out |
//! | `failovers` | what a failover checks and mends before it allows writes |
//! | `queues` | share groups and the settings of groups |
//! | `schemas` | the schema registry |
//! | `reversals` | clusters that swap their roles again and again |
//! | `histories` | sources that change their history |
//! | `backlogs` | old records, which must not count as new |
//! | `quiet` | partitions that get no records |
//! | `tiered` | copies that are uploaded to an object store |
//! | `distant` | a source behind a slow link |

mod backlogs;
mod coverage;
mod distant;
mod failovers;
mod histories;
pub(super) mod moves;
mod queues;
mod quiet;
mod reversals;
mod schemas;
mod tiered;
mod workload;

use super::caller::{Caller, Log, To, client_address};
use super::{CLIENTS, Cluster, ClusterLayout, faults, invariants, run_with_settings, settings};
use crate::broker::SimNode;
use crate::exec::Exec;
use crate::net::Host;
use crate::objects::Bucket;
use ringlog_admin::mirrors::{self, Action};
use ringlog_admin::{Place, topics};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_conf::{BrokerConf, ConfigLayers, ValueSource};
use ringlog_wire::generated::AlterMirrorRequest;
use ringlog_wire::generated::describe_mirrors_response::DescribedMirror;
use std::cell::RefCell;
use std::rc::Rc;

pub(super) const MIRROR: &str = "old";
const EVENTS: &str = "events";

/// The hosts of the source follow this one. Its nodes have the same IDs as those of the copy.
const SOURCE_HOSTS: i32 = 200;

pub(super) struct Pair {
    source: Rc<Cluster>,
    copy: Rc<Cluster>,
    /// The partitions of the source.
    places: RefCell<Vec<Place>>,
    /// What consumers have read from the copy while it grew.
    seen: RefCell<SortedMap<Place, Log>>,
}

pub(super) fn set(layers: &mut ConfigLayers, key: &str, value: impl ToString) {
    layers.set(key, &value.to_string(), ValueSource::Flag("the run".to_owned()));
}

pub(super) fn settings_of(exec: &Exec, layout: ClusterLayout) -> ConfigLayers {
    let mut layers = settings(exec);
    set(&mut layers, "min.insync.replicas", layout.min_isr);
    set(&mut layers, "transaction.state.log.min.isr", layout.min_isr);
    set(&mut layers, "log.cleaner.backoff.ms", 500);
    for topic in ["offsets.topic", "transaction.state.log"] {
        set(&mut layers, &format!("{topic}.num.partitions"), 1);
        set(&mut layers, &format!("{topic}.replication.factor"), layout.factor);
        set(&mut layers, &format!("{topic}.segment.bytes"), 1 << 20);
    }
    layers
}

fn source_node(copy: &Cluster, layout: ClusterLayout, mut layers: ConfigLayers, id: i32) -> Rc<SimNode> {
    layout.configure(id, &mut layers);
    let voters: Vec<String> = layout.voters().map(|id| format!("{id}@source-{id}:9093")).collect();
    set(&mut layers, "cluster.id", "SourceAAAAAAAAAAAAAAAA");
    set(&mut layers, "listen", format!("source-{id}:9092"));
    set(&mut layers, "peer.listen", format!("source-{id}:9093"));
    set(&mut layers, "coordinator.voters", voters.join(","));
    let conf = BrokerConf::check(layers, 512 << 20).expect("the settings are valid");
    SimNode::on_host(&copy.network, &copy.exec, conf, 1, Host(SOURCE_HOSTS + id))
}

/// A failover beside a living source.
fn forced_failover() -> AlterMirrorRequest {
    AlterMirrorRequest { is_forced: true, ..Action::Failover.request(MIRROR) }
}

/// Runs a scenario with two clusters that have just been started.
fn run_pair<T>(exec: &Exec, layouts: [ClusterLayout; 2], scenario: impl AsyncFnOnce(Rc<Pair>) -> T) -> T {
    run_with_stores(exec, layouts, false, async |pair| {
        pair.watch_invariants();
        scenario(pair).await
    })
}

/// Like `run_pair`, without the invariants. With `has_stores`, each cluster has an object store, and
/// the source's topics are tiered.
fn run_with_stores<T>(
    exec: &Exec,
    [source, copy]: [ClusterLayout; 2],
    has_stores: bool,
    scenario: impl AsyncFnOnce(Rc<Pair>) -> T,
) -> T {
    let with_acls = |layout| {
        let mut layers = settings_of(exec, layout);
        set(&mut layers, "authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
        set(&mut layers, "super.users", "User:ANONYMOUS");
        set(&mut layers, "peer.secret.required", false);
        set(&mut layers, "log.retention.check.interval.ms", 1000);
        if has_stores {
            set(&mut layers, "remote.storage.url", "s3://simulated/place");
            set(&mut layers, "remote.upload.interval.ms", 1000);
        }
        layers
    };
    run_with_settings(exec, copy, &with_acls(copy), async |copy| {
        let layers = with_acls(source);
        let ids = 1..=source.brokers + source.coordinators;
        let nodes = ids.map(|id| source_node(&copy, source, layers.clone(), id)).collect();
        let source = Cluster::of_nodes(exec, copy.network.clone(), source, nodes);
        for cluster in [&source, &copy].into_iter().filter(|_| has_stores) {
            let bucket = Bucket::new(exec);
            cluster.nodes.iter().for_each(|node| _ = node.bucket.get_or_init(|| bucket.for_broker()));
        }
        source.nodes.iter().chain(&copy.nodes).for_each(SimNode::launch);
        scenario(Pair::new(source, copy)).await
    })
}

impl Pair {
    pub(super) fn new(source: Rc<Cluster>, copy: Rc<Cluster>) -> Rc<Self> {
        Rc::new(Pair { source, copy, places: RefCell::default(), seen: RefCell::default() })
    }

    /// The invariants hold unless the copy has an unclean election.
    fn watch_invariants(&self) {
        self.copy.exec.spawn(CLIENTS, invariants::check_until_end(self.copy.clone()));
    }

    fn any_place(&self) -> Place {
        let places = self.places.borrow();
        places[usize::try_from(self.copy.exec.below(places.len() as u64)).expect("an index")].clone()
    }

    /// Creates a topic at the source. Its copy gets the minimum of in-sync replicas that the invariants expect.
    async fn create_topic(&self, name: &str, partitions: i32, settings: &[(&str, &str)]) {
        let layout = self.source.layout;
        let (segment_ms, min_isr) =
            ((4 << self.source.exec.below(12)).to_string(), self.copy.layout.min_isr.to_string());
        let own =
            [("segment.bytes", "1048576"), ("segment.ms", &segment_ms), ("min.insync.replicas", &min_isr)];
        let tiering = tiered::topic_settings(&self.source, settings);
        let settings: Vec<_> =
            own.iter().chain(tiering).chain(settings).map(|(key, value)| (*key, Some(*value))).collect();
        let operation =
            topics::create(topics::new_topic(name, partitions, layout.factor, &settings), false, 5000)
                .catching();
        let create = async |caller: &mut Caller| match caller.attempt(&To::Any, &operation).await? {
            Err(refusal) if refusal.code != ErrorCode::TopicAlreadyExists.code() => None,
            _ => Some(()),
        };
        Caller::new(&self.source).until("the topic is created", create).await;
        self.places.borrow_mut().extend((0..partitions).map(|index| (name.to_owned(), index)));
    }

    pub(super) async fn create_mirror(&self) {
        let mut request = Action::Create.request(MIRROR);
        let brokers = self.source.nodes.iter().filter(|node| node.id() <= self.source.layout.brokers);
        request.source.bootstrap = brokers.map(|node| client_address(node).into()).collect();
        request.rules.replication_factor = self.copy.layout.factor;
        let create = async |caller: &mut Caller| {
            caller.attempt(&To::Any, &mirrors::alter(request.clone())).await;
            caller.attempt(&To::Any, &mirrors::describe(Some(MIRROR), false)).await
        };
        Caller::new(&self.copy).until("the mirror is created", create).await;
    }

    pub(super) async fn alter(&self, request: AlterMirrorRequest) {
        Caller::new(&self.copy).run(&To::Any, &mirrors::alter(request)).await;
    }

    /// Waits until the description of the mirror meets a condition.
    async fn until(&self, what: &str, holds: impl Fn(&DescribedMirror) -> bool) -> DescribedMirror {
        let describe = async |caller: &mut Caller| {
            let mirror = caller.attempt(&To::Any, &mirrors::describe(Some(MIRROR), true)).await?.pop()?;
            tracing::debug!(?mirror.findings, ?mirror.topics, "waiting until {what}");
            Some(mirror).filter(&holds)
        };
        Caller::new(&self.copy).until(what, describe).await
    }

    /// Waits until a partition has the same first and last offset in both clusters.
    pub(super) async fn wait_until_copied(&self, place: &Place) {
        let mut source = Caller::new(&self.source);
        let compare = async |caller: &mut Caller| {
            (source.range(place).await == caller.range(place).await).then_some(())
        };
        Caller::new(&self.copy).until(&format!("{place:?} is copied"), compare).await;
    }

    /// The network's lines from the source's nodes to those of the copy, and back.
    pub(super) fn lines(&self) -> Vec<(Host, Host)> {
        let from = |one: &Rc<SimNode>| {
            Vec::from_iter(self.copy.nodes.iter().map(|other| (one.host(), other.host())))
        };
        self.source
            .nodes
            .iter()
            .flat_map(from)
            .flat_map(|(one, other)| [(one, other), (other, one)])
            .collect()
    }

    pub(super) async fn inject_fault(&self) {
        let exec = &self.copy.exec;
        match exec.below(5) {
            0 | 1 => faults::inject(&self.source).await,
            2 | 3 => faults::inject(&self.copy).await,
            _ if exec.chance(30) => {
                self.lines().iter().for_each(|(one, other)| self.copy.network.break_connections(*one, *other))
            }
            _ => faults::cut(&self.copy, self.lines().into_iter().filter(|_| exec.chance(60)).collect()),
        }
    }
}
