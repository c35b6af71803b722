mod causes;
mod faults;
mod history;
mod manners;
mod peers;

use super::*;
use ringlog_metrics::activity::{ClientActivity, ShardActivity};
use ringlog_metrics::condition::{Condition, ConnectionLimit, PartitionNames};
use ringlog_metrics::incidents::{IncidentKey, IncidentKind, Incidents, Pause};
use ringlog_metrics::layout::{Broker, Cleanup, Layout, LogPosition, Partition, ReadProgress, Topic};
use ringlog_metrics::shares::{LetterProblem, ShareCounts, ShareProgress, ShareStatus};

const GB: u64 = 1_000_000_000;

/// Three healthy brokers, and a topic whose partitions have these replicas and need two in sync.
fn cluster(replicas: &[&[i32]]) -> Facts {
    let broker = |id| Broker { id, addresses: vec![format!("b{id}:9092")], is_active: true };
    let partition = |(index, ids): (i32, &&[i32])| Partition {
        index,
        leader: Some(ids[0]),
        replicas: ids.to_vec(),
        in_sync: ids.to_vec(),
        ..Partition::default()
    };
    let topic = Topic {
        name: "t".into(),
        min_in_sync: 2,
        partitions: (0..).zip(replicas).map(partition).collect(),
        cleanup: Cleanup::Retention,
        retention_ms: Some(3600),
        retention_bytes: None,
    };
    let (brokers, voters) = ((1..=3).map(broker).collect(), vec![1, 2, 3]);
    let layout = Layout { cluster: "c".into(), node: 1, brokers, voters, topics: vec![topic] };
    Facts { layout, nodes: (1..=3).map(|id| (id, Vec::new())).collect(), ..Facts::default() }
}

fn healthy() -> Facts {
    cluster(&[&[1, 2, 3]])
}

fn with(mut facts: Facts, id: i32, condition: Condition) -> Facts {
    facts.nodes.entry(id).or_default().push(condition);
    facts
}

/// Takes a broker out of all in-sync replicas but the last, as the controller does.
fn out_of_sync(mut facts: Facts, id: i32) -> Facts {
    for partition in &mut facts.layout.topics[0].partitions {
        partition.in_sync.retain(|other| *other != id);
        partition.leader = partition.in_sync.first().copied();
    }
    facts
}

fn down(facts: Facts, id: i32) -> Facts {
    let mut facts = out_of_sync(facts, id);
    facts.nodes.remove(&id);
    facts.layout.brokers.iter_mut().for_each(|broker| broker.is_active &= broker.id != id);
    facts
}

/// An incident that has happened once a second for `seconds`.
fn incident(kind: IncidentKind, key: IncidentKey<'_>, seconds: u64, pause: Pause) -> Condition {
    let mut table = Incidents::default();
    (0..seconds).for_each(|second| table.note(second * 1000, kind, key, pause));
    Condition::Incident(table.recent(seconds * 1000).remove(0))
}

fn kinds(facts: &Facts) -> Vec<Kind> {
    judge(facts).iter().map(|finding| finding.kind).collect()
}

/// Expects a single finding with these words, and returns it.
#[track_caller]
fn only(facts: &Facts, kind: Kind, level: Level, words: &[&str]) -> Finding {
    let [finding] = &judge(facts)[..] else { panic!("{:#?}", judge(facts)) };
    let text = format!("{} {} {}", finding.problem, finding.effect, finding.advice);
    assert!(
        (finding.kind, finding.level) == (kind, level) && words.iter().all(|it| text.contains(it)),
        "{finding:#?}"
    );
    finding.clone()
}

#[test]
fn a_lasting_lack_of_coordinators_names_the_replication_factor() {
    let key = IncidentKey {
        what: "COORDINATOR_NOT_AVAILABLE",
        resource: "FindCoordinator",
        ..IncidentKey::default()
    };
    let after =
        |seconds| with(healthy(), 1, incident(IncidentKind::Rejected, key, seconds, Pause::default()));
    assert_eq!(kinds(&after(3)), []);
    only(&after(15), Kind::TopicSettings, Level::Warning, &["offsets.topic.replication.factor", "to 3"]);
}

