//! Tests of the rebalance history.

use super::consumer::{first, next, share, topics};
use super::*;
use crate::rebalance_history::{Rebalance, RebalanceReason};
use ringlog_base::SortedSet;
use ringlog_wire::generated::ConsumerGroupHeartbeatRequest;

impl Bench {
    fn rebalances(&self) -> Vec<Rebalance> {
        self.coordinator.view().rebalances(GROUP).expect("the group is known")
    }
}

#[test]
fn a_classic_rebalance_names_who_caused_it_and_how_long_it_took() {
    let mut bench = Bench::new();
    let (ids, generation) = bench.stable(2);
    let rebalances = bench.rebalances();
    assert_eq!(rebalances.len(), 1);
    assert_eq!((rebalances[0].epoch, rebalances[0].causes[0].reason), (generation, RebalanceReason::Joined));
    assert_eq!(rebalances[0].duration_ms, Some(6000), "the initial delay");
    bench.pass(1000);
    bench.leave(&[(&ids[1], None)]);
    let rebalances = bench.rebalances();
    let cause = &rebalances[1].causes[0];
    assert_eq!(
        (cause.reason, &cause.member, cause.client_id.as_str()),
        (RebalanceReason::Left, &ids[1], "client")
    );
    assert_eq!(rebalances[1].duration_ms, None, "it is still in progress");
    assert!(bench.coordinator.view().rebalances("other").is_none());
}

#[test]
fn a_consumer_rebalance_tells_what_moved_and_how_long_it_stood_still() {
    let mut bench = Bench::with_topics(&["t"]);
    let all = share(&bench.consumer_heartbeat(first("a"))).expect("a share");
    bench.consumer_heartbeat(first("b"));
    let kept = share(&bench.consumer_heartbeat(next("a", 2, &all))).expect("a new share");
    bench.pass(700);
    bench.consumer_heartbeat(next("a", 2, &kept));
    bench.pass(300);
    bench.consumer_heartbeat(next("b", 3, &SortedSet::new()));
    let rebalances = bench.rebalances();
    assert_eq!(rebalances.len(), 2, "{rebalances:?}");
    assert_eq!(
        (rebalances[0].paused_total, rebalances[0].moves_total),
        (0, 6),
        "the partitions had no reader before"
    );
    let last = &rebalances[1];
    assert_eq!((last.causes[0].member.as_str(), last.causes[0].reason), ("b", RebalanceReason::Joined));
    assert_eq!((last.moves_total, last.paused_total, last.pause_ms_max), (3, 3, 1000));
    assert!(last.moves.iter().all(|moved| moved.from == Some("a".into()) && moved.to == Some("b".into())));
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&[]))));
    bench.consumer_heartbeat(next("a", 3, &kept));
    assert_eq!(bench.rebalances()[2].causes[0].reason, RebalanceReason::TopicsChanged);
    bench.consumer_heartbeat(ConsumerGroupHeartbeatRequest { member_epoch: -1, ..first("b") });
    bench.pass(60_000);
    let why: Vec<RebalanceReason> = bench.rebalances()[2].causes.iter().map(|cause| cause.reason).collect();
    assert_eq!(
        why,
        [RebalanceReason::TopicsChanged, RebalanceReason::Left, RebalanceReason::SessionTimedOut]
    );
}
