//! Replays dead letters: writes their records to their topics again, where the group gets them as new records. The commands
//! and the console both use this, each with its own client.
//!
//! A letter that has no copy of its record names where the record is, and it is read from there. The consumer group
//! `position_group` notes which letters are replayed, so a replay that is interrupted repeats at most one round. A client
//! that writes holds that group's `ringlog_admin::lock::GroupLock` from before it reads the position.

mod choice;
#[cfg(test)]
mod tests;

pub use choice::{Choice, Passed, cut_metadata};

use crate::dead_letter::{GROUP, KEY, NULL_VALUE, OFFSET, PARTITION, TIMESTAMP, TOPIC};
use bytes::Bytes;
use ringlog_base::escape::shell_word;
use ringlog_base::shared_names::REPLAY_SUFFIX;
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

/// A listed key is cut after this many bytes.
const KEY_BYTES_MAX: usize = 256;

/// A topic and a partition.
pub type Place = (String, i32);

/// The consumer group whose offsets say which of a share group's letters were replayed.
#[must_use]
pub fn position_group(group: &str) -> String {
    format!("{group}{REPLAY_SUFFIX}")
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

    /// Commits an offset of the letters' topic and its metadata for the `position_group`.
    fn commit(&mut self, place: &Place, passed: &Passed) -> impl Future<Output = Result<(), Self::Error>>;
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

fn key_text(key: &[u8]) -> String {
    let shown = &key[..key.len().min(KEY_BYTES_MAX)];
    let text = shown.utf8_chunks().map(|it| it.valid().to_owned() + &it.invalid().escape_ascii().to_string());
    text.collect::<String>() + if shown.len() < key.len() { "..." } else { "" }
}

/// Reads the keys of some records of a partition, as text. A record without a key has `None`. The result lacks the records
/// that are gone or can't be decoded.
///
/// # Errors
/// A fetch has failed.
pub async fn read_keys<C: ReplayClient>(
    client: &mut C,
    place: &Place,
    offsets: &SortedSet<Offset>,
) -> Result<SortedMap<Offset, Option<String>>, C::Error> {
    let (mut keys, mut next) = (SortedMap::new(), 0);
    while let Some(&from) = offsets.range(next..Offset::MAX).next() {
        next = match client.fetch(place, from, BATCH_BYTES as i32).await? {
            Stored::AbsentUpto(upto) => upto.max(from + 1),
            Stored::Batches(batches) => visit(&batches, &(from..Offset::MAX), 2 * KEY_BYTES_MAX, |view| {
                keys.extend(offsets.contains(&view.offset).then(|| (view.offset, view.key.map(key_text))));
            })
            .unwrap_or(from + 1),
        };
    }
    Ok(keys)
}

/// A letter that no replay has passed.
#[derive(Clone, Debug)]
pub struct ListedLetter {
    pub letter: (Place, Offset),
    pub record: (Place, Offset),
    pub has_copy: bool,
    /// The key of the copy, as text.
    pub key: Option<String>,
}

/// What a replay does with the letters that it finds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Write,
    Count,
    List,
}

/// How far a replay has come in one partition of letters.
struct Cursor {
    /// The offsets that will count as done after this round is written.
    planned: Passed,
    /// The offset after the last letter that wasn't chosen.
    chosen_from: Offset,
    /// For each letter of the present round: the offsets that are passed with it, of which it has the last.
    spans: Vec<Range<Offset>>,
}

/// The records of neighbouring letters that go to one partition.
struct OpenBatch {
    to: Place,
    batch: BatchBuilder,
    bytes: usize,
}

