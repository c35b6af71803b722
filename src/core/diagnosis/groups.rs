//! Consumer groups that rebalance, stand still, fall behind or are gone.

use crate::clients::{REPEATED_MIN, is_held_back};
use crate::facts::{Facts, Reading};
use crate::finding::{Finding, Kind, Level, names, time};
use crate::partitions::refuses_records;
use ringlog_base::escape::shell_word;
use ringlog_base::shared_names::REPLAY_SUFFIX;
use ringlog_base::{SortedMap, SortedSet, plural};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::incidents::IncidentKind;
use ringlog_metrics::lag::TotalLag;

/// A lag of up to this many records isn't reported. Some consumers commit their last record instead of the next one, and
/// an estimate may count markers.
pub const SMALL_LAG: i64 = 5;

/// An offset stands still if records have waited this long without a commit. Kafka Streams commits every 30 s.
pub const STANDING_MS: u64 = 45_000;

/// The same for a group without members, whose consumers may just be restarting.
pub const ABANDONED_MS: u64 = 20_000;

pub(crate) const ABANDONED_EFFECT: &str = "That is normal between the runs of a periodic job. Records that nobody reads \
                                           are deleted when their retention ends.";

/// A group that commits less often gets twice its own interval, but at most this time.
const PATIENCE_MAX_MS: u64 = 300_000;

/// A member that goes on fetching gets this many of its own intervals, but at most this time. A sink commits when a
/// file is full, which is less regular than a timer.
const FETCHING_INTERVALS: u64 = 4;
const FETCHING_PATIENCE_MAX_MS: u64 = 7_200_000;

/// An offset beyond the end is reported after this time. The high watermark of a new leader is behind for a moment.
const AHEAD_MS: u64 = 10_000;

/// A commit is late if the next record had already waited this long.
const LATE_MS: u64 = 20_000;

/// A late group is reported unless it will have caught up within this many seconds.
const CATCH_UP_S: f64 = 300.0;

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let (mut found, mut rebalancing) = (Vec::new(), SortedSet::new());
    // No group can commit or rebalance while its coordinator can't write.
    if facts.partitions().any(|(topic, it)| topic.name == "__consumer_offsets" && refuses_records(topic, it))
    {
        return found;
    }
    for (group, finding) in facts.conditions().filter_map(|(_, condition)| rebalances(facts, condition)) {
        found.extend(rebalancing.insert(group).then_some(finding));
    }
    let mut groups: SortedMap<&str, Vec<&Reading>> = SortedMap::new();
    // The position of a replay has no consumers, and stays for as long as its topic.
    let is_replay = |it: &Reading| !it.progress.has_members && it.progress.group.ends_with(REPLAY_SUFFIX);
    for reading in facts.readings.iter().filter(|it| !is_replay(it)) {
        groups.entry(&reading.progress.group).or_default().push(reading);
    }
    found
        .extend(facts.readings.iter().filter(|it| is_replay(it)).filter_map(|it| expired_letters(facts, it)));
    let throttled = facts.incidents(IncidentKind::Throttled).map(|(_, it)| it);
    let throttled: Vec<_> =
        throttled.filter(|it| it.what == "consumer_byte_rate" && is_held_back(it)).collect();
    for (group, readings) in groups {
        // A member that has never committed may have begun anywhere. Without a member, all records wait.
        let (readings, others): (Vec<&Reading>, Vec<_>) =
            readings.into_iter().partition(|it| it.progress.committed >= 0 || it.progress.reader.is_empty());
        let is_refused = cannot_commit(facts, group);
        found.extend(uncommitted(group, &others).filter(|_| !is_refused));
        found.extend(ahead(group, &readings));
        found.extend(unassigned(group, &readings, &others).filter(|_| !rebalancing.contains(group)));
        let is_throttled =
            |it: &&Reading| throttled.iter().any(|by| it.progress.client.as_ref() == Some(&by.client));
        if let Some(finding) = overrun(facts, group, &readings) {
            // Records that had expired when they arrived have a finding of their own.
            let mut expired = facts.incidents(IncidentKind::ExpiredOnArrival);
            let is_explained = expired.any(|(_, by)| readings.iter().any(|it| it.progress.topic == by.name));
            found.extend((!is_explained).then_some(finding));
        } else if readings.iter().all(|it| !it.progress.has_members) {
            found.extend(abandoned(group, &readings));
        } else if !rebalancing.contains(group) && !readings.iter().any(is_throttled) {
            found
                .extend(behind(group, &readings).or_else(|| stuck(group, &readings).filter(|_| !is_refused)));
        }
    }
    found.extend(crate::shares::judge(facts));
    found
}

