//! Simulates file corruption caused by hardware or by operators.

use super::Disk;
use super::state::{Inode, NameChange, index};
use ringlog_base::limits::{BLOCK_BYTES, SECTOR_BYTES};
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    FlippedBit,
    ZeroedSector,
    /// A block has the content of another block of the same file.
    MisdirectedBlock,
    /// Reads of a block fail with EIO.
    BadSector,
    /// The file has lost its end, as after a rollback or a truncation by another program.
    Truncated,
    Missing,
}

impl Disk {
    /// The files whose names have this ending.
    pub fn files_ending_in(&self, ending: &str) -> Vec<PathBuf> {
        let state = self.0.state.borrow();
        state.names.files.keys().filter(|path| path.to_string_lossy().ends_with(ending)).cloned().collect()
    }

    /// Damages the last bytes that a file uses.
    pub fn damage_end(&self, path: &Path) {
        let inode = self.inode(path).expect("the file exists");
        let mut state = self.0.state.borrow_mut();
        let file = state.inodes.get_mut(&inode).expect("a name has its file");
        let end = file.used();
        (end - 8..end).for_each(|at| file.flip_bits(at, 0x7e));
    }

    /// Damages a file at random, until a reader would notice it from this position on.
    pub fn damage_beyond(&self, path: &Path, position: usize) {
        let read = || {
            let (inode, state) = (self.inode(path).ok()?, self.0.state.borrow());
            let blocks = (inode, (position / BLOCK_BYTES) as u64)..=(inode, u64::MAX);
            let file = &state.inodes[&inode];
            let bytes = file.data.get(position..file.used())?;
            state.unreadable.range(blocks).next().is_none().then(|| bytes.to_vec())
        };
        let before = read();
        assert!(before.as_ref().is_some_and(|it| !it.is_empty()), "{} is too short", path.display());
        while read() == before {
            let damage = self.damage(path);
            tracing::info!(?damage, ?path, "the disk does damage");
        }
    }

    /// Durably applies a random kind of damage to the used part of a file. Returns the kind and the position.
    pub fn damage(&self, path: &Path) -> (Damage, u64) {
        use Damage::{BadSector, FlippedBit, MisdirectedBlock, Missing, Truncated, ZeroedSector};
        let (exec, inode) = (&self.0.exec, self.inode(path).expect("the file exists"));
        let all = [FlippedBit, ZeroedSector, MisdirectedBlock, BadSector, Truncated, Missing];
        let damage = all[index(exec.below(all.len() as u64))];
        let (mut data, used) = {
            let file = &self.0.state.borrow().inodes[&inode];
            (file.data.clone(), file.used().max(1) as u64)
        };
        let at = index(exec.below(used));
        let (sector, block) = (at - at % SECTOR_BYTES, at - at % BLOCK_BYTES);
        match damage {
            _ if data.is_empty() => {}
            FlippedBit => data[at] ^= 1 << exec.below(8),
            ZeroedSector => data[sector..sector + SECTOR_BYTES].fill(0),
            MisdirectedBlock => {
                let other = index(exec.below(used)) / BLOCK_BYTES * BLOCK_BYTES;
                data.copy_within(other..other + BLOCK_BYTES, block);
            }
            Truncated => data.truncate(block),
            BadSector => self.make_unreadable(path, at as u64..at as u64 + 1),
            Missing => self.change(NameChange::Remove(path.to_owned())),
        }
        let mut state = self.0.state.borrow_mut();
        state.commit_names(u64::MAX);
        let blocks = (0..).zip(data.chunks(BLOCK_BYTES)).map(|(block, bytes)| (block, (0, bytes.to_vec())));
        state.inodes.insert(inode, Inode::flushed(blocks.collect(), data.len() as u64));
        (damage, at as u64)
    }
}
