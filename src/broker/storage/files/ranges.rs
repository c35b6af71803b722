//! A set of file positions, stored as disjoint ranges.

use ringlog_base::SortedMap;

/// The end of each range, by its start. Adjacent ranges are merged.
#[derive(Debug, Default)]
pub(super) struct Ranges(SortedMap<u64, u64>);

impl Ranges {
    pub(super) fn add(&mut self, mut from: u64, mut to: u64) {
        if from >= to {
            return;
        }
        while let Some((&begin, &end)) = self.0.range(..=to).next_back().filter(|(_, end)| **end >= from) {
            self.0.remove(&begin);
            (from, to) = (from.min(begin), to.max(end));
        }
        self.0.insert(from, to);
    }

    pub(super) fn remove(&mut self, from: u64, to: u64) {
        if from >= to {
            return;
        }
        while let Some((&begin, &end)) = self.0.range(..to).next_back().filter(|(_, end)| **end > from) {
            self.0.remove(&begin);
            if end > to {
                self.0.insert(to, end);
            }
            if begin < from {
                self.0.insert(begin, from);
                return;
            }
        }
    }

    /// The end of the range that contains a position.
    pub(super) fn end_of(&self, position: u64) -> Option<u64> {
        self.0.range(..=position).next_back().map(|(_, end)| *end).filter(|end| *end > position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::random::Random;

    #[test]
    fn it_holds_what_was_added_and_not_removed() {
        let mut random = Random::new(7);
        for _ in 0..200 {
            let (mut ranges, mut model) = (Ranges::default(), [false; 40]);
            for _ in 0..30 {
                let from = random.next_u64() % 40;
                let to = from + random.next_u64() % (41 - from);
                let adds = random.next_u64().is_multiple_of(2);
                if adds {
                    ranges.add(from, to)
                } else {
                    ranges.remove(from, to)
                }
                (from..to).for_each(|at| model[usize::try_from(at).unwrap()] = adds);
                for at in 0..40 {
                    let end = (at..40).find(|at| !model[usize::try_from(*at).unwrap()]).unwrap_or(40);
                    assert_eq!(ranges.end_of(at), (end > at).then_some(end));
                }
            }
        }
    }
}
