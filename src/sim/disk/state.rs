//! The current and the durable content of a disk.
//!
//! A completed write is volatile until a flush completes that began after it. A directory operation is
//! volatile until a `sync_dir` of its directory completes. A file system with a journal would make all earlier
//! operations durable too, but the broker must not rely on that.

use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{SortedMap, SortedSet};
use std::path::{Path, PathBuf};

/// An inode number. It stays valid after the file is renamed or unlinked.
pub(super) type InodeId = u64;

pub(super) type Block = Vec<u8>;

/// The content of a file.
#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    /// The current content, which reads return.
    pub(super) data: Vec<u8>,
    /// Blocks that were written since their last flush, each with the number of its last write.
    pub(super) dirty: SortedMap<u64, u64>,
    /// Flushed blocks, each with the number of the write that it came from.
    pub(super) durable: SortedMap<u64, (u64, Block)>,
    /// The flushed length, and the number of the flush that covered it.
    pub(super) durable_len: u64,
    len_covered: u64,
    /// Blocks that take no space.
    pub(super) holes: SortedSet<u64>,
}

/// A change of the directory tree.
#[derive(Clone, Debug)]
pub(super) enum NameChange {
    /// Creates a file.
    File(PathBuf, InodeId),
    /// Creates a directory and its parents.
    Dir(PathBuf),
    /// Removes a file.
    Remove(PathBuf),
    /// Removes a directory and everything in it.
    RemoveDir(PathBuf),
    /// Renames a file within its directory.
    Rename(PathBuf, PathBuf),
    RenameDir(PathBuf, PathBuf),
}

impl NameChange {
    pub(super) fn paths(&self) -> [&Path; 2] {
        use NameChange::{Dir, File, Remove, RemoveDir, Rename, RenameDir};
        match self {
            File(path, _) | Dir(path) | Remove(path) | RemoveDir(path) => [path, path],
            Rename(from, to) | RenameDir(from, to) => [from, to],
        }
    }

    pub(super) fn is_of_file(&self) -> bool {
        matches!(self, NameChange::File(..) | NameChange::Remove(_) | NameChange::Rename(..))
    }
}

/// The directory tree.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    pub(super) files: SortedMap<PathBuf, InodeId>,
    pub(super) dirs: SortedSet<PathBuf>,
}

impl Names {
    pub(super) fn apply(&mut self, change: &NameChange) {
        match change {
            NameChange::File(path, inode) => {
                self.files.insert(path.clone(), *inode);
            }
            NameChange::Dir(path) => {
                self.dirs.extend(path.ancestors().map(Path::to_owned));
            }
            NameChange::Remove(path) => {
                self.files.remove(path);
            }
            NameChange::RemoveDir(path) => {
                self.files.retain(|file, _| !file.starts_with(path));
                self.dirs.retain(|dir| !dir.starts_with(path));
            }
            NameChange::Rename(from, to) => {
                let inode = self.files.remove(from);
                self.files.extend(inode.map(|inode| (to.clone(), inode)));
            }
            NameChange::RenameDir(from, to) => {
                let moved = |path: &PathBuf| {
                    let rest = path.strip_prefix(from).ok()?;
                    // `join` with an empty path would append a slash to the directory's name.
                    Some(if rest.as_os_str().is_empty() { to.clone() } else { to.join(rest) })
                };
                let files = std::mem::take(&mut self.files).into_iter();
                self.files = files.map(|(path, inode)| (moved(&path).unwrap_or(path), inode)).collect();
                let dirs = std::mem::take(&mut self.dirs).into_iter();
                self.dirs = dirs.map(|path| moved(&path).unwrap_or(path)).collect();
            }
        }
    }
}

/// The state of a file when a flush began, which becomes durable when the flush completes.
pub(super) struct FlushSnapshot {
    pub(super) blocks: Vec<(InodeId, u64, u64, Block)>,
    pub(super) length: Option<(InodeId, u64)>,
    number: u64,
}

/// A write that the device has received but not confirmed.
#[derive(Clone, Debug)]
pub(super) struct InFlight {
    pub(super) inode: InodeId,
    pub(super) position: u64,
    pub(super) data: Block,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) inodes: SortedMap<InodeId, Inode>,
    pub(super) names: Names,
    pub(super) durable_names: Names,
    /// Directory operations that no `sync_dir` has made durable, oldest first, with their sequence numbers.
    pub(super) changes: Vec<(u64, NameChange)>,
    /// The paths that have changed since their own directory was flushed, each with the number of its last change.
    pub(super) unflushed_names: SortedMap<PathBuf, u64>,
    pub(super) in_flight: SortedMap<u64, InFlight>,
    /// Blocks of files that can't be read.
    pub(super) unreadable: SortedSet<(InodeId, u64)>,
    /// The capacity of the disk in bytes, if it is limited.
    pub(super) capacity: Option<u64>,
    next: u64,
}

impl State {
    pub(super) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(super) fn change(&mut self, change: NameChange) {
        self.names.apply(&change);
        let number = self.number();
        self.unflushed_names.extend(change.paths().map(|path| (path.to_owned(), number)));
        self.changes.push((number, change));
    }

    /// Makes all directory operations up to this sequence number durable.
    pub(super) fn commit_names(&mut self, upto: u64) {
        let later = self.changes.partition_point(|(number, _)| *number <= upto);
        for (_, change) in self.changes.drain(..later) {
            self.durable_names.apply(&change);
        }
    }

