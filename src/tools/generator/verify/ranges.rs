//! A set of sequence numbers that has few gaps.
//!
//! This file uses `BTreeMap`, because a broker may lose millions of scattered records.

use std::collections::BTreeMap;

/// A set of numbers, stored as ranges that don't touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SequenceRanges {
    /// All ranges except the last, as a map from start to exclusive end.
    ranges: BTreeMap<u64, u64>,
    /// The last range, kept apart so that consecutive numbers extend it without a search.
    last: Option<(u64, u64)>,
}

impl SequenceRanges {
    /// Adds the numbers `start..end`. Returns how many of them were new.
    pub fn add(&mut self, start: u64, end: u64) -> u64 {
        if start >= end {
            return 0;
        }
        match &mut self.last {
            Some((_, last)) if *last == start => {
                *last = end;
                return end - start;
            }
            Some((first, last)) => drop(self.ranges.insert(*first, *last)),
            None => {}
        }
        let added = self.merge(start, end);
        self.last = self.ranges.pop_last();
        added
    }

    /// Adds all numbers of another set.
    pub fn extend(&mut self, other: &SequenceRanges) {
        other.iter().for_each(|(start, end)| _ = self.add(start, end));
    }

    fn merge(&mut self, mut start: u64, mut end: u64) -> u64 {
        let mut added = end - start;
        let before = self.ranges.range(..start).next_back().map(|(a, b)| (*a, *b));
        if let Some((a, b)) = before.filter(|(_, b)| *b >= start) {
            self.ranges.remove(&a);
            added -= b.min(end) - start;
            (start, end) = (a, end.max(b));
        }
        while let Some((a, b)) = self.ranges.range(start..=end).next().map(|(a, b)| (*a, *b)) {
            self.ranges.remove(&a);
            added -= b.min(end) - a;
            end = end.max(b);
        }
        self.ranges.insert(start, end);
        added
    }

    /// Whether the set contains a number.
    #[must_use]
    pub fn contains(&self, number: u64) -> bool {
        let before = self.ranges.range(..=number).next_back().map(|(a, b)| (*a, *b));
        [before, self.last].into_iter().flatten().any(|(start, end)| (start..end).contains(&number))
    }

    /// The size of the set.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.iter().map(|(start, end)| end - start).sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    /// The ranges in order, as (start, exclusive end).
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.ranges.iter().map(|(start, end)| (*start, *end)).chain(self.last)
    }

    /// The parts of this set that `other` lacks, in order, as (start, exclusive end).
    #[must_use]
    pub fn difference(&self, other: &SequenceRanges) -> Vec<(u64, u64)> {
        let mut missing = Vec::new();
        let mut others = other.iter().peekable();
        for (start, end) in self.iter() {
            let mut at = start;
            while let Some((a, b)) = others.peek().copied().filter(|(a, _)| *a < end) {
                if a > at {
                    missing.push((at, a));
                }
                at = at.max(b);
                if b > end {
                    break;
                }
                others.next();
            }
            if at < end {
                missing.push((at, end));
            }
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::SequenceRanges;
    use ringlog_base::random::Random;
    use std::collections::BTreeSet;

    #[test]
    fn ranges_are_the_set_that_they_stand_for() {
        for seed in 0..200 {
            let mut random = Random::new(seed);
            let (mut ranges, mut set) = (SequenceRanges::default(), BTreeSet::new());
            for _ in 0..60 {
                let start = random.below(100);
                let end = start + random.below(12);
                let new = (start..end).filter(|n| set.insert(*n)).count() as u64;
                assert_eq!(ranges.add(start, end), new, "seed {seed}: {start}..{end}");
                assert_eq!(ranges.len(), set.len() as u64, "seed {seed}");
            }
            assert!((0..120).all(|n| ranges.contains(n) == set.contains(&n)), "seed {seed}");
            let pairs: Vec<(u64, u64)> = ranges.iter().collect();
            assert!(pairs.windows(2).all(|pair| pair[0].1 < pair[1].0), "seed {seed}: ranges don't touch");
        }
    }

    #[test]
    fn what_is_missing_is_named() {
        let (mut all, mut some) = (SequenceRanges::default(), SequenceRanges::default());
        all.add(0, 10);
        all.add(20, 30);
        some.add(2, 5);
        some.add(9, 22);
        some.add(29, 40);
        assert_eq!(all.difference(&some), [(0, 2), (5, 9), (22, 29)]);
        assert_eq!(all.difference(&SequenceRanges::default()), [(0, 10), (20, 30)]);
        assert_eq!(some.difference(&some), []);
    }
}
