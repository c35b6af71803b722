//! Healthy shapes that must cause no warning, advice that needs proof, and silence.

use super::*;
use ringlog_metrics::condition::StoreWork;
use ringlog_metrics::layout::TransactionalWriter;

fn setting(name: &str, value: &str) -> Condition {
    Condition::Setting { name: name.into(), value: value.into() }
}

#[test]
fn an_abort_is_mentioned_only_if_the_producer_is_gone() {
    let after = |open_ms, idle_ms, is_connected| {
        let partitions = PartitionNames::default();
        let open = Condition::OpenTransaction { id: "pay".into(), open_ms, timeout_ms: 900_000, partitions };
        let writer = TransactionalWriter { id: "pay".into(), idle_ms, pause_max_ms: 500, is_connected };
        Facts { writers: vec![writer], ..with(healthy(), 1, open) }
    };
    assert_eq!(kinds(&after(40_000, 100, true)), []);
    for (facts, level) in
        [(after(300_000, 100, true), Level::Note), (after(800_000, 100, true), Level::Warning)]
    {
        assert!(!only(&facts, Kind::Transaction, level, &[]).advice.contains("abort"));
    }
    only(
        &after(40_000, 20_000, false),
        Kind::Transaction,
        Level::Warning,
        &["no connection", "txn abort pay"],
    );
}

#[test]
fn deleting_records_is_not_advised_if_other_files_fill_the_disk() {
    let advice = |bytes| judge(&with_nearly_full_disk(bytes)).remove(0).advice;
    assert!(advice(30 * GB).contains("alter t --set retention.ms") && !advice(GB / 10).contains("retention"));
}

#[test]
fn no_advice_deletes_records_in_the_object_store() {
    let advice = |settings, fault: Option<Condition>| {
        let mut facts = with_nearly_full_disk(25 * GB);
        facts.layout.topics[0].cleanup = Cleanup::of(settings);
        facts.nodes.entry(1).or_default().extend(fault);
        judge(&facts).into_iter().find(|it| it.kind == Kind::DiskSpace).unwrap().advice
    };
    let (delete, yes) = (Some("delete"), Some("true"));
    assert!(advice([delete, None, None], None).contains("up to 50 GB"));
    let tiered = advice([delete, yes, None], None);
    assert!(tiered.contains("--set local.retention") && !tiered.contains(" retention."), "{tiered}");
    let fault = Condition::StoreFails { work: StoreWork::Upload, why: String::new() };
    let stuck = advice([delete, yes, None], Some(fault));
    assert!(stuck.contains("uploads") && !stuck.contains("topic alter"), "{stuck}");
    for settings in
        [[delete, yes, yes], [Some("compact,delete"), yes, None], [Some("compact"), None, None], [None; 3]]
    {
        assert!(!advice(settings, None).contains("retention"), "{settings:?}");
    }
}

#[test]
fn an_outage_is_never_silenced() {
    let silences = ["node_down".parse().unwrap()];
    for (replicas, is_silenced) in [(&[1, 2, 3][..], true), (&[2], false)] {
        let mut found = judge(&down(cluster(&[replicas]), 2));
        silence(&mut found, &silences);
        assert_eq!(found.iter().find(|it| it.kind == Kind::NodeDown).unwrap().silenced, is_silenced);
    }
}

#[test]
fn a_rolling_deployment_of_consumers_is_a_note() {
    for (caused, reason, level) in
        [(2, "left", Level::Note), (8, "left", Level::Warning), (2, "sent no heartbeat", Level::Warning)]
    {
        let (group, client, reason) = ("web".into(), "web-5".into(), reason.into());
        let restless = Condition::RestlessGroup { group, rebalances: 15, client, reason, caused };
        only(&with(healthy(), 1, restless), Kind::GroupRebalancing, level, &[]);
    }
}

#[test]
fn a_short_lived_certificate_warns_only_near_its_end() {
    let with_days_left = |days: i64| {
        let (listener, left_s) = ("SSL".to_owned(), days * 86_400);
        let life = Condition::CertificateLifetime { listener: listener.clone(), seconds: 7 * 86_400 };
        with(
            with(healthy(), 1, life),
            1,
            Condition::Certificate { listener, file: "f".into(), end_s: 0, left_s },
        )
    };
    assert_eq!([kinds(&with_days_left(2)), kinds(&with_days_left(1))], [vec![], vec![Kind::Certificate]]);
}

