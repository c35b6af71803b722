//! Decides how far a node's wall clock is confirmed, by its monotonic clock and by the clocks of other nodes.

use ringlog_base::expiry::{CLOCK_TOLERANCE_MS, ClockJump, ClockVerdict, JUMPS_MAX};
use ringlog_base::{NodeId, Now, Order, SortedMap};

/// A jump that no other node contradicts counts when the node has run for as long as the jump was, or for this time.
const PROBATION_MAX_MS: i64 = 7 * 86_400_000;

/// The reading of another node's clock is used for this long.
const READING_KEPT_MS: u64 = 600_000;

#[derive(Debug)]
pub(super) struct ClockJudge {
    verdict: ClockVerdict,
    /// The offsets of the other nodes' clocks, and when they were read.
    others: SortedMap<NodeId, (i64, u64)>,
}

fn offset_ms(now: Now) -> i64 {
    now.wall_ms.saturating_sub_unsigned(now.mono_ms)
}

impl ClockJudge {
    /// Continues from the verdict of an earlier process. Without one, only a node that `is_alone` trusts its clock.
    pub(super) fn new(now: Now, stored: Option<ClockVerdict>, is_alone: bool) -> Self {
        let first = || {
            let unknown = ClockJump { ms: now.wall_ms, at_ms: now.mono_ms.cast_signed() };
            let jumps = Vec::from_iter((!is_alone).then_some(unknown));
            ClockVerdict { offset_ms: offset_ms(now), jumps, right_offset_ms: None }
        };
        let mut judge = ClockJudge { verdict: stored.unwrap_or_else(first), others: SortedMap::new() };
        judge.observe(now);
        judge
    }

    pub(super) fn verdict(&self) -> &ClockVerdict {
        &self.verdict
    }

    /// By how much the confirmed time is behind the wall clock.
    pub(super) fn unconfirmed_ms(&self) -> i64 {
        self.verdict.jumps.iter().fold(0, |sum, jump| sum.saturating_add(jump.ms))
    }

    /// Whether another node's clock agrees with this one, and no jump is left to confirm.
    pub(super) fn is_settled(&self) -> bool {
        let is_near = |offset_ms: i64| {
            offset_ms.saturating_sub(self.verdict.offset_ms).saturating_abs() <= CLOCK_TOLERANCE_MS
        };
        self.verdict.jumps.is_empty() && self.others.values().any(|(offset_ms, _)| is_near(*offset_ms))
    }

    /// Takes the time of another node. `now.mono_ms` is this node's, at the arrival of the reply.
    pub(super) fn take_reading(&mut self, id: NodeId, now: Now) {
        self.others.insert(id, (offset_ms(now), now.mono_ms));
    }

    pub(super) fn observe(&mut self, now: Now) {
        let (step_ms, mono_ms) =
            (offset_ms(now).saturating_sub(self.verdict.offset_ms), now.mono_ms.cast_signed());
        if step_ms.saturating_abs() > CLOCK_TOLERANCE_MS {
            self.verdict.offset_ms = offset_ms(now);
            if step_ms > 0 {
                self.add_jump(step_ms, mono_ms)
            } else {
                self.undo_jumps(step_ms.saturating_abs())
            }
        }
        self.others.retain(|_, (_, at_ms)| now.mono_ms < *at_ms + READING_KEPT_MS);
        self.compare(mono_ms);
        self.verdict.jumps.retain(|jump| mono_ms.saturating_sub(jump.at_ms) < jump.ms.min(PROBATION_MAX_MS));
    }

    fn add_jump(&mut self, ms: i64, at_ms: i64) {
        let jumps = &mut self.verdict.jumps;
        jumps.push(ClockJump { ms, at_ms });
        // The jump with the closest neighbours waits for the later one. The oldest jump never does, or a node that restarts
        // at regular times would keep the sum for ever.
        let closest =
            (2..jumps.len()).min_by_key(|nth| jumps[*nth].at_ms.saturating_sub(jumps[nth - 2].at_ms));
        if let Some(nth) = closest.filter(|_| jumps.len() > JUMPS_MAX) {
            jumps[nth].ms = jumps[nth].ms.saturating_add(jumps[nth - 1].ms);
            jumps.remove(nth - 1);
        }
    }

    /// The rest of a jump back is simply accepted. When the clock is set right again, that is a jump ahead, which protects
    /// what was written in between.
    fn undo_jumps(&mut self, mut back_ms: i64) {
        for jump in self.verdict.jumps.iter_mut().rev() {
            let undone_ms = jump.ms.min(back_ms);
            (jump.ms, back_ms) = (jump.ms - undone_ms, back_ms - undone_ms);
        }
        self.verdict.jumps.retain(|jump| jump.ms > CLOCK_TOLERANCE_MS);
    }