/// Whether errors that have a warning of their own keep a group from committing, so that no record is to blame.
fn cannot_commit(facts: &Facts, group: &str) -> bool {
    facts.incidents(IncidentKind::Rejected).any(|(_, it)| {
        it.detail.group == group
            && it.count >= REPEATED_MIN
            && matches!(&*it.what, "FENCED_INSTANCE_ID" | "OFFSET_METADATA_TOO_LARGE")
    })
}

fn not_ready(group: &str, why: &str) -> Finding {
    Kind::GroupNotReady.warning(
        format!("Streams group {group} gets no tasks. {}.", why.trim_end_matches('.')),
        "The application processes nothing, and fails unless only internal topics are missing.",
        "Create missing source topics. Internal topics need the permission Create and enough brokers, and the application's \
         log says what is wrong. Topics that are joined, and a changelog and its source, need equally many partitions.",
    )
}

fn rebalances<'a>(facts: &Facts, condition: &'a Condition) -> Option<(&'a str, Finding)> {
    const SLOW_POLL: &str = "A member needs too long for the records of a poll. Lower max.poll.records, or raise max.poll.interval.ms.";
    let (group, problem, advice) = match condition {
        Condition::GroupNotReady { group, why } => return Some((group, not_ready(group, why))),
        Condition::RestlessGroup { group, rebalances, client, reason, caused } => {
            let cause = match client.is_empty() {
                false => format!(", {caused} of them because of client {client}, which {reason}"),
                true => format!(" ({reason})"),
            };
            let advice = if reason.contains("heartbeat") {
                "Look why that process stands still or loses its connection. If it only pauses for long, raise \
                 session.timeout.ms."
            } else if reason.contains("in time") {
                SLOW_POLL
            } else {
                "A member leaves if it exceeds max.poll.interval.ms, or if its process ends; its log says which. For slow \
                 records, raise that setting or lower max.poll.records. For restarts, set group.instance.id."
            };
            (group, format!("keeps rebalancing: {rebalances} times in the last minute{cause}"), advice)
        }
        Condition::LongRebalance { group, for_ms } => (
            group,
            format!("has been rebalancing for {}", time(*for_ms)),
            "The group waits for a member that doesn't poll, or its members keep changing. Restart a member that is \
             stuck, or lower max.poll.records.",
        ),
        _ => return None,
    };
    let finding = Kind::GroupRebalancing.warning(
        format!("Group {group} {problem}."),
        format!(
            "While it rebalances, its members read little or nothing.{}",
            barrier(facts, group).unwrap_or_default()
        ),
        format!("{advice} `ringlog group why {}` shows each rebalance.", shell_word(group)),
    );
    // In a rolling deployment each member leaves once, and its successor joins in up to two rebalances.
    let may_be_deployment = matches!(condition, Condition::RestlessGroup { client, reason, caused: ..=3, .. }
        if !client.is_empty() && !reason.contains("heartbeat") && !reason.contains("in time"));
    Some((group, finding.at(if may_be_deployment { Level::Note } else { Level::Warning })))
}

/// Names the offset that a restless group doesn't get past. A record that crashes each of its readers looks like this.
fn barrier(facts: &Facts, group: &str) -> Option<String> {
    let waited_ms = |it: &&Reading| it.progress.standing_ms.min(it.log.waited_ms);
    let own = facts.readings.iter().filter(|it| it.progress.group == group && it.progress.committed >= 0);
    let oldest = own.filter(|it| lag(it) > SMALL_LAG && waited_ms(it) >= LATE_MS).max_by_key(waited_ms)?;
    Some(format!(
        " It doesn't get past offset {} of {}, so a record there may take its members too long, or make them fail.",
        oldest.progress.committed,
        partitions(&[oldest])
    ))
}

impl Reading {
    /// Whether `fetched` can change the judgement, and so is worth a query.
    #[must_use]
    pub fn may_be_stuck(&self) -> bool {
        self.progress.client.is_some() && standing_ms(self) >= LATE_MS
    }

    fn is_fetching(&self) -> bool {
        self.fetched.is_some_and(|offset| offset > self.progress.committed)
    }
}

/// The records that the group could read now. A group that waits at an open transaction isn't to blame for the rest.
fn lag(Reading { progress, log, .. }: &Reading) -> i64 {
    log.lag_from(progress.committed).ready
}

