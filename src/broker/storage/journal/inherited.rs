//! The files that earlier runs have left. They are never written to again.
//!
//! If the number of shards has changed, the logs of any shard may have extents in any of them. So each shard lets go of a
//! file when its own logs are done with it, and the last shard removes it. The shards share only counters.

use crate::files::{remove_if_exists, write_whole};
use ringlog_io::{Files, IoError};
use ringlog_log::journal::{FileId, MANIFEST_FILE_NAMES, Manifest};
use ringlog_log::plan::FileState;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};

/// What one shard has published about a file. Zeros make the other shards wait.
#[derive(Debug, Default)]
struct Progress {
    pinned_from: AtomicU32,
    turn: AtomicU64,
}

/// A file of an earlier run.
#[derive(Debug)]
pub(crate) struct InheritedFile {
    id: FileId,
    /// The number of shards that may still need the file.
    holders: AtomicU32,
    /// The sum of the bytes that the shards have published for their logs.
    live_bytes: AtomicU64,
    /// How far each shard has sorted the file, indexed by shard.
    progress: Box<[Progress]>,
    /// The blocks below this position were freed.
    freed: AtomicU32,
    /// `i64::MAX` if the file has no deadline.
    erase_by_ms: AtomicI64,
}

impl InheritedFile {
    pub(super) fn new(id: FileId, shards: u16, erase_by_ms: Option<i64>) -> Self {
        let (holders, erase_by_ms) = (u32::from(shards).into(), erase_by_ms.unwrap_or(i64::MAX).into());
        let progress = (0..shards).map(|_| Progress::default()).collect();
        InheritedFile { id, holders, live_bytes: 0.into(), progress, freed: 0.into(), erase_by_ms }
    }

    pub(crate) fn id(&self) -> FileId {
        self.id
    }

    pub(crate) fn is_freed(&self) -> bool {
        self.holders.load(Acquire) == 0
    }

    /// Whether another shard than the caller, which holds the file, may need it.
    pub(crate) fn is_shared(&self) -> bool {
        self.holders.load(Acquire) > 1
    }

    /// Lets go of the file, once for each shard. Returns true for the last shard.
    pub(crate) fn release(&self) -> bool {
        let holders = self.holders.fetch_sub(1, AcqRel);
        assert!(holders > 0, "each shard lets go once");
        holders == 1
    }

    /// Replaces the bytes that a shard has published before.
    pub(crate) fn publish_live_bytes(&self, before: u64, now: u64) {
        if now != before {
            self.live_bytes.fetch_add(now.wrapping_sub(before), Relaxed);
        }
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Relaxed)
    }

    pub(crate) fn publish_progress(&self, shard: u16, pinned_from: Option<u32>, turn: u64) {
        let progress = &self.progress[usize::from(shard)];
        progress.pinned_from.store(pinned_from.unwrap_or(u32::MAX), Release);
        progress.turn.store(turn, Release);
    }

    /// The lowest pinned position and the lowest turn of all other shards.
    pub(crate) fn progress_of_others(&self, shard: u16) -> (u32, u64) {
        let others = self.progress.iter().enumerate().filter(|(index, _)| *index != usize::from(shard));
        others.fold((u32::MAX, u64::MAX), |(from, turn), (_, it)| {
            (from.min(it.pinned_from.load(Acquire)), turn.min(it.turn.load(Acquire)))
        })
    }

    pub(crate) fn freed_upto(&self) -> u32 {
        self.freed.load(Relaxed)
    }

    pub(crate) fn note_freed_upto(&self, position: u32) {
        self.freed.fetch_max(position, Relaxed);
    }

    pub(crate) fn erase_by_ms(&self) -> Option<i64> {
        Some(self.erase_by_ms.load(Relaxed)).filter(|deadline| *deadline != i64::MAX)
    }

    pub(crate) fn erase_by(&self, deadline_ms: i64) {
        self.erase_by_ms.fetch_min(deadline_ms, Relaxed);
    }
}

