//! Limits the rate at which replicas catch up, to leave capacity for clients.
//!
//! As in Apache Kafka (KIP-73), topics list the throttled replicas (`leader.replication.throttled.replicas` and
//! `follower.replication.throttled.replicas`), and brokers have the rates. In-sync replicas are never throttled,
//! because acknowledgements wait for them.
//!
//! A rate holds for the whole broker, however its partitions are spread over the shards. Each shard keeps a budget for
//! the full rate, and tells all shards what it has used.
//!
//! While `auto.balance` is on, another rate limits the replicas that reassignments add. No operator sets a throttle for
//! an automatic reassignment. The metadata doesn't say who started a reassignment, so the rate applies to all of them.

use super::Replication;
use ringlog_base::{NodeId, SortedMap, SortedSet, TokenBucket, TopicId, TopicPartition};
use ringlog_conf::{
    AUTO_BALANCE_KEY, AUTO_BALANCE_RATE_KEY, EffectiveConf, FOLLOWER_THROTTLE_KEY, LEADER_THROTTLE_KEY,
};
use ringlog_metrics::incidents::{IncidentKey, IncidentKind, Pause};
use ringlog_peer::ReplicaData;
use ringlog_shard_context::message::{RateKind, RateUse, ToReplication};
use ringlog_shard_context::node::NodeContext;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A throttled session may request at least this many bytes, however low the rate is.
const FETCH_BYTES_MIN: usize = 16 * 1024;

/// The budgets of all rates, by `RateKind`. A rate of 0 counts as one byte a second.
pub(super) struct RateBudgets(RefCell<[TokenBucket; 3]>);

impl Default for RateBudgets {
    fn default() -> Self {
        RateBudgets(RefCell::new([TokenBucket::empty(Duration::from_secs(1)); 3]))
    }
}

impl RateBudgets {
    fn wait(&self, kind: RateKind, rate: u64, now: Duration) -> Duration {
        self.0.borrow_mut()[kind as usize].pause(rate.max(1) as f64, now)
    }

    pub(super) fn spend(&self, RateUse { kind, rate, bytes }: RateUse, now: Duration) {
        self.0.borrow_mut()[kind as usize].take(bytes as f64, rate.max(1) as f64, now);
    }
}

/// The partitions of a topic whose replicas on one broker are throttled.
enum Listed {
    All,
    Some(SortedSet<i32>),
}

impl Listed {
    fn parse(setting: &str, broker: i32) -> Listed {
        if setting.trim() == "*" {
            return Listed::All;
        }
        let on_broker = |pair: &str| {
            let (partition, listed) = pair.split_once(':')?;
            partition.trim().parse().ok().filter(|_| listed.trim().parse() == Ok(broker))
        };
        Listed::Some(setting.split(',').filter_map(on_broker).collect())
    }

    fn contains(&self, partition: i32) -> bool {
        match self {
            Listed::All => true,
            Listed::Some(partitions) => partitions.contains(&partition),
        }
    }
}

/// The role of this broker in the throttled replication.
#[derive(Clone, Copy, Debug)]
pub(super) enum ThrottledSide {
    Leader,
    Follower,
}

/// One rate limit, and how long replication must pause to stay within it.
struct RateLimit {
    kind: RateKind,
    rate: u64,
    wait: Duration,
}

/// The throttle for one fetch. Rates and lists are read only once, because a fetch may have thousands of partitions.
pub(super) struct Throttle {
    node: Rc<NodeContext>,
    /// The broker of the follower.
    replica: NodeId,
    limits: Vec<RateLimit>,
    /// Each topic's list of throttled replicas, for this broker's side (leader or follower).
    lists: RefCell<SortedMap<TopicId, Listed>>,
}

impl Throttle {
    /// Whether any rate limit applies to a partition.
    pub(super) fn covers(&self, key: TopicPartition) -> bool {
        self.limits.iter().any(|limit| self.applies(limit.kind, key))
    }

    /// Whether a partition must wait before it is copied.
    pub(super) fn holds_back(&self, key: TopicPartition) -> bool {
        self.limits.iter().any(|limit| !limit.wait.is_zero() && self.applies(limit.kind, key))
    }

    /// How long throttled partitions must wait, which is noted for `doctor`. `None` if they can be copied now.
    pub(super) fn pause(&self) -> Option<Duration> {
        let limit =
            self.limits.iter().filter(|limit| !limit.wait.is_zero()).max_by_key(|limit| limit.wait)?;
        let what = match limit.kind {
            RateKind::Leader => LEADER_THROTTLE_KEY,
            RateKind::Follower => FOLLOWER_THROTTLE_KEY,
            RateKind::Balance => AUTO_BALANCE_RATE_KEY,
        };
        let pause = Pause { ms: u64::try_from(limit.wait.as_millis()).unwrap_or(u64::MAX), rate: limit.rate };
        self.node.note_pause(
            IncidentKind::ReplicationThrottled,
            IncidentKey { what, ..IncidentKey::default() },
            pause,
        );
        Some(limit.wait)
    }

