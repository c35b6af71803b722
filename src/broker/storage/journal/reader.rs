//! Reads the entries of a journal one at a time, and steps over what is damaged or unreadable.

use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_io::File;
use ringlog_log::journal::Entry;
use std::collections::BTreeSet;
use std::ops::Range;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// What the reader has found at a block of the journal.
pub(super) enum Found {
    Entry(Entry),
    /// The block is unreadable, or it starts an entry that is partly unreadable or missing.
    Hidden(Range<u64>),
    /// The block has only zeros.
    Zeros,
    /// The rest of an overwritten entry, or an incomplete or damaged entry.
    Other,
}

/// Reads a range of a journal's file.
pub(super) struct JournalReader<T: File> {
    file: T,
    /// The position of the next block, and the end of the range.
    at: u64,
    end: u64,
    /// Bytes of the file from `start` on. Unreadable blocks are zeros here.
    window: Vec<u8>,
    start: u64,
    /// The positions of the unreadable blocks in the window.
    unreadable: BTreeSet<u64>,
}

impl<T: File> JournalReader<T> {
    /// Creates a reader for a range, which must consist of whole blocks.
    pub(super) fn new(file: &T, Range { start, end }: Range<u64>) -> Self {
        let (window, unreadable) = Default::default();
        JournalReader { file: file.clone(), at: start, end, window, start, unreadable }
    }

    /// Reads the next block or entry. `None` at the end of the range.
    pub(super) async fn next(&mut self) -> Option<Found> {
        let at = self.at;
        if at >= self.end {
            return None;
        }
        let head = self.bytes(BLOCK_BYTES).await;
        let (claimed, is_zeros) = (Entry::claimed_size(head), head == [0; BLOCK_BYTES]);
        let entry = match claimed {
            Some(size) => Entry::decode(self.bytes(size).await, at),
            None => None,
        };
        self.at += entry.as_ref().map_or(BLOCK, |entry| entry.size);
        let end = at + claimed.map_or(BLOCK, |size| size as u64);
        Some(match entry {
            Some(entry) => Found::Entry(entry),
            None if end > self.end || self.unreadable.range(at..end).next().is_some() => {
                Found::Hidden(at..self.at)
            }
            None if is_zeros => Found::Zeros,
            None => Found::Other,
        })
    }

    /// The next `len` bytes, or fewer at the end of the range.
    async fn bytes(&mut self, len: usize) -> &[u8] {
        let wanted = self.end.min(self.at + len as u64);
        while self.window_end() < wanted {
            self.window.drain(..index(self.at - self.start));
            (self.start, self.unreadable) = (self.at, self.unreadable.split_off(&self.at));
            self.read_more().await;
        }
        &self.window[index(self.at - self.start)..index(wanted - self.start)]
    }

    fn window_end(&self) -> u64 {
        self.start + self.window.len() as u64
    }

    async fn read_more(&mut self) {
        let from = self.window_end();
        let to = self.end.min(from + READ_BYTES_MAX as u64);
        if self.append(from..to).await {
            return;
        }
        // One bad sector fails the whole read.
        for block in (from..to).step_by(BLOCK_BYTES) {
            if !self.append(block..block + BLOCK).await {
                self.window.resize(self.window.len() + BLOCK_BYTES, 0);
                self.unreadable.insert(block);
            }
        }
    }

    /// Appends a range of the file to the window. Returns false if it can't be read.
    async fn append(&mut self, range: Range<u64>) -> bool {
        let len = index(range.end - range.start);
        let read = self.file.read(range.start, len).await.ok().filter(|read| read.len() == len);
        read.map(|read| self.window.extend_from_slice(&read)).is_some()
    }
}

fn index(position: u64) -> usize {
    usize::try_from(position).expect("the window is small")
}
