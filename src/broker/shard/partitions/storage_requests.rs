//! Passes an operator's requests on to the storage engine, and reports what the commands wait for.

use ringlog_base::shared_names::DIR_MOVE_RATE_KEY;
use ringlog_metrics::condition::Condition;
use ringlog_shard_context::LISTED_MAX;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::Replicas;
use ringlog_storage::{EraseProgress, MissingFiles};

/// Call this when the replicas have applied the metadata.
pub(super) fn apply(replicas: &Replicas) {
    let (view, storage) = (replicas.node().view().read(), replicas.storage());
    let settings = view.node_configs(replicas.node().id());
    let requests = view.storage_requests(replicas.node().id());
    storage.erase(requests.erase);
    let rate = settings.get(DIR_MOVE_RATE_KEY).or_else(|| view.broker_configs().get(DIR_MOVE_RATE_KEY));
    storage.set_move_rate(rate.and_then(|text| text.parse().ok()));
    requests.give_up.into_iter().for_each(|token| storage.give_up(token));
}

pub(super) fn conditions(replicas: &Replicas) -> Vec<Condition> {
    let (node, storage) = (replicas.node(), replicas.storage());
    if !storage.is_recovered() {
        return Vec::new();
    }
    let EraseProgress { request, is_done, bytes_left, mut kept } =
        storage.erase_progress().unwrap_or_default();
    kept.truncate(LISTED_MAX);
    let mut found = vec![Condition::Erasure { shards: node.owners(), request, is_done, bytes_left, kept }];
    found.extend(storage.missing_files().into_iter().filter_map(|it| missing_files(node, it)));
    found
}

fn missing_files(node: &NodeContext, MissingFiles { token, files, logs }: MissingFiles) -> Option<Condition> {
    let losses = logs.iter().flat_map(|(key, ranges)| {
        let name = node.name_of(*key);
        let unknown = ranges.is_empty().then(|| format!("an unknown number of records of {name}"));
        ranges
            .iter()
            .map(move |it| format!("offsets {} to {} of {name}", it.start, it.end - 1))
            .chain(unknown)
    });
    (!logs.is_empty()).then(|| Condition::FilesMissing {
        token,
        files: files.into_iter().take(LISTED_MAX).collect(),
        losses: losses.take(LISTED_MAX).collect(),
        logs: logs.len() as u64,
        offline: logs.values().filter(|ranges| ranges.is_empty()).count() as u64,
        offsets: logs.values().flatten().map(|it| it.end.abs_diff(it.start)).sum(),
    })
}
