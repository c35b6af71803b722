//! Problems that only a node's past, or its log, shows.

use super::*;
use ringlog_metrics::condition::DemotionReason;
use ringlog_metrics::history::{Event, EventKind};
use ringlog_metrics::recent_lines::LoggedLine;

/// Lets the node `by` remember this event for each of these seconds ago.
fn remembering(facts: Facts, by: i32, event: &Event, seconds_ago: &[u64]) -> Facts {
    let at = |seconds: &u64| Condition::Event(Event { ago_ms: seconds * 1000, ..event.clone() });
    seconds_ago.iter().fold(facts, |facts, seconds| with(facts, by, at(seconds)))
}

fn logged(module: &str, is_error: bool, count: u64, text: &str) -> Condition {
    let (module, text, span_ms) = (module.to_owned(), text.to_owned(), (count - 1) * 10_000);
    let line =
        LoggedLine { is_error, module, place: 1, text, count, span_ms, ago_ms: 1000, is_followed: false };
    Condition::Logged(line)
}

#[test]
fn crashes_are_a_warning_while_they_go_on() {
    let crash = Event { detail: "a bug".into(), ..Event::new(EventKind::RestartedUnclean, 2) };
    let crashed = |seconds_ago| remembering(healthy(), 2, &crash, seconds_ago);
    only(&crashed(&[5]), Kind::Restarts, Level::Note, &["5s ago"]);
    only(
        &crashed(&[5, 17]),
        Kind::Restarts,
        Level::Warning,
        &["Broker 2", "2 times in the last 17s", "a bug"],
    );
    only(&crashed(&[600, 612]), Kind::Restarts, Level::Note, &[]);
    only(&crashed(&[600, 1800]), Kind::Restarts, Level::Warning, &[]);
}

#[test]
fn the_others_remember_the_restarts_of_a_broker_that_is_down() {
    let registered = Event::new(EventKind::Registered, 2);
    let facts =
        [1, 3].iter().fold(down(healthy(), 2), |it, by| remembering(it, *by, &registered, &[9, 21, 33]));
    let words = ["Broker 2 keeps restarting: 3 times", "At the moment: Broker 2 is down", "lacks a replica"];
    only(&facts, Kind::Restarts, Level::Warning, &words);
    let failed = Event { detail: "Permission denied".into(), ..Event::new(EventKind::Failed, 2) };
    only(
        &remembering(facts, 1, &failed, &[2]),
        Kind::DiskFailed,
        Level::Error,
        &["Broker 2", "Permission denied"],
    );
}

#[test]
fn rolling_restarts_are_no_finding() {
    let restart = |facts, id| remembering(facts, id, &Event::new(EventKind::Restarted, id), &[10, 50, 90]);
    let elections = remembering(healthy(), 1, &Event::new(EventKind::Elected, 1), &[10, 20, 50, 60, 90]);
    assert_eq!(kinds(&(1..=3).fold(elections.clone(), restart)), []);
    only(&elections, Kind::Elections, Level::Warning, &["5 times"]);
}

#[test]
fn stalls_explain_fencings_and_a_demotion() {
    let fenced = Event { detail: "3".into(), ..Event::new(EventKind::Fenced, 2) };
    let facts = remembering(healthy(), 1, &fenced, &[2, 10, 18]);
    only(&facts, Kind::Fencings, Level::Warning, &["Broker 2 keeps losing", "3 times"]);
    let stall = Event { lasted_ms: 2000, ..Event::new(EventKind::Stalled, 2) };
    // Two shards report each stall.
    let facts = remembering(facts, 2, &stall, &[1, 1, 9, 9, 17, 17]);
    let facts = with(facts, 1, Condition::Demoted { broker: 2, reason: DemotionReason::Stalls });
    only(&facts, Kind::Stalls, Level::Warning, &["Broker 2 has stalled 3 times", "2000 ms", "demoted"]);
    only(&remembering(healthy(), 2, &stall, &[1]), Kind::Stalls, Level::Note, &[]);
}

#[test]
fn a_controller_that_fences_all_others_is_the_suspect() {
    let fence = |facts, id| {
        remembering(
            facts,
            1,
            &Event { detail: "3".into(), ..Event::new(EventKind::Fenced, id) },
            &[2, 10, 18],
        )
    };
    only(&[1, 2].into_iter().fold(healthy(), fence), Kind::Fencings, Level::Warning, &["Node 3, the active"]);
}

#[test]
fn a_symptom_without_a_cause_shows_the_grouped_warnings_about_its_broker() {
    let line = |text| logged("ringlog_shard_replication::leaders", false, 2, text);
    let facts = with(out_of_sync(healthy(), 2), 1, line("no progress with broker 2 for 10 s"));
    let facts = with(with(facts, 3, line("no progress with broker 2 for 12 s")), 3, line("about broker 21"));
    let found = only(&facts, Kind::FollowerBehind, Level::Warning, &[]);
    assert_eq!(found.evidence, ["nodes 1 and 3, 4 times, last 1s ago: no progress with broker 2 for 10 s"]);
}

#[test]
fn a_line_that_no_rule_covers_is_a_finding() {
    let after = |is_error, count| with(healthy(), 2, logged("ringlog_new", is_error, count, "odd"));
    only(&after(false, 1), Kind::Logged, Level::Note, &["Broker 2 has logged a warning: odd."]);
    only(&after(false, 5), Kind::Logged, Level::Warning, &["5 times"]);
    only(&after(true, 1), Kind::Logged, Level::Warning, &["an error"]);
    let levels: Vec<_> = judge(&down(after(false, 5), 3)).iter().map(|it| it.level).collect();
    assert_eq!(levels, [Level::Warning, Level::Note], "the broker that is down may cause the line");
}

#[test]
fn a_lack_of_inodes_is_not_taken_for_a_lack_of_descriptors() {
    let refusing = with(healthy(), 3, Condition::NoRoom { partitions: 1 });
    let facts = with(refusing, 3, Condition::Inodes { total: 1000, free: 0 });
    assert!(!only(&facts, Kind::NoFiles, Level::Error, &["inodes"]).advice.contains("ulimit"));
    assert_eq!(kinds(&with(healthy(), 3, Condition::Inodes { total: 0, free: 0 })), []);
}

#[test]
fn a_single_broker_that_hardly_gets_a_processor_is_one_warning() {
    let starved = |percent| with(Facts::default(), 1, Condition::Starved { percent });
    let stall = Event { lasted_ms: 1900, ..Event::new(EventKind::Stalled, 1) };
    let stalled = |percent| remembering(starved(percent), 1, &stall, &[5]);
    only(&stalled(97), Kind::Stalls, Level::Warning, &["1900 ms", "97 %"]);
    only(&starved(97), Kind::Stalls, Level::Warning, &["97 %"]);
    assert!(judge(&stalled(70)).iter().all(|it| it.level == Level::Note), "a busy machine");
}
