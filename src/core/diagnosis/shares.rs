//! Share groups that fail at their records, can't write dead letters, are held up, lose records, stand still or are gone.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, names, time};
use crate::groups::{ABANDONED_EFFECT, ABANDONED_MS, SMALL_LAG, STANDING_MS};
use ringlog_base::escape::shell_word;
use ringlog_base::plural;
use ringlog_metrics::shares::{LetterProblem, RecentDeliveries, ShareStatus};

/// Expired records are reported for this long.
const EXPIRED_SHOWN_MS: u64 = 600_000;

/// Failures that lose no record are reported from this number on, if they outnumber the accepted records.
const FAILURES_MIN: u64 = 10;

/// A group that accepts this many records for each that it rejects only sorts out bad records.
const ACCEPTED_PER_REJECTED_MIN: u64 = 10;

/// Some partitions of one group.
struct Part<'a> {
    first: &'a ShareStatus,
    all: Vec<&'a ShareStatus>,
    names: String,
    /// The group's name in a command.
    word: String,
}

impl<'a> Part<'a> {
    fn of(group: &'a [ShareStatus], is_meant: fn(&ShareStatus) -> bool) -> Option<Self> {
        let all: Vec<_> = group.iter().filter(|it| is_meant(it)).collect();
        let (first, names) =
            (*all.first()?, names(all.iter().map(|it| format!("{}-{}", it.topic, it.partition))));
        Some(Part { first, all, names, word: shell_word(&first.group).to_string() })
    }

    fn records(&self, count: fn(&ShareStatus) -> u64) -> String {
        plural(self.all.iter().map(|it| count(it)).sum::<u64>(), "record")
    }
}

pub(crate) fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    for group in facts.shares.chunk_by(|one, other| one.group == other.group) {
        found.extend(dead_letters(group));
        found.extend(failing(group).or_else(|| parked(group)));
        found.extend(invalid_headers(group));
        found.extend(expired(group).or_else(|| near_retention(group)));
        found.extend(
            paused(group).or_else(|| unreadable(group)).or_else(|| full(group)).or_else(|| standing(group)),
        );
    }
    found
}

/// Finds members that get records and don't accept them. The group may advance all the same, so its lag shows nothing.
fn failing(group: &[ShareStatus]) -> Option<Finding> {
    let part = Part::of(group, |it| it.recent.given_up + it.recent.dead_letters + it.recent.timed_out > 0)?;
    let sum = |of: fn(&RecentDeliveries) -> u64| group.iter().map(|it| of(&it.recent)).sum::<u64>();
    let (accepted, given_up, letters) =
        (sum(|it| it.accepted), sum(|it| it.given_up), sum(|it| it.dead_letters));
    let (timed_out, redelivered) = (sum(|it| it.timed_out), sum(|it| it.redelivered));
    let RecentDeliveries { lock_ms, deliveries_max, .. } = part.first.recent;
    let alter = format!("ringlog config alter --group {} --set", part.word);
    let (has_late_members, rejects) =
        (2 * timed_out > redelivered.max(given_up + letters), redelivered < given_up + letters);
    let look = "The members' logs say why they fail.".to_owned();
    let (why, mut advice) = if has_late_members {
        let cure = format!(
            "Lengthen the locks (`{alter} share.record.lock.duration.ms=N`), renew them, or lower max.poll.records."
        );
        (format!("their locks run out after {}, before the members have finished", time(lock_ms)), cure)
    } else if rejects {
        ("its members reject them".to_owned(), look)
    } else {
        (
            format!(
                "its members release them or crash, until the limit of {deliveries_max} deliveries is reached"
            ),
            look,
        )
    };
    let (what, level) = if given_up > 0 {
        advice += &format!(
            " `ringlog group pause {word}` stops that. Records without deliveries left are parked, and `ringlog group \
             release {word} {} --parked` delivers them again. `{alter} errors.deadletterqueue.topic.name=TOPIC` keeps rejected \
             records too.",
            part.first.topic,
            word = part.word
        );
        let sorts_out = rejects && !has_late_members && accepted / ACCEPTED_PER_REJECTED_MIN >= given_up;
        ("gives up", if sorts_out { Level::Note } else { Level::Error })
    } else if letters >= FAILURES_MIN.max(accepted) {
        ("makes dead letters of most", Level::Warning)
    } else if has_late_members && timed_out >= FAILURES_MIN.max(2 * accepted) {
        ("has to redeliver most", Level::Warning)
    } else {
        return None;
    };
    let problem = format!("Share group {} {what} records of {}: {why}.", part.first.group, part.names);
    let effect = format!(
        "Recently accepted: {accepted}; rejected or parked: {given_up}; dead letters: {letters}; expired locks: {timed_out}."
    );
    Some(Kind::ShareFailing.error(problem, effect, advice).at(level))
}

