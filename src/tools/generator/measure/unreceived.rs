//! Remembers when the acknowledged records were due until consumers have read them, so that records which never arrive still
//! count in the end-to-end latency.

use ringlog_base::SortedMap;
use std::collections::VecDeque;

/// Records that were due within this time of each other share an entry. The time grows with a partition's backlog.
const SPAN_NS: u64 = 1_000_000;
const ENTRIES_PER_SPAN: usize = 256;

/// Acknowledged records of one partition, all below an offset.
#[derive(Clone, Copy, Debug)]
struct Entry {
    end: i64,
    count: u64,
    first_due: u64,
}

/// The records of one thread's producers, by partition.
#[derive(Debug, Default)]
pub struct Unreceived(SortedMap<usize, VecDeque<Entry>>);

impl Unreceived {
    /// Adds an acknowledged batch that ends before the offset `end`.
    pub fn add(&mut self, part: usize, end: i64, count: u64, first_due: u64) {
        let entries = self.0.entry(part).or_default();
        let span = SPAN_NS * (1 + entries.len() / ENTRIES_PER_SPAN) as u64;
        match entries.back_mut().filter(|last| last.first_due.abs_diff(first_due) < span) {
            Some(last) => {
                *last = Entry {
                    end: last.end.max(end),
                    count: last.count + count,
                    first_due: last.first_due.min(first_due),
                }
            }
            None => entries.push_back(Entry { end, count, first_due }),
        }
    }

    /// Forgets the records below the offset that `read_upto` returns for their partition.
    pub fn forget_read(&mut self, read_upto: &dyn Fn(usize) -> i64) {
        self.0.retain(|part, entries| {
            let upto = read_upto(*part);
            while entries.pop_front_if(|entry| entry.end <= upto).is_some() {}
            !entries.is_empty()
        });
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The due times and the numbers of the records that one reader hasn't reached.
    pub fn beyond<'a>(
        &'a self,
        read_upto: &'a dyn Fn(usize) -> i64,
    ) -> impl Iterator<Item = (u64, u64)> + 'a {
        self.0.iter().flat_map(move |(part, entries)| {
            let upto = read_upto(*part);
            let unread = entries.iter().filter(move |entry| entry.end > upto);
            unread.map(move |entry| (entry.first_due, entry.count.min(entry.end.abs_diff(upto))))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unread_records_are_left_with_their_due_times() {
        let mut unreceived = Unreceived::default();
        for (part, end, due) in [(0, 10, 0), (0, 20, 5 * SPAN_NS), (0, 30, 5 * SPAN_NS + 1), (1, 10, 7)] {
            unreceived.add(part, end, 10, due);
        }
        let read_upto = |part| [15, 10][part];
        unreceived.forget_read(&read_upto);
        assert_eq!(Vec::from_iter(unreceived.beyond(&read_upto)), [(5 * SPAN_NS, 15)]);
        unreceived.forget_read(&|_| 30);
        assert!(unreceived.is_empty());
    }

    #[test]
    fn an_hour_of_backlog_takes_little_memory() {
        let mut unreceived = Unreceived::default();
        (0..3_600_000).for_each(|ms| unreceived.add(0, ms + 1, 1, ms.unsigned_abs() * 1_000_000));
        assert!(unreceived.0[&0].len() < 50_000);
        assert_eq!(unreceived.beyond(&|_| 0).map(|(_, count)| count).sum::<u64>(), 3_600_000);
    }
}
