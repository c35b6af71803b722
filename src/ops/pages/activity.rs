//! The page `/activity`: the load of the shards and the clients that cause it, for `ringlog top` and `ringlog doctor`.

use ringlog_http::Page;
use ringlog_metrics::activity::ClusterActivity;
use ringlog_peer::query::{Answer, NodeHandle, Query};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum period in seconds that rates may cover. A shard reports its rates since the previous query. If that query is
/// older than this, the shards are queried again after a pause.
const PERIOD_MAX: f64 = 15.0;
const PAUSE: Duration = Duration::from_secs(2);

/// The activity of all shards of all brokers that answer.
pub(crate) fn page(node: &dyn NodeHandle) -> Page {
    let mut activity = ask(node);
    if activity.shards.iter().any(|shard| shard.seconds > PERIOD_MAX) {
        std::thread::sleep(PAUSE);
        activity = ask(node);
    }
    let text = serde_json::to_string(&activity).expect("numbers and texts have a form in JSON");
    Page::json(text + "\n")
}

fn ask(node: &dyn NodeHandle) -> ClusterActivity {
    let wall_ms = || {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    };
    let asked_ms = wall_ms();
    let shards = node.ask_cluster(&Query::Activity).into_iter().filter_map(|answer| match answer {
        Answer::Activity(shard) => Some(*shard),
        _ => None,
    });
    ClusterActivity { asked_ms, answered_ms: wall_ms(), shards: shards.collect() }
}
