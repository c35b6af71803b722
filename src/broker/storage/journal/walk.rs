//! Finds the entries of a journal's file without its index, and steps over what is damaged or unreadable.

use super::Journal;
use super::gate::ReadGate;
use crate::files::open_if_present;
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_base::{SortedMap, TopicPartition};
use ringlog_io::{File, IoError};
use ringlog_log::journal::{FileId, FoundEntry, JournalName, JournaledLog};
use ringlog_log::layout::Location;
use ringlog_log::segment::{SegmentHeader, block_floor};
use std::rc::Rc;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// The size of a read that should get a directory and the next entry's header.
const HOP_BYTES: usize = 64 << 10;

/// A position in a file, and the bytes that were read from there on.
pub(crate) struct Walk {
    file: File,
    /// The journal's ID, if it is known.
    journal: Option<u64>,
    id: FileId,
    /// The position of the next block to examine.
    at: u64,
    size: u64,
    /// Bytes of the file from `start` on. Unreadable blocks are zeros here.
    window: Vec<u8>,
    start: u64,
    /// The positions of the unreadable blocks so far, and of the entries that have one.
    unreadable: Vec<u64>,
    gate: Rc<ReadGate>,
}

impl Walk {
    pub(super) async fn new(file: File, journal: Option<u64>, id: FileId) -> Result<Self, IoError> {
        let size = block_floor(file.size().await?);
        let (window, unreadable, gate) = Default::default();
        Ok(Walk { file, journal, id, at: 0, size, window, start: 0, unreadable, gate })
    }

    /// Makes the reads pass a shard's gate. They have no limit otherwise.
    pub(crate) fn set_gate(&mut self, gate: Rc<ReadGate>) {
        self.gate = gate;
    }

    pub(super) fn at(&self) -> u64 {
        self.at
    }

    pub(super) fn skip_to(&mut self, position: u32) {
        self.at = self.at.max(position.into());
    }

    pub(super) fn into_unreadable(self) -> Vec<u64> {
        self.unreadable
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// The next entry that begins below the position `limit`. With `reads_data` its fragments are verified.
    pub(crate) async fn next(&mut self, limit: u64, reads_data: bool) -> Option<FoundEntry> {
        let mut step = if reads_data { READ_BYTES_MAX } else { HOP_BYTES };
        while self.at < self.size.min(limit) {
            let (at, block) = (self.at, self.bytes(self.at, BLOCK_BYTES, step).await.to_vec());
            let claimed = FoundEntry::peek(&block).filter(|(header, ..)| {
                (header.address.file, u64::from(header.address.position)) == (self.id, at)
                    && self.journal.is_none_or(|journal| journal == header.journal)
            });
            let entry = match claimed {
                Some((_, _, size)) if reads_data => FoundEntry::decode(self.bytes(at, size, step).await),
                Some((_, directory, size)) => FoundEntry::decode_directory(
                    &block,
                    self.bytes(at + directory as u64, size - directory, step).await,
                ),
                None => None,
            };
            if claimed.is_some_and(|(.., size)| {
                self.unreadable.iter().any(|it| (at..at + size as u64).contains(it))
            }) {
                self.unreadable.push(at);
            }
            self.at += entry.as_ref().map_or(BLOCK, |entry| entry.size as u64);
            if entry.is_some() {
                return entry;
            }
            step = READ_BYTES_MAX;
        }
        None
    }

    /// The bytes of a fragment of the last entry; none unless its data was read.
    pub(crate) fn bytes_of(&self, location: Location) -> &[u8] {
        let from = u64::from(location.address.position).checked_sub(self.start).map(index);
        from.and_then(|from| self.window.get(from..from + location.len as usize)).unwrap_or_default()
    }

    /// The `len` bytes at a position, or fewer at the end of the file. Reads have `step` bytes.
    async fn bytes(&mut self, from: u64, len: usize, step: usize) -> &[u8] {
        let to = self.size.min(from + len as u64);
        if from >= to {
            return &[];
        }
        if !(self.start..=self.window_end()).contains(&from) {
            (self.start, self.window) = (block_floor(from), Vec::new());
        }
        while self.window_end() < to {
            self.window.drain(..index(block_floor(from) - self.start));
            self.start = block_floor(from);
            self.read_more(step).await;
        }
        &self.window[index(from - self.start)..index(to - self.start)]
    }

    fn window_end(&self) -> u64 {
        self.start + self.window.len() as u64
    }

    async fn read_more(&mut self, step: usize) {
        let from = self.window_end();
        let step = block_floor(step.min(self.gate.bytes_max()) as u64).max(BLOCK);
        let to = self.size.min(from + step);
        let _admitted = self.gate.admit(index(to - from)).await;
        if self.append(from, to - from).await {
            return;
        }
        // One bad sector fails the whole read.
        for block in (from..to).step_by(BLOCK_BYTES) {
            if !self.append(block, BLOCK).await {
                self.window.resize(self.window.len() + BLOCK_BYTES, 0);
                self.unreadable.push(block);
            }
        }
    }

    /// Appends a range of the file to the window. Returns false if it can't be read.
    async fn append(&mut self, position: u64, len: u64) -> bool {
        let read = self.file.read(position, index(len)).await.ok().filter(|read| read.len() as u64 == len);
        read.map(|read| self.window.extend_from_slice(&read)).is_some()
    }
}

fn index(position: u64) -> usize {
    usize::try_from(position).expect("the window is small")
}

impl Journal {
    /// Begins a walk through a file, and returns it with the limit for `Walk::next`. `None` if the file is missing.
    pub(crate) async fn walk(&self, id: FileId) -> Result<Option<(Walk, u64)>, IoError> {
        let Some(file) = open_if_present(&self.files, &self.path(JournalName::Data(id))).await? else {
            return Ok(None);
        };
        let manifest = self.inherited().manifest();
        let walk = Walk::new(file, Some(manifest.journal), id).await?;
        // Entries after the end of a chain were never acknowledged.
        let mut ends =
            self.streams.durable().into_iter().chain(manifest.chains.iter().map(|head| head.durable));
        Ok(Some((walk, ends.find(|end| end.file == id).map_or(u64::MAX, |end| end.position.into()))))
    }

    /// Searches the directories of all entries in some files for fragments of a partition, as far as `is_wanted` takes their
    /// segment and position. That takes a read for each entry, so it is only for a segment that has lost its index.
    ///
    /// # Errors
    /// There are no file descriptors left.
    pub(crate) async fn search(
        &self,
        ids: Vec<FileId>,
        key: TopicPartition,
        is_wanted: impl Fn(&SegmentHeader, u64) -> bool,
    ) -> Result<JournaledLog, IoError> {
        let mut logs = SortedMap::new();
        for id in ids {
            let Some((mut walk, limit)) = self.walk(id).await? else { continue };
            while let Some(entry) = walk.next(limit, false).await {
                JournaledLog::add_entry(&mut logs, &entry, |it, position| {
                    it.partition == key && is_wanted(it, position)
                });
            }
        }
        Ok(logs.remove(&key).unwrap_or_default())
    }
}
