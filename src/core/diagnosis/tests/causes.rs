//! The first finding names the cause, and whom it concerns.

use super::*;
use ringlog_metrics::incidents::ErrorDetail;
use ringlog_metrics::shares::RecentDeliveries;

/// Adds an error that client app has got every 10 s, `times` times.
fn failing(facts: Facts, [resource, what, name]: [&str; 3], detail: ErrorDetail<&str>, times: u64) -> Facts {
    let (mut table, key) =
        (Incidents::default(), IncidentKey { client: "app", host: "h", what, resource, name });
    (0..times).for_each(|nth| table.note_error(nth * 10_000, IncidentKind::Failed, key, detail));
    with(facts, 1, Condition::Incident(table.recent(times * 10_000).remove(0)))
}

#[test]
fn a_missing_topic_is_one_finding_until_it_exists() {
    let asking = |topic, partition, times| {
        let detail = ErrorDetail { partition, ..Default::default() };
        let by_id = failing(healthy(), ["Fetch", "UNKNOWN_TOPIC_ID", ""], detail, times);
        failing(by_id, ["Metadata", "UNKNOWN_TOPIC_OR_PARTITION", topic], detail, 1)
    };
    only(&asking("gone", None, 3), Kind::ClientRejected, Level::Warning, &["topic gone, which doesn't"]);
    only(&asking("t", Some(4), 3), Kind::ClientRejected, Level::Warning, &["partition 4 of topic t"]);
    assert_eq!([kinds(&asking("gone", None, 2)), kinds(&asking("t", Some(0), 3))], [[], []]);
}

#[test]
fn a_rejection_names_its_subject_and_comes_before_the_errors_that_follow_from_it() {
    let detail = ErrorDetail { group: "g", partition: Some(2), message: "why", ..Default::default() };
    let late = failing(healthy(), ["ShareAcknowledge", "INVALID_RECORD_STATE", "t"], detail, 3);
    only(
        &late,
        Kind::ClientRejected,
        Level::Warning,
        &["(group g, topic t)", "partition 2: why.", "--group g"],
    );
    let gaps = failing(healthy(), ["Produce", "OUT_OF_ORDER_SEQUENCE_NUMBER", "t"], detail, 50);
    let found = judge(&failing(gaps, ["Produce", "MESSAGE_TOO_LARGE", "t"], detail, 1));
    assert!(found.len() == 2 && found[0].problem.contains("too large"), "{found:?}");
}

#[test]
fn retention_is_blamed_only_for_offsets_before_the_start() {
    for (offset, words) in [(5, "retention or a deletion"), (500, "beyond the end")] {
        let detail = ErrorDetail { partition: Some(0), offset: Some(offset), ..Default::default() };
        let mut facts = failing(healthy(), ["Fetch", "OFFSET_OUT_OF_RANGE", "t"], detail, 3);
        facts.missed_logs.insert(("t".into(), 0), LogPosition { start: 10, end: 20, ..Default::default() });
        only(&facts, Kind::ClientRejected, Level::Warning, &[words]);
    }
    let ahead = |seconds| group(&[reading(0, 0, seconds, 0)], |it| it.progress.committed = 5000);
    only(&ahead(600), Kind::GroupAhead, Level::Warning, &["Group g", "beyond the end of t-0", "5000"]);
    assert_eq!(kinds(&ahead(1)), [], "a new leader's high watermark is behind");
}

