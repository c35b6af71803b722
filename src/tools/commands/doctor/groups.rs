//! Watches consumer groups with the Kafka protocol, which doesn't say when an offset was committed.
//!
//! A group is healthy once it has committed what waited at the first look. So the watch ends after one
//! commit interval on a healthy cluster, and only a group with a problem is watched to the end.

use super::gather::{note, report, up};
use super::rights::Rights;
use crate::group::{describe_group, readers};
use crate::offsets::Place;
use crate::session::Session;
use ringlog_admin::groups::{committed_offsets, list};
use ringlog_admin::lag::Reader;
use ringlog_admin::retry::is_coordinator_loading;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_diagnosis::{ABANDONED_MS, Facts, Reading, SMALL_LAG, STANDING_MS};
use ringlog_io::{NetError, Runtime as _};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::layout::{LogPosition, ReadProgress};
use ringlog_security::acl::AclOperation;
use std::time::Duration;

const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// Most consumers have committed within this time.
const USUAL_COMMIT_MS: u64 = 6000;

/// A group is reported if every look in this time finds it rebalancing.
const REBALANCING_MS: u64 = 15_000;

/// States in which a group has no members.
const WITHOUT_MEMBERS: [&str; 2] = ["Empty", "Dead"];

/// States in which members wait for their partitions.
const REBALANCING: [&str; 4] = ["PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling"];

type Logs = SortedMap<Reader, LogPosition>;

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
    /// Both are -1 without a commit.
    first: i64,
    last: i64,
    changed_ms: u64,
    interval_ms: u64,
}

impl Watched {
    /// Whether the group still has records to read that waited at the first look, or has lost them.
    fn waits_in(&self, place: &Place, first: &Logs) -> bool {
        let offset = self.offsets[place];
        first.get(&(place.clone(), offset.first)).is_some_and(|log| {
            let left = log.lag_from(offset.first).ready.min(log.stable.saturating_sub(offset.last));
            left > SMALL_LAG || (0..log.start - SMALL_LAG).contains(&offset.last)
        })
    }

    fn waits(&self, first: &Logs) -> bool {
        self.offsets.keys().any(|place| self.waits_in(place, first))
    }

    /// What the watch has shown of a partition. `None` if its leader hasn't answered at the first or the last look.
    fn reading(
        &self,
        (group, place): (&str, &Place),
        [first, last]: [&Logs; 2],
        now_ms: u64,
    ) -> Option<Reading> {
        let offset = self.offsets[place];
        let (before, now) =
            (first.get(&(place.clone(), offset.first))?, last.get(&(place.clone(), offset.last))?);
        let per_second = |records: i64| records.max(0) as f64 * 1000.0 / now_ms.max(1) as f64;
        let progress = ReadProgress {
            group: group.to_owned(),
            topic: place.0.clone(),
            partition: place.1,
            committed: offset.last,
            reader: self.readers.get(place).cloned().unwrap_or_default(),
            client: None,
            has_members: self.has_members,
            settled_ms: now_ms - self.rebalancing_ms,
            standing_ms: now_ms - offset.changed_ms,
            interval_ms: offset.interval_ms,
            read_rate: per_second(offset.last.saturating_sub(offset.first.max(before.start))),
        };
        let waited_ms = if self.waits_in(place, first) { now_ms } else { 0 };
        let log = LogPosition { waited_ms, write_rate: per_second(now.end - before.end), ..*now };
        Some(Reading { progress, fetched: None, log })
    }

    /// Adds the partitions without a commit, of the topics in which the group has one.
    fn add_uncommitted(&mut self, partitions: &SortedMap<&str, usize>) {
        for topic in SortedSet::from_iter(self.offsets.keys().map(|(topic, _)| topic.clone())) {
            for index in (0..).take(partitions.get(&*topic).copied().unwrap_or(0)) {
                let none = Offset { first: -1, last: -1, ..Offset::default() };
                self.offsets.entry((topic.clone(), index)).or_insert(none);
            }
        }
    }

    fn needs_watching(&self, first: &Logs, now_ms: u64) -> bool {
        let patience = if self.has_members { STANDING_MS } else { ABANDONED_MS };
        self.stable_ms.is_none() && now_ms < REBALANCING_MS || now_ms < patience && self.waits(first)
    }
}

pub(super) async fn gather(session: &mut Session, rights: &Rights, facts: &mut Facts, until: Duration) {
    let (mut groups, mut coordinators) = (SortedMap::new(), up(facts));
    look(session, facts, &mut coordinators, &mut groups, None).await;
    let partitions = facts.layout.topics.iter().map(|it| (it.name.as_str(), it.partitions.len())).collect();
    groups.values_mut().for_each(|group| group.add_uncommitted(&partitions));
    let all =
        groups.values().flat_map(|group| group.offsets.iter().map(|(place, it)| (place.clone(), it.first)));
    let first = lags(session, rights, facts, all.collect()).await;
    let (begun, mut now_ms) = (session.world.mono(), 0);
    loop {
        let open = groups.iter().filter(|(_, group)| group.needs_watching(&first, now_ms));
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
            let read = SortedSet::from_iter(group.readers.keys().map(|(topic, _)| topic));
            group.offsets.retain(|(topic, _), _| read.is_empty() || read.contains(topic));
        }
    }
    let waiting = groups.values().filter(|group| group.waits(&first));
    let waiting = waiting.flat_map(|group| group.offsets.iter().map(|(place, it)| (place.clone(), it.last)));
    let last = lags(session, rights, facts, waiting.collect()).await;
    for (name, group) in groups.iter().filter(|(_, group)| coordinators.contains(&group.coordinator)) {
        report_state(session, facts, (name, group), now_ms).await;
        if group.waits(&first) {
            facts.readings.extend(
                group
                    .offsets
                    .keys()
                    .filter_map(|place| group.reading((name, place), [&first, &last], now_ms)),
            );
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
        .filter(|group| ["consumer", "streams", ""].contains(&&*group.protocol_type))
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

/// The lag of those readers whose leaders answer.
async fn lags(
    session: &mut Session,
    rights: &Rights,
    facts: &mut Facts,
    mut readers: SortedSet<Reader>,
) -> SortedMap<Reader, LogPosition> {
    let up = up(facts);
    let led = facts.partitions().filter_map(|(topic, it)| {
        Some(((topic.name.clone(), it.index), it.leader.filter(|leader| up.contains(leader))?))
    });
    let leaders = SortedMap::from_iter(led);
    readers.retain(|(place, _)| leaders.contains_key(place));
    let (found, errors) =
        session.lags(&readers, &leaders, &|topic| rights.on_topic(AclOperation::Read, topic)).await;
    errors.iter().for_each(|error| note(facts, error));
    found
}