fn parked(group: &[ShareStatus]) -> Option<Finding> {
    let part = Part::of(group, |it| it.progress.parked > 0)?;
    let (ShareStatus { group, topic, .. }, word) = (part.first, &part.word);
    Some(Kind::ShareFailing.warning(
        format!("Share group {group} has parked {} of {}.", part.records(|it| it.progress.parked), part.names),
        "They have used up their deliveries, and wait until retention deletes them.",
        format!(
            "`ringlog group records {word} --state parked` lists them. Deliver them again with `ringlog group release \
             {word} {topic} --parked`, or drop them by their offsets with `ringlog group remove`."
        ),
    ))
}

fn invalid_headers(group: &[ShareStatus]) -> Option<Finding> {
    let part = Part::of(group, ShareStatus::may_hold_invalid)?;
    let (group, word) = (&part.first.group, &part.word);
    Some(Kind::ShareHeldUp.warning(
        format!("Share group {group} has read records in {} whose header deliver-at isn't a time in ms.", part.names),
        "They aren't delivered until you release them.",
        format!(
            "Correct the producer. `ringlog group records {word} --state delayed` lists them without a time, and \
             `ringlog group release` delivers them."
        ),
    ))
}

fn dead_letters(group: &[ShareStatus]) -> Option<Finding> {
    let part = Part::of(group, |it| it.letter_problem.is_some())?;
    let (name, why, word) = (&part.first.group, part.first.letter_problem.as_ref()?, &part.word);
    let enable = "--set errors.deadletterqueue.group.enable=true";
    let cure = match why {
        LetterProblem::NoTopic { topic } => {
            format!("Create it: `ringlog topic create {} {enable}`.", shell_word(topic))
        }
        LetterProblem::NotEnabled { topic } => {
            format!("Allow them: `ringlog topic alter {} {enable}`.", shell_word(topic))
        }
        LetterProblem::Refused { topic, .. } => {
            format!(
                "Look at that topic's leaders and limits: `ringlog topic describe {}`.",
                shell_word(topic)
            )
        }
        LetterProblem::Other { .. } => "Remove that cause.".to_owned(),
    };
    Some(Kind::DeadLetters.warning(
        format!("Share group {name} can't write dead letters: {why}."),
        format!("Unfinished for that reason: {} of {}. Nothing is lost before retention ends.", part.records(|it| it.progress.dead), part.names),
        format!("{cure} Or name another topic: `ringlog config alter --group {word} --set errors.deadletterqueue.topic.name=TOPIC`."),
    ))
}

fn expired(group: &[ShareStatus]) -> Option<Finding> {
    let is_recent = |it: &ShareStatus| {
        it.counts.expired > SMALL_LAG.unsigned_abs()
            && it.expired_ago_ms.is_some_and(|ago| ago < EXPIRED_SHOWN_MS)
    };
    let part = Part::of(group, is_recent)?;
    let (ShareStatus { group, topic, .. }, word) = (part.first, &part.word);
    Some(Kind::GroupOverrun.warning(
        format!("{} of {} were deleted before share group {group} had finished them.", part.records(|it| it.counts.expired), part.names),
        "Retention or a deletion has removed them. The group goes on with the records that are left.",
        format!(
            "Keep records longer (`ringlog topic alter {topic} --set retention.ms=N`, and retention.bytes), also longer \
             than their delays, and keep the members running. If the group isn't needed any more: `ringlog group delete {word}`."
        ),
    ))
}

