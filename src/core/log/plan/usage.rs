//! Finds out how much of each file of the journal the logs still need.
//!
//! Nothing counts references. The answer follows from the extents of the logs, which their checkpoints have too, so it is
//! right after any crash. Whether a file is needed is exact. So is the sum of the needed bytes. Their share in each
//! file is an estimate, which spreads an extent evenly over its files. `Density` keeps extents even.

use crate::journal::FileId;
use crate::layout::{Extent, Layout};
use std::time::Duration;

/// How far a file has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileState {
    /// The file has taken entries for this long, and takes more.
    Open(Duration),
    /// The file is closed, and a restart would read its entries from this position on.
    Replayed(u32),
    /// The checkpoints cover all of the file.
    Covered,
}

/// A file of the journal that has entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalFile {
    pub id: FileId,
    pub state: FileState,
    /// The position after the last durable entry.
    pub end: u32,
    /// The blocks below this position were freed.
    pub freed: u32,
    /// The space that the file takes on the disk.
    pub bytes: u64,
    /// The file has deleted records, and must be gone by this time of the wall clock, in ms.
    pub erase_by_ms: Option<i64>,
    /// Other shards hold the file too. That takes a change of the number of shards.
    pub others: Option<Others>,
}

/// The other shards' live bytes and sorting progress in a shared file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Others {
    /// The live bytes, at least 1.
    pub bytes: u64,
    /// The lowest `FileUse::pinned_from`, and the lowest `FileUse::turn`.
    pub pinned_from: u32,
    pub turn: u64,
}

/// What the logs of one shard have in a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileUse {
    /// The estimated bytes and fragments.
    pub bytes: u64,
    pub fragments: u64,
    /// The number of extents that need the file, and the lowest position that they need.
    pub extents: u32,
    pub first: u32,
    /// The lowest position that the logs or their checkpoints need. `None` if the file isn't needed.
    pub pinned_from: Option<u32>,
}

impl FileUse {
    /// Adds the use of the same file by other logs.
    pub fn add(&mut self, other: FileUse) {
        self.bytes += other.bytes;
        self.fragments += other.fragments;
        self.extents += other.extents;
        self.first = self.first.min(other.first);
        self.pinned_from = self.pinned_from.into_iter().chain(other.pinned_from).min();
    }

    /// The shard with the lowest value sorts a shared file next: the hindmost shard, and then the shard with the most bytes.
    /// A shard with few bytes in each file would otherwise run through all files and free nothing.
    #[must_use]
    pub fn turn(&self) -> u64 {
        (u64::from(self.first) << 32) | u64::from(u32::MAX).saturating_sub(self.bytes)
    }
}

/// Watches a log's share of the bytes in its stream, so that the log begins a new extent when the share changes. It is a
/// cumulative sum test (Page, Biometrika 1954).
#[derive(Clone, Copy, Debug, Default)]
pub struct Density {
    /// The bytes that the stream had got at the start of the observation, and at the last comparison.
    stream_bytes: Option<(u64, u64)>,
    /// The log's bytes up to the last comparison, and since then.
    compared: u64,
    added: u64,
    /// How many bytes the log is ahead of its mean share.
    drift: f64,
}

impl Density {
    /// Counts `len` bytes that a segment is about to get, after its stream has got `stream_bytes` in all. Returns whether they
    /// should begin an extent. `file_bytes` is `Limits::file_bytes`.
    #[inline]
    pub fn has_changed(&mut self, layout: &Layout, len: u64, stream_bytes: u64, file_bytes: u64) -> bool {
        let (start, last) = *self.stream_bytes.get_or_insert((stream_bytes, stream_bytes));
        let mut has_changed = false;
        if stream_bytes >= last + file_bytes / 32 {
            if last > start {
                self.drift += self.added as f64
                    - self.compared as f64 * (stream_bytes - last) as f64 / (last - start) as f64;
            }
            // The tolerance grows with the number of extents, which limits a segment to a few dozen extents.
            let tolerance = (layout.end() / 96 + file_bytes / 128 + len) * layout.extents().len() as u64;
            has_changed = self.drift.abs() > tolerance as f64;
            *self = match has_changed {
                true => Density { stream_bytes: Some((stream_bytes, stream_bytes)), ..Density::default() },
                false => Density {
                    stream_bytes: Some((start, stream_bytes)),
                    compared: self.compared + self.added,
                    added: 0,
                    ..*self
                },
            };
        }
        self.added += len;
        has_changed
    }
}

