//! Writes a partition's checkpoint: first the new pages of its segments' indexes, then a new file that is flushed and
//! renamed over the old one. Only one checkpoint of a partition is written at a time. Whatever depends on it, such as the
//! removal of files, happens afterwards.

use super::PartitionLog;
use super::contents::LogContents;
use super::segment::Segment;
use super::source::SegmentFiles;
use super::status::{Claim, Work};
use crate::files::{StorageError, remove_if_exists, shares_flush, write_at, write_whole};
use crate::journal::{Covering, Journal};
use ringlog_base::{Offset, TopicPartition, join_all};
use ringlog_io::{File, Files, IoError};
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, CHECKPOINTED_FILE_NAME, Checkpoint, Receipt};
use ringlog_log::layout::PAGE_BYTES;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The temporary file name of a checkpoint that is being written.
const FRESH_FILE_NAME: &str = "checkpoint.new";

/// What a log's last checkpoint says.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Checkpointed {
    pub(crate) log_start: Offset,
    /// The offset up to which it covers the log.
    pub(crate) durable: Offset,
    pub(crate) first_dirty: Offset,
    /// The directory has the file that says that it must have a checkpoint.
    pub(super) has_marker: bool,
    /// An index was rebuilt, and the checkpoint still counts the pages of the lost index.
    pub(super) has_old_pages: bool,
}

/// The pages that a checkpoint adds to the index of a segment.
struct NewPages {
    files: Rc<SegmentFiles>,
    first: u32,
    bytes: Vec<u8>,
    /// The number of all pages then, and the position at which they end.
    outcome: (u32, u64),
}

/// Writes a checkpoint.
pub(crate) struct CheckpointJob {
    dir: PathBuf,
    content: Vec<u8>,
    pages: Vec<NewPages>,
    outcome: Checkpointed,
    covering: Covering,
    /// Files of segments that are no longer part of the log.
    obsolete_files: Vec<PathBuf>,
    /// The checkpoint has replaced the old one durably.
    is_durable: bool,
    /// Both are `None` if the log isn't open, or the checkpoint is a step of a truncation.
    receipt: Option<(Rc<Journal>, TopicPartition, Receipt)>,
    _claim: Option<Claim>,
}

impl PartitionLog {
    /// The state of the durable part of the log. All index entries that no page has are in the checkpoint itself.
    pub(super) fn checkpoint(&self, contents: &dyn LogContents) -> Checkpoint {
        let durable = self.durable.max(self.log_start);
        // Records after this offset may be lost in a crash, and another leader may then write there in another epoch.
        let mut epochs = contents.epochs().clone();
        epochs.truncate_end(durable);
        Checkpoint {
            log_start: self.log_start,
            local_start: self.log_start,
            durable,
            producers: contents.producers().as_of(durable),
            epochs,
            segments: self.segments.iter().map_while(Segment::stored).collect(),
            first_dirty: self.first_dirty,
            high_watermark: contents.high_watermark().min(durable),
            generation: self.generation,
            covered: self.journal.streams.settled(),
            is_truncating: false,
        }
    }

    /// Whether the last checkpoint covers the whole log.
    #[must_use]
    pub(crate) fn is_checkpointed(&self) -> bool {
        self.holds.is_empty()
            && self.obsolete_files.is_empty()
            && self.checkpointed.log_start == self.log_start
&& !self.checkpointed.has_old_pages
            && self.checkpointed.first_dirty == self.first_dirty
            // This offset can lag even without new appends, because recovery after a crash finds durable records that
            // no checkpoint covers.
            && self.checkpointed.durable >= self.durable
    }
}

impl CheckpointJob {
    /// Begins a checkpoint of the durable part of the log.
    pub(crate) fn begin(log: &mut PartitionLog, contents: &dyn LogContents) -> Self {
        assert!(!log.status.has(Work::Checkpoint), "an older checkpoint never replaces a newer one");
        assert!(!log.is_truncating(), "a truncation writes its own checkpoints");
        let (mut checkpoint, mut pages) = (log.checkpoint(contents), Vec::new());
        for (stored, Segment { files, .. }) in checkpoint.segments.iter_mut().zip(log.segments.iter()) {
            let (layout, first) = (&mut stored.layout, files.layout().pages());
            let bytes = layout.page_out(files.id(), stored.info.end, log.journal.limits().inline_entries());
            if !bytes.is_empty() {
                pages.push(NewPages {
                    files: files.clone(),
                    first,
                    bytes,
                    outcome: (layout.pages, layout.paged_end),
                });
            }
        }
        let mut job = CheckpointJob {
            pages,
            receipt: Some((log.journal.clone(), log.key, checkpoint.receipt())),
            _claim: Some(log.status.claim(Work::Checkpoint)),
            ..CheckpointJob::of(&log.dir, log.key, &checkpoint)
        };
        job.covering = log.holds.begin_covering(&log.journal, log.is_durable());
        job.outcome.has_marker = log.checkpointed.has_marker;
        // A sort in progress may still create the file of a segment that was removed.
        if !log.status.has(Work::Sort) {
            job.obsolete_files = std::mem::take(&mut log.obsolete_files);
        }
        job
    }

