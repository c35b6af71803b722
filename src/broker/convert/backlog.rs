//! Finds the batches that are only in the journals of 0.2.0, and copies them to their segment files.
//!
//! The journals are read twice. The first pass verifies every entry, so that a damaged entry never overwrites a sound
//! copy in a segment file. Only the ends of each segment's bytes are kept, so memory doesn't grow with the backlog.

use crate::checkpoint::read_old;
use crate::old::{ENTRY_HEADER_BYTES, EntryHeader, Head, Marks, OldName, Piece};
use crate::{NOT_CLEAN, at, create_marker, sync};
use ringlog_base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_base::{Offset, TopicPartition};
use ringlog_log::segment::{SegmentHeader, SegmentName, block_ceil};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The pieces of this many bytes of the journal are written together, so that a file isn't opened for each piece.
const ROUND_BYTES: u64 = 32 << 20;

/// The journal of one shard.
#[derive(Debug)]
struct Journal {
    path: PathBuf,
    head: Head,
    /// The files with entries, by their numbers.
    files: BTreeMap<u64, PathBuf>,
}

impl Journal {
    /// Calls `each` with the pieces of the needed entries, in the order of their addresses.
    fn read(&self, mut each: impl FnMut(Piece) -> io::Result<()>) -> io::Result<()> {
        let Range { start: mut next, end } = self.head.needed;
        for (&number, path) in &self.files {
            let file = File::open(path).map_err(at(path))?;
            let (mut position, size) = (0, file.metadata().map_err(at(path))?.len());
            while position < size && next < end {
                // What isn't an entry is skipped: a file that was used again has old content after its last entry.
                let Some((addresses, pieces)) = self.entry_at(&file, number, position) else {
                    position += BLOCK_BYTES as u64;
                    continue;
                };
                position += addresses.end - addresses.start;
                if addresses.contains(&next) {
                    pieces.into_iter().try_for_each(&mut each)?;
                    next = addresses.end;
                }
            }
        }
        match next < end {
            true => Err(io::Error::other(format!("{} has damaged or missing entries", self.path.display()))),
            false => Ok(()),
        }
    }

    /// The addresses and the pieces of a sound entry.
    fn entry_at(&self, file: &File, number: u64, position: u64) -> Option<(Range<u64>, Vec<Piece>)> {
        let mut first = [0; ENTRY_HEADER_BYTES];
        file.read_exact_at(&mut first, position).ok()?;
        let header = EntryHeader::decode(&first)
            .ok()
            .filter(|it| (it.journal, it.file) == (self.head.journal, number))?;
        let mut entry = vec![0; header.size()];
        file.read_exact_at(&mut entry, position).ok()?;
        Some((header.address..header.address + header.size() as u64, header.pieces(entry.into()).ok()?))
    }
}

fn find_journals(dir: &Path, names: &[String], cure: &str) -> Result<Vec<Journal>, String> {
    let too_old =
        |name| format!("{name} is from a build before 0.2.0; start and stop Ringlog 0.2.0, and try again");
    let (mut journals, names) = (BTreeMap::new(), names.iter().map(|name| (name, OldName::parse(name))));
    if let Some((name, _)) = names.clone().find(|(_, it)| *it == Some(OldName::Progress)) {
        return Err(too_old(name));
    }
    // The name of a head is the beginning of the other names, so it comes first.
    for (name, parsed) in names {
        let path = dir.join(name);
        match parsed {
            Some(OldName::Head(_)) if path.metadata().is_ok_and(|it| it.len() > BLOCK_BYTES as u64) => {
                return Err(too_old(name));
            }
            Some(OldName::Head(shard)) => {
                let bytes = std::fs::read(&path).map_err(|error| at(&path)(error).to_string())?;
                let head = Head::decode(bytes.into()).map_err(|_| format!("{name} is damaged; {cure}"))?;
                if !head.is_closed {
                    return Err(NOT_CLEAN.to_owned());
                }
                journals.insert(shard, Journal { path, head, files: BTreeMap::new() });
            }
            Some(OldName::Data { shard, journal, number }) => {
                let own = journals.get_mut(&shard).filter(|it| it.head.journal == journal);
                own.ok_or_else(|| format!("no journal has the file {name}; {cure}"))?
                    .files
                    .insert(number, path);
            }
            _ => {}
        }
    }
    Ok(journals.into_values().collect())
}

/// The bytes that a journal has of one segment.
#[derive(Debug)]
struct Unsorted {
    header: SegmentHeader,
    positions: Range<u64>,
    /// The address of the first byte. What the journal has of the segment before it was replaced.
    address: u64,
}

/// What the journals have of one log.
#[derive(Debug)]
struct Log {
    dir: PathBuf,
    marks: Marks,
    /// The durable offsets according to the checkpoint and to the journal.
    checkpointed: Offset,
    durable: Offset,
    /// Oldest first.
    segments: Vec<Unsorted>,
}

impl Log {
    /// Adds a piece. It replaces whatever the log had from its place on: 0.2.0 has cut off an incomplete batch there.
    fn push(&mut self, piece: &Piece) {
        let (header, place) = (piece.segment, (piece.segment.base_offset, piece.position));
        while self.segments.pop_if(|last| (last.header.base_offset, last.positions.start) >= place).is_some()
        {
        }
        match self.segments.last_mut().filter(|last| last.header.base_offset == header.base_offset) {
            Some(last) => last.positions.end = piece.end(),
            None => self.segments.push(Unsorted {
                header,
                positions: piece.position..piece.end(),
                address: piece.address,
            }),
        }
    }

