//! Watches consumer groups with the Kafka protocol, which doesn't say when an offset was committed.
//!
//! A group is healthy once it has committed what its partitions had at the first look. So the watch ends after one
//! commit interval on a healthy cluster, and only a group with a problem is watched to the end.

use super::gather::{note, report, up};
use super::rights::Rights;
use crate::consume::brokers::consumer_conf;
use crate::group::{describe_group, readers};
use crate::offsets::{EARLIEST, Isolation, LATEST, Place};
use crate::session::Session;
use ringlog_admin::consumer::{Consumer, ConsumerConf, Found};
use ringlog_admin::groups::{committed_offsets, list};
use ringlog_admin::retry::is_coordinator_loading;
use ringlog_admin::{AbortedTransactions, partitions, place_text};
use ringlog_base::{Order, SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_diagnosis::{ABANDONED_MS, Facts, Reading, SMALL_LAG, STANDING_MS};
use ringlog_io::{NetError, Runtime as _};
use ringlog_lines::fetched;
use ringlog_metrics::condition::Condition;
use ringlog_metrics::layout::{LogPosition, ReadProgress};
use ringlog_security::acl::AclOperation;
use std::ops::Range;
use std::time::Duration;

const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// Most consumers have committed within this time.
const USUAL_COMMIT_MS: u64 = 6000;

/// A group is reported if every look in this time finds it rebalancing.
const REBALANCING_MS: u64 = 15_000;

/// The most fetches for looking whether a group has a record to read.
const PEEKS_MAX: usize = 16;
const PEEK_BYTES: i32 = 256 << 10;

/// States in which a group has no members.
const WITHOUT_MEMBERS: [&str; 2] = ["Empty", "Dead"];

/// States in which members wait for their partitions.
const REBALANCING: [&str; 4] = ["PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling"];

/// What the looks have shown of a group. Times count from the first look.
#[derive(Default)]
struct Watched {
    coordinator: i32,
    has_members: bool,
    is_not_ready: bool,
    /// The time of the last look at which the group wasn't rebalancing, and of the last look at which it was.
    stable_ms: Option<u64>,
    rebalancing_ms: u64,
    offsets: SortedMap<Place, Offset>,
    /// The member that reads each partition. Only requested for groups that are slow to commit.
    readers: SortedMap<Place, String>,
}

#[derive(Clone, Copy, Default)]
struct Offset {
    first: i64,
    last: i64,
    changed_ms: u64,
    interval_ms: u64,
}

impl Watched {
    /// The offsets that haven't reached the end that their partition had at the first look.
    fn waiting<'a>(
        &'a self,
        ends: &'a SortedMap<Place, i64>,
    ) -> impl Iterator<Item = (&'a Place, &'a Offset)> {
        self.offsets
            .iter()
            .filter(|(place, it)| ends.get(*place).is_some_and(|end| end - it.last > SMALL_LAG))
    }

    fn needs_watching(&self, ends: &SortedMap<Place, i64>, now_ms: u64) -> bool {
        let patience = if self.has_members { STANDING_MS } else { ABANDONED_MS };
        self.stable_ms.is_none() && now_ms < REBALANCING_MS
            || now_ms < patience && self.waiting(ends).next().is_some()
    }
}

