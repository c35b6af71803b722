//! What the shards do, and for whom: the page `/activity`, for `ringlog top` and `ringlog doctor`.
//!
//! Each shard remembers its counters of the last answer, and answers with the rates since then. So the page costs
//! nothing while nobody asks for it.
//!
//! | file | content |
//! |---|---|
//! | `recorder` | a shard's answer |
//! | `rates` | the busiest clients and topics |
//! | `clock` | notices that the wall clock jumps |

mod clock;
mod rates;
mod recorder;

pub(super) use recorder::Recorder;

use super::pages::ask_other_brokers;
use ringlog_commands::activity::{ClusterActivity, ShardActivity};
use ringlog_http::Page;
use ringlog_rt::ShardInspector;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The query. A shard answers with a line of JSON.
pub(super) const ACTIVITY: &str = "activity";

/// Rates over a longer period say too little about the present, so the shards are asked again after a pause.
const PERIOD_MAX: f64 = 15.0;
const PAUSE: Duration = Duration::from_secs(2);

/// The activity of all shards of all brokers that answer.
#[expect(clippy::disallowed_methods, reason = "no shard runs on this thread")]
pub(super) fn page(inspector: &ShardInspector) -> Page {
    let mut activity = ask(inspector);
    if activity.shards.iter().any(|shard| shard.seconds > PERIOD_MAX) {
        std::thread::sleep(PAUSE);
        activity = ask(inspector);
    }
    let text = serde_json::to_string(&activity).expect("numbers and texts have a form in JSON");
    Page::json(text + "\n")
}

#[expect(clippy::disallowed_methods, reason = "no shard runs on this thread")]
fn ask(inspector: &ShardInspector) -> ClusterActivity {
    let wall_ms = || {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    };
    let asked_ms = wall_ms();
    let mut told: Vec<String> = inspector.ask_shards(ACTIVITY).into_iter().map(|(_, text)| text).collect();
    told.extend(ask_other_brokers(inspector, ACTIVITY));
    let shards = told.iter().flat_map(|text| text.lines());
    let shards = shards.filter_map(|line| serde_json::from_str::<ShardActivity>(line).ok()).collect();
    ClusterActivity { asked_ms, answered_ms: wall_ms(), shards }
}