/// What the shards of a broker know about earlier runs.
#[derive(Debug)]
pub(crate) struct Inherited {
    /// The manifest with which this run has begun.
    manifest: Manifest,
    /// The files, in order.
    files: Vec<InheritedFile>,
    /// The manifest is durable, so the run may write its heads and its entries.
    is_published: AtomicBool,
    /// The number of shards whose logs have fragments in the manifest's chains that no checkpoint covers.
    replayers: AtomicU32,
    /// A manifest without chains is durable.
    is_covered: AtomicBool,
}

impl Inherited {
    pub(super) fn new(manifest: Manifest, files: Vec<InheritedFile>) -> Self {
        let (replayers, is_published, is_covered) =
            (u32::from(manifest.shards).into(), false.into(), false.into());
        Inherited { manifest, files, is_published, replayers, is_covered }
    }

    pub(crate) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    pub(crate) fn files(&self) -> &[InheritedFile] {
        &self.files
    }

    pub(crate) fn file(&self, id: FileId) -> Option<&InheritedFile> {
        self.files.binary_search_by_key(&id, |file| file.id).ok().map(|index| &self.files[index])
    }

    /// Whether a file belongs to an earlier run, and the start hasn't found it.
    pub(crate) fn is_absent(&self, id: FileId) -> bool {
        id.chain.run < self.manifest.run && self.file(id).is_none()
    }

    /// The absent files in a range of one chain. A complete range costs only two searches.
    pub(crate) fn absent(&self, ids: &RangeInclusive<FileId>) -> Vec<FileId> {
        let (first, last) = (*ids.start(), *ids.end());
        let found =
            self.files.partition_point(|it| it.id <= last) - self.files.partition_point(|it| it.id < first);
        if found > (last.number - first.number) as usize {
            return Vec::new();
        }
        (first.number..=last.number)
            .map(|number| first.chain.file(number))
            .filter(|id| self.is_absent(*id))
            .collect()
    }

    /// Whether a restart would read entries of a file.
    pub(crate) fn state_of(&self, id: FileId) -> FileState {
        let chains = &self.manifest.chains;
        let head =
            chains.binary_search_by_key(&id.chain, |head| head.chain()).ok().map(|index| chains[index]);
        match head.filter(|head| id >= head.oldest.file) {
            _ if self.is_covered() => FileState::Covered,
            Some(head) => FileState::Replayed(if id == head.oldest.file { head.oldest.position } else { 0 }),
            None => FileState::Covered,
        }
    }

    pub(crate) fn is_published(&self) -> bool {
        self.is_published.load(Acquire)
    }

    pub(super) fn note_published(&self) {
        self.is_published.store(true, Release);
    }

    /// Records that the checkpoints of one more shard cover the manifest's chains. Returns true for the last shard.
    pub(crate) fn note_shard_covered(&self) -> bool {
        let replayers = self.replayers.fetch_sub(1, AcqRel);
        assert!(replayers > 0, "each shard reports once");
        replayers == 1
    }

    pub(crate) fn is_covered(&self) -> bool {
        self.is_covered.load(Acquire)
    }

    pub(crate) fn note_covered(&self) {
        assert_eq!(self.replayers.load(Acquire), 0, "no shard needs the chains that the manifest has lost");
        self.is_covered.store(true, Release);
    }
}

/// Replaces both copies of the manifest, durably.
pub(crate) async fn write_manifest(files: &Files, dir: &Path, manifest: &Manifest) -> Result<(), IoError> {
    for name in MANIFEST_FILE_NAMES {
        let (path, fresh) =
            (dir.join(name), dir.join(name).with_added_extension(super::UNFINISHED_EXTENSION));
        let written = async { write_whole(files, &fresh, &manifest.encode()).await?.sync().await }.await;
        if written.is_err() {
            remove_if_exists(files, &fresh).await?;
        }
        written?;
        files.rename(&fresh, &path).await?;
    }
    files.sync_dir(dir).await
}
