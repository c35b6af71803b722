//! Decides when to report that another node can't be reached. All shards report their connection attempts to the first
//! shard, which writes one line for all of them.

use ringlog_base::{NodeId, SortedMap};
use ringlog_metrics::condition::Condition;
use ringlog_shard_context::log_format::HumanDuration;
use std::time::Duration;

/// Time after which a failure is logged. A node that is restarted comes back sooner.
const PATIENCE: Duration = Duration::from_secs(5);

/// Minimum time before a different failure reason is logged for the same node. Reasons may alternate while a node is
/// down.
const REASON_INTERVAL: Duration = Duration::from_mins(5);

/// A failure is no longer a condition if this node hasn't tried to connect for this long.
const CURRENT: Duration = Duration::from_secs(15);

/// The nodes that can't be reached.
#[derive(Debug, Default)]
pub(super) struct Reachability(SortedMap<NodeId, Failure>);

#[derive(Debug)]
struct Failure {
    since: Duration,
    /// The reason of the last attempt, and its time.
    last: (String, Duration),
    /// The reason that was logged last, and when.
    logged: Option<(String, Duration)>,
}

/// What to log about a node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReachabilityNews {
    Lost(String),
    Back(String),
}

impl Reachability {
    /// The nodes to which attempts have failed for a while, and still fail.
    pub(super) fn conditions(&self, now: Duration) -> Vec<Condition> {
        let mut found = Vec::new();
        for (node, Failure { since, last: (why, at), .. }) in &self.0 {
            if at.saturating_sub(*since) >= PATIENCE && now.saturating_sub(*at) < CURRENT {
                let for_ms = u64::try_from(now.saturating_sub(*since).as_millis()).unwrap_or(u64::MAX);
                found.push(Condition::Unreachable { node: node.0, for_ms, why: why.clone() });
            }
        }
        found
    }

    /// Records the result of a connection attempt, and returns what to log. A changed failure reason is logged at most
    /// once per `REASON_INTERVAL`.
    pub(super) fn observe(
        &mut self,
        now: Duration,
        node: NodeId,
        result: Result<(), String>,
    ) -> Option<ReachabilityNews> {
        let Err(why) = result else {
            let Failure { since, logged, .. } = self.0.remove(&node)?;
            let time = HumanDuration(now.saturating_sub(since));
            return logged
                .map(|_| ReachabilityNews::Back(format!("node {node} can be reached again after {time}")));
        };
        let failure =
            self.0.entry(node).or_insert(Failure { since: now, last: Default::default(), logged: None });
        failure.last = (why.clone(), now);
        let time = now.saturating_sub(failure.since);
        let is_known =
            |(logged, at): &(String, Duration)| *logged == why || now.saturating_sub(*at) < REASON_INTERVAL;
        if time < PATIENCE || failure.logged.as_ref().is_some_and(is_known) {
            return None;
        }
        let text = format!("node {node} hasn't been reachable for {}: {why}", HumanDuration(time));
        failure.logged = Some((why, now));
        Some(ReachabilityNews::Lost(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_reason_is_logged_after_a_while() {
        let (mut nodes, node) = (Reachability::default(), NodeId(2));
        let mut attempt = |seconds, result: Result<(), &str>| {
            nodes.observe(Duration::from_secs(seconds), node, result.map_err(str::to_owned))
        };
        let lost =
            |text: &str| Some(ReachabilityNews::Lost(format!("node 2 hasn't been reachable for {text}")));
        assert_eq!([attempt(0, Err("refused")), attempt(4, Ok(()))], [None, None], "a restart");
        assert_eq!(attempt(10, Err("refused")), None);
        assert_eq!(attempt(15, Err("refused")), lost("5.0 s: refused"));
        assert_eq!(attempt(16, Err("refused")), None);
        assert_eq!([attempt(17, Err("no route")), attempt(314, Err("no route"))], [None, None]);
        assert_eq!(attempt(315, Err("no route")), lost("5 min 5 s: no route"));
        assert_eq!([attempt(316, Err("refused")), attempt(700, Err("no route"))], [None, None]);
        let back = "node 2 can be reached again after 13 min 20 s".to_owned();
        assert_eq!(attempt(810, Ok(())), Some(ReachabilityNews::Back(back)));
    }
}