#[test]
fn one_replica_and_a_move_are_healthy() {
    assert_eq!(kinds(&Facts::default()), []);
    let mut facts = cluster(&[&[1], &[2], &[3, 1, 2]]);
    let moving = &mut facts.layout.topics[0].partitions[2];
    (moving.in_sync, moving.adding) = (vec![3], vec![1, 2]);
    assert_eq!(kinds(&facts), []);
}

#[test]
fn the_state_of_partitions_is_folded_into_its_cause() {
    let found =
        only(&down(healthy(), 3), Kind::NodeDown, Level::Warning, &["Broker 3 is down", "lacks a replica"]);
    assert_eq!(found.brokers, [3]);
    let found =
        only(&down(cluster(&[&[3]]), 3), Kind::NodeDown, Level::Error, &["no leader", "--replicas 3"]);
    assert!(!found.advice.contains("unclean"), "there is no other replica");
    let mut outdated = down(healthy(), 3);
    let partition = &mut outdated.layout.topics[0].partitions[0];
    (partition.leader, partition.in_sync, partition.eligible) = (None, Vec::new(), vec![3]);
    only(&outdated, Kind::NodeDown, Level::Error, &["elect --unclean"]);
    let mut strict = down(healthy(), 3);
    strict.layout.topics[0].min_in_sync = 3;
    assert!(judge(&strict)[0].advice.contains("alter t --set min.insync.replicas=2"), "{:?}", judge(&strict));
    let closed = with(down(healthy(), 3), 1, Condition::PortClosed { broker: 3, address: "b3:9093".into() });
    only(&closed, Kind::PeerPortClosed, Level::Error, &["broker 3 at b3:9093"]);
    let slow = with(out_of_sync(healthy(), 2), 1, Condition::FollowerBehind { broker: 2, records: 500 });
    only(&slow, Kind::FollowerBehind, Level::Warning, &["broker 2 is behind by 500 records"]);
    only(&with(slow.clone(), 2, Condition::DiskHangs), Kind::DiskHangs, Level::Error, &["lacks a replica"]);
    let slow = with(slow, 2, Condition::NoRoom { partitions: 1 });
    let disk = |free_bytes| Condition::Disk { dir: "/d".into(), total_bytes: 1 << 40, free_bytes };
    only(&with(slow.clone(), 2, disk(0)), Kind::DiskSpace, Level::Error, &["of broker 2 is full"]);
    only(&with(slow, 2, disk(1 << 39)), Kind::NoFiles, Level::Error, &["file descriptors"]);
}

#[test]
fn a_node_without_a_controller_is_told_apart_from_a_lost_quorum() {
    let alone = Condition::NoController { silent: vec![2, 3] };
    let mut facts = with(healthy(), 1, alone);
    assert_eq!(only(&facts, Kind::NoController, Level::Error, &["Node 1 can't reach"]).brokers, [1]);
    facts.nodes.retain(|id, _| *id == 1);
    only(&facts, Kind::NoController, Level::Error, &["lost its majority", "Start nodes 2 and 3"]);
    only(&facts, Kind::NoController, Level::Error, &["producers with acks=all time out"]);
    facts.layout.topics[0].partitions[0].leader = Some(2);
    only(&facts, Kind::NoController, Level::Error, &["clients can neither write nor read"]);
    facts.layout.voters = vec![2, 3, 4];
    facts.nodes.insert(4, Vec::new());
    only(&facts, Kind::NoController, Level::Error, &["lost its majority", "Start nodes 2 and 3"]);
}

#[test]
fn a_silent_broker_that_is_not_fenced_is_not_called_down() {
    let mut facts = healthy();
    facts.nodes.remove(&2);
    only(&facts, Kind::PeerUnreachable, Level::Warning, &["isn't known yet"]);
}

