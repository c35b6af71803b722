//! Snapshots of a disk, as a file system or a cloud takes them while a broker runs.

use super::Disk;
use super::state::{Inode, InodeId, Names};
use ringlog_base::SortedMap;
use std::path::Path;

/// The content of a disk at one moment, as reads would have returned it.
pub struct DiskSnapshot {
    names: Names,
    inodes: SortedMap<InodeId, Inode>,
}

impl Disk {
    #[must_use]
    pub fn snapshot(&self) -> DiskSnapshot {
        let state = self.0.state.borrow();
        DiskSnapshot { names: state.names.clone(), inodes: state.inodes.clone() }
    }

    /// Durably restores a directory from a snapshot. No process may be using the disk.
    pub fn restore(&self, snapshot: &DiskSnapshot, dir: &Path) {
        let mut state = self.0.state.borrow_mut();
        state.commit_names(u64::MAX);
        state.names.files.retain(|path, _| !path.starts_with(dir));
        state.names.dirs.retain(|path| !path.starts_with(dir));
        state.names.dirs.extend(snapshot.names.dirs.iter().filter(|path| path.starts_with(dir)).cloned());
        for (path, old) in snapshot.names.files.iter().filter(|(path, _)| path.starts_with(dir)) {
            let (file, inode) = (&snapshot.inodes[old], state.number());
            let len = file.data.len();
            let blocks = 0..len.div_ceil(ringlog_base::limits::BLOCK_BYTES) as u64;
            let blocks = blocks.map(|block| (block, (0, file.block(block)))).collect();
            state.inodes.insert(inode, Inode::flushed(blocks, len as u64));
            state.names.files.insert(path.clone(), inode);
        }
        state.durable_names = state.names.clone();
    }
}