#[test]
fn a_member_that_fetches_is_judged_by_its_own_rhythm() {
    let fetching = |it: &mut Reading| (it.fetched, it.progress.settled_ms) = (Some(it.log.end), 600_000);
    for (what, readings, is_stuck) in [
        ("fills its first file", vec![reading(0, 2, 2, 11), reading(1, 599, 599, 0)], false),
        ("fills one file slowly", vec![reading(0, 2, 2, 11), reading(1, 200, 200, 80)], false),
        ("took five minutes for its first commit", vec![reading(0, 300, 300, 0)], false),
        ("hangs, while its library fetches", vec![reading(0, 50, 50, 5)], true),
        ("hangs since its first commit", vec![reading(0, 595, 595, 0)], true),
        ("hangs in one partition", vec![reading(0, 2, 2, 5), reading(1, 50, 50, 5)], true),
    ] {
        assert_eq!(
            kinds(&group(&readings, fetching)),
            Vec::from_iter(is_stuck.then_some(Kind::GroupStuck)),
            "{what}"
        );
        assert_eq!(kinds(&group(&readings, |it| it.fetched = Some(1000))), [Kind::GroupStuck], "{what}");
    }
}

#[test]
fn a_hot_partition_and_a_record_that_ends_its_readers_are_named() {
    let mut hot = group(&[reading(0, 40, 2, 5), reading(1, 0, 0, 5)], |_| ());
    hot.readings[0].log.write_rate = 100.0;
    only(&hot, Kind::GroupBehind, Level::Warning, &["hot partition, t-0", "ringlog consume t -p 0 "]);
    let long = Condition::LongRebalance { group: "g".into(), for_ms: 90_000 };
    let restless = with(group(&[reading(3, 50, 50, 5)], |_| ()), 1, long);
    only(&restless, Kind::GroupRebalancing, Level::Warning, &["offset 1000 of t-3"]);
}

#[test]
fn a_queue_that_gives_up_records_says_why() {
    let queue = |[accepted, redelivered, timed_out, dead_letters, given_up]: [u64; 5]| {
        let recent = RecentDeliveries {
            accepted,
            redelivered,
            timed_out,
            dead_letters,
            given_up,
            lock_ms: 1000,
            deliveries_max: 5,
        };
        Facts { shares: vec![ShareStatus { recent, ..Default::default() }], ..healthy() }
    };
    for (counts, level, words) in [
        ([0, 384, 0, 0, 96], Level::Error, "limit of 5 deliveries"),
        ([900, 4, 0, 0, 1], Level::Error, "release them"),
        ([0, 40, 50, 0, 10], Level::Error, "locks run out after 1s"),
        ([0, 10, 20, 0, 0], Level::Warning, "locks run out"),
        ([0, 0, 0, 0, 50], Level::Error, "reject"),
        ([900, 0, 0, 0, 3], Level::Note, "reject"),
        ([2, 0, 0, 50, 0], Level::Warning, "dead letters of most"),
    ] {
        only(&queue(counts), Kind::ShareFailing, level, &[words]);
    }
    assert_eq!(
        kinds(&queue([500, 500, 500, 3, 0])),
        [],
        "others have finished the records of a member that hung"
    );
}

#[test]
fn the_processor_is_blamed_before_the_network_and_the_disk() {
    let starved = (1..=3).fold(healthy(), |facts, id| with(facts, id, Condition::Starved { percent: 80 }));
    for symptom in [
        Condition::Unreachable { node: 2, for_ms: 9000, why: "timed out".into() },
        Condition::SlowFlushes { mean_ms: 400 },
        Condition::FollowerSlow { broker: 2, took_ms: 4000, span_ms: 20_000 },
    ] {
        let mut found = judge(&with(starved.clone(), 1, symptom));
        found.retain(|it| it.level != Level::Note);
        assert!(matches!(&found[..], [it] if it.problem.contains("lack processor time")), "{found:?}");
    }
}

#[test]
fn the_throttle_of_a_mirror_is_named_if_the_mirror_is_behind() {
    let throttled = with(healthy(), 1, Condition::MirrorThrottled { mirror: "m".into(), rate: 5000 });
    assert_eq!(kinds(&throttled), []);
    let behind = with(throttled, 2, Condition::MirrorLag { mirror: "m".into(), records: 9, lag_ms: 30_000 });
    only(&behind, Kind::MirrorBehind, Level::Warning, &["throttled to 5 kB a second"]);
}

