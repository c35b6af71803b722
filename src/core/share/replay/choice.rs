//! Which records an operator means, and which letters earlier replays have passed.

use super::Place;
use ringlog_base::shared_names::REPLAY_SUFFIX;
use ringlog_base::{Offset, Order, plural};
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

/// So many ranges fit into the 4,096 bytes of a commit's metadata.
pub(super) const RANGES_MAX: usize = 200;

const METADATA_PREFIX: &str = "replayed";

/// Records as an operator names them: `TOPIC[:PARTITION[@OFFSET[-LAST]]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    pub topic: String,
    pub partition: Option<i32>,
    pub offsets: Option<Range<Offset>>,
}

impl Choice {
    /// The chosen offsets of a partition that ends at `end`. `None` if the choice is about other partitions.
    #[must_use]
    pub fn within(&self, (topic, index): &Place, end: Offset) -> Option<Range<Offset>> {
        let is_meant = self.topic == *topic && self.partition.is_none_or(|own| own == *index);
        is_meant.then(|| self.offsets.as_ref().map_or(0..end, |it| it.start.min(end)..it.end.min(end)))
    }

    #[must_use]
    pub fn contains(&self, place: &Place, offset: Offset) -> bool {
        self.within(place, Offset::MAX).is_some_and(|offsets| offsets.contains(&offset))
    }
}

impl FromStr for Choice {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str =
            "write TOPIC, TOPIC:PARTITION, TOPIC:PARTITION@OFFSET or TOPIC:PARTITION@FIRST-LAST";
        fn split(text: &str, at: char) -> (&str, Option<&str>) {
            text.split_once(at).map_or((text, None), |(head, tail)| (head, Some(tail)))
        }
        let (place, offsets) = split(text, '@');
        let (topic, partition) = split(place, ':');
        let partition: Option<i32> = partition.map(|it| it.parse().map_err(|_| FORM)).transpose()?;
        let range = |text| {
            let (first, last) = split(text, '-');
            let offsets =
                first.parse().ok()?..last.unwrap_or(first).parse::<Offset>().ok()?.checked_add(1)?;
            (partition.is_some() && !offsets.is_empty()).then_some(offsets)
        };
        let offsets = offsets.map(|it| range(it).ok_or(FORM)).transpose()?;
        Ok(Choice { topic: topic.to_owned(), partition, offsets })
    }
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.topic)?;
        self.partition.map_or(Ok(()), |index| write!(f, ":{index}"))?;
        match &self.offsets {
            Some(it) if it.end - it.start > 1 => write!(f, "@{}-{}", it.start, it.end - 1),
            Some(it) => write!(f, "@{}", it.start),
            None => Ok(()),
        }
    }
}

/// The metadata of a replay's position without the ranges from `end` on, where other letters will be written. `None` if the
/// commit has nothing to cut.
#[must_use]
pub fn cut_metadata(group: &str, offset: Offset, metadata: &str, end: Offset) -> Option<String> {
    if !group.ends_with(REPLAY_SUFFIX) {
        return None;
    }
    let Passed { below, ahead, .. } = Passed::read(Some(&(offset, metadata.to_owned())), 0);
    let kept = ahead.iter().filter(|it| it.start < end).map(|it| it.start..it.end.min(end));
    let cut = Passed { below, ahead: kept.collect(), expired: None };
    (cut.ahead != ahead).then(|| cut.metadata())
}

/// The offsets of one partition of letters that no replay has to read again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Passed {
    below: Offset,
    /// Sorted, and apart from each other and from `below`.
    ahead: Vec<Range<Offset>>,
    /// The offsets that the log has deleted before they were passed: their number, and the range in which they lie.
    expired: Option<(u64, Range<Offset>)>,
}

impl Passed {
    /// Reads a committed offset with its metadata. The partition has no letters below `log_start`.
    #[must_use]
    pub fn read(committed: Option<&(Offset, String)>, log_start: Offset) -> Self {
        let (mut at, metadata) = committed.map_or((0, ""), |(offset, text)| (*offset, text.as_str()));
        let mut passed = Passed { below: at.max(0), ..Passed::default() };
        let numbers = |word: &str| word.split_once('+').and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()));
        for (gap, len) in metadata.strip_prefix(METADATA_PREFIX).unwrap_or("").split(' ').filter_map(numbers)
        {
            let start = at.saturating_add_unsigned(gap);
            at = start.saturating_add_unsigned(len);
            passed.add(start..at);
        }
        if passed.below < log_start {
            let replayed: i64 = passed.ahead.iter().map(|it| (it.end.min(log_start) - it.start).max(0)).sum();
            passed.expired =
                Some(((log_start - passed.below - replayed).unsigned_abs(), passed.below..log_start));
            passed.add(0..log_start);
        }
        passed
    }

    /// Names the letters that can't be replayed any more. Their topic may have had other groups' letters too.
    #[must_use]
    pub fn expired(&self, (topic, index): &Place) -> Option<String> {
        let (count, offsets) = self.expired.clone()?;
        let letters = Choice { topic: topic.clone(), partition: Some(*index), offsets: Some(offsets) };
        Some(format!(
            "up to {} in {letters} expired or were deleted before a replay",
            plural(count, "letter")
        ))
    }

    /// The first offset that isn't passed.
    #[must_use]
    pub fn offset(&self) -> Offset {
        self.below
    }

    /// The passed ranges after `offset`, each as its distance from the previous range and its length.
    #[must_use]
    pub fn metadata(&self) -> String {
        let ends = [self.below].into_iter().chain(self.ahead.iter().map(|it| it.end));
        let words =
            self.ahead.iter().zip(ends).map(|(it, end)| format!(" {}+{}", it.start - end, it.end - it.start));
        self.ahead.first().map(|_| METADATA_PREFIX.to_owned()).into_iter().chain(words).collect()
    }

    pub fn add(&mut self, offsets: Range<Offset>) {
        let mut all = std::mem::take(&mut self.ahead);
        all.push(offsets);
        all.order_by_key(|it| it.start);
        for next in all.into_iter().filter(|it| !it.is_empty()) {
            let end = self.ahead.last_mut().map_or(&mut self.below, |last| &mut last.end);
            if next.start <= *end {
                *end = next.end.max(*end);
            } else {
                self.ahead.push(next);
            }
        }
    }

    pub(super) fn contains(&self, offset: Offset) -> bool {
        offset < self.below || self.ahead.iter().any(|it| it.contains(&offset))
    }

    /// Adds offsets, unless that would make too many ranges.
    pub(super) fn try_add(&mut self, offsets: Range<Offset>) -> bool {
        let fits =
            self.ahead.len() < RANGES_MAX || self.contains(offsets.start - 1) || self.contains(offsets.start);
        if fits {
            self.add(offsets);
        }
        fits
    }
}
