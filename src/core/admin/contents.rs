//! Says how much of some topics a deletion destroys, on the disks and in the object store.
//!
//! Any request may stay unanswered, because a broken topic must be easy to delete. The texts then say what is unknown.

use super::cluster::{Disks, disks};
use super::partitions::{self, EARLIEST, EARLIEST_LOCAL, FoundOffsets, Isolation, LATEST};
use super::settings::{self, Resource, Setting, TopicSettings, value_of};
use super::topics::{self, Storage};
use super::units::size_text;
use super::{Operation, Outcome, Place};
use ringlog_base::{SortedMap, plural};
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use std::ops::Range;

pub(crate) const TIERED: &str = "remote.storage.enable";
const SEGMENT_BYTES: &str = "segment.bytes";

/// The offset up to which each partition loses its records.
#[derive(Clone, Copy, Debug)]
pub enum Cut<'a> {
    End,
    /// The first record from this time on. `Contents::lookups` finds it.
    Time(i64),
    Offsets(&'a SortedMap<Place, i64>),
    /// The offset after which this many bytes are left.
    Leaving(i64),
    /// The first offset on the leader's disk.
    LocalStart,
}

/// The result of one of the operations of `Contents`.
pub enum Answer {
    Offsets(i64, FoundOffsets),
    Disks(Disks),
    Storage(Storage),
    Settings(Vec<Outcome<TopicSettings>>),
}

#[derive(Default)]
struct Partition {
    leader: i32,
    /// The answers of ListOffsets by timestamp. `None` means that all records are older.
    offsets: SortedMap<i64, Option<i64>>,
    disk_bytes: Option<i64>,
}

/// The records of a partition on one disk, or in the store. Brokers report only their total size, so the size of a part
/// is estimated from its offsets.
#[derive(Clone, Default)]
struct Extent {
    offsets: Range<i64>,
    bytes: i64,
}

impl Extent {
    fn bytes_before(&self, offset: i64) -> i64 {
        let Range { start, end } = self.offsets;
        if offset >= end {
            self.bytes
        } else {
            scale(self.bytes, offset.saturating_sub(start).max(0), end - start)
        }
    }

    /// The offset before which this many bytes lie.
    fn offset_after(&self, bytes: i64) -> i64 {
        let Range { start, end } = self.offsets;
        end - scale(end - start, self.bytes - bytes.min(self.bytes), self.bytes)
    }
}

fn scale(number: i64, part: i64, whole: i64) -> i64 {
    let scaled = (i128::from(number) * i128::from(part)).checked_div(whole.into());
    scaled.map_or(0, |it| i64::try_from(it).unwrap_or(i64::MAX))
}

/// What the brokers have said about some topics.
#[derive(Default)]
pub struct Contents {
    partitions: SortedMap<Place, Partition>,
    storage: Option<Storage>,
    settings: SortedMap<String, Vec<Setting>>,
}

impl Contents {
    #[must_use]
    pub fn new(topics: &[MetadataResponseTopic]) -> Self {
        let mut contents = Contents::default();
        for topic in topics {
            for it in &topic.partitions {
                let place = (topic.name.as_deref().unwrap_or_default().to_owned(), it.partition_index);
                contents.partitions.insert(place, Partition { leader: it.leader_id, ..Partition::default() });
            }
        }
        contents
    }

    fn by_leader(&self) -> SortedMap<i32, Vec<Place>> {
        let mut leaders: SortedMap<i32, Vec<Place>> = SortedMap::new();
        for (place, partition) in self.partitions.iter().filter(|(_, it)| it.leader >= 0) {
            leaders.entry(partition.leader).or_default().push(place.clone());
        }
        leaders
    }

    /// The operations whose results `learn` needs. Brokers answer them without the object store.
    #[must_use]
    pub fn questions(&self) -> Vec<Operation<Answer>> {
        let mut names: Vec<String> = self.partitions.keys().map(|(topic, _)| topic.clone()).collect();
        names.dedup();
        let Some(first) = names.first() else { return Vec::new() };
        let mut all = vec![topics::storage((names.len() == 1).then_some(first)).map(Answer::Storage)];
        all.extend(names.chunks(settings::REQUEST_TOPICS_MAX).map(|names| {
            settings::describe_topics(&Resource::Broker(None), names, &[TIERED, SEGMENT_BYTES], false)
                .map(Answer::Settings)
        }));
        all.extend(self.by_leader().iter().map(|(id, places)| disks(*id, Some(places)).map(Answer::Disks)));
        all.extend([EARLIEST, EARLIEST_LOCAL, LATEST].into_iter().flat_map(|it| self.lookups(it)));
        all
    }