#[test]
fn a_throttle_or_a_maintenance_explains_what_it_causes() {
    let mut moving = out_of_sync(healthy(), 3);
    moving.layout.topics[0].partitions[0].adding = vec![3];
    let key = IncidentKey { what: "leader.replication.throttled.rate", ..IncidentKey::default() };
    let throttle = |rate| incident(IncidentKind::ReplicationThrottled, key, 1, Pause { ms: 900, rate });
    only(
        &with(moving.clone(), 1, throttle(1000)),
        Kind::ReplicationThrottled,
        Level::Warning,
        &["move", "1 kB"],
    );
    let mut written = with(moving.clone(), 1, throttle(150_000));
    written.layout.topics[0].partitions[0].bytes = 1_000_000;
    let topics = vec![ringlog_metrics::activity::TopicActivity {
        topic: "t".into(),
        produced_bytes: 4e5,
        ..Default::default()
    }];
    written.activity.shards.push(ringlog_metrics::activity::ShardActivity { topics, ..Default::default() });
    only(&written, Kind::ReplicationThrottled, Level::Warning, &["400 kB", "never ends"]);
    only(&with(moving, 1, throttle(50_000_000)), Kind::ReplicationThrottled, Level::Note, &[]);
    assert_eq!(kinds(&with(healthy(), 1, throttle(1000))), [], "the move has ended");
    let mut uneven = cluster(&[&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]].repeat(4));
    uneven.layout.topics[0].partitions.iter_mut().for_each(|partition| partition.leader = Some(1));
    only(&uneven, Kind::Uneven, Level::Note, &["Broker 1 leads 12", "cluster elect"]);
    only(&with(uneven, 2, Condition::Maintenance), Kind::Maintenance, Level::Warning, &["maintenance off 2"]);
}

#[test]
fn an_unreachable_address_is_blamed_only_if_nothing_else_explains_it() {
    let outside = Facts { unreachable: [(2, "refused".to_owned())].into(), ..healthy() };
    let seen = |facts: &Facts| {
        Report::new(facts, 0).with_outside_view(&outside, (0, 0)).iter().map(|it| it.kind).collect::<Vec<_>>()
    };
    assert_eq!(seen(&healthy()), [Kind::Address]);
    let limit = ConnectionLimit::Resources { files_max: 256 };
    let full = Condition::ConnectionsLimited { limit, open: 90, top_client: "app".into(), top_open: 80 };
    assert_eq!(seen(&with(healthy(), 2, full)), [Kind::Connections]);
    let ends = |left_s| Condition::Certificate { listener: "SSL".into(), file: "f".into(), end_s: 0, left_s };
    let rejects = incident(IncidentKind::TlsFailed, IncidentKey::default(), 5, Pause::default());
    assert_eq!(seen(&with(with(healthy(), 2, ends(-1)), 2, rejects)), [Kind::Certificate]);
    only(&with(healthy(), 2, ends(100)), Kind::Certificate, Level::Error, &["expires in 1m 40s"]);
    assert_eq!(kinds(&with(healthy(), 2, ends(30 * 86_400))), []);
    let mut facts = Facts { bootstrap: vec!["b1:9092".into()], ..healthy() };
    for address in ["0.0.0.0:9092", "[::]:9092", "localhost:9092", "b1:9092"] {
        facts.layout.brokers[1].addresses = vec![address.into()];
        only(&facts, Kind::Address, Level::Error, &[address]);
    }
}

