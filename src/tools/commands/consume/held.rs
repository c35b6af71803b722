//! Where a group stops in a range of time. It can't commit beyond a record that it hasn't printed, so the first record
//! after the range holds it up. The rest of the partition is only searched for records of the range.

use crate::contents::place_text;
use crate::offsets::Place;
use ringlog_admin::AbortedTransactions;
use ringlog_base::SortedMap;
use ringlog_lines::fetched;
use std::ops::Range;

pub(super) struct Held {
    times: Range<i64>,
    /// The offset of each partition's first record after the range.
    pub(super) stops: SortedMap<Place, i64>,
    /// Describes the first record of the range that lies beyond a stop.
    pub(super) missed: Option<String>,
}

impl Held {
    pub(super) fn new(times: Range<i64>) -> Self {
        Held { times, stops: SortedMap::new(), missed: None }
    }

    /// Takes a partition's next batches, and returns the offset before which printing must stop.
    pub(super) fn end(
        &mut self,
        place: &Place,
        offsets: &Range<i64>,
        bytes: &[u8],
        mut aborted: AbortedTransactions,
    ) -> Result<i64, String> {
        let mut stop = self.stops.get(place).copied();
        fetched::read(bytes, offsets.start, &mut aborted, &mut |record| {
            if record.offset >= offsets.end {
                return false;
            }
            match stop {
                None if record.timestamp >= self.times.end => stop = Some(record.offset),
                Some(stop) if self.missed.is_none() && self.times.contains(&record.timestamp) => {
                    self.missed = Some(format!(
                        "{}: the group stops at offset {stop}, whose time is after the range, but offset {} is \
                         within it; read without --group to get the whole range",
                        place_text(place),
                        record.offset
                    ));
                }
                _ => {}
            }
            true
        })?;
        self.stops.extend(stop.map(|stop| (place.clone(), stop)));
        Ok(stop.unwrap_or(offsets.end))
    }
}
