//! Problems between nodes, and which node they are blamed on.

use super::*;

#[test]
fn a_failed_handshake_is_not_taken_for_a_broker_that_is_down() {
    let key = IncidentKey { what: "another secret", name: "2", ..IncidentKey::default() };
    let facts = with(down(healthy(), 2), 1, incident(IncidentKind::PeerRejected, key, 5, Pause::default()));
    only(
        &facts,
        Kind::PeerRejected,
        Level::Error,
        &["Broker 2 can't work", "another secret", "lacks a replica"],
    );
}

#[test]
fn two_processes_with_one_id_differ_from_a_restart() {
    let caller = |started_ms, host: &str, span_ms, ago_ms| Condition::Caller {
        node: 2,
        started_ms,
        host: host.into(),
        span_ms,
        ago_ms,
    };
    let second = with(healthy(), 3, caller(9, "new", 5000, 0));
    assert_eq!(kinds(&with(second.clone(), 1, caller(1, "old", 60_000, 5500))), []);
    let both = with(second, 1, caller(1, "old", 60_000, 100));
    only(&both, Kind::DuplicateNode, Level::Error, &["node.id 2: one at old, and a later one at new"]);
}

#[test]
fn a_node_that_hears_nobody_blames_itself_and_is_doubted() {
    let mut facts = healthy();
    assert_eq!(Report::new(&facts, 0).doubt(), 0);
    facts.nodes.retain(|id, _| *id == 1);
    assert_eq!(
        only(&facts, Kind::PeerUnreachable, Level::Warning, &["Broker 1 gets no answer"]).brokers,
        [1]
    );
    assert_eq!(Report::new(&facts, 0).doubt(), 2);
}

#[test]
fn a_slow_link_is_blamed_on_the_end_that_has_no_fast_link() {
    let trip = |node, ms, span_ms| Condition::RoundTrip { node, ms, span_ms };
    let slow = with(healthy(), 1, trip(2, 400, 25_000));
    assert_eq!(only(&slow, Kind::SlowLink, Level::Warning, &["between node 1 and node 2"]).brokers, [1, 2]);
    let slow = with(slow, 1, trip(3, 1, 5000));
    assert_eq!(only(&slow, Kind::SlowLink, Level::Warning, &["Broker 2 has a slow", "400 ms"]).brokers, [2]);
    let one_way = with(with(slow.clone(), 2, trip(3, 1, 5000)), 3, trip(2, 400, 5000));
    assert_eq!(only(&one_way, Kind::SlowLink, Level::Warning, &[]).brokers, [2]);
    assert_eq!(kinds(&with(slow, 2, Condition::Starved { percent: 90 })), [Kind::Stalls]);
    assert_eq!(kinds(&with(healthy(), 1, trip(2, 150, 25_000))), [], "another continent");
    assert_eq!(kinds(&with(healthy(), 1, trip(2, 900, 5000))), [], "a moment");
}

#[test]
fn slow_copies_are_blamed_on_the_broker_that_all_of_them_share() {
    let slow = |broker, span_ms| Condition::FollowerSlow { broker, took_ms: 4000, span_ms };
    assert_eq!(kinds(&with(healthy(), 1, slow(2, 3000))), [], "a moment");
    let one = with(healthy(), 1, slow(2, 20_000));
    assert_eq!(only(&one, Kind::SlowLink, Level::Warning, &["4s", "brokers 1 and 2"]).brokers, [1, 2]);
    for (id, second) in [(3, slow(2, 20_000)), (2, Condition::FetchesStuck { leader: 3 })] {
        let both = with(one.clone(), id, second);
        assert_eq!(only(&both, Kind::SlowLink, Level::Warning, &["broker 2 and the other"]).brokers, [2]);
    }
    assert_eq!(kinds(&with(one, 2, Condition::SlowFlushes { mean_ms: 900 })), [Kind::SlowDisk]);
}

#[test]
fn a_name_that_leads_to_another_address_is_named() {
    let key = IncidentKey { name: "2", what: "b2:9093: timed out at 10.0.0.2", ..IncidentKey::default() };
    let closed = with(healthy(), 1, Condition::PortClosed { broker: 2, address: "b2:9093".into() });
    let closed = with(closed, 1, incident(IncidentKind::PeerUnreachable, key, 1, Pause::default()));
    for (host, is_stale) in [("10.0.0.2", false), ("10.0.0.9", true)] {
        let caller = Condition::Caller { node: 2, started_ms: 1, host: host.into(), span_ms: 9, ago_ms: 0 };
        assert_eq!(judge(&with(closed.clone(), 1, caller))[0].problem.contains("DNS"), is_stale);
    }
}

#[test]
fn a_lack_of_processor_time_is_a_warning_only_if_it_singles_a_node_out() {
    let starved = |ids: &[i32]| {
        ids.iter().fold(healthy(), |facts, id| with(facts, *id, Condition::Starved { percent: 90 }))
    };
    only(&starved(&[2]), Kind::Stalls, Level::Warning, &["Broker 2 lacks", "90 %"]);
    only(&starved(&[1, 2]), Kind::Stalls, Level::Note, &["Nodes 1 and 2 lack"]);
}

#[test]
fn the_broker_whose_setting_differs_is_named() {
    let set = |facts, (id, value): (i32, &str)| {
        with(facts, id, Condition::Setting { name: "message.max.bytes".into(), value: value.into() })
    };
    let facts = [(1, "9"), (2, "5"), (3, "9")].into_iter().fold(healthy(), set);
    assert_eq!(only(&facts, Kind::Settings, Level::Warning, &["message.max.bytes differs"]).brokers, [2]);
}