#[test]
fn a_refusal_is_a_warning_when_it_repeats() {
    let key = IncidentKey { client: "User:eve", host: "h", what: "WRITE", resource: "TOPIC", name: "t" };
    let denied = |times| with(healthy(), 1, incident(IncidentKind::Denied, key, times, Pause::default()));
    only(&denied(1), Kind::ClientDenied, Level::Note, &[]);
    only(
        &denied(3),
        Kind::ClientDenied,
        Level::Warning,
        &["--principal User:eve --topic t --operation write"],
    );
    let key = IncidentKey { what: "MESSAGE_TOO_LARGE", ..key };
    let large = with(healthy(), 1, incident(IncidentKind::Rejected, key, 1, Pause::default()));
    only(&large, Kind::ClientRejected, Level::Warning, &["alter t --set max.message.bytes"]);
    let key = IncidentKey { what: "producer_byte_rate", ..key };
    let paused =
        |ms| with(healthy(), 1, incident(IncidentKind::Throttled, key, 60, Pause { ms, rate: 1000 }));
    assert_eq!(kinds(&paused(100)), [], "a quota that only smooths peaks");
    only(&paused(900), Kind::ClientThrottled, Level::Warning, &["producer_byte_rate of 1 kB a second"]);
}

/// A partition of group g that gets 10 records a second. Times are in seconds.
fn reading(partition: i32, waited: u32, standing: u64, interval: u64) -> Reading {
    let progress = ReadProgress {
        group: "g".into(),
        topic: "t".into(),
        partition,
        committed: 1000,
        reader: "m".into(),
        client: Some("app".into()),
        has_members: true,
        settled_ms: u64::MAX,
        standing_ms: standing * 1000,
        interval_ms: interval * 1000,
        read_rate: 10.0,
    };
    let (end, waited_ms) = (1000 + 10 * i64::from(waited), u64::from(waited) * 1000);
    Reading {
        progress,
        fetched: None,
        log: LogPosition { start: 0, stable: end, end, waited_ms, write_rate: 10.0, lag: None },
    }
}

fn group(readings: &[Reading], change: fn(&mut Reading)) -> Facts {
    let mut readings = readings.to_vec();
    readings.iter_mut().for_each(change);
    Facts { readings, ..healthy() }
}

#[test]
fn groups_that_work_are_no_finding() {
    for (what, readings) in [
        ("commits every 30 s", vec![reading(0, 31, 31, 0), reading(1, 29, 29, 30)]),
        ("commits every minute", vec![reading(0, 59, 59, 60)]),
        ("was idle for a day", vec![reading(0, 3, 86_400, 5), reading(1, 0, 0, 5)]),
    ] {
        assert_eq!(kinds(&group(&readings, |_| ())), [], "{what}");
    }
    let old = [reading(0, 900, 900, 5)];
    assert_eq!(kinds(&group(&old, |it| it.progress.settled_ms = 3000)), [], "has just started");
    assert_eq!(kinds(&group(&old, |it| it.progress.reader.clear())), [], "no longer subscribes");
    assert_eq!(kinds(&group(&[reading(0, 900, 1, 5)], |it| it.progress.read_rate = 500.0)), [], "catches up");
    assert_eq!(
        kinds(&group(&[reading(0, 4, 4, 5)], |it| it.progress.has_members = false)),
        [],
        "assigns itself"
    );
}

#[test]
fn partitions_without_a_reader_count() {
    let read = reading(0, 0, 900, 5);
    let added = Reading { progress: read.progress.unread("t", 1), ..reading(1, 50, 0, 0) };
    let both = [read, added];
    only(
        &group(&both, |_| ()),
        Kind::GroupStuck,
        Level::Warning,
        &["No member of group g reads t-1", "1500 records"],
    );
    assert_eq!(kinds(&group(&both, |it| it.progress.settled_ms = 3000)), [], "has just rebalanced");
    let stopped = group(&both, |it| {
        (it.progress.has_members, it.log.start) = (false, 900);
        it.progress.reader.clear();
    });
    only(&stopped, Kind::GroupAbandoned, Level::Note, &["600 records in t-1"]);
}

#[test]
fn markers_and_aborted_records_are_no_finding() {
    let counted = group(&[reading(0, 900, 900, 5)], |it| it.log.lag = Some(ringlog_metrics::lag::Lag::NONE));
    assert_eq!(kinds(&counted), []);
}

