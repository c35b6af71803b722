//! Whether a replica has to begin at the end of the tier (KIP-1023). `tiering` does the downloads.

use crate::partition::Partition;
use crate::replicas::Replicas;
use ringlog_base::{Offset, TopicPartition};
use ringlog_cluster::TierHead;
use ringlog_log::state::PriorState;
use ringlog_shard_context::node::NodeContext;

#[derive(Default)]
pub struct Bootstrap {
    pub stage: Stage,
    /// The leader's disk doesn't reach back to this follower's log.
    pub is_out_of_range: bool,
    /// An empty follower tries the store only once. Then it asks its leader, whether the store has failed or grown.
    pub has_tried: bool,
    /// The state for the log that is being restarted.
    pub prior: Option<Box<PriorState>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    #[default]
    Idle,
    Wanted,
    /// The number tells this replica from a later one of the same partition.
    Begun(u64),
}

/// The head from which a replica has to begin, if it has to.
pub fn needed_head(node: &NodeContext, partition: &Partition) -> Option<TierHead> {
    let (view, log, state) = (node.view().read(), partition.replica().log(), &partition.tier().bootstrap);
    let (head, entry) = (view.tier().head(partition.key())?, view.partition(partition.key())?);
    let is_needed = if entry.leader == node.id() {
        // Only a log from before an unclean election can have other records than the tier.
        let may_differ = head.manifest.is_some()
            && !partition.replica().is_leading()
            && Some(log.last_epoch()) < entry.unclean_epoch;
        // A mirror that skips deleted records moves the head first, and then restarts the log by itself.
        let is_copying =
            partition.is_copy() && partition.replica().is_leading() && log.epoch() == entry.leader_epoch;
        log.log_end() < head.end() && !is_copying
            || may_differ && log.epochs().epoch_at(head.end() - 1).is_some_and(|it| it != head.last_epoch)
    } else {
        let is_new = log.log_start() == log.log_end() && !state.has_tried;
        (is_new && !log.rules().compacted || state.is_out_of_range)
            && head.manifest.is_some()
            && log.log_end() < head.end()
    };
    (is_needed && entry.replicas.contains(&node.id())).then_some(head)
}

/// Whether a replica must stay without a role. It gets its role when it has begun at the tier's end.
pub fn must_bootstrap(replicas: &Replicas, partition: &mut Partition) -> bool {
    if partition.tier().bootstrap.stage == Stage::Idle && needed_head(replicas.node(), partition).is_some() {
        partition.tier_mut().bootstrap.stage = Stage::Wanted;
        // Tiering looks at the replicas with active logs.
        replicas.writer().wake(partition.key());
    }
    partition.tier().bootstrap.stage != Stage::Idle
}

/// Handles a leader whose local log begins at `leaders_start`. Returns whether the follower mustn't simply restart there,
/// because it would forget the producers of the uploaded records.
pub fn follows_tier_instead(replicas: &Replicas, key: TopicPartition, leaders_start: Offset) -> bool {
    let Some(mut partition) = replicas.get_mut(key) else { return false };
    let has_remote_part =
        partition.tier().head().map_or(partition.tier().conf.is_some(), |it| it.start < leaders_start);
    let log = partition.replica().log();
    let is_behind = has_remote_part && !log.rules().compacted && log.log_end() < leaders_start;
    partition.tier_mut().bootstrap.is_out_of_range = is_behind;
    must_bootstrap(replicas, &mut partition) || is_behind
}
