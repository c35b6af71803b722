//! The space of a simulated disk. It is unlimited unless a test limits it.

use super::Disk;
use super::state::{InFlight, InodeId, State, index};
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::IoError;
use std::ops::Range;
use std::path::Path;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// The total and the usable bytes that a disk without a limit reports.
const UNLIMITED: (u64, u64) = (1 << 40, 1 << 39);

impl Disk {
    /// Simulates another program taking all space except `free` bytes. `None` removes the limit.
    pub fn leave_free(&self, free: Option<u64>) {
        let mut state = self.0.state.borrow_mut();
        state.capacity = free.map(|free| state.used_bytes() + free);
    }

    /// Checks that the disk has space for the blocks of a range that the file hasn't allocated yet.
    pub(super) fn check_room(&self, path: &Path, inode: InodeId, range: Range<u64>) -> Result<(), IoError> {
        let state = self.0.state.borrow();
        let Some(file) = state.inodes.get(&inode).filter(|_| state.capacity.is_some()) else { return Ok(()) };
        let holes = file.holes.range(range.start / BLOCK..range.end / BLOCK).count() as u64;
        let needed = holes * BLOCK + range.end.saturating_sub(file.data.len() as u64);
        if needed <= state.space().1 { Ok(()) } else { Err(IoError::NoSpace(path.to_owned())) }
    }
}

impl State {
    /// Total and usable bytes.
    pub(super) fn space(&self) -> (u64, u64) {
        self.capacity.map_or(UNLIMITED, |total| (total, total.saturating_sub(self.used_bytes())))
    }

    fn used_bytes(&self) -> u64 {
        let files = self.names.files.values().filter_map(|inode| self.inodes.get(inode));
        files.map(|file| file.data.len() as u64 - file.holes.len() as u64 * BLOCK).sum()
    }

    /// Frees whole blocks of a file. Until a flush, a power failure may bring their content back.
    pub(super) fn deallocate(&mut self, inode: InodeId, range: Range<u64>) {
        let len = self.inodes.get(&inode).map_or(0, |file| file.data.len() as u64);
        let end = range.end.min(len / BLOCK * BLOCK);
        if range.start < end {
            let data = vec![0; index(end - range.start)];
            self.apply_write(InFlight { inode, position: range.start, data });
            self.inodes.entry(inode).or_default().holes.extend(range.start / BLOCK..end / BLOCK);
        }
    }
}