    /// The further operations for `Cut::Time`. Brokers may need the object store for them.
    #[must_use]
    pub fn lookups(&self, timestamp: i64) -> Vec<Operation<Answer>> {
        let lookup = |(id, places): (i32, Vec<Place>)| {
            partitions::offsets(id, &places, timestamp, Isolation::ReadUncommitted)
                .map(move |it| Answer::Offsets(timestamp, it))
        };
        self.by_leader().into_iter().map(lookup).collect()
    }

    pub fn learn(&mut self, answer: Answer) {
        match answer {
            Answer::Offsets(timestamp, found) => {
                for (place, offset) in found {
                    if let (Some(partition), Ok(offset)) = (self.partitions.get_mut(&place), offset) {
                        partition.offsets.insert(timestamp, offset);
                    }
                }
            }
            Answer::Disks(disks) => {
                for (topic, index, bytes) in disks.replicas() {
                    if let Some(partition) = self.partitions.get_mut(&(topic.to_owned(), index)) {
                        partition.disk_bytes = Some(bytes);
                    }
                }
            }
            Answer::Storage(storage) => self.storage = Some(storage),
            Answer::Settings(topics) => self.settings.extend(topics.into_iter().flatten()),
        }
    }

    fn places<'a>(&'a self, topics: &'a [String]) -> impl Iterator<Item = &'a Place> + Clone {
        let of_topic = |name: &String| self.partitions.range((name.clone(), 0)..=(name.clone(), i32::MAX));
        topics.iter().flat_map(of_topic).map(|(place, _)| place)
    }

    fn offset(&self, place: &Place, timestamp: i64) -> Option<i64> {
        *self.partitions[place].offsets.get(&timestamp)?
    }

    fn may_be_tiered(&self, topic: &str) -> bool {
        match &self.storage {
            Some(storage) => storage.partition(topic, 0).is_some(),
            None => self.settings.get(topic).is_none_or(|it| value_of(it, TIERED) == Some("true")),
        }
    }

    fn on_disk(&self, place: &Place) -> Option<Extent> {
        let start =
            self.offset(place, if self.may_be_tiered(&place.0) { EARLIEST_LOCAL } else { EARLIEST })?;
        Some(Extent {
            offsets: start..self.offset(place, LATEST)?,
            bytes: self.partitions[place].disk_bytes?,
        })
    }

    fn in_store(&self, (topic, index): &Place) -> Option<Extent> {
        if !self.may_be_tiered(topic) {
            return Some(Extent::default());
        }
        let stored = self.storage.as_ref()?.partition(topic, *index)?;
        Some(Extent { offsets: stored.start_offset..stored.end_offset, bytes: stored.size_bytes })
    }

    fn resolve(&self, place: &Place, cut: Cut<'_>) -> Option<i64> {
        match cut {
            Cut::End | Cut::Leaving(0) => Some(i64::MAX),
            Cut::Time(timestamp) => {
                self.partitions[place].offsets.get(&timestamp).map(|it| it.unwrap_or(i64::MAX))
            }
            Cut::Offsets(offsets) => offsets.get(place).copied(),
            Cut::LocalStart => self.offset(place, EARLIEST_LOCAL),
            Cut::Leaving(bytes) => {
                let (disk, store) = (self.on_disk(place)?, self.in_store(place)?);
                // An offset on the disk and in the store counts once.
                let only_stored = store.bytes_before(disk.offsets.start);
                Some(match disk.bytes - bytes {
                    excess @ 1.. => disk.offset_after(excess),
                    excess if excess + only_stored > 0 => store.offset_after(excess + only_stored),
                    _ => 0,
                })
            }
        }
    }

    /// The size of a topic, in which each record counts once. Apache Kafka doesn't report sizes in its object store, so the
    /// records there are assumed to be as large as those on the disk.
    #[must_use]
    pub fn bytes(&self, topic: &String) -> Option<i64> {
        let bytes = |place: &Place| {
            let Extent { offsets: Range { start, end }, bytes } = self.on_disk(place)?;
            let only_stored = match (self.in_store(place), start - self.offset(place, EARLIEST)?) {
                (Some(store), _) => store.bytes_before(start),
                (None, 1..) if start == end => return None,
                (None, count) => scale(bytes, count.max(0), end - start),
            };
            Some(bytes.saturating_add(only_stored))
        };
        self.places(std::slice::from_ref(topic))
            .try_fold(0, |sum: i64, place| Some(sum.saturating_add(bytes(place)?)))
    }