    /// The most bytes of throttled partitions that a session may have in flight. All shards may fetch at the same moment,
    /// and together they shouldn't get much more than the rate allows per second.
    pub(super) fn window_bytes_max(&self) -> usize {
        let rate =
            self.limits.iter().map(|limit| limit.rate).min().and_then(|rate| usize::try_from(rate).ok());
        (rate.unwrap_or(usize::MAX) / 4 / usize::from(self.node.owners())).max(FETCH_BYTES_MIN)
    }

    /// Charges the records of a response to the rate budgets of all shards.
    pub(super) fn spend(&self, copied: &[ReplicaData]) {
        let mut out = self.node.outbox();
        for &RateLimit { kind, rate, .. } in &self.limits {
            let throttled =
                copied.iter().filter(|it| !it.records.is_empty() && self.applies(kind, it.partition));
            let used = RateUse { kind, rate, bytes: throttled.map(ReplicaData::bytes).sum() };
            if used.bytes > 0 {
                self.node.every_owner().for_each(|shard| out.send(shard, ToReplication::RateUsed(used)));
            }
        }
        self.node.route(out);
    }

    /// Whether the replica is throttled, and isn't in sync.
    fn applies(&self, kind: RateKind, key: TopicPartition) -> bool {
        let view = self.node.view().read();
        let Some(entry) = view.partition(key).filter(|entry| !entry.isr.contains(&self.replica)) else {
            return false;
        };
        let name = match kind {
            RateKind::Balance => return entry.adding.contains(&self.replica),
            RateKind::Leader => "leader.replication.throttled.replicas",
            RateKind::Follower => "follower.replication.throttled.replicas",
        };
        let parse = || {
            let setting = view.topic_by_id(key.topic).and_then(|topic| topic.configs.get(name));
            Listed::parse(setting.map_or("", String::as_str), self.node.id().0)
        };
        self.lists.borrow_mut().entry(key.topic).or_insert_with(parse).contains(key.partition.0)
    }
}

impl Replication {
    /// The throttle for a fetch by `replica`. `None` if this broker has no rate limit.
    pub(super) fn throttle(&self, side: ThrottledSide, replica: NodeId) -> Option<Throttle> {
        let view = self.node.view().read();
        let settings = self.node.settings(&view);
        let rate = |key| settings.dynamic_value(key)?.parse::<u64>().ok();
        let rates = match side {
            ThrottledSide::Leader => {
                [(RateKind::Leader, rate(LEADER_THROTTLE_KEY)), (RateKind::Balance, None)]
            }
            ThrottledSide::Follower => [
                (RateKind::Follower, rate(FOLLOWER_THROTTLE_KEY)),
                (RateKind::Balance, balance_rate(&settings)),
            ],
        };
        let limit = |(kind, rate): (RateKind, Option<u64>)| {
            let rate = rate?;
            Some(RateLimit { kind, rate, wait: self.budgets.wait(kind, rate, self.node.world().mono()) })
        };
        let limits: Vec<RateLimit> = rates.into_iter().filter_map(limit).collect();
        (!limits.is_empty()).then(|| Throttle {
            node: self.node.clone(),
            replica,
            limits,
            lists: RefCell::default(),
        })
    }
}

/// The rate limit for replicas that reassignments add, if a limit applies.
fn balance_rate(settings: &EffectiveConf<'_>) -> Option<u64> {
    let is_on = settings.value(AUTO_BALANCE_KEY) == "true";
    is_on.then(|| settings.value(AUTO_BALANCE_RATE_KEY).parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_of_zero_counts_as_one_byte_a_second() {
        let (budgets, kind) = (RateBudgets::default(), RateKind::Leader);
        budgets.spend(RateUse { kind, rate: 0, bytes: 500 }, Duration::ZERO);
        assert_eq!(budgets.wait(kind, 0, Duration::ZERO), Duration::from_secs(500));
    }

    #[test]
    fn a_setting_names_all_replicas_or_some() {
        let names = |setting, partition, broker| Listed::parse(setting, broker).contains(partition);
        assert!(names("*", 3, 1));
        assert!(names("0:1,3:2", 3, 2));
        assert!(names(" 3 : 2 ", 3, 2));
        assert!(!names("0:1,3:2", 3, 1) && !names("", 0, 0) && !names("3", 3, 3));
    }
}