pub(super) async fn gather(session: &mut Session, rights: &Rights, facts: &mut Facts, until: Duration) {
    let (mut groups, mut coordinators) = (SortedMap::new(), up(facts));
    look(session, facts, &mut coordinators, &mut groups, None).await;
    let places: SortedSet<Place> = groups.values().flat_map(|group| group.offsets.keys().cloned()).collect();
    let first_ends = offsets(session, facts, &places, LATEST, Isolation::ReadCommitted).await;
    let (begun, mut now_ms) = (session.world.mono(), 0);
    loop {
        let open = groups.iter().filter(|(_, group)| group.needs_watching(&first_ends, now_ms));
        let open: SortedSet<String> = open.map(|(name, _)| name.clone()).collect();
        let Some(name) = open.first() else { break };
        if session.world.mono() > until {
            facts.unknown.push(format!("there was no time to see whether group {name} makes progress"));
            break;
        }
        if now_ms == 0 {
            eprintln!("Watching the consumer groups, for up to {} s...", STANDING_MS / 1000);
        }
        session.world.sleep(LOOK_PAUSE).await;
        now_ms = u64::try_from(session.world.mono().saturating_sub(begun).as_millis()).unwrap_or(u64::MAX);
        look(session, facts, &mut coordinators, &mut groups, Some((&open, now_ms))).await;
        for (name, group) in
            groups.iter_mut().filter(|(name, _)| now_ms >= USUAL_COMMIT_MS && open.contains(*name))
        {
            if group.has_members && group.readers.is_empty() && coordinators.contains(&group.coordinator) {
                group.readers =
                    readers(session, name).await.map_err(|error| note(facts, &error)).unwrap_or_default();
            }
            // A group keeps its offsets in topics that it no longer reads.
            group.offsets.retain(|place, _| group.readers.is_empty() || group.readers.contains_key(place));
        }
    }
    let places = groups
        .values()
        .flat_map(|group| group.waiting(&first_ends).map(|(place, _)| place.clone()))
        .collect();
    let starts = offsets(session, facts, &places, EARLIEST, Isolation::ReadUncommitted).await;
    let ends = offsets(session, facts, &places, LATEST, Isolation::ReadCommitted).await;
    let per_second = |records: i64| records.max(0) as f64 * 1000.0 / now_ms.max(1) as f64;
    for (name, group) in groups.iter().filter(|(_, group)| coordinators.contains(&group.coordinator)) {
        report_state(session, facts, (name, group), now_ms).await;
        for (place, offset) in group.waiting(&first_ends) {
            let (Some(&start), Some(&end)) = (starts.get(place), ends.get(place)) else { continue };
            let (from, upto) = (offset.last, first_ends[place]);
            // A fetch below the start of the log would be reported as the error of a client.
            let may_look =
                from >= start && session.is_before(until) && rights.on_topic(AclOperation::Read, &place.0);
            let aborted =
                if may_look { is_all_aborted(session, place, from..upto, until).await } else { Ok(false) };
            if aborted.map_err(|error| note(facts, &error)) == Ok(true) {
                continue;
            }
            let progress = ReadProgress {
                group: name.clone(),
                topic: place.0.clone(),
                partition: place.1,
                committed: offset.last,
                reader: group.readers.get(place).cloned().unwrap_or_default(),
                client: None,
                has_members: group.has_members,
                settled_ms: now_ms - group.rebalancing_ms,
                standing_ms: now_ms - offset.changed_ms,
                interval_ms: offset.interval_ms,
                read_rate: per_second(offset.last.saturating_sub(offset.first)),
            };
            let write_rate = per_second(end - first_ends[place]);
            let log = LogPosition { start, stable: end, end, waited_ms: now_ms, write_rate };
            facts.readings.push(Reading { progress, fetched: None, log });
        }
    }
}

/// Reports a group whose members get nothing to read.
async fn report_state(
    session: &mut Session,
    facts: &mut Facts,
    (name, group): (&str, &Watched),
    now_ms: u64,
) {
    let node = facts.layout.node;
    if group.is_not_ready
        && let Ok(Some(why)) = describe_group(session, name).await.map(|it| it.status)
    {
        report(facts, node, Condition::GroupNotReady { group: name.to_owned(), why });
    }
    if group.stable_ms.is_none() && now_ms >= REBALANCING_MS {
        report(
            facts,
            node,
            Condition::LongRebalance { group: name.to_owned(), for_ms: group.rebalancing_ms },
        );
    }
}