    /// The number of offsets before a cut in each partition. An unknown cut counts as the partition's end.
    #[must_use]
    pub fn counts(&self, topics: &[String], cut: Cut<'_>) -> Vec<Option<i64>> {
        let count = |place: &Place| {
            let end = self.offset(place, LATEST)?.min(self.resolve(place, cut).unwrap_or(i64::MAX));
            Some((end - self.offset(place, EARLIEST)?).max(0))
        };
        self.places(topics).map(count).collect()
    }

    /// For example "12 records in 3 partitions".
    pub(crate) fn records_text(&self, topics: &[String], cut: Cut<'_>) -> String {
        let counts = self.counts(topics, cut);
        let records = plural(counts.iter().flatten().sum::<i64>(), "record");
        let text = format!("{records} in {}", plural(counts.len(), "partition"));
        match counts.iter().filter(|count| count.is_none()).count() {
            0 if self.places(topics).any(|place| self.resolve(place, cut).is_none()) => {
                format!("up to {text}")
            }
            // The estimate assumes records of equal size, and can be far too low.
            0 if matches!(cut, Cut::Leaving(1..)) => format!(
                "about {} of {}",
                counts.iter().flatten().sum::<i64>(),
                self.records_text(topics, Cut::End)
            ),
            0 => text,
            unknown => format!("at least {text} ({unknown} can't be counted)"),
        }
    }

    pub(crate) fn store_text(&self, topics: &[String], cut: Cut<'_>) -> String {
        let parts = self.places(topics).map(|place| (self.in_store(place), self.resolve(place, cut)));
        format!("{} in the object store", bytes_text(parts))
    }

    /// The size of the records before a cut that are on the disks and also in the store.
    pub(crate) fn uploaded_text(&self, topics: &[String], cut: Cut<'_>) -> String {
        let end = |place| Some(self.resolve(place, cut)?.min(self.in_store(place)?.offsets.end));
        disks_text(&bytes_text(self.places(topics).map(|place| (self.on_disk(place), end(place)))))
    }

    /// The size of the records before a cut, on the disks and in the store.
    #[must_use]
    pub fn sizes_text(&self, topics: &[String], cut: Cut<'_>) -> String {
        let disks = disks_text(&bytes_text(
            self.places(topics).map(|place| (self.on_disk(place), self.resolve(place, cut))),
        ));
        match topics.iter().any(|topic| self.may_be_tiered(topic)) {
            true => format!("{disks} and {}", self.store_text(topics, cut)),
            false => disks,
        }
    }

    /// The number and the size of the records before a cut.
    #[must_use]
    pub fn text(&self, topics: &[String], cut: Cut<'_>) -> String {
        if self.places(topics).next().is_none() {
            return "an unknown number of records".to_owned();
        }
        format!("{}, {}", self.records_text(topics, cut), self.sizes_text(topics, cut))
    }

    fn segment_bytes(&self, topic: &String) -> Option<i64> {
        value_of(self.settings.get(topic)?, SEGMENT_BYTES)?.parse().ok()
    }

    /// The fewest of the records before a cut that lie in whole segments before it. No request shows where segments end,
    /// so a full one is taken to reach the cut. `None` if something is unknown, or a topic may be tiered.
    pub(crate) fn count_in_whole_segments(&self, topics: &[String], cut: Cut<'_>) -> Option<i64> {
        let count = |place: &Place| {
            let (offset, start) = (self.resolve(place, cut)?, self.offset(place, EARLIEST)?);
            let end = self.offset(place, LATEST)?;
            if offset >= end || offset <= start {
                return Some(offset.clamp(start, end.max(start)) - start);
            }
            if self.may_be_tiered(&place.0) {
                return None;
            }
            let disk = self.on_disk(place)?;
            let bytes = disk.bytes_before(offset) - self.segment_bytes(&place.0)?;
            Some(if bytes > 0 { disk.offset_after(bytes) - start } else { 0 })
        };
        self.places(topics).map(count).sum()
    }

    /// The size and the `segment.bytes` of each partition. `None` if a size is unknown, or a topic may be tiered.
    pub(crate) fn segmented_sizes(&self, topics: &[String]) -> Option<Vec<(i64, Option<i64>)>> {
        let size =
            |place: &Place| self.partitions[place].disk_bytes.filter(|_| !self.may_be_tiered(&place.0));
        self.places(topics).map(|place| Some((size(place)?, self.segment_bytes(&place.0)))).collect()
    }
}

fn disks_text(size: &str) -> String {
    format!("{size} per replica on the disks")
}

