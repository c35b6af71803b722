//! What operators see of a share partition.

use super::SharePartition;
use super::unfinished::{NO_TIME, Phase, State, count};
use ringlog_base::Offset;
use ringlog_metrics::shares::{ShareCounts, ShareProgress};
use ringlog_wire::generated::describe_share_group_offsets_response::ListedRecord;

/// Why an unfinished record can't be acquired. The number is the code in `ListedRecord::state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordState {
    /// A member has its lock.
    Held = 0,
    /// The record waits for its time.
    Delayed = 1,
    /// The record waits for an earlier record of its key.
    Blocked = 2,
    /// The record waits for its dead letter.
    Dead = 3,
    /// The record has used up its deliveries, and waits for an operator.
    Parked = 18,
}

impl RecordState {
    pub const ALL: [RecordState; 5] = [Self::Held, Self::Delayed, Self::Blocked, Self::Dead, Self::Parked];

    /// The name of a code, for people.
    #[must_use]
    pub fn name(code: i8) -> &'static str {
        let names = ["held", "delayed", "blocked", "dead", "parked"];
        Self::ALL.into_iter().zip(names).find(|(state, _)| *state as i8 == code).map_or("unknown", |it| it.1)
    }

    fn phase(self) -> Phase {
        match self {
            Self::Held => Phase::Acquired,
            Self::Delayed => Phase::Delayed,
            Self::Blocked => Phase::Blocked,
            Self::Dead => Phase::Dead,
            Self::Parked => Phase::Parked,
        }
    }
}

impl SharePartition {
    #[must_use]
    pub fn progress(&self) -> ShareProgress {
        let in_phase = |phase| self.unfinished.count(phase);
        let is_full = if self.needs_scans() { self.scan_room() == 0 } else { self.room() == 0 };
        ShareProgress {
            start: self.start(),
            lag: self.unfinished.total() + count(&self.unread()),
            is_lag_estimate: false,
            locks: in_phase(Phase::Acquired),
            delayed: in_phase(Phase::Delayed),
            blocked: in_phase(Phase::Blocked),
            dead: in_phase(Phase::Dead),
            parked: in_phase(Phase::Parked),
            is_full: is_full && (self.end < self.visible_end() || in_phase(Phase::Unscanned) > 0),
        }
    }

    /// The offsets that the group hasn't reached. `progress` takes each of them for a record.
    #[must_use]
    pub fn unread(&self) -> std::ops::Range<Offset> {
        self.end..self.log.high_watermark
    }

    #[must_use]
    pub fn counts(&self) -> ShareCounts {
        self.counts
    }

    /// The first `most` records of each `RecordState`.
    #[must_use]
    pub fn list(&self, now_ms: u64, most: usize) -> Vec<ListedRecord> {
        let describe = |kind: RecordState, offset: Offset, state: State| ListedRecord {
            state: kind as i8,
            deliveries: state.deliveries.into(),
            offset,
            member: match kind {
                RecordState::Held => self.holders.holder(state.holder).member.0.cast_signed(),
                _ => -1,
            },
            remaining_ms: state
                .deadline_ms()
                .filter(|at_ms| *at_ms != NO_TIME)
                .map_or(-1, |at_ms| at_ms.saturating_sub(now_ms).cast_signed()),
            predecessor: self.keys.predecessor(offset).unwrap_or(-1),
        };
        let of_kind = |kind: RecordState| {
            let runs = self.unfinished.in_phase(kind.phase(), 0..self.end);
            runs.flat_map(move |(offsets, state)| offsets.map(move |offset| describe(kind, offset, state)))
                .take(most)
        };
        RecordState::ALL.into_iter().flat_map(of_kind).collect()
    }
}
