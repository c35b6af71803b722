//! Keeps records of very different lifetimes in different files, so that files die as a whole and nothing is copied.
//!
//! A stream costs a write and a flush of its own in each commit. So only topics that together bring much traffic get one,
//! and all others share stream 0, whose survivors are cheap to copy.
//!
//! Compacted topics are read whole, so they never join the stream of other topics, between whose batches they would be lost.

use super::Limits;
use crate::journal::STREAMS;
use ringlog_base::{Order, SortedMap, TopicId};
use std::time::Duration;

/// A topic joins a stream if their lifetimes differ by less than the first factor, and stays up to the second. Lifetimes
/// that depend on a rate are only estimates.
const JOIN_FACTOR: f64 = 1.45;
const STAY_FACTOR: f64 = 1.9;

/// Records that live for longer than this count as living for ever.
const LIFETIME_MAX: Duration = Duration::from_hours(24 * 3650);

/// The level of a compacted topic is lower by this much, which exceeds any difference between lifetimes.
const COMPACTED_LEVELS: f64 = 100.0;

/// A stream is opened if it would fill a file in this many seconds.
const OPEN_FILE_SECONDS: u64 = 16;

/// A stream is given up when it has had less than an eighth of that traffic for this long.
const QUIET_MAX: Duration = Duration::from_secs(10);

/// A topic counts as trimmed by its clients for this long after a moved log start offset has freed a segment.
const TRIMMED_MS: i64 = 120_000;

/// A shard's logs of one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicLogs {
    pub logs: u64,
    /// The size of all of them, and the bytes that they have received since the last observation.
    pub size_bytes: u64,
    pub appended_bytes: u64,
    pub retention_ms: Option<i64>,
    pub retention_bytes: Option<u64>,
    /// `segment.bytes` and `segment.ms`, if the topic is compacted. Compaction copies a segment soon after it is closed.
    pub compacted_segment: Option<(u64, i64)>,
    /// How long ago a moved log start offset has freed a segment. Kafka Streams deletes records that way.
    pub trimmed_before_ms: Option<i64>,
}

impl TopicLogs {
    /// How long records will probably stay where they are written, at this rate.
    #[must_use]
    pub fn lifetime(&self, bytes_per_second: u64) -> Duration {
        let to_write = |bytes: u64| Duration::from_secs(bytes / bytes_per_second.max(1));
        let by_size = self.retention_bytes.into_iter().chain(self.compacted_segment.map(|(bytes, _)| bytes));
        let by_time = self.retention_ms.into_iter().chain(self.compacted_segment.map(|(_, ms)| ms));
        let observed =
            self.trimmed_before_ms.filter(|ms| *ms < TRIMMED_MS).map(|_| to_write(self.size_bytes));
        let all = by_size.map(|bytes| to_write(bytes.saturating_mul(self.logs))).chain(observed);
        all.chain(by_time.map(|ms| Duration::from_millis(ms.unsigned_abs()))).min().unwrap_or(LIFETIME_MAX)
    }
}

/// What a shard's logs of one topic have lately received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TopicTraffic {
    topic: TopicId,
    bytes_per_second: u64,
    lifetime: Duration,
    is_compacted: bool,
}

impl TopicTraffic {
    /// The logarithm of the lifetime, whose differences are factors.
    fn level(&self) -> f64 {
        self.lifetime.clamp(Duration::from_secs(1), LIFETIME_MAX).as_secs_f64().ln()
            - if self.is_compacted { COMPACTED_LEVELS } else { 0.0 }
    }
}

#[derive(Clone, Copy, Debug)]
struct Stream {
    /// The mean of its topics' levels, weighted by their traffic.
    level: f64,
    /// When the stream last had enough traffic.
    used_at: Duration,
}

/// Assigns topics to streams.
#[derive(Debug, Default)]
pub struct StreamPlanner {
    /// The streams that are open. Stream 0 has no entry here.
    streams: [Option<Stream>; STREAMS],
    assigned: SortedMap<TopicId, u8>,
    /// The smoothed traffic of each topic.
    topics: SortedMap<TopicId, TopicTraffic>,
}

impl StreamPlanner {
    #[must_use]
    pub fn stream_of(&self, topic: TopicId) -> u8 {
        self.assigned.get(&topic).copied().unwrap_or(0)
    }

    /// How long the records of a topic will probably stay where they are written.
    #[must_use]
    pub fn lifetime_of(&self, topic: TopicId) -> Duration {
        self.topics.get(&topic).map_or(LIFETIME_MAX, |it| it.lifetime)
    }

    /// Whether a topic's smoothed rate is above 0. Observations may leave out other topics.
    #[must_use]
    pub fn has_traffic(&self, topic: TopicId) -> bool {
        self.topics.get(&topic).is_some_and(|it| it.bytes_per_second > 0)
    }

    /// The streams of the topics that don't use stream 0.
    #[must_use]
    pub fn assigned(&self) -> &SortedMap<TopicId, u8> {
        &self.assigned
    }