/// One replay of a share group's letters.
#[derive(Clone, Debug, Default)]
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
    /// The topics that must get no records, each with the reason.
    pub hazards: SortedMap<String, String>,
    /// Only the letters of these records are replayed, unless the list is empty. The flag is set when a letter is found.
    pub chosen: Vec<(Choice, bool)>,
    pub mode: Mode,
    pub listed: Vec<ListedLetter>,
    pub now_ms: i64,
    /// The number of letters that were found, by the topics of their records.
    pub found: SortedMap<String, u64>,
    /// The records that are neither in their letters nor in their topics any more.
    pub gone: Vec<(Place, Offset)>,
    /// For each partition of letters that wasn't replayed to its end: the letter in the way, and how to pass it.
    pub obstacles: Vec<String>,
    /// For each partition that has deleted letters since the last replay: which.
    pub expired: Vec<String>,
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

    /// The topics that may get records.
    #[must_use]
    pub fn destinations(&self) -> Vec<String> {
        self.target
            .as_ref()
            .map_or_else(|| self.topics.iter().cloned().collect(), |(topic, _)| vec![topic.clone()])
    }

    /// Replays the letters of a partition that lie below `end` and aren't passed. Returns the offset up to which it has come.
    ///
    /// # Errors
    /// A request has failed. The next replay begins with the letter at fault.
    pub async fn run<C: ReplayClient>(
        &mut self,
        client: &mut C,
        place: &Place,
        mut passed: Passed,
        end: Offset,
    ) -> Result<Offset, C::Error> {
        let obstacles = self.obstacles.len();
        let mut offsets = passed.offset()..end;
        let expired = passed.expired(place);
        self.expired.extend(expired.clone());
        if self.mode == Mode::Write && (!offsets.is_empty() || expired.is_some()) {
            // A user who may not commit must find out before any record is written.
            client.commit(place, &passed).await?;
        }
        let mut cursor = Cursor { planned: passed.clone(), chosen_from: 0, spans: Vec::new() };
        while !offsets.is_empty() && self.letters() < self.letters_max && self.obstacles.len() == obstacles {
            let (letters, mut next) = match client.fetch(place, offsets.start, FETCH_BYTES).await? {
                Stored::Batches(batches) => self.read_letters(&batches, place, &offsets, &mut cursor),
                Stored::AbsentUpto(next) => (Vec::new(), next.min(offsets.end)),
            };
            if self.mode == Mode::Write {
                let outcome = self.produce(client, place, letters, &mut next).await;
                cursor.spans.drain(..).filter(|it| it.end <= next).for_each(|it| passed.add(it));
                if cursor.chosen_from == 0 {
                    passed.add(0..next);
                }
                client.commit(place, &passed).await?;
                outcome?;
            }
            offsets.start = next;
        }
        Ok(offsets.start)
    }

    /// The letters that the next round writes, and the offset after them.
    fn read_letters(
        &mut self,
        batches: &[u8],
        place: &Place,
        offsets: &Range<Offset>,
        cursor: &mut Cursor,
    ) -> (Vec<Letter>, Offset) {
        let (mut letters, mut bytes, mut end) = (Vec::new(), 0, None);
        let mut takes = |view: &RecordView<'_>, replay: &mut Self| {
            if bytes >= ROUND_BYTES || replay.letters() >= replay.letters_max {
                return false;
            }
            let letter = match replay.choose(view, cursor) {
                Ok(Some(letter)) => letter,
                Ok(None) => return true,
                Err(why) => {
                    replay.stop_at(place, view.offset, &why);
                    return false;
                }
            };
            let topic = &letter.source.0;
            *replay.found.entry(topic.clone()).or_default() += 1;
            match replay.mode {
                Mode::Count => {}
                Mode::List => replay.listed.push(ListedLetter {
                    letter: (place.clone(), letter.position),
                    record: (letter.source, letter.offset),
                    has_copy: letter.copy.is_some(),
                    key: letter.copy.and_then(|it| it.key).as_deref().map(key_text),
                }),
                Mode::Write => {
                    bytes +=
                        size_of::<Letter>() + topic.len() + letter.copy.as_ref().map_or(0, Record::bytes);
                    cursor.spans.push(cursor.chosen_from..view.offset + 1);
                    letters.push(letter);
                }
            }
            true
        };
        let mut visited = offsets.start;
        let next = visit(batches, offsets, self.record_bytes_max, |view| {
            end = end.or_else(|| (!takes(view, self)).then_some(view.offset));
            visited = view.offset + 1;
        });
        if end.or(next).is_none() && cursor.planned.contains(visited) {
            visited += 1;
        } else if end.or(next).is_none() {
            self.stop_at(place, visited, "it can't be decoded");
        }
        (letters, end.or(next).unwrap_or(visited).min(offsets.end))
    }

    /// Returns the letter in a record if this replay is for it, or the reason why the replay has to stop.
    fn choose(&mut self, view: &RecordView<'_>, cursor: &mut Cursor) -> Result<Option<Letter>, String> {
        if cursor.planned.contains(view.offset) {
            return Ok(None);
        } else if view.cut.is_some() {
            return Err("it is too large".to_owned());
        }
        let Some(letter) = Letter::read(view, &self.group) else { return Ok(None) };
        let mut is_chosen = self.chosen.is_empty();
        for (_, is_found) in
            self.chosen.iter_mut().filter(|(it, _)| it.contains(&letter.source, letter.offset))
        {
            (*is_found, is_chosen) = (true, true);
        }
        let topic = &letter.source.0;
        if !is_chosen {
            cursor.chosen_from = view.offset + 1;
            Ok(None)
        } else if self.mode == Mode::List {
            Ok(Some(letter))
        } else if !self.topics.contains(topic) {
            Err(format!("the group has no offsets for its topic {topic}, or you may not see them"))
        } else if let Some(why) = self.hazards.get(self.target.as_ref().map_or(topic, |(target, _)| target)) {
            Err(why.clone())
        } else if cursor.planned.try_add(cursor.chosen_from..view.offset + 1) {
            Ok(Some(letter))
        } else {
            Err("too many letters were replayed out of their order. Replay or skip the older letters first"
                .to_owned())
        }
    }

    fn stop_at(&mut self, (topic, index): &Place, offset: Offset, why: &str) {
        let (group, letter) = (shell_word(&self.group), format!("{topic}:{index}@{offset}"));
        self.obstacles.push(format!(
            "The replay stops before the letter {letter}, because {why}. \
             `ringlog group skip-letters {group} {letter}` skips it."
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
