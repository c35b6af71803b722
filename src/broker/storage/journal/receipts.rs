//! Keeps a receipt for the last checkpoint of each log, outside the log's directory. Only the checkpoint knows which
//! bytes of the journal a log has. Without a receipt, an older checkpoint or an emptied directory would look like a
//! shorter log, and its offsets would be given out again. A receipt without a directory shows that the directory is missing.
//!
//! A receipt is an empty file, which is renamed after each checkpoint. It is a lower bound, so an error only leaves an
//! older bound. One flush serves all receipts, before a restart stops reading the entries that their checkpoints cover.

use crate::files::remove_if_exists;
use ringlog_base::{Order, SortedMap, TopicPartition};
use ringlog_io::{Files, IoError};
use ringlog_log::checkpoint::{RECEIPTS_DIR_NAME, Receipt};
use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};

/// The receipts of a shard's logs.
pub(crate) struct Receipts {
    files: Files,
    dir: PathBuf,
    known: RefCell<SortedMap<TopicPartition, Receipt>>,
    needs_flush: Cell<bool>,
    /// An error was logged, and no flush has succeeded since.
    is_failing: Cell<bool>,
}

impl Receipts {
    pub(super) fn new(files: &Files, log_dir: &Path) -> Self {
        let (known, needs_flush, is_failing) = Default::default();
        Receipts {
            files: files.clone(),
            dir: log_dir.join(RECEIPTS_DIR_NAME),
            known,
            needs_flush,
            is_failing,
        }
    }

    /// Takes over the receipts that the start has found for this shard.
    pub(crate) fn adopt(&self, found: SortedMap<TopicPartition, Receipt>) {
        let earlier = self.known.replace(found);
        assert!(earlier.is_empty(), "no checkpoint is written before the run begins");
    }

    pub(crate) fn of(&self, key: TopicPartition) -> Option<Receipt> {
        self.known.borrow().get(&key).copied()
    }

    pub(crate) fn all(&self) -> SortedMap<TopicPartition, Receipt> {
        self.known.borrow().clone()
    }

    /// Reads the receipts of all shards, and durably removes the outdated receipts.
    pub(super) async fn load(&self) -> Result<SortedMap<TopicPartition, Receipt>, IoError> {
        let names = match self.files.list(&self.dir).await {
            Err(IoError::NotFound(_)) => return Ok(SortedMap::new()),
            names => names?,
        };
        let mut all: Vec<_> = names.iter().filter_map(|name| Receipt::parse(name)).collect();
        all.order();
        let newest: SortedMap<_, _> = all.iter().copied().collect();
        for (key, receipt) in all.into_iter().filter(|(key, receipt)| newest.get(key) != Some(receipt)) {
            remove_if_exists(&self.files, &self.dir.join(receipt.file_name(key))).await?;
        }
        // The previous process may have removed receipts too.
        self.files.sync_dir(&self.dir).await?;
        Ok(newest)
    }

    /// Records that a checkpoint is durable.
    pub(crate) async fn write(&self, key: TopicPartition, receipt: Receipt) {
        let (files, path) = (&self.files, self.dir.join(receipt.file_name(key)));
        let renamed = match self.of(key) {
            Some(old) if old == receipt => return,
            Some(old) => files.rename(&self.dir.join(old.file_name(key)), &path).await,
            None => Err(IoError::NotFound(path.clone())),
        };
        let written = match renamed {
            Err(IoError::NotFound(_)) => files.create(&path).await.map(drop),
            outcome => outcome,
        };
        match written {
            Ok(()) => {
                self.known.borrow_mut().insert(key, receipt);
                self.needs_flush.set(true);
            }
            Err(error) => self.report(&error),
        }
    }

    pub(crate) async fn flush(&self) {
        if !self.needs_flush.take() {
            return;
        }
        match self.files.sync_dir(&self.dir).await {
            Ok(()) => self.is_failing.set(false),
            Err(error) => {
                self.needs_flush.set(true);
                self.report(&error);
            }
        }
    }

    fn report(&self, error: &IoError) {
        if !self.is_failing.replace(true) {
            tracing::warn!(%error, "the receipt of a checkpoint can't be stored: a restart may not notice a stale checkpoint");
        }
    }

    /// Removes the receipts that interrupted deletions have left. They count until that is durable, because a new log of
    /// the partition would contradict a receipt that returns.
    pub(crate) async fn remove_orphans(&self, has_log: impl Fn(TopicPartition) -> bool) {
        let mut removed = self.all();
        removed.retain(|key, _| !has_log(*key));
        let removal = async {
            for (key, receipt) in &removed {
                remove_if_exists(&self.files, &self.dir.join(receipt.file_name(*key))).await?;
            }
            self.files.sync_dir(&self.dir).await
        };
        if !removed.is_empty() && removal.await.is_ok() {
            self.known.borrow_mut().retain(|key, receipt| removed.get(key) != Some(receipt));
        }
    }

    /// Removes the receipt of a log whose directory is gone. A receipt that stays does no harm, because the next log of
    /// the partition begins with a checkpoint of a later generation.
    pub(crate) async fn remove(&self, key: TopicPartition) {
        if let Some(receipt) = self.of(key)
            && remove_if_exists(&self.files, &self.dir.join(receipt.file_name(key))).await.is_ok()
        {
            self.known.borrow_mut().remove(&key);
        }
    }
}