fn total(readings: &[&Reading]) -> TotalLag {
    readings.iter().map(|it| Some(it.log.lag_from(it.progress.committed))).collect()
}

fn records(readings: &[&Reading]) -> String {
    let total = total(readings);
    format!(
        "{}{}",
        if total.is_estimate { "about " } else { "" },
        plural(total.records.lower_bound(), "record")
    )
}

fn partitions(readings: &[&Reading]) -> String {
    names(readings.iter().map(|it| format!("{}-{}", it.progress.topic, it.progress.partition)))
}

/// For how long records have waited without a commit, since the last rebalance.
fn standing_ms(it: &Reading) -> u64 {
    if lag(it) > SMALL_LAG {
        it.progress.standing_ms.min(it.log.waited_ms).min(it.progress.settled_ms)
    } else {
        0
    }
}

/// Whether a partition has stood still for `least_ms`, and for much longer than between its earlier commits.
fn stands(it: &Reading, least_ms: u64) -> bool {
    standing_ms(it) >= it.progress.interval_ms.saturating_mul(2).clamp(least_ms, PATIENCE_MAX_MS)
}

/// Whether the offset advances, but the records were old already when they were committed.
fn is_late(it: &Reading) -> bool {
    let Reading { progress, log, .. } = it;
    let advances = progress.interval_ms > 0 && !stands(it, STANDING_MS);
    lag(it) > SMALL_LAG && advances && log.waited_ms.saturating_sub(progress.standing_ms) >= LATE_MS
}

fn ahead(group: &str, readings: &[&Reading]) -> Option<Finding> {
    let is_ahead =
        |it: &&Reading| it.progress.committed - it.log.end > SMALL_LAG && it.progress.standing_ms >= AHEAD_MS;
    let ahead: Vec<&Reading> = readings.iter().copied().filter(is_ahead).collect();
    let Reading { progress, log, .. } = ahead.first()?;
    Some(Kind::GroupAhead.warning(
        format!(
            "Group {group} has committed offsets beyond the end of {}: offset {} in a partition that ends at {}.",
            partitions(&ahead), progress.committed, log.end
        ),
        "Its consumers fail, or go on where auto.offset.reset says. Its lag shows nothing of that.",
        format!(
            "The offsets come from another cluster or an earlier topic, or the log has lost its end. Stop the consumers, \
             and choose where they go on: `ringlog group reset {} --topic {} --to earliest`.",
            shell_word(group), progress.topic
        ),
    ))
}

/// A sentence with a topic's retention, after a space. Empty if no limit is known.
pub(crate) fn retention(facts: &Facts, topic: &str) -> String {
    let Some(topic) = facts.layout.topics.iter().find(|it| it.name == topic) else { return String::new() };
    let by_time = topic.retention_ms.map(|ms| format!("retention.ms={ms} ({})", time(ms)));
    let by_size = topic.retention_bytes.map(|bytes| format!("retention.bytes={bytes}"));
    let limits = names(by_time.into_iter().chain(by_size));
    if limits.is_empty() { limits } else { format!(" Topic {} has {limits}.", topic.name) }
}

fn overrun(facts: &Facts, group: &str, readings: &[&Reading]) -> Option<Finding> {
    let missed = |it: &Reading| it.log.start - it.progress.committed;
    // A member may have read the records without having committed them yet.
    let is_unread = |it: &Reading| {
        let quiet_ms = it.progress.standing_ms.min(it.progress.settled_ms);
        let is_idle =
            quiet_ms >= it.progress.interval_ms.saturating_mul(2).clamp(STANDING_MS, PATIENCE_MAX_MS);
        if it.progress.has_members {
            is_idle && !it.progress.reader.is_empty()
        } else {
            quiet_ms >= ABANDONED_MS / 2
        }
    };
    let lost: Vec<&Reading> = readings
        .iter()
        .copied()
        .filter(|it| it.progress.committed >= 0 && missed(it) > SMALL_LAG && is_unread(it))
        .collect();
    let topic = &lost.first()?.progress.topic;
    let count = plural(lost.iter().map(|it| missed(it)).sum::<i64>(), "record");
    Some(Kind::GroupOverrun.warning(
        format!(
            "Up to {count} of {} were deleted before group {group} had read them.{}",
            partitions(&lost),
            retention(facts, topic)
        ),
        "The group has lost them to retention or a deletion. Its consumers go on where auto.offset.reset says.",
        format!(
            "Keep records longer (`ringlog topic alter {topic} --set retention.ms=N`, and retention.bytes), and keep \
             the consumers running. If the group isn't needed any more: `ringlog group delete {}`.",
            shell_word(group)
        ),
    ))
}

