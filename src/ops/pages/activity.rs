//! The page `/activity`: the load of the shards and the clients that cause it, for `ringlog top`.

use ringlog_http::Page;
use ringlog_metrics::activity::ClusterActivity;
use ringlog_peer::query::{Answer, NodeHandle, Query};
use std::time::Duration;

/// Maximum period in seconds that rates may cover. A shard reports its rates since the previous query. If that query is
/// older than this, the shards are queried again after a pause.
const PERIOD_MAX: f64 = 15.0;
const PAUSE: Duration = Duration::from_secs(2);

pub(crate) fn page(node: &dyn NodeHandle) -> Page {
    Page::json(serde_json::to_string(&measure(node)).expect("numbers and texts have a form in JSON") + "\n")
}

/// The activity of all shards of all brokers that answer.
pub(crate) fn measure(node: &dyn NodeHandle) -> ClusterActivity {
    let activity = ask(node);
    if activity.shards.iter().all(|shard| shard.seconds <= PERIOD_MAX) {
        return activity;
    }
    std::thread::sleep(PAUSE);
    ask(node)
}

fn ask(node: &dyn NodeHandle) -> ClusterActivity {
    let answers = node.ask_cluster(&Query::Activity);
    let is_partial = answers.iter().any(|answer| !matches!(answer, Answer::Activity(_)));
    let shards = answers.into_iter().filter_map(|answer| match answer {
        Answer::Activity(shard) => Some(*shard),
        _ => None,
    });
    ClusterActivity { shards: shards.collect(), is_partial }
}