#[test]
fn groups_that_lag_are_told_apart() {
    let one = [reading(4, 2, 2, 5), reading(5, 30, 30, 0)];
    only(&group(&one, |_| ()), Kind::GroupStuck, Level::Warning, &["Group g is stuck in t-5:"]);
    let all = [reading(0, 50, 50, 5)];
    only(&group(&all, |_| ()), Kind::GroupStuck, Level::Warning, &["500 records"]);
    only(
        &group(&all, |it| it.progress.has_members = false),
        Kind::GroupAbandoned,
        Level::Note,
        &["periodic job"],
    );
    only(
        &group(&all, |it| it.log.start = 1200),
        Kind::GroupOverrun,
        Level::Warning,
        &["Up to 200 records of t-0"],
    );
    let replay = group(&all, |it| {
        (it.progress.group, it.progress.has_members, it.log.start) = ("w.replay".into(), false, 1200)
    });
    only(&replay, Kind::GroupOverrun, Level::Warning, &["Up to 200 dead letters of share group w"]);
    only(
        &group(&all, |it| it.progress.committed = -1),
        Kind::GroupUncommitted,
        Level::Note,
        &["t-0", "up to 1500"],
    );
    let slow = group(&[reading(0, 40, 2, 5)], |it| it.progress.read_rate = 1.0);
    only(&slow, Kind::GroupBehind, Level::Warning, &["falls behind"]);
    let partitions = PartitionNames::default();
    let open =
        Condition::OpenTransaction { id: "pay".into(), open_ms: 50_000, timeout_ms: 900_000, partitions };
    let blocked = with(group(&all, |it| it.log.stable = 1000), 2, open);
    only(&blocked, Kind::Transaction, Level::Note, &["transactional ID pay"]);
    let hanging =
        with(healthy(), 1, Condition::StableOffsetStuck { topic: "t".into(), partition: 2, offset: 7 });
    only(&hanging, Kind::Transaction, Level::Error, &["--topic t --partition 2 --start-offset 7"]);
}

#[test]
fn the_clock_that_differs_is_named() {
    let clocks = |all: &[(i64, i64)]| {
        let clock = |&(wall_ms, jump_ms)| vec![Condition::Clock { wall_ms, jump_ms, jump_ago_ms: 5000 }];
        Facts { nodes: (1..).zip(all.iter().map(clock)).collect(), asked_ms: (0, 100), ..Facts::default() }
    };
    assert_eq!(kinds(&clocks(&[(50, 0), (1000, 0), (-900, 0)])), []);
    only(&clocks(&[(50, 0), (3_600_100, 0), (50, 0)]), Kind::Clock, Level::Error, &["broker 2 is 1h ahead"]);
    only(&clocks(&[(50, 0), (90_100, 0)]), Kind::Clock, Level::Error, &["which is wrong isn't known"]);
    only(&clocks(&[(50, -90_000), (90_100, 0)]), Kind::Clock, Level::Error, &["broker 1 is 1m 30s behind"]);
    only(&clocks(&[(50, 120_000)]), Kind::Clock, Level::Warning, &["jumped ahead by 2m, 5s ago"]);
    let seen =
        |asked_ms| Report::new(&clocks(&[(50, 0)]), 100).with_outside_view(&Facts::default(), asked_ms).len();
    assert_eq!([(0, 200), (1000, 1010), (9000, 9100), (-9000, -8900)].map(seen), [0, 0, 1, 1]);
}

#[test]
fn suspended_expiry_is_a_warning_after_more_than_a_night() {
    for (hours, level, by) in [(12, Level::Note, "by 12h"), (48, Level::Warning, "by 2d")] {
        let clock = Condition::Clock { wall_ms: 50, jump_ms: 0, jump_ago_ms: 0 };
        let conditions = vec![clock, Condition::ExpiryDelayed { by_ms: hours * 3_600_000 }];
        let facts = Facts { nodes: [(1, conditions)].into(), asked_ms: (0, 100), ..Facts::default() };
        only(&facts, Kind::Clock, level, &["suspended expiry", by]);
    }
}

