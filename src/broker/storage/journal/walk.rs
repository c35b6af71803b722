//! Reads a journal's file from its start, and steps over what is damaged or unreadable.

use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_io::File;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// A position in a file, and the bytes that were read from there on.
pub(super) struct Walk<T: File> {
    file: T,
    /// The position of the next block.
    pub(super) at: u64,
    size: u64,
    /// Bytes of the file from `start` on. Unreadable blocks are zeros here.
    window: Vec<u8>,
    start: u64,
    /// The positions of the unreadable blocks so far.
    pub(super) unreadable: Vec<u64>,
}

impl<T: File> Walk<T> {
    /// `size` must be a multiple of the block size.
    pub(super) fn new(file: &T, size: u64) -> Self {
        Walk { file: file.clone(), at: 0, size, window: Vec::new(), start: 0, unreadable: Vec::new() }
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.at >= self.size
    }

    /// The next `len` bytes, or fewer at the end of the file.
    pub(super) async fn bytes(&mut self, len: usize) -> &[u8] {
        let wanted = self.size.min(self.at + len as u64);
        while self.window_end() < wanted {
            self.window.drain(..index(self.at - self.start).min(self.window.len()));
            self.start = self.at;
            self.read_more().await;
        }
        &self.window[index(self.at - self.start)..index(wanted - self.start)]
    }

    fn window_end(&self) -> u64 {
        self.start + self.window.len() as u64
    }

    async fn read_more(&mut self) {
        let from = self.window_end();
        let to = self.size.min(from + READ_BYTES_MAX as u64);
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
