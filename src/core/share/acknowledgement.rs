//! The acknowledgements of a request.

use crate::Refusal;
use ringlog_base::{ErrorCode, Offset};
use std::ops::Range;

/// What a member says about a record. The order is that of the codes on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The offset has no record.
    Gap,
    Accept,
    Release,
    Reject,
    /// The member needs more time (KIP-1222).
    Renew,
}

/// The acknowledgements for one partition: sorted, disjoint ranges of offsets with their outcomes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acknowledgements {
    pub(crate) ranges: Vec<Range<Offset>>,
    pub(crate) outcomes: Vec<Outcome>,
}

impl Acknowledgements {
    /// Adds an acknowledgement batch, which has one type for all its offsets or one for each.
    ///
    /// # Errors
    /// INVALID_REQUEST (42). The acknowledgements must then be dropped.
    pub fn add(&mut self, first: Offset, last: Offset, types: &[i8], may_renew: bool) -> Result<(), Refusal> {
        let invalid = |why| Err((ErrorCode::InvalidRequest, why));
        if first < 0 || first > last || last == Offset::MAX {
            return invalid(
                "The first offset of an acknowledgement batch must be between 0 and its last offset.",
            );
        }
        if self.ranges.last().is_some_and(|before| first < before.end) {
            return invalid("Acknowledgement batches must be in ascending order and must not overlap.");
        }
        if types.len() != 1 && types.len() as u64 != last.abs_diff(first) + 1 {
            return invalid("An acknowledgement batch must have one type, or one for each offset.");
        }
        for (offset, code) in (first..=last).zip(types) {
            let outcome = match code {
                0 => Outcome::Gap,
                1 => Outcome::Accept,
                2 => Outcome::Release,
                3 => Outcome::Reject,
                4 if may_renew => Outcome::Renew,
                4 => return invalid("The acknowledge type RENEW needs version 2 and IsRenewAck."),
                _ => return invalid("Unknown acknowledge type."),
            };
            let end = if types.len() == 1 { last } else { offset } + 1;
            match self.ranges.last_mut() {
                Some(before) if before.end == offset && self.outcomes.last() == Some(&outcome) => {
                    before.end = end
                }
                _ => {
                    self.ranges.push(offset..end);
                    self.outcomes.push(outcome);
                }
            }
        }
        Ok(())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_with_the_same_outcome_are_joined() {
        let mut acks = Acknowledgements::default();
        assert_eq!(acks.add(0, 3, &[1, 1, 2, 1], false).and(acks.add(4, 9, &[1], false)), Ok(()));
        assert_eq!(acks.ranges, [0..2, 2..3, 3..10]);
        assert_eq!(acks.outcomes, [Outcome::Accept, Outcome::Release, Outcome::Accept]);
        assert_eq!(acks.add(Offset::MAX - 1, Offset::MAX - 1, &[1], false), Ok(()));
    }

    #[test]
    fn malformed_batches_are_invalid_requests() {
        let cases: [(Offset, Offset, &[i8]); 8] = [
            (6, 5, &[1]),
            (4, 6, &[1]),
            (5, 7, &[1, 1]),
            (5, 5, &[]),
            (5, 5, &[4]),
            (5, 5, &[5]),
            (5, 5, &[-1]),
            (5, Offset::MAX, &[1]),
        ];
        for (first, last, types) in cases {
            let mut acks = Acknowledgements::default();
            acks.add(0, 4, &[1], false).unwrap();
            assert_eq!(acks.add(first, last, types, false).unwrap_err().0, ErrorCode::InvalidRequest);
        }
    }
}
