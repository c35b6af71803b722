//! Decides at a start between several logs of one partition (`docs/internals/design/disks.md`).

use ringlog_base::{LeaderEpoch, Order, TopicPartition};
use ringlog_log::dirs::choose_twin;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::roles::is_last_replica;
use ringlog_storage::{Catalog, LogConf, LogOpening, OpenRequest};

/// Keeps the log that has all records. If there is none, other replicas have the valid records, or the operator has to choose.
///
/// `others` are the directories beside the log's present home. `conf` is `None` if the broker has no such replica.
pub(super) async fn settle(
    node: &NodeContext,
    catalog: &Catalog,
    key: TopicPartition,
    conf: Option<LogConf>,
    others: &[usize],
    outdated_dirs: &[usize],
) {
    let mut dirs: Vec<usize> = catalog.home(key).into_iter().chain(others.iter().copied()).collect();
    dirs.order_by_key(|dir| (outdated_dirs.contains(dir), *dir));
    let Some(conf) = conf else { return catalog.keep_twin(key, dirs[0], &dirs).await };
    // Each log counts as the only copy, so that opening it gives nothing up.
    let request = OpenRequest {
        key,
        opening: LogOpening::Recover,
        conf,
        epoch_max: LeaderEpoch(i32::MAX),
        is_last_copy: true,
        is_only_copy: true,
        is_relied_on: true,
    };
    let mut logs = Vec::new();
    for &dir in &dirs {
        logs.extend(catalog.examine_twin(dir, request.clone()).await);
    }
    let unclean_epoch = node.view().read().partition(key).and_then(|entry| entry.unclean_epoch);
    match choose_twin(&logs, unclean_epoch).filter(|_| logs.len() == dirs.len()) {
        Some(nth) => catalog.keep_twin(key, dirs[nth], &dirs).await,
        None if is_last_replica(node, key) => catalog.abandon_twins(key, &dirs),
        None => catalog.keep_twin(key, dirs[0], &dirs).await,
    }
}