    /// Whether a stream needs files.
    #[must_use]
    pub fn is_open(&self, stream: usize) -> bool {
        stream == 0 || self.streams[stream].is_some()
    }

    /// Revises the streams by what the topics have received in the time `elapsed`.
    pub fn observe(
        &mut self,
        now: Duration,
        elapsed: Duration,
        limits: &Limits,
        topics: &SortedMap<TopicId, TopicLogs>,
    ) {
        let traffic = |(topic, logs): (&TopicId, &TopicLogs)| {
            let rate = (logs.appended_bytes as f64 / elapsed.as_secs_f64()) as u64;
            // A topic that begins has no past to smooth with.
            let bytes_per_second = self
                .topics
                .get(topic)
                .map(|it| it.bytes_per_second)
                .filter(|it| *it > rate / 8)
                .map_or(rate, |it| (it * 3 + rate) / 4);
            TopicTraffic {
                topic: *topic,
                bytes_per_second,
                lifetime: logs.lifetime(bytes_per_second),
                is_compacted: logs.compacted_segment.is_some(),
            }
        };
        let topics: Vec<TopicTraffic> = topics.iter().map(traffic).collect();
        self.topics = topics.iter().map(|it| (it.topic, *it)).collect();
        self.update(now, limits, &topics);
    }

    fn update(&mut self, now: Duration, limits: &Limits, topics: &[TopicTraffic]) {
        let enough = limits.file_bytes / OPEN_FILE_SECONDS;
        self.assign(topics);
        for (index, slot) in self.streams.iter_mut().enumerate() {
            let members =
                topics.iter().filter(|it| self.assigned.get(&it.topic) == Some(&stream_number(index)));
            let (rate, level) = mean_level(members);
            if let Some(stream) = slot.as_mut().filter(|_| rate * 8 >= enough) {
                *stream = Stream { level, used_at: now };
            }
            slot.take_if(|stream| now > stream.used_at + QUIET_MAX);
        }
        while let Some(free) = (1..STREAMS).find(|index| self.streams[*index].is_none())
            && let Some(level) = self.next_group(topics, enough)
        {
            self.streams[free] = Some(Stream { level, used_at: now });
            self.assign(topics);
        }
        self.assign(topics);
        assert!(
            self.assigned.values().all(|stream| self.streams[usize::from(*stream)].is_some()),
            "streams are open"
        );
    }

    fn assign(&mut self, topics: &[TopicTraffic]) {
        let stream_for = |it: &TopicTraffic| {
            let distance = |index: usize| self.streams[index].map(|stream| (stream.level - it.level()).abs());
            let own = usize::from(self.stream_of(it.topic));
            let near = (1..STREAMS).filter_map(|index| Some((distance(index)?, index)));
            let nearest =
                near.filter(|(distance, _)| *distance < JOIN_FACTOR.ln()).min_by(|a, b| a.0.total_cmp(&b.0));
            let stays = distance(own).is_some_and(|distance| distance < STAY_FACTOR.ln());
            Some((it.topic, stream_number(if stays { own } else { nearest?.1 })))
        };
        self.assigned = topics.iter().filter_map(stream_for).collect();
    }

    /// The level of the group of similar lifetimes that leaves stream 0 next. Of the groups with `enough` traffic, and at
    /// least half of the heaviest group's, it is the one that lives longest. That one would keep the dead bytes of the
    /// others on the disk, while short lives that share stream 0 leave few dead bytes, and need no copying.
    fn next_group(&self, topics: &[TopicTraffic], enough: u64) -> Option<f64> {
        let mut left: Vec<_> =
            topics.iter().filter(|it| self.stream_of(it.topic) == 0 && it.bytes_per_second > 0).collect();
        left.order_by_key(|it| (!it.is_compacted, it.lifetime));
        let (mut from, mut rate, mut groups) = (0, 0, Vec::new());
        for (index, topic) in left.iter().enumerate() {
            rate += topic.bytes_per_second;
            while topic.level() - left[from].level() >= JOIN_FACTOR.ln() {
                (rate, from) = (rate - left[from].bytes_per_second, from + 1);
            }
            groups.push((rate, from..index + 1));
        }
        let least = enough.max(groups.iter().map(|(rate, _)| *rate).max()? / 2);
        let (_, members) = groups.into_iter().rfind(|(rate, _)| *rate >= least)?;
        Some(mean_level(left[members].iter().copied()).1)
    }
}

fn stream_number(index: usize) -> u8 {
    u8::try_from(index).expect("there are few streams")
}

/// The total rate of some topics, and the weighted mean of their levels.
fn mean_level<'a>(topics: impl Iterator<Item = &'a TopicTraffic>) -> (u64, f64) {
    let add = |(rate, sum), it: &TopicTraffic| {
        (rate + it.bytes_per_second, sum + it.level() * it.bytes_per_second as f64)
    };
    let (rate, sum) = topics.fold((0, 0.0), add);
    (rate, sum / rate.max(1) as f64)
}