#[test]
fn a_spread_that_racks_demand_is_not_uneven() {
    let in_racks = |racks: [&str; 3]| {
        let facts = cluster(&[&[1, 3][..], &[2, 3], &[3, 1], &[1, 3], &[2, 3], &[3, 2]].repeat(4));
        let mut facts =
            (1..).zip(racks).fold(facts, |facts, (id, it)| with(facts, id, setting("broker.rack", it)));
        facts.layout.topics[0].min_in_sync = 1;
        kinds(&facts)
    };
    assert_eq!([in_racks(["a", "a", "b"]), in_racks(["a", "b", "c"])], [vec![], vec![Kind::Uneven]]);
    assert_eq!(in_racks(["a", "b", "b"]), [Kind::Uneven, Kind::Racks]);
}

#[test]
fn a_silenced_finding_becomes_a_note_and_hides_no_other() {
    let both = with(with(healthy(), 1, Condition::Maintenance), 2, Condition::Maintenance);
    let seen = |silenced| {
        let found = judge(&with(both.clone(), 1, setting("doctor.silence", silenced)));
        found.iter().map(|it| (it.level, it.silenced, it.brokers.clone())).collect::<Vec<_>>()
    };
    assert_eq!(seen("maintenance"), [(Level::Note, true, vec![1]), (Level::Note, true, vec![2])]);
    assert_eq!(
        seen("clock, maintenance:broker 1"),
        [(Level::Warning, false, vec![2]), (Level::Note, true, vec![1])]
    );
    assert_eq!(seen("maintenance:broke"), seen(""), "only whole words match");
    only(
        &with(healthy(), 1, setting("doctor.silence", "clok")),
        Kind::Settings,
        Level::Note,
        &["\"clok\" isn't"],
    );
}

#[test]
fn habits_of_clients_are_reported_when_they_last() {
    let key = IncidentKey { client: "app", host: "h", what: "20", name: "t", ..IncidentKey::default() };
    let habit = |kind, count, span_ms| {
        let Condition::Incident(mut it) = incident(kind, key, 1, Pause::default()) else { unreachable!() };
        (it.count, it.span_ms) = (count, span_ms);
        with(healthy(), 1, Condition::Incident(it))
    };
    for kind in [IncidentKind::NewProducer, IncidentKind::NewConnection] {
        assert_eq!(kinds(&habit(kind, 5000, 3000)), [], "many instances start at once");
        assert_eq!(kinds(&habit(kind, 60, 60_000)), []);
        only(&habit(kind, 900, 30_000), Kind::Load, Level::Warning, &["Client app at h keeps"]);
    }
    let expired = habit(IncidentKind::ExpiredOnArrival, 1, 0);
    only(&expired, Kind::ExpiredRecords, Level::Warning, &["topic t", "1970-01-21", "not seconds"]);
}

#[test]
fn the_shards_of_a_mirror_share_one_finding() {
    let lag = |records, lag_ms| Condition::MirrorLag { mirror: "m".into(), records, lag_ms };
    assert_eq!(judge(&with(healthy(), 1, lag(9000, 59_000))), []);
    let behind = with(with(healthy(), 1, lag(5, 1000)), 2, lag(7, 90_000));
    only(&behind, Kind::MirrorBehind, Level::Warning, &["12 records and 1m 30s behind"]);
    for (is_stop, level) in [(true, Level::Error), (false, Level::Warning)] {
        let fault = |subject: &str| Condition::MirrorFault {
            mirror: "m".into(),
            subject: subject.into(),
            why: "why".into(),
            is_stop,
        };
        only(
            &with(with(healthy(), 1, fault("t-0")), 2, fault("t-1")),
            Kind::MirrorFault,
            level,
            &["t-0 and t-1: why."],
        );
    }
}

#[test]
fn a_store_that_refuses_explains_late_uploads_and_a_transaction_is_named() {
    let behind = |open_offset| {
        with(healthy(), 1, Condition::UploadBehind { partition: "t-0".into(), lag_ms: 600_000, open_offset })
    };
    only(&behind(Some(7)), Kind::UploadBehind, Level::Warning, &["open at offset 7 of t-0"]);
    only(&behind(None), Kind::UploadBehind, Level::Warning, &["uploads of t-0"]);
    let refusal =
        Condition::StoreFails { work: ringlog_metrics::condition::StoreWork::Upload, why: "why".into() };
    only(
        &with(behind(None), 2, refusal),
        Kind::StoreFault,
        Level::Error,
        &["Broker 2 can't upload to the object store: why."],
    );
}
