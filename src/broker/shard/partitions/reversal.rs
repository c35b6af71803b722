//! Cuts the logs of reversed topics (`docs/internals/design/mirrors.md`). Each replica does so by itself, at the offset
//! in the metadata, and has no role until its log has a durable note of the cut.

use ringlog_base::{TopicPartition, join_all};
use ringlog_cluster::Cut;
use ringlog_log::state::PriorState;
use ringlog_shard_replicas::bootstrap::Bootstrap;
use ringlog_shard_replicas::roles::{assign, due_cut};
use ringlog_shard_replicas::{Partition, Replicas};
use ringlog_storage::{LogState, Truncation};

const CUTS_AT_ONCE: usize = 64;

/// No replica may be opened or closed meanwhile.
pub(super) async fn cut_logs(replicas: &Replicas) {
    for some in replicas.take_uncut().chunks(CUTS_AT_ONCE) {
        join_all(some.iter().map(|key| cut_log(replicas, *key))).await;
    }
}

async fn cut_log(replicas: &Replicas, key: TopicPartition) {
    let (node, writer) = (replicas.node(), replicas.writer());
    let offsets = || {
        let range = |it: &Partition| it.replica().log().log_start()..it.replica().log().log_end();
        replicas.with(key, |it| (it.state() != LogState::Offline).then(|| range(it)))?
    };
    // A download that is in progress would bring records of the old history back.
    if let Some(mut partition) = replicas.get_mut(key) {
        let bootstrap = &mut partition.tier_mut().bootstrap;
        *bootstrap = Bootstrap { prior: bootstrap.prior.take(), ..Bootstrap::default() };
    }
    writer.wait_for_truncation(key).await;
    // A write after the last flush would turn a clean shutdown into an unclean one.
    let due = due_cut(replicas, key).filter(|_| !node.is_draining());
    let Some((Cut { epoch, offset }, log)) = due.zip(offsets()) else { return };
    if offset < log.end {
        if let Some(suppressed) = node.may_log("reversal") {
            let (partition, from, upto) = (node.name_of(key), offset, log.end);
            tracing::info!(%partition, from, upto, suppressed, "this replica cuts its log for a reversal");
        }
        // A restart would forget the leader epochs and producers of the records that only the object store has.
        let keeps_state = offset > 0 && offset >= log.start;
        let truncation = if keeps_state { Truncation::To(offset) } else { Truncation::Restart(offset) };
        writer.truncate(key, truncation, PriorState::default());
        writer.wait_for_truncation(key).await;
    }
    if offsets().is_some_and(|log| log.end <= offset) {
        writer.note_cut(key, epoch).await;
        assign(replicas, key);
    }
}