/// Finds letters that were deleted beyond the position of a replay.
fn expired_letters(facts: &Facts, it: &Reading) -> Option<Finding> {
    let (group, topic) = (it.progress.group.strip_suffix(REPLAY_SUFFIX)?, &it.progress.topic);
    let count = Some(it.log.start - it.progress.committed)
        .filter(|count| *count > 0 && it.progress.committed >= 0)?;
    Some(Kind::GroupOverrun.warning(
        format!(
            "Up to {} of share group {group} in {} were deleted before their replay.{}",
            plural(count, "dead letter"),
            partitions(&[it]),
            retention(facts, topic)
        ),
        "Their records can't be replayed any more.",
        format!(
            "Keep letters longer (`ringlog topic alter {topic} --set retention.ms=N`, and retention.bytes). The next \
             `ringlog group replay {}` names their offsets, and ends this warning.",
            shell_word(group)
        ),
    ))
}

/// A note, because the member may have begun at the end of the log, or may keep its offsets elsewhere.
fn uncommitted(group: &str, readings: &[&Reading]) -> Option<Finding> {
    let is_waiting = |it: &&Reading| !it.progress.reader.is_empty() && stands(it, STANDING_MS);
    let waiting: Vec<&Reading> = readings.iter().copied().filter(is_waiting).collect();
    let reader = &waiting.first()?.progress.reader;
    let finding = Kind::GroupUncommitted.warning(
        format!("Group {group} has never committed in {}.", partitions(&waiting)),
        format!(
            "Its lag there is unknown, and may be up to {}.",
            plural(total(&waiting).records.lower_bound(), "record")
        ),
        format!(
            "If member {reader} should have read them, look at its log for a record that it can't process."
        ),
    );
    Some(finding.at(Level::Note))
}

/// Finds partitions without a member, in topics that the members read. A group keeps its offsets in other topics too.
fn unassigned(group: &str, readings: &[&Reading], uncommitted: &[&Reading]) -> Option<Finding> {
    let read = readings.iter().chain(uncommitted).filter(|it| !it.progress.reader.is_empty());
    let topics = SortedSet::from_iter(read.map(|it| &it.progress.topic));
    let is_left = |it: &&Reading| {
        it.progress.reader.is_empty() && topics.contains(&it.progress.topic) && standing_ms(it) >= STANDING_MS
    };
    let left: Vec<&Reading> = readings.iter().copied().filter(is_left).collect();
    (!left.is_empty()).then(|| {
        Kind::GroupStuck.warning(
            format!("No member of group {group} reads {}.", partitions(&left)),
            format!("Its lag there is {}.", records(&left)),
            "Consumers with the classic protocol notice new partitions only when they refresh their metadata, by default \
             every five minutes. Restart a member, or lower metadata.max.age.ms (in librdkafka: \
             topic.metadata.refresh.interval.ms).",
        )
    })
}

/// A note, because a job that runs now and then looks the same between its runs.
fn abandoned(group: &str, readings: &[&Reading]) -> Option<Finding> {
    // Consumers that assign their partitions themselves commit without being members.
    let is_committing = |it: &&Reading| it.progress.standing_ms < ABANDONED_MS;
    let lagging: Vec<&Reading> = readings.iter().copied().filter(|it| lag(it) > 0).collect();
    (readings.iter().any(|it| stands(it, ABANDONED_MS)) && !readings.iter().any(is_committing)).then(|| {
        Kind::GroupAbandoned
            .warning(
                format!(
                    "Group {group} has no members, and its lag is {} in {}.",
                    records(readings),
                    partitions(&lagging)
                ),
                ABANDONED_EFFECT,
                "If the consumers should be running, start them.",
            )
            .at(Level::Note)
    })
}

fn behind(group: &str, readings: &[&Reading]) -> Option<Finding> {
    let is_late = |it: &&Reading| is_late(it) && it.progress.settled_ms >= LATE_MS;
    readings.iter().copied().find(is_late)?;
    let read = |it: &&Reading| !it.progress.reader.is_empty() && lag(it) > SMALL_LAG;
    let lagging: Vec<&Reading> = readings.iter().copied().filter(read).collect();
    let sum = |of: fn(&Reading) -> f64| lagging.iter().fold(0.0, |sum, it| sum + of(it));
    let (read, written) = (sum(|it| it.progress.read_rate), sum(|it| it.log.write_rate));
    (sum(|it| lag(it) as f64) > (read - written).max(0.0) * CATCH_UP_S).then(|| {
        let state = if read < written { "falls behind" } else { "is far behind" };
        Kind::GroupBehind.warning(
            format!(
                "Group {group} {state}: it reads {read:.0} records a second, and {written:.0} are written."
            ),
            format!(
                "Its lag is {} in {}. The oldest has waited for {}.",
                records(&lagging),
                partitions(&lagging),
                time(total(&lagging).age_ms)
            ),
            scaling_advice(readings),
        )
    })
}

