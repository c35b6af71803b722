//! Replays dead letters: writes their records to their topics again, where the group gets them as new records. The commands
//! and the console both use this, each with its own client.
//!
//! A letter that has no copy of its record names where the record is, and it is read from there. The consumer group
//! `position_group` notes how far the letters are replayed, so a replay that is interrupted repeats at most one round.

use crate::dead_letter::{GROUP, KEY, NULL_VALUE, OFFSET, PARTITION, TIMESTAMP, TOPIC};
use bytes::Bytes;
use ringlog_base::{Offset, SortedMap, SortedSet, plural};
use ringlog_wire::batch::{BatchBuilder, Codec, RecordView, iter_batches, visit_record_starts};
use std::ops::Range;

/// Records are produced in batches of about this size, which any topic accepts. A larger record is compressed, as it may
/// have been when its topic first accepted it.
const BATCH_BYTES: usize = 4 << 10;

/// Letters are replayed in rounds of about this size, because a small fetch may decompress to gigabytes.
const ROUND_BYTES: usize = 1 << 20;

/// The size of a fetch of letters.
const FETCH_BYTES: i32 = 256 << 10;

/// A topic and a partition.
pub type Place = (String, i32);

/// The consumer group whose offsets say which of a share group's letters were replayed.
#[must_use]
pub fn position_group(group: &str) -> String {
    format!("{group}.replay")
}

/// What a partition has at an offset.
pub enum Stored {
    /// The next batches, at least one.
    Batches(Bytes),
    /// The partition is proven to have no records up to this later offset.
    AbsentUpto(Offset),
}

/// What a replay needs from a client.
pub trait ReplayClient {
    type Error;

    /// Reads up to `bytes` from an offset on, but at least one batch. Records that don't arrive are an error.
    fn fetch(
        &mut self,
        place: &Place,
        offset: Offset,
        bytes: i32,
    ) -> impl Future<Output = Result<Stored, Self::Error>>;

    /// Appends a batch with `acks=all`.
    fn produce(&mut self, place: &Place, batch: Bytes) -> impl Future<Output = Result<(), Self::Error>>;