#[test]
fn load_is_a_finding_only_if_a_broker_suffers() {
    let client = |id: &str, requests, produce_requests, produced_records: f64| ClientActivity {
        client_id: id.into(),
        requests,
        produce_requests,
        produced_records,
        received_bytes: produced_records * 200.0,
        ..ClientActivity::default()
    };
    let load = |busy, clients: Vec<ClientActivity>| {
        let (mut facts, requests) = (healthy(), clients.iter().map(|client| client.requests).sum());
        facts.activity.shards.push(ShardActivity {
            broker: 1,
            busy,
            requests,
            clients,
            ..ShardActivity::default()
        });
        facts
    };
    assert_eq!(kinds(&load(0.03, vec![client("small", 144.0, 144.0, 200.0)])), []);
    assert_eq!(kinds(&load(0.95, vec![client("alone", 900.0, 900.0, 1e6)])), []);
    only(
        &load(0.4, vec![client("bad", 2000.0, 2000.0, 2000.0)]),
        Kind::Load,
        Level::Warning,
        &["one by one"],
    );
    only(
        &load(0.7, vec![client("poll", 9000.0, 0.0, 0.0)]),
        Kind::Load,
        Level::Warning,
        &["--client-id poll"],
    );
    let shared = vec![client("hog", 900.0, 900.0, 1e6), client("other", 10.0, 10.0, 1000.0)];
    only(&load(0.95, shared), Kind::Load, Level::Warning, &["Client hog uses most"]);
}

#[test]
fn long_lists_are_cut() {
    assert_eq!(
        [names(["a"]), names(["a", "b", "c"]), names(1..=7)],
        ["a", "a, b and c", "1, 2, 3, 4, 5 and 2 more"]
    );
    let stuck = |partition| Condition::StableOffsetStuck { topic: "t".into(), partition, offset: 0 };
    let found = judge(&(0..25).fold(healthy(), |facts, index| with(facts, 1, stuck(index))));
    assert!(found.len() == OF_ONE_KIND_MAX && found[9].effect.ends_with("listed: 15."), "{found:?}");
}

#[test]
fn share_groups_are_judged_by_what_waits_for_their_members() {
    let (group, topic) = ("g".to_owned(), "t".to_owned());
    let busy = || ShareStatus {
        group: group.clone(),
        topic: topic.clone(),
        has_members: true,
        waiting: 99,
        ..Default::default()
    };
    let of = |shares: &[ShareStatus]| Facts { shares: shares.to_vec(), ..healthy() };
    let warns = |status, kind, words: &[&str]| drop(only(&of(&[status]), kind, Level::Warning, words));
    let standing = || ShareStatus { standing_ms: STANDING_MS, ..busy() };
    let (none, counts) = (ShareProgress::default(), ShareCounts { expired: 9, ..Default::default() });
    assert_eq!(
        kinds(&of(&[ShareStatus {
            progress: ShareProgress { is_full: true, blocked: 100_000, ..none },
            ..busy()
        }])),
        []
    );
    assert_eq!(
        kinds(&of(&[ShareStatus {
            waiting: 0,
            progress: ShareProgress { delayed: 99, ..none },
            ..standing()
        }])),
        []
    );
    assert_eq!(kinds(&of(&[standing(), busy()])), []);
    assert_eq!(kinds(&of(&[ShareStatus { counts, expired_ago_ms: Some(3_600_000), ..busy() }])), []);
    warns(standing(), Kind::GroupStuck, &["t-0", "don't poll"]);
    warns(
        ShareStatus { progress: ShareProgress { locks: 1, ..none }, ..standing() },
        Kind::GroupStuck,
        &["lock.duration"],
    );
    let gone = ShareStatus { has_members: false, ..standing() };
    only(&of(&[gone]), Kind::GroupAbandoned, Level::Note, &["99 records"]);
    warns(
        ShareStatus { progress: ShareProgress { is_full: true, ..none }, ..standing() },
        Kind::ShareHeldUp,
        &["too many"],
    );
    warns(
        ShareStatus { scan_problem: Some("why".into()), ..standing() },
        Kind::ShareHeldUp,
        &["why", "--topic t:0"],
    );
    warns(ShareStatus { counts, expired_ago_ms: Some(1), ..busy() }, Kind::GroupOverrun, &["9 records"]);
    warns(
        ShareStatus { progress: ShareProgress { parked: 2, ..none }, ..busy() },
        Kind::ShareFailing,
        &["parked 2 records"],
    );
    let invalid =
        ShareStatus { invalid_headers: 1, progress: ShareProgress { delayed: 1, ..none }, ..busy() };
    warns(invalid, Kind::ShareHeldUp, &["deliver-at", "group release"]);
    assert_eq!(kinds(&of(&[ShareStatus { retention_percent: 74, ..busy() }])), []);
    warns(ShareStatus { retention_percent: 75, ..busy() }, Kind::GroupOverrun, &["will soon delete", "75 %"]);
    only(
        &of(&[ShareStatus { is_paused: true, ..standing() }]),
        Kind::ShareHeldUp,
        Level::Note,
        &["group resume"],
    );
    let letter_problem = Some(LetterProblem::NoTopic { topic: "d".into() });
    warns(ShareStatus { letter_problem, ..busy() }, Kind::DeadLetters, &["topic create d --set"]);
}

