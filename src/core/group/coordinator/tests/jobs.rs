//! Tests of what happens to a consumer group while one of its jobs runs.

use super::consumer::{first, id, next, share, topics};
use super::*;
use ringlog_base::SortedSet;
use ringlog_base::limits::GROUP_REGEXES_MAX;
use ringlog_wire::generated::ConsumerGroupHeartbeatRequest;

/// A partition count so large that the assignment is computed by a background job.
const PARTITIONS: i32 = 5000;

fn with_large_topic() -> Bench {
    let mut bench = Bench::new();
    let topics = std::sync::Arc::new([("t".into(), (id("t"), PARTITIONS))].into_iter().collect());
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics)));
    bench
}

fn with_regex(member: &str, regex: &str) -> ConsumerGroupHeartbeatRequest {
    let (subscribed_topic_names, subscribed_topic_regex) = (None, Some(regex.into()));
    ConsumerGroupHeartbeatRequest { subscribed_topic_names, subscribed_topic_regex, ..first(member) }
}

/// Sends a heartbeat for a member that owns no partitions. Returns its new epoch and the number of assigned partitions.
fn beat(bench: &mut Bench, member: &str, epoch: i32) -> (i32, usize) {
    let response = bench.consumer_heartbeat(next(member, epoch, &SortedSet::new()));
    assert_eq!(response.error_code, 0);
    (response.member_epoch, share(&response).map_or(0, |share| share.len()))
}

#[test]
fn one_job_assigns_for_all_members_that_have_joined_during_the_job_before() {
    let mut bench = with_large_topic();
    for member in ["a", "b", "c", "d"] {
        let joined = bench.consumer_heartbeat(first(member));
        assert_eq!((joined.member_epoch, share(&joined), bench.jobs.len()), (1, Some(SortedSet::new()), 1));
    }
    bench.run_jobs();
    assert_eq!(beat(&mut bench, "b", 1), (2, 0), "the first job knows only one member");
    bench.run_jobs();
    assert_eq!([beat(&mut bench, "a", 1), beat(&mut bench, "b", 2)], [(5, 1250); 2]);
    let before = bench.coordinator.groups.clone();
    bench.restart();
    assert!(bench.coordinator.groups == before, "the log holds all of it");
}

#[test]
fn a_static_member_that_comes_back_during_a_job_gets_its_result() {
    let mut bench = with_large_topic();
    let named = |member: &str, member_epoch| ConsumerGroupHeartbeatRequest {
        instance_id: Some("i".into()),
        member_epoch,
        ..first(member)
    };
    for (member, epoch) in [("a", 0), ("a", -2), ("b", 0)] {
        assert_eq!(bench.heartbeat_error(named(member, epoch)), ErrorCode::None);
    }
    bench.run_jobs();
    assert_eq!(beat(&mut bench, "b", 1), (2, 5000));
}

#[test]
fn a_lost_job_is_ordered_again_and_the_job_of_an_earlier_coordinator_is_ignored() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.consumer_heartbeat(with_regex("a", "t"));
    bench.jobs.clear();
    assert_eq!((beat(&mut bench, "a", 1), bench.jobs.len()), ((1, 0), 1));
    bench.restart();
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t"]))));
    bench.run_jobs();
    assert_eq!(beat(&mut bench, "a", 1), (1, 0));
    bench.run_jobs();
    assert_eq!((beat(&mut bench, "a", 1), bench.jobs.len()), ((2, 6), 0));
}

#[test]
fn topics_and_expressions_that_appear_during_a_job_are_matched_by_the_next() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.consumer_heartbeat(with_regex("a", "t|v"));
    bench.consumer_heartbeat(with_regex("b", "u"));
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t", "u", "v"]))));
    bench.run_jobs();
    let (epoch, _) = beat(&mut bench, "b", 1);
    bench.run_jobs();
    assert_eq!([beat(&mut bench, "a", 1).1, beat(&mut bench, "b", epoch).1], [12, 6]);
    assert!(bench.jobs.is_empty());
}

#[test]
fn the_expressions_of_a_group_are_limited() {
    let mut bench = Bench::with_topics(&["t"]);
    for name in (0..GROUP_REGEXES_MAX).map(|nth| nth.to_string()) {
        assert_eq!(bench.heartbeat_error(with_regex(&name, &name)), ErrorCode::None);
    }
    assert_eq!(bench.heartbeat_error(with_regex("new", "new")), ErrorCode::InvalidRegularExpression);
    assert_eq!(bench.heartbeat_error(with_regex("new", "7")), ErrorCode::None);
    assert_eq!(bench.heartbeat_error(with_regex("3", "changed")), ErrorCode::None);
}

#[test]
fn a_member_gets_no_topic_from_which_it_has_unsubscribed_during_the_job() {
    let mut bench = with_large_topic();
    bench.consumer_heartbeat(first("a"));
    let subscribed_topic_names = Some(vec!["u".into()]);
    bench.consumer_heartbeat(ConsumerGroupHeartbeatRequest {
        subscribed_topic_names,
        ..next("a", 1, &SortedSet::new())
    });
    bench.run_jobs();
    assert_eq!(beat(&mut bench, "a", 1).1, 0);
}

#[test]
fn the_assignment_of_an_empty_group_is_current_and_no_earlier_job_replaces_it() {
    let mut bench = with_large_topic();
    let epochs = |bench: &Bench| {
        let described = bench.consumer_group().describe(&topics(&["t"]));
        (described.group_epoch, described.assignment_epoch)
    };
    bench.consumer_heartbeat(first("a"));
    beat(&mut bench, "a", -1);
    assert_eq!(epochs(&bench), (3, 3));
    assert_eq!(bench.consumer_heartbeat(first("a")).member_epoch, 3);
    bench.run_jobs();
    assert_eq!(beat(&mut bench, "a", 3), (3, 0), "a member's epoch never falls");
    bench.run_jobs();
    assert_eq!(beat(&mut bench, "a", 3), (4, 5000));
}