    /// Commits an offset of the letters' topic for a consumer group.
    fn commit(
        &mut self,
        group: &str,
        place: &Place,
        offset: Offset,
    ) -> impl Future<Output = Result<(), Self::Error>>;
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Record {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Record {
    fn of(view: &RecordView<'_>) -> Self {
        let headers = view.headers.map(|(name, value)| (name.to_vec(), value.map(<[u8]>::to_vec))).collect();
        Record { key: view.key.map(<[u8]>::to_vec), value: view.value.map(<[u8]>::to_vec), headers }
    }

    fn add_to(&self, batch: BatchBuilder, timestamp: i64) -> BatchBuilder {
        let headers: Vec<_> =
            self.headers.iter().map(|(name, value)| (&name[..], value.as_deref())).collect();
        batch.record_with_nullable_headers(timestamp, self.key.as_deref(), self.value.as_deref(), &headers)
    }

    fn bytes(&self) -> usize {
        let headers =
            self.headers.iter().map(|(name, value)| name.len() + value.as_ref().map_or(0, Vec::len));
        16 + self.key.iter().chain(&self.value).map(Vec::len).chain(headers).sum::<usize>()
    }
}

struct Letter {
    /// The letter's own offset.
    position: Offset,
    source: Place,
    offset: Offset,
    timestamp: Option<i64>,
    copy: Option<Record>,
}

impl Letter {
    /// `None` if the record is no letter of this group.
    fn read(view: &RecordView<'_>, group: &str) -> Option<Self> {
        // The letter's own headers follow those of its record, which may itself be a letter.
        let own = view.headers.enumerate().filter(|(_, (name, _))| *name == TOPIC.as_bytes()).last()?.0;
        let header = |wanted: &str| {
            view.headers.skip(own).find(|(name, _)| *name == wanted.as_bytes()).map(|(_, value)| value)
        };
        let text = |name| str::from_utf8(header(name)??).ok();
        let (source, offset) =
            ((text(TOPIC)?.to_owned(), text(PARTITION)?.parse().ok()?), text(OFFSET)?.parse().ok()?);
        let (key, value) =
            (header(KEY).unwrap_or(view.key), view.value.filter(|_| header(NULL_VALUE).is_none()));
        let mut copy = Record::of(&RecordView { key, value, ..*view });
        copy.headers.truncate(own);
        (text(GROUP)? == group).then(|| Letter {
            position: view.offset,
            source,
            offset,
            timestamp: text(TIMESTAMP).and_then(|it| it.parse().ok()),
            copy: Some(copy).filter(|it| *it != Record::default()),
        })
    }
}

/// Calls `each` with the records of some batches that are in a range, cut at `bytes_max`. Returns the offset after the
/// batches, or `None` if a batch can't be decoded.
fn visit(
    batches: &[u8],
    offsets: &Range<Offset>,
    bytes_max: usize,
    mut each: impl FnMut(&RecordView<'_>),
) -> Option<Offset> {
    let mut next = None;
    for (at, meta) in iter_batches(batches) {
        if meta.base_offset >= offsets.end {
            return Some(offsets.end);
        }
        let visit = |record: RecordView<'_>| {
            if offsets.contains(&record.offset) && !meta.is_control() {
                each(&record);
            }
        };
        visit_record_starts(&batches[at..at + meta.bytes], bytes_max, visit).ok()?;
        next = Some(meta.last_offset() + 1);
    }
    next.filter(|next| *next > offsets.start)
}

/// The records of neighbouring letters that go to one partition.
struct OpenBatch {
    to: Place,
    batch: BatchBuilder,
    bytes: usize,
}

/// One replay of a share group's letters.
#[derive(Debug, Default)]
pub struct Replay {
    pub group: String,
    /// The topics that the group consumes. Whoever may write letters must not get records into other topics.
    pub topics: SortedSet<String>,
    /// The topic that gets all records instead, and the number of its partitions.
    pub target: Option<(String, i32)>,
    /// The replay ends after this many letters.
    pub letters_max: u64,
    /// The replay stops before a record that decompresses to more bytes.
    pub record_bytes_max: usize,
    /// Only count the letters.
    pub is_preview: bool,
    pub now_ms: i64,
    /// The number of letters that were found, by the topics of their records.
    pub found: SortedMap<String, u64>,
    /// The records that are neither in their letters nor in their topics any more.
    pub gone: Vec<(Place, Offset)>,
    /// For each partition of letters that wasn't replayed to its end: the letter in the way, and how to pass it.
    pub obstacles: Vec<String>,
}

impl Replay {
    #[must_use]
    pub fn letters(&self) -> u64 {
        self.found.values().sum()
    }

    /// What the replay of the letters that were found does, for a person to confirm.
    #[must_use]
    pub fn steps(&self) -> Vec<String> {
        let step = |(topic, count): (&String, &u64)| match &self.target {
            Some((target, _)) => {
                format!("{} of {topic} will be written to {target}", plural(*count, "record"))
            }
            None => format!(
                "{} will be written to {topic} again, for every group that reads it",
                plural(*count, "record")
            ),
        };
        self.found.iter().map(step).collect()
    }

    /// Replays the letters within some offsets of a partition. Returns the offset up to which it has come.
    ///
    /// # Errors
    /// A request has failed. The next replay begins with the letter at fault.
    pub async fn run<C: ReplayClient>(
        &mut self,
        client: &mut C,
        place: &Place,
        mut offsets: Range<Offset>,
    ) -> Result<Offset, C::Error> {
        let (position_group, obstacles) = (position_group(&self.group), self.obstacles.len());
        if !self.is_preview && !offsets.is_empty() {
            // A user who may not commit must find out before any record is written.
            client.commit(&position_group, place, offsets.start).await?;
        }
        while !offsets.is_empty() && self.letters() < self.letters_max && self.obstacles.len() == obstacles {
            let (letters, mut next) = match client.fetch(place, offsets.start, FETCH_BYTES).await? {
                Stored::Batches(batches) => self.read_letters(&batches, place, &offsets),
                Stored::AbsentUpto(next) => (Vec::new(), next.min(offsets.end)),
            };
            if !self.is_preview {
                let outcome = self.produce(client, place, letters, &mut next).await;
                client.commit(&position_group, place, next).await?;
                outcome?;
            }
            offsets.start = next;
        }
        Ok(offsets.start)
    }

    /// The letters of the next round, and the offset after them. A preview only counts them.
    fn read_letters(
        &mut self,
        batches: &[u8],
        place: &Place,
        offsets: &Range<Offset>,
    ) -> (Vec<Letter>, Offset) {
        let (mut letters, mut bytes, mut end) = (Vec::new(), 0, None);
        let mut takes = |view: &RecordView<'_>, replay: &mut Self| {
            if bytes >= ROUND_BYTES || replay.letters() >= replay.letters_max {
                return false;
            } else if view.cut.is_some() {
                replay.stop_at(place, view.offset, "it is too large");
                return false;
            }
            let Some(letter) = Letter::read(view, &replay.group) else { return true };
            let topic = &letter.source.0;
            if !replay.topics.contains(topic) {
                let why = format!("the group has no offsets for its topic {topic}, or you may not see them");
                replay.stop_at(place, view.offset, &why);
                return false;
            }
            *replay.found.entry(topic.clone()).or_default() += 1;
            if !replay.is_preview {
                bytes += size_of::<Letter>() + topic.len() + letter.copy.as_ref().map_or(0, Record::bytes);
                letters.push(letter);
            }
            true
        };
        let mut visited = offsets.start;
        let next = visit(batches, offsets, self.record_bytes_max, |view| {
            end = end.or_else(|| (!takes(view, self)).then_some(view.offset));
            visited = view.offset + 1;
        });
        if end.or(next).is_none() {
            self.stop_at(place, visited, "it can't be decoded");
        }
        (letters, end.or(next).unwrap_or(visited).min(offsets.end))
    }

    fn stop_at(&mut self, (topic, index): &Place, offset: Offset, why: &str) {
        let (group, next) = (position_group(&self.group), offset + 1);
        self.obstacles.push(format!(
            "The replay stops before the letter {topic}-{index}@{offset}, because {why}. \
             `ringlog group reset {group} --topic {topic}:{index} --to {next}` skips it."
        ));
    }

    /// Produces the records of some letters, in their order. If some are left, lowers `next` to the first of them.
    async fn produce<C: ReplayClient>(
        &mut self,
        client: &mut C,
        place: &Place,
        letters: Vec<Letter>,
        next: &mut Offset,
    ) -> Result<(), C::Error> {
        let (mut end, mut open) = (*next, None::<OpenBatch>);
        let mut letters = letters.into_iter();
        for Letter { position, source, offset, timestamp, mut copy } in letters.by_ref() {
            *next = if open.is_none() { position } else { *next };
            let mut obstacle = None;
            if copy.is_none()
                && let Stored::Batches(batches) = client.fetch(&source, offset, 1).await?
            {
                let visited =
                    visit(&batches, &(offset..offset.saturating_add(1)), self.record_bytes_max, |view| {
                        obstacle = view.cut.is_some().then_some("its record is too large");
                        copy = timestamp.is_none_or(|it| it == view.timestamp).then(|| Record::of(view));
                    });
                obstacle = obstacle.or(visited.is_none().then_some("its record can't be decoded"));
            }
            if let Some(why) = obstacle {
                self.stop_at(place, position, why);
                self.found.entry(source.0).and_modify(|count| *count -= 1);
                end = position;
                break;
            }
            let Some(record) = copy else {
                self.gone.push((source, offset));
                continue;
            };
            let target =
                self.target.as_ref().map(|(topic, count)| (topic.clone(), source.1.rem_euclid(*count)));
            let to = target.unwrap_or(source);
            if let Some(full) = open.take_if(|it| it.to != to || it.bytes + record.bytes() > BATCH_BYTES) {
                client.produce(&full.to, full.batch.build()).await?;
                *next = position;
            }
            let codec = if record.bytes() > BATCH_BYTES { Codec::Gzip } else { Codec::None };
            let (batch, bytes) = open
                .take()
                .map_or_else(|| (BatchBuilder::new(codec, self.now_ms), 0), |it| (it.batch, it.bytes));
            open = Some(OpenBatch {
                to,
                batch: record.add_to(batch, self.now_ms),
                bytes: bytes + record.bytes(),
            });
        }
        letters.for_each(|left| _ = self.found.entry(left.source.0).and_modify(|count| *count -= 1));
        if let Some(OpenBatch { to, batch, .. }) = open {
            client.produce(&to, batch.build()).await?;
        }
        *next = end;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dead_letter::tests::{format, letters};
    use std::task::{Context, Poll, Waker};

    /// A topic `t` with one batch, and a topic `letters`.
    #[derive(Default)]
    struct Client {
        source: Bytes,
        letters: Bytes,
        produced: Vec<(Place, Record)>,
        committed: Offset,
        /// So many records are accepted, if there is a limit.
        room: Option<usize>,
    }

    impl ReplayClient for Client {
        type Error = ();

        async fn fetch(&mut self, (topic, _): &Place, _: Offset, _: i32) -> Result<Stored, ()> {
            let batches = if topic == "t" { self.source.clone() } else { self.letters.clone() };
            Ok(if batches.is_empty() { Stored::AbsentUpto(Offset::MAX) } else { Stored::Batches(batches) })
        }

        async fn produce(&mut self, place: &Place, batch: Bytes) -> Result<(), ()> {
            if self.room == Some(self.produced.len()) {
                return Err(());
            }
            visit(&batch, &(0..Offset::MAX), 1 << 20, |view| {
                self.produced.push((place.clone(), Record::of(view)))
            })
            .map(drop)
            .ok_or(())
        }

        async fn commit(&mut self, _: &str, _: &Place, offset: Offset) -> Result<(), ()> {
            self.committed = offset;
            Ok(())
        }
    }

    fn source() -> Bytes {
        let batch = BatchBuilder::new(Codec::Lz4, 0).record_with_headers(
            0,
            Some(b"k"),
            Some(&vec![7; 300_000]),
            &[(b"trace", b"x"), (TOPIC.as_bytes(), b"other"), (KEY.as_bytes(), b"own")],
        );
        batch.record(0, None, Some(b"")).record(0, Some(b"k"), None).build()
    }

    fn run(client: &mut Client, change: impl FnOnce(&mut Replay)) -> Replay {
        let mut replay = Replay {
            group: "g".into(),
            topics: ["t".into()].into(),
            letters_max: 9,
            record_bytes_max: 1 << 20,
            ..Replay::default()
        };
        change(&mut replay);
        let (place, offsets) = (("letters".to_owned(), 0), client.committed..3);
        let outcome =
            std::pin::pin!(replay.run(client, &place, offsets)).poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(outcome, Poll::Ready(outcome) if outcome.is_ok() == client.room.is_none()));
        replay
    }

    #[test]
    fn records_come_back_unchanged_from_their_letters_or_from_their_topic() {
        let mut expected = Vec::new();
        visit(&source(), &(0..3), 1 << 20, |view| expected.push((("t".to_owned(), 3), Record::of(view))));
        for (copies, is_compacted) in [(true, false), (true, true), (false, false), (false, true)] {
            let (letters, _) = letters(format(copies, is_compacted, 1 << 20), &source(), 0..3);
            let mut client =
                Client { source: if copies { Bytes::new() } else { source() }, letters, ..Client::default() };
            assert_eq!(
                [2, 9, 9].map(|most| run(&mut client, |it| it.letters_max = most).letters()),
                [2, 1, 0]
            );
            assert_eq!(client.produced, expected, "{copies}, {is_compacted}");
        }
    }

    #[test]
    fn a_replay_writes_nothing_that_is_gone_or_is_not_the_groups_own() {
        let client = || Client {
            letters: letters(format(false, false, 1 << 20), &source(), 0..3).0,
            ..Client::default()
        };
        let changes: [fn(&mut Replay); 4] =
            [|_| (), |it| it.is_preview = true, |it| it.group.push('2'), |it| it.topics.clear()];
        let outcomes = changes.map(|change| {
            let mut client = client();
            let replay = run(&mut client, change);
            (replay.letters(), replay.gone.len(), client.produced.len(), client.committed)
        });
        assert_eq!(outcomes, [(3, 3, 0, 3), (3, 0, 0, 0), (0, 0, 0, 3), (0, 0, 0, 0)]);
    }

    #[test]
    fn a_replay_passes_no_letter_that_it_has_not_replayed() {
        let letters = letters(format(false, false, 1 << 20), &source(), 0..3).0;
        let mut client = Client { source: source(), letters, ..Client::default() };
        let replay = run(&mut client, |it| it.record_bytes_max = 1000);
        assert_eq!((replay.letters(), replay.obstacles.len(), client.committed), (0, 1, 0));
        client.room = Some(1);
        (0..2).for_each(|_| drop(run(&mut client, |_| ())));
        assert_eq!((client.produced.len(), client.committed), (1, 1), "a second attempt repeats nothing");
    }

    #[test]
    fn a_batch_that_cannot_be_decoded_stops_a_replay() {
        let letters = letters(format(false, false, 1 << 20), &source(), 0..3).0;
        let mut damaged = source().to_vec();
        damaged[61..].fill(0xff);
        for letters in [letters, damaged.clone().into()] {
            let mut client = Client { source: damaged.clone().into(), letters, ..Client::default() };
            let replay = run(&mut client, |_| ());
            assert_eq!((replay.gone.len(), replay.obstacles.len(), client.committed), (0, 1, 0));
        }
    }

    #[test]
    fn another_record_at_the_offset_of_a_letter_is_not_replayed() {
        let letters = letters(format(false, false, 1 << 20), &source(), 0..1).0;
        let source = BatchBuilder::new(Codec::None, 5).record(5, None, Some(b"new")).build();
        let mut client = Client { source, letters, ..Client::default() };
        assert_eq!((run(&mut client, |_| ()).gone.len(), client.produced.len()), (1, 0));
    }
}