fn near_retention(group: &[ShareStatus]) -> Option<Finding> {
    let part = Part::of(group, ShareStatus::is_near_retention)?;
    let (ShareStatus { group, topic, .. }, word) = (part.first, &part.word);
    let percent = part.all.iter().map(|it| it.retention_percent).max()?;
    Some(Kind::GroupOverrun.warning(
        format!("Retention will soon delete records of {} that share group {group} hasn't finished.", part.names),
        format!("The oldest of them has used up {percent} % of retention.ms or retention.bytes. Unfinished: {}.", part.records(|it| it.progress.lag)),
        format!(
            "Keep records longer (`ringlog topic alter {topic} --set retention.ms=N`, and retention.bytes), or let members \
             finish them. `ringlog group records {word}` shows what they wait for."
        ),
    ))
}

fn paused(group: &[ShareStatus]) -> Option<Finding> {
    let part = Part::of(group, |it| it.is_paused)?;
    let finding = Kind::ShareHeldUp.warning(
        format!("Share group {} is paused.", part.first.group),
        format!("Its members get no records. Unfinished: {}.", part.records(|it| it.progress.lag)),
        format!("`ringlog group resume {}` ends the pause.", part.word),
    );
    Some(finding.at(Level::Note))
}

fn unreadable(group: &[ShareStatus]) -> Option<Finding> {
    let part = Part::of(group, |it| it.scan_problem.is_some())?;
    let (name, why, word) = (&part.first.group, part.first.scan_problem.as_ref()?, &part.word);
    Some(Kind::ShareHeldUp.warning(
        format!("Share group {name} can't read the keys and headers in {}: {why}.", part.names),
        "Order by key and delays need them, so no later record is delivered.",
        format!(
            "Look in the leader's log for damage or a failing disk. To skip the batch, stop the members and run `ringlog \
             group reset {word} --topic {}:{} --to OFFSET`, which also skips the unfinished records before it.",
            part.first.topic, part.first.partition
        ),
    ))
}

fn full(group: &[ShareStatus]) -> Option<Finding> {
    let is_held_up = |it: &ShareStatus| {
        it.lacks_memory()
            || it.progress.is_full
                && it.progress.delayed + it.progress.dead + it.progress.parked > 0
                && it.standing_ms >= STANDING_MS
    };
    let part = Part::of(group, is_held_up)?;
    Some(Kind::ShareHeldUp.warning(
        format!("Share group {} has too many unfinished records in {}.", part.first.group, part.names),
        format!(
            "No later record is delivered until some are finished. Delayed: {}; behind their keys: {}; waiting for dead letters: {}; parked: {}.",
            part.records(|it| it.progress.delayed), part.records(|it| it.progress.blocked), part.records(|it| it.progress.dead),
            part.records(|it| it.progress.parked)
        ),
        "Spread the records over more partitions, or give long delays a topic of their own. If few records are \
         unfinished, the memory pool queues is full: raise memory.bytes.",
    ))
}

fn standing(group: &[ShareStatus]) -> Option<Finding> {
    let has_members = group.iter().any(|it| it.has_members);
    let part = match has_members {
        true => Part::of(group, |it| it.has_members && it.waiting > SMALL_LAG.unsigned_abs())?,
        false => Part::of(group, |it| it.waiting > SMALL_LAG.unsigned_abs())?,
    };
    // Slow members turn to their partitions one by one.
    let standing_ms = part.all.iter().map(|it| it.standing_ms).min()?;
    let (name, word, records) = (&part.first.group, &part.word, part.records(|it| it.waiting));
    if !has_members {
        return (standing_ms >= ABANDONED_MS).then(|| {
            Kind::GroupAbandoned
                .warning(
                    format!("Share group {name} has no members, and its lag is {records} in {}.", part.names),
                    ABANDONED_EFFECT,
                    "If the members should be running, start them.",
                )
                .at(Level::Note)
        });
    }
    let advice = match part.all.iter().any(|it| it.progress.locks > 0) {
        true => format!(
            "Members get records, but release them or let their locks run out. Look at their logs. If they are only slow, \
             lower their max.poll.records, or run `ringlog config alter --group {word} --set share.record.lock.duration.ms=5m`."
        ),
        false => format!(
            "Members hold no records. Look why they don't poll, and restart them. `ringlog group describe {word}` shows their hosts."
        ),
    };
    (standing_ms >= STANDING_MS).then(|| {
        Kind::GroupStuck.warning(
            format!("Share group {name} is stuck in {}: no progress for {}.", part.names, time(standing_ms)),
            format!("Its lag there is {records}, although it has members."),
            advice,
        )
    })
}
