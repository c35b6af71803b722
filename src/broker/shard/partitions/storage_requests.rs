//! Passes an operator's requests on to the storage engine, and reports what the commands wait for.

use ringlog_base::shared_names::DIR_MOVE_RATE_KEY;
use ringlog_metrics::condition::Condition;
use ringlog_shard_context::LISTED_MAX;
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::{Catalog, EraseProgress, Health, MissingFiles};

/// Call this when the replicas have applied the metadata.
pub(super) fn apply(node: &NodeContext, catalog: &Catalog, health: &Health) {
    let view = node.view().read();
    let settings = view.node_configs(node.id());
    let requests = view.storage_requests(node.id());
    health.erase(requests.erase);
    let rate = settings.get(DIR_MOVE_RATE_KEY).or_else(|| view.broker_configs().get(DIR_MOVE_RATE_KEY));
    catalog.set_move_rate(rate.and_then(|text| text.parse().ok()));
    requests.give_up.into_iter().for_each(|token| health.give_up(token));
}

pub(super) fn conditions(node: &NodeContext, health: &Health) -> Vec<Condition> {
    if !health.is_recovered() {
        return Vec::new();
    }
    let EraseProgress { request, is_done, bytes_left, mut kept } =
        health.erase_progress().unwrap_or_default();
    kept.truncate(LISTED_MAX);
    let mut found = vec![Condition::Erasure { shards: node.owners(), request, is_done, bytes_left, kept }];
    found.extend(health.missing_files().into_iter().filter_map(|it| missing_files(node, it)));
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