/// Whether only markers and aborted records lie between two offsets. A consumer that commits only what it has processed
/// stays in front of them. Only the first batches are searched.
async fn is_all_aborted(
    session: &mut Session,
    place: &Place,
    mut offsets: Range<i64>,
    until: Duration,
) -> Result<bool, ClientError> {
    let conf = consumer_conf(Isolation::ReadCommitted);
    let mut consumer =
        Consumer::new(ConsumerConf { partition_bytes_max: PEEK_BYTES, failure_max: LOOK_PAUSE, ..conf });
    let unread =
        |why: &str| ClientError::Missing { what: "records", why: format!("{}: {why}", place_text(place)) };
    let (mut peeks, mut has_record) = (0, false);
    while !offsets.is_empty() && !has_record && peeks < PEEKS_MAX {
        if !session.is_before(until) {
            return Err(unread("they haven't arrived in time"));
        }
        let positions = SortedMap::from([(place.clone(), offsets.start)]);
        let Some((_, found)) = consumer.poll(session, &positions).await.pop() else { continue };
        let Found::Batches(bytes, aborted) = found? else { break };
        let next = fetched::read(
            &bytes,
            offsets.start,
            &mut AbortedTransactions::of_response(&aborted),
            &mut |record| {
                has_record = record.offset < offsets.end;
                false
            },
        );
        (offsets.start, peeks) = (next.map_err(|why| unread(&why))?, peeks + 1);
    }
    Ok(offsets.is_empty() && !has_record)
}

/// Samples the state and offsets of all groups. With `only`, samples just the named groups, stamped with the given time.
/// A broker that times out or is still loading is removed from `coordinators`, so later samples don't wait for it.
async fn look(
    session: &mut Session,
    facts: &mut Facts,
    coordinators: &mut Vec<i32>,
    groups: &mut SortedMap<String, Watched>,
    only: Option<(&SortedSet<String>, u64)>,
) {
    for id in coordinators.clone() {
        if let Err(error) = look_at_coordinator(session, id, groups, only).await {
            let is_loading =
                matches!(error, ClientError::Refused { code, .. } if is_coordinator_loading(code));
            if is_loading || matches!(error, ClientError::Lost { why: NetError::TimedOut, .. }) {
                coordinators.retain(|other| *other != id);
            }
            note(facts, &error);
        }
    }
}

async fn look_at_coordinator(
    session: &mut Session,
    id: i32,
    groups: &mut SortedMap<String, Watched>,
    only: Option<(&SortedSet<String>, u64)>,
) -> Result<(), ClientError> {
    let now_ms = only.map_or(0, |(_, now_ms)| now_ms);
    for it in session
        .run(list(id))
        .await?
        .iter()
        .filter(|group| ["consumer", "streams"].contains(&&*group.protocol_type))
    {
        if only.is_some_and(|(names, _)| !names.contains(&*it.group_id)) {
            continue;
        }
        let committed = session.run(committed_offsets(&it.group_id, None).at(id)).await?;
        let group = groups.entry(it.group_id.to_string()).or_default();
        (group.coordinator, group.has_members) = (id, !WITHOUT_MEMBERS.contains(&&*it.group_state));
        group.is_not_ready = &*it.group_state == ringlog_admin::streams::NOT_READY;
        match REBALANCING.contains(&&*it.group_state) {
            true => group.rebalancing_ms = now_ms,
            false => group.stable_ms = Some(now_ms),
        }
        for (place, last) in committed {
            let known =
                group.offsets.entry(place).or_insert(Offset { first: last, last, ..Offset::default() });
            if known.last != last {
                *known =
                    Offset { last, changed_ms: now_ms, interval_ms: now_ms - known.changed_ms, ..*known };
            }
        }
    }
    Ok(())
}

/// The offsets at the time `timestamp` of those partitions whose leaders answer.
async fn offsets(
    session: &mut Session,
    facts: &mut Facts,
    places: &SortedSet<Place>,
    timestamp: i64,
    isolation: Isolation,
) -> SortedMap<Place, i64> {
    let (up, mut wanted) = (up(facts), SortedMap::<i32, Vec<Place>>::new());
    for (topic, partition) in facts.partitions() {
        let place = (topic.name.clone(), partition.index);
        if let Some(leader) = partition.leader.filter(|leader| up.contains(leader) && places.contains(&place))
        {
            wanted.entry(leader).or_default().push(place);
        }
    }
    let mut found = SortedMap::new();
    for (leader, mut places) in wanted {
        places.order();
        let answer = session.run(partitions::offsets(leader, &places, timestamp, isolation)).await;
        let offsets = answer.map_err(|error| note(facts, &error)).into_iter().flatten();
        found.extend(offsets.filter_map(|(place, offset)| Some((place, offset.ok()??))));
    }
    found
}