/// What begins or ends at a file, for all files from there on.
#[derive(Clone, Copy, Default)]
struct Step {
    bytes_per_byte: f64,
    fragments_per_byte: f64,
    extents: i32,
    pins: i32,
}

/// Returns the use of each file. `files` must be in order. Each extent comes with whether its log has it now, and not
/// only the log's checkpoint.
pub fn survey<'a>(files: &[JournalFile], extents: impl Iterator<Item = (&'a Extent, bool)>) -> Vec<FileUse> {
    assert!(files.is_sorted_by_key(|file| file.id), "the files are in order");
    let mut starts = vec![0.0];
    files.iter().for_each(|file| starts.push(starts[starts.len() - 1] + f64::from(file.end)));
    // An extent counts for its first and its last file directly, and by steps for the files after its first.
    let (mut steps, mut edges) = (vec![Step::default(); files.len() + 1], vec![(0.0, 0.0); files.len()]);
    let mut uses = vec![FileUse { first: u32::MAX, ..FileUse::default() }; files.len()];
    for (extent, is_live) in extents {
        let ids = extent.files();
        let first = files.partition_point(|file| file.id < *ids.start());
        let Some(last) =
            files.partition_point(|file| file.id <= *ids.end()).checked_sub(1).filter(|it| *it >= first)
        else {
            continue;
        };
        let (start, end) = (extent.addresses.start, extent.addresses.end);
        let from = if files[first].id == start.file { start.position.min(files[first].end) } else { 0 };
        let to = if files[last].id == end.file { end.position.min(files[last].end) } else { files[last].end };
        uses[first].pinned_from = Some(uses[first].pinned_from.map_or(from, |other| other.min(from)));
        steps[first + 1].pins += 1;
        steps[last + 1].pins -= 1;
        if !is_live {
            continue;
        }
        (uses[first].extents, uses[first].first) = (uses[first].extents + 1, uses[first].first.min(from));
        let length = (starts[last] + f64::from(to) - starts[first] - f64::from(from)).max(1.0);
        let (bytes, fragments) = (extent.bytes() as f64 / length, extent.fragments as f64 / length);
        let (in_first, not_in_last) = (f64::from(files[first].end - from), f64::from(files[last].end - to));
        for (index, share) in [(first, in_first), (last, -not_in_last)] {
            edges[index] = (edges[index].0 + bytes * share, edges[index].1 + fragments * share);
        }
        for (index, sign) in [(first + 1, 1), (last + 1, -1)] {
            steps[index].bytes_per_byte += bytes * f64::from(sign);
            steps[index].fragments_per_byte += fragments * f64::from(sign);
            steps[index].extents += sign;
        }
    }
    let mut sum = Step::default();
    for (index, it) in uses.iter_mut().enumerate() {
        let (step, end) = (steps[index], f64::from(files[index].end));
        sum = Step {
            bytes_per_byte: sum.bytes_per_byte + step.bytes_per_byte,
            fragments_per_byte: sum.fragments_per_byte + step.fragments_per_byte,
            extents: sum.extents + step.extents,
            pins: sum.pins + step.pins,
        };
        it.first = if sum.extents > 0 { 0 } else { it.first };
        it.pinned_from = if sum.pins > 0 { Some(0) } else { it.pinned_from };
        it.extents += u32::try_from(sum.extents).expect("an extent ends after it has begun");
        if it.extents > 0 {
            it.bytes = (edges[index].0 + sum.bytes_per_byte * end).round() as u64;
            it.fragments = (edges[index].1 + sum.fragments_per_byte * end).round() as u64;
        }
        assert!(
            it.extents == 0 || it.pinned_from.is_some_and(|from| from <= it.first),
            "an extent pins its files"
        );
    }
    uses
}
