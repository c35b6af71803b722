//! Finds the replicas that the internal topics lack, because they were created or restored while the cluster was smaller.
//! The balancer adds them.

use super::change::MIN_ISR;
use super::entry::Topic;
use super::record::MetadataRecord;
use super::state::ClusterState;
use super::{Command, ConfigEdit, ConfigTarget, is_internal_topic};
use ringlog_base::SortedSet;
use ringlog_conf::BrokerConf;

/// The dynamic setting of all brokers that lists the internal topics from which an operator has removed replicas. They get
/// no replicas automatically.
pub(super) const REDUCED_KEY: &str = "reduced.internal.topics";

const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// What the configuration asks for the internal topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InternalReplicas {
    /// The replication factor of `__consumer_offsets` and `__share_group_state`.
    pub groups: usize,
    pub transactions: usize,
    pub transactions_min_isr: usize,
}

impl From<&BrokerConf> for InternalReplicas {
    fn from(conf: &BrokerConf) -> Self {
        let count = |it: i16| usize::from(it.unsigned_abs());
        InternalReplicas {
            groups: count(conf.groups.topic_replication_factor),
            transactions: count(conf.transactions.topic_replication_factor),
            transactions_min_isr: count(conf.transactions.topic_min_isr),
        }
    }
}

impl InternalReplicas {
    /// An internal topic that lacks replicas, and the replication factor that the brokers in service allow it.
    pub(super) fn lacking(self, state: &ClusterState) -> Option<(&Topic, usize)> {
        let brokers = state.brokers().filter(|(id, _)| state.takes_moved_replicas(*id)).count();
        let wanted = [
            ("__consumer_offsets", self.groups),
            (TRANSACTIONS_TOPIC, self.transactions),
            ("__share_group_state", self.groups),
        ];
        wanted.into_iter().find_map(|(name, factor)| {
            let (topic, factor) = (state.topic(name)?, factor.min(brokers));
            let is_short = topic.partitions.iter().any(|it| it.replicas.len() < factor);
            (is_short && !reduced(state).any(|it| it == name)).then_some((topic, factor))
        })
    }

    /// `__transaction_state` has its own `min.insync.replicas`, which was limited to its replicas when it was created. Returns
    /// the command that raises the setting, if the topic grows to the configured factor.
    pub(super) fn raise_min_isr(self, state: &ClusterState, topic: &Topic, factor: usize) -> Option<Command> {
        let wanted = self.transactions_min_isr.min(factor);
        if topic.name.as_str() != TRANSACTIONS_TOPIC
            || factor < self.transactions
            || state.min_insync_replicas(topic) >= wanted
        {
            return None;
        }
        let edits = vec![(MIN_ISR.to_owned(), ConfigEdit::Set(wanted.to_string()))];
        Some(Command::EditConfigs { target: ConfigTarget::Topic(topic.id), edits })
    }
}

fn reduced(state: &ClusterState) -> impl Iterator<Item = &str> {
    state.broker_configs.get(REDUCED_KEY).into_iter().flat_map(|list| list.split(','))
}

/// Returns the record that notes the internal topics among these, whose replication factor an operator lowers.
pub(super) fn note_reduced(state: &ClusterState, topics: &[&str]) -> Option<MetadataRecord> {
    let mut all: SortedSet<&str> = reduced(state).collect();
    let known = all.len();
    all.extend(topics.iter().filter(|name| is_internal_topic(name)));
    if all.len() == known {
        return None;
    }
    let mut configs = state.broker_configs.clone();
    configs.insert(REDUCED_KEY.to_owned(), Vec::from_iter(all).join(","));
    Some(MetadataRecord::BrokerConfigs { configs })
}