/// Like `failing`, for an error that a healthy cluster never returns.
fn rejecting(facts: Facts, texts: [&str; 3], detail: ErrorDetail<&str>) -> Facts {
    let mut facts = failing(facts, texts, detail, 3);
    if let Some(Condition::Incident(it)) = facts.nodes.entry(1).or_default().last_mut() {
        it.kind = IncidentKind::Rejected;
    }
    facts
}

#[test]
fn a_timeout_is_told_apart_from_a_second_producer() {
    let key = IncidentKey { name: "pay", what: "3000", ..Default::default() };
    let timed_out = with(healthy(), 2, incident(IncidentKind::TransactionTimedOut, key, 1, Pause::default()));
    only(&timed_out, Kind::Transaction, Level::Note, &[]);
    let fenced = |transactional_id, times| {
        let detail = ErrorDetail { transactional_id, ..Default::default() };
        failing(timed_out.clone(), ["EndTxn", "PRODUCER_FENCED", ""], detail, times)
    };
    only(
        &fenced("pay", 1),
        Kind::Transaction,
        Level::Warning,
        &["pay has timed out", "of 3000", "Client app"],
    );
    for facts in [fenced("other", 3), fenced("pay", 9)] {
        assert!(judge(&facts)[0].problem.contains("another producer"));
    }
}

#[test]
fn reasons_that_differ_in_a_number_are_one_finding() {
    let facts = ["expired 9 s ago", "expired 10 s ago", "expired 11 s ago"].into_iter().fold(
        healthy(),
        |facts, what| {
            let key = IncidentKey { what, ..Default::default() };
            with(facts, 1, incident(IncidentKind::TlsFailed, key, 1, Pause::default()))
        },
    );
    only(&facts, Kind::ClientTls, Level::Warning, &["3 times"]);
}

#[test]
fn one_loss_to_retention_is_a_warning_with_the_setting() {
    let detail = ErrorDetail { partition: Some(0), offset: Some(5), ..Default::default() };
    let mut facts = failing(healthy(), ["Fetch", "OFFSET_OUT_OF_RANGE", "t"], detail, 1);
    facts.missed_logs.insert(("t".into(), 0), LogPosition { start: 10, end: 20, ..Default::default() });
    only(&facts, Kind::ClientRejected, Level::Warning, &["has lost records of t-0", "retention.ms=3600"]);
}

#[test]
fn a_producer_without_a_coordinator_hears_of_the_transaction_log() {
    let detail = ErrorDetail { transactional_id: "pay", ..Default::default() };
    let facts = rejecting(healthy(), ["FindCoordinator", "COORDINATOR_NOT_AVAILABLE", ""], detail);
    only(&facts, Kind::TopicSettings, Level::Warning, &["__transaction_state"]);
}

#[test]
fn no_record_is_blamed_if_members_fence_each_other() {
    let facts = group(&[reading(0, 900, 900, 5)], |it| it.progress.committed = -1);
    assert_eq!(kinds(&facts), [Kind::GroupUncommitted]);
    let detail = ErrorDetail { group: "g", ..Default::default() };
    assert_eq!(
        kinds(&rejecting(facts, ["Heartbeat", "FENCED_INSTANCE_ID", ""], detail)),
        [Kind::ClientRejected]
    );
}

#[test]
fn other_files_come_first_if_they_fill_most_of_a_disk() {
    let leads = |bytes| judge(&with_nearly_full_disk(bytes))[0].advice.starts_with("Find the other files");
    assert_eq!([leads(2 * GB), leads(30 * GB), leads(0)], [true, false, false]);
}

#[test]
fn a_path_that_loses_large_packets_is_added_to_a_clean_report() {
    let outside = Facts { losing_large: vec![2], ..healthy() };
    let found = Report::new(&healthy(), 0).with_outside_view(&outside, (0, 0));
    assert!(matches!(&found[..], [it] if it.brokers == [2] && it.problem.contains("MTU")), "{found:?}");
}