/// Adds up the bytes before an offset in each extent. An estimate comes with the total, which is its upper bound.
fn bytes_text(parts: impl Iterator<Item = (Option<Extent>, Option<i64>)>) -> String {
    let (mut lost, mut total, mut lacks_extent, mut lacks_offset) = (0, 0, false, false);
    for (extent, offset) in parts {
        lacks_extent |= extent.is_none();
        lacks_offset |= offset.is_none();
        let extent = extent.unwrap_or_default();
        lost += extent.bytes_before(offset.unwrap_or(i64::MAX));
        total += extent.bytes;
    }
    let size = size_text(lost);
    match lost {
        0 if lacks_extent => "an unknown amount".to_owned(),
        _ if lacks_extent => format!("{size} plus an unknown amount"),
        0 => size,
        _ if lacks_offset => format!("up to {size}"),
        _ if lost == total => size,
        _ => format!("about {size} of {}", size_text(total)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retention::Rule;
    use ringlog_wire::generated::describe_topic_storage_response::{StoredPartition, TopicStorage};

    /// Offsets 0 to 89 are in the store, and 80 to 99 on the disk. A record has 1 kB, and offset 30 the timestamp 7.
    fn tiered() -> (Contents, [String; 1]) {
        let offsets =
            [(EARLIEST, Some(0)), (EARLIEST_LOCAL, Some(80)), (LATEST, Some(100)), (7, Some(30)), (9, None)];
        let partition = Partition { leader: 1, offsets: offsets.into(), disk_bytes: Some(20_000) };
        let stored = StoredPartition { start_offset: 0, end_offset: 90, size_bytes: 90_000 };
        let topic = TopicStorage { partitions: vec![stored; 2], ..TopicStorage::default() };
        let (name, mut contents) = ("t".to_owned(), Contents::default());
        contents.partitions.insert((name.clone(), 0), partition);
        contents.learn(Answer::Storage(Storage { topics: [(name.clone(), topic)].into(), is_stale: false }));
        (contents, [name])
    }

    #[test]
    fn the_disks_and_the_store_are_counted_apart() {
        let (contents, topics) = tiered();
        for (cut, records, disks, store) in [
            (Cut::End, "100", "20.0 kB", "90.0 kB"),
            (Cut::Time(7), "30", "0 B", "about 30.0 kB of 90.0 kB"),
            (Cut::Time(8), "up to 100", "up to 20.0 kB", "up to 90.0 kB"),
            (Cut::Time(9), "100", "20.0 kB", "90.0 kB"),
            (Cut::Leaving(100_000), "about 0 of 100", "0 B", "0 B"),
            (Cut::Leaving(60_000), "about 40 of 100", "0 B", "about 40.0 kB of 90.0 kB"),
            (Cut::Leaving(5000), "about 95 of 100", "about 15.0 kB of 20.0 kB", "90.0 kB"),
        ] {
            let sizes = format!("{disks} per replica on the disks and {store} in the object store");
            assert_eq!(contents.text(&topics, cut), format!("{records} records in 1 partition, {sizes}"));
        }
        assert!(contents.uploaded_text(&topics, Cut::End).starts_with("about 10.0 kB of 20.0 kB"));
    }

    #[test]
    fn a_limit_by_age_is_announced_in_whole_segments() {
        let text = |segment_bytes: &str, cut_ms: i64| {
            let (mut contents, topics) = tiered();
            contents.learn(Answer::Storage(Storage { topics: SortedMap::new(), is_stale: false }));
            let setting = Setting {
                name: SEGMENT_BYTES.into(),
                value: Some(segment_bytes.into()),
                ..Setting::default()
            };
            contents.settings.insert("t".to_owned(), vec![setting]);
            Rule::OlderThan { millis: 1 }.loss(&contents, &topics, cut_ms + 1)
        };
        assert!(text("1000000", 7).contains("now 30 records in 1 partition"));
        assert!(text("1000000", 7).contains("; possibly none of them goes yet, because a segment stays"));
        assert!(text("2000", 7).contains("; about 20 of them or more go at once"), "{}", text("2000", 7));
        assert!(text("1000000", 9).ends_with("100 records in 1 partition, 20.0 kB per replica on the disks"));
    }

    #[test]
    fn partitions_that_can_not_be_counted_are_not_called_empty() {
        let (mut contents, topics) = tiered();
        contents.partitions.insert(("t".to_owned(), 1), Partition::default());
        assert_eq!(
            contents.text(&topics, Cut::End),
            "at least 100 records in 2 partitions (1 can't be counted), 20.0 kB plus an unknown amount per replica on \
             the disks and 180.0 kB in the object store"
        );
        contents.storage = None;
        assert_eq!(contents.store_text(&topics, Cut::End), "an unknown amount in the object store");
    }
}