/// Broker 1 has two shards, and a disk of 100 GB of which 2 GB are free. Each of its two replicas has this size.
fn with_nearly_full_disk(partition_bytes: u64) -> Facts {
    let mut facts = cluster(&[&[1, 2, 3], &[3, 1, 2], &[2, 3]]);
    facts.layout.topics[0].partitions.iter_mut().for_each(|partition| partition.bytes = partition_bytes);
    let journal = Condition::JournalSpace { dead_bytes: 4 * GB, spare_bytes: GB / 2 };
    let disk = Condition::Disk { dir: "/d".into(), total_bytes: 100 * GB, free_bytes: 2 * GB };
    facts.nodes.insert(1, vec![disk, journal.clone(), journal]);
    facts
}

#[test]
fn the_parts_of_a_disk_add_up_to_its_size() {
    let parts = |partition_bytes| {
        let [disk] = &Report::new(&with_nearly_full_disk(partition_bytes), 0).disks[..] else {
            panic!("one broker has reported its disk")
        };
        [disk.record_bytes, disk.dead_bytes, disk.spare_bytes, disk.other_bytes, disk.free_bytes]
            .map(|it| it / GB)
    };
    assert_eq!(parts(30 * GB), [60, 8, 1, 29, 2]);
    assert_eq!(parts(70 * GB), [89, 8, 1, 0, 2], "the replicas are smaller than those of other brokers");
}

#[test]
fn the_finding_about_a_full_disk_says_what_fills_it() {
    let found = judge(&with_nearly_full_disk(30 * GB));
    let found = found.iter().find(|it| it.kind == Kind::DiskSpace).expect("the disk is nearly full");
    let parts =
        "60 GB of records, 8 GB deleted but not yet freed, 1 GB allocated ahead, 29 GB of other files";
    assert!(found.effect.contains(parts) && found.effect.contains("t (60 GB)"), "{found:?}");
}

#[test]
fn a_lost_end_of_unknown_length_names_no_range() {
    let lost = |upto| with(healthy(), 1, Condition::RecordsLost { partition: "t-0".into(), from: 5, upto });
    only(&lost(8), Kind::RecordsLost, Level::Error, &["are lost: offsets 5 to 7 of t-0", "skip"]);
    only(&lost(5), Kind::RecordsLost, Level::Error, &["may be lost", "from offset 5 on", "same offsets"]);
}
