//! Simulates the effects of a process crash and of a power failure on the disk.

use super::state::{Block, InFlight, Inode, InodeId, State, index};
use crate::exec::Exec;
use ringlog_base::SortedMap;
use ringlog_base::limits::BLOCK_BYTES;

/// The device writes each sector either completely or not at all.
const SECTOR: usize = 512;

impl State {
    /// Ends the process. Each write in flight is completed, partly completed or lost.
    pub(super) fn end_process(&mut self, exec: &Exec) {
        for write in std::mem::take(&mut self.in_flight).into_values() {
            match exec.below(3) {
                0 => {}
                1 => self.apply_write(write),
                _ => {
                    let blocks = (write.data.len() / BLOCK_BYTES) as u64;
                    let kept = index(exec.below(blocks + 1)) * BLOCK_BYTES;
                    let data = write.data[..kept].to_vec();
                    self.apply_write(InFlight { data, ..write });
                }
            }
        }
    }

    /// Cuts the power. Flushed data survives. Every other block has its old content, its new content or a mix.
    pub(super) fn cut_power(&mut self, exec: &Exec) {
        self.end_process(exec);
        let mut kept = std::mem::take(&mut self.changes);
        kept.truncate(index(exec.below(kept.len() as u64 + 1)));
        for (nth, (_, change)) in kept.iter().enumerate() {
            // A file system without a journal may keep a later change of a directory, and lose that of another file.
            let mut later_paths = kept[nth + 1..].iter().flat_map(|(_, later)| later.paths());
            let may_be_lost = change.is_of_file() && !later_paths.any(|path| change.paths().contains(&path));
            if !(may_be_lost && exec.chance(25)) {
                self.durable_names.apply(change);
            }
        }
        self.names = self.durable_names.clone();
        self.unflushed_names.clear();
        let named: SortedMap<InodeId, ()> = self.names.files.values().map(|inode| (*inode, ())).collect();
        self.inodes.retain(|inode, _| named.contains_key(inode));
        for file in self.inodes.values_mut().filter(|file| !file.is_flushed()) {
            *file = after_power_failure(file, exec);
        }
    }
}

/// Returns a file as a power failure leaves it.
fn after_power_failure(file: &Inode, exec: &Exec) -> Inode {
    let now = file.data.len() as u64;
    let len = if now == file.durable_len || exec.chance(50) { file.durable_len } else { now };
    let blocks = len.div_ceil(BLOCK_BYTES as u64);
    let mut durable = SortedMap::new();
    for block in 0..blocks {
        let old = file.durable.get(&block).map(|(_, bytes)| bytes.clone());
        let left = match file.dirty.contains_key(&block) {
            true => Some(mix(old.unwrap_or_else(|| vec![0; BLOCK_BYTES]), &file.block(block), exec)),
            false => old,
        };
        if let Some(bytes) = left {
            durable.insert(block, (0, bytes));
        }
    }
    Inode::flushed(durable, len)
}

/// Chooses the old or the new content of a block that wasn't flushed, or mixes their sectors.
fn mix(old: Block, new: &Block, exec: &Exec) -> Block {
    match exec.below(5) {
        0 | 1 => old,
        2 | 3 => new.clone(),
        _ => {
            let mut torn = old;
            for (into, from) in torn.chunks_mut(SECTOR).zip(new.chunks(SECTOR)) {
                if exec.chance(50) {
                    into.copy_from_slice(from);
                }
            }
            torn
        }
    }
}
