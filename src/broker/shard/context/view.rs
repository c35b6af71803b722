//! The cluster's metadata as this shard knows it. Only `metadata` changes it; all parts can read it.

use ringlog_base::{NodeId, PartitionIndex, TopicPartition};
use ringlog_cluster::{ClusterState, Withdrawal};
use ringlog_conf::BrokerConf;
use ringlog_group::{OFFSETS_TOPIC, partition_of};
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// Read access to the metadata.
#[derive(Default)]
pub struct MetadataView {
    state: RefCell<Arc<ClusterState>>,
    withdrawal: RefCell<Withdrawal>,
    /// The active controller, as far as this node knows.
    controller: Cell<Option<NodeId>>,
    /// The active controller doesn't answer this broker's heartbeats.
    is_cut_off: Cell<bool>,
    /// The number of metadata records that all replicas here have applied. `state` is ahead while a replica is being
    /// opened.
    replicas_applied: Cell<u64>,
    observer: OnceCell<Observer>,
}

type Observer = Box<dyn Fn(Arc<ClusterState>)>;

impl MetadataView {
    #[inline]
    pub fn read(&self) -> Ref<'_, ClusterState> {
        Ref::map(self.state.borrow(), Arc::as_ref)
    }

    /// Gives `observer` the metadata now and after each change, before the command that has made the change is answered.
    pub fn observe(&self, observer: Observer) {
        observer(self.state.borrow().clone());
        assert!(self.observer.set(observer).is_ok(), "the metadata has one observer");
    }

    /// The partitions for which the metadata is probably wrong in naming this broker as the leader.
    pub fn withdrawal(&self) -> Ref<'_, Withdrawal> {
        self.withdrawal.borrow()
    }

    pub fn controller(&self) -> Option<NodeId> {
        self.controller.get()
    }

    /// Whether changes may have been missed, or can't be made.
    pub fn is_stale(&self) -> bool {
        self.controller().is_none() || self.is_cut_off.get()
    }

    /// The voters of the metadata quorum. The metadata may lack them, and the configuration counts in that case.
    pub fn voters(&self, conf: &BrokerConf) -> Vec<NodeId> {
        match self.read().voters() {
            [] => conf.cluster.voters.iter().map(|voter| voter.id).collect(),
            voters => voters.iter().map(|voter| voter.id).collect(),
        }
    }

    pub fn replicas_applied(&self) -> u64 {
        self.replicas_applied.get()
    }

    /// Finds a partition by its topic's name.
    pub fn find(&self, topic: &str, index: i32) -> Option<TopicPartition> {
        let state = self.read();
        let topic = state.topic(topic)?;
        let exists = usize::try_from(index).is_ok_and(|index| index < topic.partitions.len());
        exists.then_some(TopicPartition { topic: topic.id, partition: PartitionIndex(index) })
    }

    /// The partition that holds the log of a group's coordinator. `None` until its topic is created.
    pub fn group_partition(&self, group: &str) -> Option<TopicPartition> {
        let count = i32::try_from(self.read().topic(OFFSETS_TOPIC)?.partitions.len()).ok()?;
        self.find(OFFSETS_TOPIC, partition_of(group, count))
    }
}

/// Write access to the metadata. There is one writer for each shard.
pub struct MetadataWriter(Rc<MetadataView>);

impl MetadataWriter {
    /// Creates the metadata of an empty cluster.
    pub fn new() -> (Rc<MetadataView>, Self) {
        let view = Rc::new(MetadataView::default());
        (view.clone(), MetadataWriter(view))
    }

    pub fn replace(&self, state: Arc<ClusterState>) {
        self.0.observer.get().inspect(|observer| observer(state.clone()));
        self.0.state.replace(state);
    }

    /// Returns whether the active controller has changed.
    pub fn set_controller(&self, controller: Option<NodeId>) -> bool {
        self.0.controller.replace(controller) != controller
    }

    pub fn set_cut_off(&self, is_cut_off: bool) {
        self.0.is_cut_off.set(is_cut_off);
    }

    pub fn set_withdrawal(&self, withdrawal: Withdrawal) {
        self.0.withdrawal.replace(withdrawal);
    }

    pub fn set_replicas_applied(&self, records: u64) {
        self.0.replicas_applied.set(records);
    }
}
