//! What operators see of a share partition: one partition, as one share group consumes it.

use crate::lag::Lag;
use std::fmt;

/// Operators are warned when an unfinished record has used up this much of its topic's retention.
pub const RETENTION_WARNING_PERCENT: u64 = 75;

/// Numbers of records, since the leader has loaded the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareCounts {
    pub delivered: u64,
    /// The deliveries after a record's first.
    pub redelivered: u64,
    pub accepted: u64,
    /// Records that came back because their lock ran out.
    pub timed_out: u64,
    pub dead_letters: u64,
    /// Records that were rejected or parked, in a group without a dead letter topic.
    pub given_up: u64,
    /// Unfinished offsets that retention or DeleteRecords has removed.
    pub expired: u64,
}

/// What has become of the deliveries of the last one or two minutes, and the settings that decide it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecentDeliveries {
    pub accepted: u64,
    pub redelivered: u64,
    pub timed_out: u64,
    pub dead_letters: u64,
    pub given_up: u64,
    pub lock_ms: u64,
    pub deliveries_max: u16,
}

/// How far a group has come in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareProgress {
    /// The first unfinished offset that the log still has.
    pub start: i64,
    /// The unfinished records below the high watermark.
    pub lag: u64,
    /// `lag` is an estimate, because the leader hasn't counted the records of every batch.
    pub is_lag_estimate: bool,
    pub locks: u64,
    /// Records that wait for their time, as far as they were read.
    pub delayed: u64,
    /// Records that wait for an earlier record of their key, as far as they were read.
    pub blocked: u64,
    /// Records that wait for their dead letters.
    pub dead: u64,
    /// Records that have used up their deliveries, and wait for an operator. They aren't part of `lag`.
    pub parked: u64,
    /// Whether the limit on memory, or on blocked records, keeps later records out.
    pub is_full: bool,
}

/// Why dead letters can't be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LetterProblem {
    NoTopic {
        topic: String,
    },
    /// The topic lacks `errors.deadletterqueue.group.enable=true`.
    NotEnabled {
        topic: String,
    },
    /// The topic's leader answers with this error.
    Refused {
        topic: String,
        error: String,
    },
    Other {
        why: String,
    },
}

impl fmt::Display for LetterProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LetterProblem::NoTopic { topic } => write!(f, "the dead letter topic {topic} doesn't exist"),
            LetterProblem::NotEnabled { topic } => {
                write!(f, "the dead letter topic {topic} lacks errors.deadletterqueue.group.enable=true")
            }
            LetterProblem::Refused { topic, error } => {
                write!(f, "the dead letter topic {topic} answers {error}")
            }
            LetterProblem::Other { why } => f.write_str(why),
        }
    }
}

/// A leader's view of a share partition.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShareStatus {
    pub group: String,
    pub topic: String,
    pub partition: i32,
    pub has_members: bool,
    pub is_paused: bool,
    pub progress: ShareProgress,
    pub counts: ShareCounts,
    pub recent: RecentDeliveries,
    /// The age of the oldest unfinished record by its timestamp. That record is looked up every 10 s.
    pub oldest_ms: u64,
    /// How much of `retention.ms` or `retention.bytes` that record has used up, whichever is more.
    pub retention_percent: u64,
    /// The unfinished records that wait for nothing but members.
    pub waiting: u64,
    /// For how long records have been `waiting` while members have finished none, and worked on none.
    pub standing_ms: u64,
    /// The time since the last unfinished record was deleted from the log.
    pub expired_ago_ms: Option<u64>,
    pub invalid_headers: u64,
    pub letter_problem: Option<LetterProblem>,
    /// Why keys and headers can't be read.
    pub scan_problem: Option<String>,
}

impl ShareStatus {
    #[must_use]
    pub fn lag(&self) -> Lag {
        let ShareProgress { lag, is_lag_estimate: is_estimate, .. } = self.progress;
        Lag { records: lag.cast_signed(), is_estimate, age_ms: self.oldest_ms, ..Lag::NONE }
    }

    /// Whether the limit on memory keeps records out. A backlog with few keys reaches a limit too, which is normal.
    #[must_use]
    pub fn lacks_memory(&self) -> bool {
        self.progress.is_full && self.progress.blocked == 0
    }

    /// Whether records with invalid headers were read, and may still wait.
    #[must_use]
    pub fn may_hold_invalid(&self) -> bool {
        self.invalid_headers > 0 && self.progress.delayed > 0
    }

    #[must_use]
    pub fn is_near_retention(&self) -> bool {
        self.retention_percent >= RETENTION_WARNING_PERCENT
    }

    /// What holds the partition up or endangers its records, in a few words.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let ShareProgress { blocked, parked, is_full, .. } = self.progress;
        let problems = [
            self.letter_problem.as_ref().map(|why| format!("dead letters can't be written: {why}")),
            self.scan_problem.as_ref().map(|why| format!("keys and headers can't be read: {why}")),
            self.is_near_retention().then(|| {
                format!(
                    "the oldest unfinished record has used up {} % of the retention",
                    self.retention_percent
                )
            }),
            (parked > 0).then(|| format!("records are parked after their last delivery: {parked}")),
            self.may_hold_invalid()
                .then(|| "records with an invalid deliver-at wait for a release".to_owned()),
            self.is_paused.then(|| "the group is paused".to_owned()),
            self.lacks_memory().then(|| "too many records are unfinished".to_owned()),
            (is_full && blocked > 0).then(|| {
                format!(
                    "{blocked} records wait for earlier records of their keys, and hold up all later records"
                )
            }),
        ];
        problems.into_iter().flatten().reduce(|all, next| format!("{all}; {next}"))
    }
}