    /// A time is confirmed when half of the other nodes have reached it. The node's clock is wrong if a majority is on
    /// one side of it. One node alone can't outvote it, but keeps its jumps from counting.
    fn compare(&mut self, mono_ms: i64) {
        let mut offsets: Vec<i64> = self.others.values().map(|(offset_ms, _)| *offset_ms).collect();
        offsets.order();
        let (own_ms, count) = (self.verdict.offset_ms, offsets.len());
        let majority = count.div_ceil(2) + 1;
        let agreed_ms =
            count.checked_sub(majority).map(|nth| own_ms.clamp(offsets[nth], offsets[majority - 1]));
        self.verdict.right_offset_ms =
            agreed_ms.filter(|ms| ms.saturating_sub(own_ms).saturating_abs() > CLOCK_TOLERANCE_MS);
        let Some(of_half) = offsets.get(count / 2) else { return };
        let lead_ms = own_ms.saturating_sub(*of_half);
        let ms = if count > 1 { lead_ms } else { lead_ms.min(self.unconfirmed_ms()) };
        self.verdict.jumps =
            Vec::from_iter((ms > CLOCK_TOLERANCE_MS).then_some(ClockJump { ms, at_ms: mono_ms }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    /// The time after so many days of running, by a clock that is wrong by `error` days.
    fn at(days: i64, error: i64) -> Now {
        Now { mono_ms: (days * DAY).cast_unsigned(), wall_ms: (20_000 + days + error) * DAY }
    }

    /// The unconfirmed days after this reading of the node's own clock, and of those of the others.
    fn observe(judge: &mut ClockJudge, days: i64, error: i64, others: &[i64]) -> i64 {
        (0..).zip(others).for_each(|(id, error)| judge.take_reading(NodeId(id), at(days, *error)));
        judge.observe(at(days, error));
        judge.unconfirmed_ms() / DAY
    }

    fn trusting() -> ClockJudge {
        ClockJudge::new(at(0, 0), None, true)
    }

    #[test]
    fn a_lone_node_doubts_a_jump_for_its_length_and_at_most_for_a_week() {
        let mut judge = trusting();
        let seen = [(1, 2), (2, 2), (3, 2), (4, 302), (10, 302), (11, 302)];
        assert_eq!(seen.map(|(days, error)| observe(&mut judge, days, error, &[])), [2, 2, 0, 300, 300, 0]);
    }

    #[test]
    fn setting_a_clock_back_ends_the_doubt_and_setting_it_ahead_again_begins_one() {
        let mut judge = trusting();
        assert_eq!([8, 0, -8, 0].map(|error| observe(&mut judge, 1, error, &[])), [8, 0, 0, 8]);
    }

    #[test]
    fn frequent_jumps_do_not_add_up_for_ever() {
        let mut judge = trusting();
        for hour in 1..5000 {
            judge.observe(Now { mono_ms: hour * 3_600_000, ..at(30 * hour.cast_signed(), 0) });
            assert!(
                judge.verdict().jumps.len() <= JUMPS_MAX && judge.unconfirmed_ms() < 2 * 7 * 24 * 30 * DAY
            );
        }
    }

    #[test]
    fn other_clocks_confirm_a_jump_at_once_or_keep_it_from_counting() {
        for (others, expected) in [(&[8][..], 0), (&[0, 8], 0), (&[0], 8), (&[0, 0], 8), (&[0, 0, 0, 8], 8)] {
            let mut judge = trusting();
            assert_eq!([1, 30].map(|days| observe(&mut judge, days, 8, others)), [expected; 2], "{others:?}");
        }
    }

    #[test]
    fn one_other_clock_outvotes_only_a_clock_without_a_past() {
        assert_eq!(observe(&mut trusting(), 1, 0, &[-8]), 0);
        assert_eq!(observe(&mut trusting(), 1, 0, &[-8, -8]), 8);
        assert_eq!(observe(&mut ClockJudge::new(at(0, 8), None, false), 0, 8, &[]), 20_008);
        assert_eq!(observe(&mut ClockJudge::new(at(0, 8), None, false), 0, 8, &[0]), 8);
    }

    #[test]
    fn a_clock_is_corrected_only_by_a_majority() {
        for (others, expected) in [
            (&[8][..], None),
            (&[0, 8], None),
            (&[8, 9], Some(8)),
            (&[-9, -8], Some(-8)),
            (&[-8, 8], None),
            (&[0, 8, 8], None),
        ] {
            let mut judge = trusting();
            observe(&mut judge, 1, 0, others);
            assert_eq!(judge.verdict().right_offset_ms, expected.map(|days| offset_ms(at(1, days))));
        }
    }
}