    /// The part of a piece that belongs in a segment file.
    fn needed_part(&self, journal: u64, piece: Piece) -> Option<Piece> {
        let (piece, _) = self.marks.valid_part(journal, piece)?;
        let index = self
            .segments
            .binary_search_by_key(&piece.segment.base_offset, |it| it.header.base_offset)
            .ok()?;
        let segment = Some(&self.segments[index]).filter(|it| it.address <= piece.address)?;
        piece.within(segment.positions.clone())
    }

    fn path_of(&self, base_offset: Offset) -> PathBuf {
        self.dir.join(SegmentName::plain(base_offset).file_name())
    }

    /// Gives the files their headers and their ends, and flushes them.
    fn finish(&self) -> io::Result<()> {
        for Unsorted { header, positions, .. } in &self.segments {
            write_to(&self.path_of(header.base_offset), |file| {
                file.write_all_at(&header.encode(), 0)?;
                // The broker expects zeros up to the end of the last block, and no truncated batches after it.
                file.set_len(positions.end)?;
                file.set_len(block_ceil(positions.end))?;
                file.sync_all()
            })?;
        }
        // A log that 0.2.0 didn't open in its last run is ahead of its checkpoint. Without the marker, damage in that
        // part would look like an interrupted write.
        match self.durable > self.checkpointed {
            true => create_marker(&self.dir, &format!("{}.durable", self.durable)),
            false => sync(&self.dir),
        }
    }
}

fn write_to(path: &Path, write: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(path);
    file.and_then(|file| write(&file)).map_err(at(path))
}

/// The bytes that are only in the journals.
#[derive(Debug)]
pub(crate) struct Backlog {
    journals: Vec<Journal>,
    /// The logs that have a directory. The journals may also have batches of deleted logs.
    logs: BTreeMap<TopicPartition, Log>,
}

impl Backlog {
    /// `names` are the sorted names in the log directory. `cure` ends the message about a damaged journal.
    pub(crate) fn find(dir: &Path, names: &[String], cure: &str) -> Result<Self, String> {
        let (journals, mut logs) = (find_journals(dir, names, cure)?, BTreeMap::new());
        for (key, dir) in names.iter().filter_map(|name| Some((name.parse().ok()?, dir.join(name)))) {
            let (checkpoint, marks) = read_old(&dir).map_err(|error| error.to_string())?.unwrap_or_default();
            logs.insert(
                key,
                Log { dir, marks, checkpointed: checkpoint.durable, durable: 0, segments: Vec::new() },
            );
        }
        for journal in &journals {
            let read = journal.read(|piece| {
                if let Some(log) = logs.get_mut(&piece.segment.partition)
                    && let Some((piece, has_end)) = log.marks.valid_part(journal.head.journal, piece)
                {
                    log.durable = if has_end && piece.next >= 0 { piece.next } else { log.durable };
                    log.push(&piece);
                }
                Ok(())
            });
            read.map_err(|error| format!("{error}; {cure}"))?;
        }
        logs.retain(|_, log| !log.segments.is_empty());
        Ok(Backlog { journals, logs })
    }

    fn segments(&self) -> impl Iterator<Item = (&Log, &Unsorted)> {
        self.logs.values().flat_map(|log| log.segments.iter().map(move |segment| (log, segment)))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.segments().map(|(_, it)| it.positions.end - it.positions.start).sum()
    }

    /// The bytes by which the segment files grow.
    pub(crate) fn space_needed(&self) -> u64 {
        let growth = |(log, it): (&Log, &Unsorted)| {
            let size = log.path_of(it.header.base_offset).metadata().map_or(0, |metadata| metadata.len());
            block_ceil(it.positions.end).saturating_sub(size)
        };
        self.segments().map(growth).sum()
    }

    /// Whether a journal has a log from its very first byte on, so that the log may never have had a checkpoint.
    pub(crate) fn begins(&self, key: TopicPartition) -> bool {
        let first = self.logs.get(&key).and_then(|log| log.segments.first());
        first
            .is_some_and(|it| (it.header.base_offset, it.positions.start) == (0, SEGMENT_HEADER_BYTES as u64))
    }

    /// Writes all bytes to their segment files, durably.
    pub(crate) fn copy(&self) -> io::Result<()> {
        for journal in &self.journals {
            let (mut round, mut round_start) = (BTreeMap::<_, Vec<Piece>>::new(), journal.head.needed.start);
            journal.read(|piece| {
                if piece.address > round_start + ROUND_BYTES {
                    self.write(std::mem::take(&mut round))?;
                    round_start = piece.address;
                }
                let place = (piece.segment.partition, piece.segment.base_offset);
                let log = self.logs.get(&place.0);
                if let Some(piece) = log.and_then(|log| log.needed_part(journal.head.journal, piece)) {
                    round.entry(place).or_default().push(piece);
                }
                Ok(())
            })?;
            self.write(round)?;
        }
        self.logs.values().try_for_each(Log::finish)
    }

    fn write(&self, round: BTreeMap<(TopicPartition, Offset), Vec<Piece>>) -> io::Result<()> {
        round.into_iter().try_for_each(|((key, base_offset), pieces)| {
            write_to(&self.logs[&key].path_of(base_offset), |file| {
                pieces.iter().try_for_each(|piece| file.write_all_at(&piece.bytes, piece.position))
            })
        })
    }
}
