//! The offsets that a search hasn't read yet. The page gets them as a cursor, so the broker keeps no state of a search.

use super::calls::Problem;
use ringlog_base::SortedMap;
use std::ops::Range;

/// Maximum length of a cursor. A cursor is a part of a URL, and the head of an HTTP request may have 64 KiB.
const CURSOR_BYTES_MAX: usize = 54 * 1024;

/// The rank of a partition of which nothing is known yet. It comes before all others.
pub(crate) const UNKNOWN_RANK: i64 = i64::MIN;

/// The offsets of a partition that are still to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unread {
    /// The lowest unread offset. The newest messages are read backwards in chunks, from `end` down to this offset.
    pub(crate) begin: i64,
    /// The next fetch begins here.
    pub(crate) next: i64,
    /// The offset after the last unread record.
    pub(crate) end: i64,
    /// The time that reading has reached, as `Wanted::rank` gives it. The unread records are taken to come after it.
    pub(crate) rank: i64,
    /// Whether the current request reads no more of this partition.
    pub(crate) is_paused: bool,
}

impl Unread {
    pub(crate) fn is_empty(&self) -> bool {
        self.begin >= self.end
    }

    /// Makes a message that didn't fit into the answer the first one of the next request. `chunk` is the number of
    /// offsets that the next request begins with if it reads backwards.
    pub(crate) fn pause_at(&mut self, offset: i64, chunk: Option<i64>) {
        self.is_paused = true;
        if let Some(chunk) = chunk {
            self.end = offset + 1;
            self.next = (self.end - chunk).max(self.begin);
        } else {
            (self.begin, self.next) = (offset, offset);
        }
    }

    /// Moves the read range backwards after a fetch at `next` has returned the offsets `fetched`. Returns false if the
    /// fetch stopped short of `end`. The newest messages are then still missing, so the fetch must be repeated closer
    /// to `end`. `from` is the lowest offset that the caller takes from the fetch.
    pub(crate) fn go_back(&mut self, fetched: &Range<i64>, from: i64) -> bool {
        // Plan for 3/4 of the fetched offsets, because a fetch returns whole batches, which may begin before the
        // requested offset.
        let fits = ((fetched.end - fetched.start) / 4 * 3).max(1);
        let size = self.end - self.next;
        if fetched.end < self.end {
            let is_near = fetched.end > self.next && self.end - fetched.end <= fits;
            self.next = if is_near { fetched.end } else { self.end - fits.min(size / 2).max(1) };
            return false;
        }
        self.end = from.max(fetched.start.min(self.next));
        self.next = (self.end - fits.max(size)).max(self.begin);
        true
    }
}

/// The unread range of each partition.
pub(crate) type Ranges = SortedMap<i32, Unread>;

/// Writes `PARTITION.BEGIN.NEXT.END.RANK_PARTITION…`. To be short, it is hexadecimal, and `NEXT` and `END` each count
/// from the offset before. `None` if nothing is unread, or if there are too many partitions.
pub(crate) fn cursor(ranges: &Ranges) -> Option<String> {
    let part = |(partition, &Unread { begin, next, end, rank, .. }): (_, &Unread)| {
        let sign = if rank < 0 { "-" } else { "" };
        let rank = if rank == UNKNOWN_RANK { String::new() } else { format!(".{sign}{:x}", rank.abs()) };
        format!("{partition:x}.{begin:x}.{:x}.{:x}{rank}", next - begin, end - next)
    };
    let cursor = ranges.iter().map(part).collect::<Vec<_>>().join("_");
    (1..=CURSOR_BYTES_MAX).contains(&cursor.len()).then_some(cursor)
}

pub(crate) fn parse_cursor(text: &str) -> Result<Ranges, Problem> {
    let part = |text: &str| {
        let numbers = text.split('.').map(|number| i64::from_str_radix(number, 16).ok());
        let numbers: Vec<i64> = numbers.chain([Some(UNKNOWN_RANK)]).collect::<Option<_>>()?;
        let ([partition, begin, skipped, rest, rank] | [partition, begin, skipped, rest, rank, _]) =
            numbers[..]
        else {
            return None;
        };
        let next = begin.checked_add(skipped)?;
        let end = next.checked_add(rest)?;
        let unread = Unread { begin, next, end, rank, is_paused: false };
        [0, begin, next, end].is_sorted().then_some((i32::try_from(partition).ok()?, unread))
    };
    let ranges: Option<Ranges> = text.split('_').map(part).collect();
    ranges.ok_or_else(|| Problem::Request("The parameter cursor isn't one that an answer had.".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates reading a log backwards. Each batch has 7 records, and each fetch returns `fetch` batches. Returns the
    /// ranges in the order in which they were read.
    fn read_back(end: i64, fetch: i64) -> Vec<Range<i64>> {
        let mut unread = Unread { begin: 3, next: 3, end, rank: 0, is_paused: false };
        let mut parts = Vec::new();
        for _ in 0..32 {
            if unread.is_empty() {
                break;
            }
            let part = unread.next..unread.end;
            let start = part.start / 7 * 7;
            if unread.go_back(&(start..(start + fetch * 7).min((end + 6) / 7 * 7)), part.start) {
                parts.push(part);
            }
        }
        parts
    }

    #[test]
    fn the_newest_messages_are_read_from_the_end() {
        let at_once = read_back(50, 100);
        assert_eq!(
            (at_once.len(), &at_once[0]),
            (1, &(3..50)),
            "one fetch is enough for a few small messages"
        );
        for fetch in [1, 2, 10, 150] {
            let parts = read_back(100_000, fetch);
            assert_eq!(parts[0].end, 100_000);
            assert!(
                parts.windows(2).all(|pair| pair[0].start == pair[1].end),
                "nothing is left out: {parts:?}"
            );
            let read: i64 = parts.iter().map(|part| part.end - part.start).sum();
            assert!(read > fetch * 7 * 6, "most fetches are of use: {read} with {fetch}");
        }
    }

    #[test]
    fn a_search_fetches_each_large_batch_once() {
        let mut unread = Unread { begin: 0, next: 90_000, end: 100_000, rank: 0, is_paused: false };
        let mut fetches = 0;
        while !unread.is_empty() {
            let start = unread.next / 1000 * 1000;
            unread.go_back(&(start..start + 1000), 0);
            fetches += 1;
        }
        assert_eq!(fetches, 101, "only the first fetch misses");
    }

    #[test]
    fn a_cursor_is_read_back_or_refused() {
        let unread = Unread {
            begin: 10_000_000,
            next: 89_990_000,
            end: 90_000_000,
            rank: !1_800_000_000_000,
            is_paused: false,
        };
        let ranges = Ranges::from([
            (0, unread),
            (7, Unread { rank: 7, ..unread }),
            (17, Unread { rank: UNKNOWN_RANK, ..unread }),
        ]);
        assert_eq!(parse_cursor(&cursor(&ranges).unwrap()), Ok(ranges));
        for wrong in
            ["x", "0.1.2", "0.1.2.3.4.5", "0.-1.2.3", "0.3.-1.5", "0.1.4.-1", "0.1.7fffffffffffffff.0"]
        {
            assert!(parse_cursor(wrong).is_err(), "{wrong}");
        }
        assert!(cursor(&(0..1500).map(|partition| (partition, unread)).collect()).is_some());
        assert_eq!(cursor(&(0..10_000).map(|partition| (partition, unread)).collect()), None);
    }
}
