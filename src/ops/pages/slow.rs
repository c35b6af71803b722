//! The page `/slow`: where the requests of this broker spend their time.

use ringlog_base::Order;
use ringlog_base::escape::printable;
use ringlog_metrics::{HistogramSnapshot, Registry};
use ringlog_peer::query::{Answer, NodeHandle, Query, SlowRequestText};
use std::fmt::Write;
use std::time::Duration;

/// Maximum number of requests on the page.
const SLOW_MAX: usize = 50;

pub(crate) fn page(node: &dyn NodeHandle, metrics: &Registry) -> String {
    let mut out = String::from("where requests spend their time, in us (one in eight, since the start)\n\n");
    stages(&mut out, "Produce", &metrics.stage_times(|stages| &stages.produce));
    stages(&mut out, "Fetch", &metrics.stage_times(|stages| &stages.fetch));
    out.push_str(
        "the slowest requests of the last ten minutes: time in the broker, and each stage, in us\n\n",
    );
    for request in slowest(node) {
        let _ = writeln!(out, "{}", printable(&request.description));
    }
    out
}

/// The slowest requests of this broker, the slowest first.
pub(crate) fn slowest(node: &dyn NodeHandle) -> Vec<SlowRequestText> {
    let mut slowest = Vec::new();
    for answer in node.ask(&Query::SlowRequests) {
        if let Answer::SlowRequests(requests) = answer {
            slowest.extend(requests);
        }
    }
    slowest.order_by_key(|request| std::cmp::Reverse(request.time));
    slowest.truncate(SLOW_MAX);
    slowest
}

fn stages(out: &mut String, api: &str, times: &[(&str, HistogramSnapshot)]) {
    let _ =
        writeln!(out, "{api:<11} {:>10} {:>10} {:>10} {:>10} {:>10}", "count", "mean", "p50", "p99", "p99.9");
    for (stage, times) in times.iter().filter(|(_, times)| times.count() > 0) {
        let us = |share: f64| times.quantile(share).as_micros();
        let mean = Duration::from_nanos(times.sum / times.count()).as_micros();
        let (p50, p99, p999) = (us(0.5), us(0.99), us(0.999));
        let _ = writeln!(out, "  {stage:<9} {:>10} {mean:>10} {p50:>10} {p99:>10} {p999:>10}", times.count());
    }
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeNode, STARTING};
    use ringlog_metrics::{RequestTiming, Stage};

    #[test]
    fn slow_requests_of_all_shards_are_told_slowest_first() {
        let metrics = Registry::new(2);
        let mut timing = RequestTiming::begin(Duration::ZERO, true);
        timing.end(Stage::Flush, Duration::from_micros(800));
        metrics.of(1).stages.produce.record(&timing);
        let shard = |id: u16, _: &Query| {
            let time = Duration::from_micros(7 + u64::from(id));
            Answer::SlowRequests(vec![SlowRequestText { time, description: format!("of\nshard {id}") }])
        };
        let text = page(&FakeNode { shard, ..STARTING }, &metrics);
        assert!(text.contains("flush              1        800"), "{text}");
        assert!(text.ends_with("of\\nshard 1\nof\\nshard 0\n"), "{text}");
    }
}