/// More consumers help only if they can share the work.
fn scaling_advice(readings: &[&Reading]) -> String {
    let read: Vec<&Reading> = readings.iter().copied().filter(|it| !it.progress.reader.is_empty()).collect();
    let written: f64 = read.iter().map(|it| it.log.write_rate).sum();
    let has_siblings =
        |it: &Reading| read.iter().filter(|other| other.progress.topic == it.progress.topic).count() > 1;
    if let Some(hot) = read.iter().copied().find(|it| it.log.write_rate > 0.75 * written && has_siblings(it))
    {
        return format!(
            "Most records go to one hot partition, {}, so more consumers won't help. Spread the producers' keys. {}",
            partitions(&[hot]),
            crate::design::finding_keys(&hot.progress.topic, hot.progress.partition)
        );
    }
    let members: SortedSet<&str> = read.iter().map(|it| it.progress.reader.as_str()).collect();
    let advice = match members.len() == read.len() {
        true => "Each partition has its own consumer already. Add partitions, or make the consumers faster.",
        false => "Start more consumers, up to one for each partition, or make them faster.",
    };
    advice.to_owned()
}

/// Whether a member that goes on fetching is overdue with its commit. Fetches alone prove no progress, because
/// librdkafka also fetches while its application hangs.
fn is_overdue(it: &Reading, commits_others: bool) -> bool {
    let usual_ms = match it.progress.interval_ms {
        0 if commits_others => u64::MAX,
        // The time that the member has taken for its first commit.
        0 => it.progress.settled_ms.saturating_sub(it.progress.standing_ms),
        known => known,
    };
    standing_ms(it)
        >= usual_ms.saturating_mul(FETCHING_INTERVALS).clamp(STANDING_MS, FETCHING_PATIENCE_MAX_MS)
}

fn stuck(group: &str, readings: &[&Reading]) -> Option<Finding> {
    // For each member, how long ago it last committed a partition in which it is up to date.
    let mut last_commits: SortedMap<&str, u64> = SortedMap::new();
    for it in readings.iter().filter(|it| it.progress.interval_ms > 0 && !is_late(it)) {
        let ago = last_commits.entry(&it.progress.reader).or_insert(u64::MAX);
        *ago = it.progress.standing_ms.min(*ago);
    }
    // A member that has committed other partitions long after these records arrived has passed over this partition.
    let is_passed_over = |it: &Reading| {
        last_commits
            .get(it.progress.reader.as_str())
            .is_some_and(|ago| standing_ms(it).saturating_sub(*ago) >= LATE_MS)
    };
    // A member that works off a backlog turns to its partitions one by one.
    let busy: SortedSet<&str> =
        readings.iter().filter(|it| is_late(it)).map(|it| &*it.progress.reader).collect();
    let is_stuck = |it: &&Reading| {
        let reader = it.progress.reader.as_str();
        let has_stopped = match it.is_fetching() {
            true => is_overdue(it, is_passed_over(it)),
            false => stands(it, STANDING_MS) || is_passed_over(it),
        };
        !reader.is_empty() && !busy.contains(reader) && has_stopped
    };
    let stuck: Vec<&Reading> = readings.iter().copied().filter(is_stuck).collect();
    let first = *stuck.iter().max_by_key(|it| standing_ms(it))?;
    let progress = &first.progress;
    let state = if first.is_fetching() { "fetches it, but doesn't commit" } else { "is alive" };
    Some(Kind::GroupStuck.warning(
        format!("Group {group} is stuck in {}: no progress for {}.", partitions(&stuck), time(standing_ms(first))),
        format!("Its lag there is {}. Member {} has the partition, and {state}.", records(&stuck), progress.reader),
        format!(
            "Look at that consumer's log for a record that it can't process (offset {} of {}-{}), a paused partition or \
             a call that hangs, and restart it. `ringlog group describe {}` shows its host.",
            progress.committed,
            progress.topic,
            progress.partition,
            shell_word(group)
        ),
    ))
}