    /// Makes the operations in one directory durable, up to this sequence number. Changes are kept by their paths, so an
    /// operation on a directory that is part of such a path takes all earlier operations with it.
    pub(super) fn commit_dir(&mut self, dir: &Path, upto: u64) {
        self.unflushed_names.retain(|path, number| *number > upto || path.parent() != Some(dir));
        let is_inside = |change: &NameChange| change.paths()[0].parent() == Some(dir);
        let is_above = |change: &NameChange| change.paths().iter().any(|path| dir.starts_with(path));
        let of_dirs = self.changes.iter().filter(|(number, it)| *number <= upto && !it.is_of_file());
        let last = of_dirs.filter(|(_, it)| is_inside(it) || is_above(it)).map(|(number, _)| *number).max();
        self.commit_names(last.unwrap_or(0));
        for (_, change) in self.changes.extract_if(.., |(number, it)| *number <= upto && is_inside(it)) {
            self.durable_names.apply(&change);
        }
    }

    /// Applies a write to the file's current content, without making it durable.
    pub(super) fn apply_write(&mut self, InFlight { inode, position, data }: InFlight) {
        let number = self.number();
        let Some(file) = self.inodes.get_mut(&inode) else { return };
        let (from, to) = (index(position), index(position) + data.len());
        if file.data.len() < to {
            file.set_len(to);
        }
        file.data[from..to].copy_from_slice(&data);
        for block in (from / BLOCK_BYTES)..(to / BLOCK_BYTES) {
            file.dirty.insert(block as u64, number);
            self.unreadable.remove(&(inode, block as u64));
            file.holes.remove(&(block as u64));
        }
    }

    /// Truncates or extends a file.
    pub(super) fn resize(&mut self, inode: InodeId, len: u64) {
        let Some(file) = self.inodes.get_mut(&inode) else { return };
        file.set_len(index(len));
        let blocks = len.div_ceil(BLOCK_BYTES as u64);
        file.dirty.retain(|block, _| *block < blocks);
        self.unreadable.retain(|(other, block)| *other != inode || *block < blocks);
        file.holes.retain(|block| *block < len / BLOCK_BYTES as u64);
    }

    /// Collects what a flush of this file covers if it begins now.
    pub(super) fn begin_flush(&mut self, inode: InodeId) -> FlushSnapshot {
        let mut blocks = Vec::new();
        if let Some(file) = self.inodes.get(&inode) {
            for (block, version) in &file.dirty {
                blocks.push((inode, *block, *version, file.block(*block)));
            }
        }
        let length = self.inodes.get(&inode).map(|file| (inode, file.data.len() as u64));
        FlushSnapshot { blocks, length, number: self.number() }
    }

    pub(super) fn end_flush(&mut self, covered: FlushSnapshot) {
        for (inode, block, version, data) in covered.blocks {
            let Some(file) = self.inodes.get_mut(&inode) else { continue };
            if file.dirty.get(&block) == Some(&version) {
                file.dirty.remove(&block);
            }
            // A flush that began earlier may complete later. Its data is then older than what is durable already.
            if file.durable.get(&block).is_none_or(|(there, _)| *there < version) {
                file.durable.insert(block, (version, data));
            }
        }
        if let Some((inode, len)) = covered.length
            && let Some(file) = self.inodes.get_mut(&inode).filter(|file| file.len_covered < covered.number)
        {
            (file.durable_len, file.len_covered) = (len, covered.number);
            file.durable.retain(|block, _| *block < len.div_ceil(BLOCK_BYTES as u64));
        }
    }
}

impl Inode {
    /// Creates a file that is completely flushed.
    pub(super) fn flushed(durable: SortedMap<u64, (u64, Block)>, len: u64) -> Self {
        let mut data = vec![0; index(len).next_multiple_of(BLOCK_BYTES)];
        for (block, (_, bytes)) in &durable {
            let from = index(*block) * BLOCK_BYTES;
            data[from..from + BLOCK_BYTES].copy_from_slice(bytes);
        }
        data.truncate(index(len));
        Inode { data, durable, durable_len: len, ..Inode::default() }
    }

    /// Truncates the current content, or extends it with zeros. `Vec::resize` is slow without optimization.
    fn set_len(&mut self, len: usize) {
        self.data.extend_from_slice(&vec![0; len.saturating_sub(self.data.len())]);
        self.data.truncate(len);
    }

    /// Whether the file is completely flushed, so that a power failure wouldn't change it.
    pub(super) fn is_flushed(&self) -> bool {
        self.dirty.is_empty() && self.durable_len == self.data.len() as u64
    }

    /// The offset after the last byte that isn't zero.
    pub(super) fn used(&self) -> usize {
        self.data.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
    }

    /// Flips bits of one byte, in both the current and the durable content.
    pub(super) fn flip_bits(&mut self, at: usize, mask: u8) {
        self.data.get_mut(at).into_iter().for_each(|byte| *byte ^= mask);
        let block = self.durable.get_mut(&((at / BLOCK_BYTES) as u64));
        let byte = block.and_then(|(_, block)| block.get_mut(at % BLOCK_BYTES));
        byte.into_iter().for_each(|byte| *byte ^= mask);
    }

    pub(super) fn block(&self, block: u64) -> Block {
        let from = index(block) * BLOCK_BYTES;
        let mut bytes = vec![0; BLOCK_BYTES];
        if let Some(data) = self.data.get(from..) {
            let len = data.len().min(BLOCK_BYTES);
            bytes[..len].copy_from_slice(&data[..len]);
        }
        bytes
    }
}

pub(super) fn index(position: u64) -> usize {
    usize::try_from(position).expect("simulated files are small")
}