    /// Updates the log's state after an attempt. The next checkpoint removes the obsolete files that are left.
    pub(crate) fn end(self, log: &mut PartitionLog) {
        assert!(log.status.has(Work::Checkpoint), "a checkpoint ends in the log that began it");
        log.obsolete_files.extend(self.obsolete_files);
        if self.is_durable {
            log.checkpointed = self.outcome;
            log.holds.end_covering(self.covering);
            for NewPages { files, outcome: (pages, end), .. } in self.pages {
                files.layout_mut().note_paged(pages, end);
            }
        }
    }

    /// Writes a checkpoint that needs no new pages.
    pub(super) fn of(dir: &Path, key: TopicPartition, checkpoint: &Checkpoint) -> Self {
        let Checkpoint { log_start, durable, first_dirty, .. } = *checkpoint;
        CheckpointJob {
            dir: dir.to_owned(),
            content: checkpoint.encode(key),
            pages: Vec::new(),
            outcome: Checkpointed { log_start, durable, first_dirty, ..Checkpointed::default() },
            covering: Covering::default(),
            obsolete_files: Vec::new(),
            is_durable: false,
            receipt: None,
            _claim: None,
        }
    }

    /// Writes the checkpoint, then removes the obsolete files.
    ///
    /// # Errors
    /// A file operation failed. The old checkpoint may still be in use.
    pub(crate) async fn run(&mut self, files: &Files) -> Result<(), StorageError> {
        let written = self.write(files).await?;
        join_all(written.iter().map(|it| it.sync())).await.into_iter().collect::<Result<(), _>>()?;
        if self.pages.iter().any(|pages| pages.first == 0) {
            // The checkpoint must not be found without the new index files.
            files.sync_dir(&self.dir).await?;
        }
        self.publish(files).await?;
        files.sync_dir(&self.dir).await?;
        self.finish(files).await
    }

    /// Writes the pages, and the content to a new file. Returns the files that have to be flushed.
    async fn write(&self, files: &Files) -> Result<Vec<File>, StorageError> {
        if let Some((journal, key, receipt)) = &self.receipt
            && Some(*receipt) < journal.receipts.of(*key)
        {
            // An empty log has moved its start down, and its new checkpoint would count as stale.
            journal.receipts.write(*key, *receipt).await;
            journal.receipts.flush().await;
        }
        let mut written = Vec::new();
        for pages in &self.pages {
            // A shared descriptor could belong to a file that was removed meanwhile.
            let path = pages.files.index().path();
            let file = match files.open(path).await {
                Err(IoError::NotFound(_)) => files.create(path).await?,
                opened => opened?,
            };
            write_at(files, &file, u64::from(pages.first) * PAGE_BYTES as u64, &pages.bytes).await?;
            pages.files.index().close();
            written.push(file);
        }
        written.push(write_whole(files, &self.dir.join(FRESH_FILE_NAME), &self.content).await?);
        Ok(written)
    }

    /// Replaces the old checkpoint by the new file, which must be durable.
    async fn publish(&self, files: &Files) -> Result<(), StorageError> {
        let (fresh, old) = (self.dir.join(FRESH_FILE_NAME), self.dir.join(CHECKPOINT_FILE_NAME));
        Ok(files.rename(&fresh, &old).await?)
    }

    /// Does what must wait until the checkpoint is durable.
    async fn finish(&mut self, files: &Files) -> Result<(), StorageError> {
        self.is_durable = true;
        if !self.outcome.has_marker {
            // The next checkpoint tries again, so only a failing disk matters.
            match files.create(&self.dir.join(CHECKPOINTED_FILE_NAME)).await {
                Err(error @ IoError::Failed { .. }) => return Err(error.into()),
                created => self.outcome.has_marker = created.is_ok(),
            }
        }
        if let Some((journal, key, receipt)) = &self.receipt {
            journal.receipts.write(*key, *receipt).await;
        }
        // Remove the oldest first, so that the remaining segments are contiguous after a crash.
        while let Some(path) = self.obsolete_files.first() {
            remove_if_exists(files, path).await?;
            self.obsolete_files.remove(0);
        }
        Ok(())
    }
}

/// Writes the checkpoints of several partitions, and returns an outcome for each. Many checkpoints share two flushes of
/// the file system. These also wait for what other programs have written, so only a stopping broker should write many
/// at a time.
pub(crate) async fn write_checkpoints(
    files: &Files,
    jobs: &mut [CheckpointJob],
) -> Vec<Result<(), StorageError>> {
    if !shares_flush(files, jobs.len()) {
        return join_all(jobs.iter_mut().map(|job| job.run(files))).await;
    }
    let mut outcomes = Vec::with_capacity(jobs.len());
    let written = join_all(jobs.iter().map(|job| job.write(files))).await;
    let flushed = sync_shared(&written).await;
    let published = jobs.iter().zip(&written).map(|(job, written)| async {
        written.as_ref().map_err(Clone::clone)?;
        flushed.clone()?;
        job.publish(files).await
    });
    let published = join_all(published).await;
    let flushed = sync_shared(&written).await;
    for (job, published) in jobs.iter_mut().zip(published) {
        outcomes.push(match published.and(flushed.clone()) {
            Ok(()) => job.finish(files).await,
            Err(error) => Err(error),
        });
    }
    outcomes
}

/// Flushes the file system that contains the files. Files that couldn't be written are ignored.
async fn sync_shared(files: &[Result<Vec<File>, StorageError>]) -> Result<(), StorageError> {
    match files.iter().flatten().flatten().next() {
        Some(file) => Ok(file.sync_file_system().await?),
        None => Ok(()),
    }
}
