//! Verifies the two copies of the metadata log, at startup and then periodically. A copy that is damaged, stale,
//! unreadable or missing is rewritten while the other copy is still intact.

use super::history::HISTORY_FILE;
use super::log_files::{LOG_FILES, MetadataLog, OpenFiles};
use super::versions::log_too_old;
use bytes::Bytes;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{File, IoError};
use ringlog_quorum::{LogContent, MergedLog, extend_crc, read_copies};
use ringlog_storage::read_whole;

/// Bytes that a check reads at a time, so that it doesn't delay the shard's other work.
const PIECE_BYTES: u64 = 64 << 10;

/// Advice for the operator if both copies of the metadata log are unusable.
const WAY_OUT: &str = "If other voters have the metadata, remove metadata.journal and metadata.journal.copy: \
                                  this node then gets it from them. Otherwise restore the data directory from a backup";

impl MetadataLog {
    /// Opens the log, or creates it. Returns its content.
    pub(super) async fn open(&self) -> Result<LogContent, String> {
        let failed = |error: &IoError| format!("the metadata log can't be used: {error}");
        let read = [self.read_file(LOG_FILES[0]).await, self.read_file(LOG_FILES[1]).await];
        let contents =
            read.each_ref().map(|read| read.as_ref().map(|(_, bytes)| bytes.clone()).unwrap_or_default());
        let path = self.node.data_dir().join(LOG_FILES[0]);
        let MergedLog { log, frames, is_intact } = read_copies(&contents, self.node.id())
            .map_err(|error| format!("{}: {error}. {WAY_OUT}", path.display()))?;
        if let Some(why) = log_too_old(&log) {
            return Err(why);
        }
        if frames.is_empty() && log.damage.is_none() {
            let mut errors = read.iter().filter_map(|read| read.as_ref().err());
            if let Some(error) = errors.find(|error| !matches!(error, IoError::NotFound(_))) {
                return Err(format!("{}. {WAY_OUT}", failed(error)));
            }
            self.check_empty_log()?;
        }
        let (mut files, mut zeros_end, mut bad) = (Vec::new(), u64::MAX, Vec::new());
        for ((name, read), is_intact) in LOG_FILES.into_iter().zip(read).zip(is_intact) {
            // If both copies are damaged, the whole metadata log is replaced once the quorum's leader has sent its own.
            match read {
                Ok((file, bytes)) if is_intact || log.damage.is_some() => {
                    // The last process may have ended between a write and its flush.
                    file.sync().await.map_err(|error| failed(&error))?;
                    zeros_end = zeros_end.min((bytes.len() / BLOCK_BYTES * BLOCK_BYTES) as u64);
                    files.push(file);
                }
                _ if log.damage.is_some() => {}
                // The directory is new, or its first start was interrupted.
                Err(IoError::NotFound(_)) if self.node.history().is_none() && name != LOG_FILES[0] => {
                    bad.push(name)
                }
                _ if frames.is_empty() => bad.push(name),
                read => {
                    self.report_damage(name, read.err());
                    bad.push(name);
                }
            }
        }
        // The previous process may also have ended before the directory entry of a new file was flushed.
        self.node.world().files().sync_dir(self.node.data_dir()).await.map_err(|error| failed(&error))?;
        if !bad.is_empty() {
            match self.replace_files(&bad, &frames).await {
                Ok((fresh, end)) => {
                    files.extend(fresh);
                    zeros_end = zeros_end.min(end);
                }
                // A node with a full disk must start. The next check tries again.
                Err(error) if error.is_shortage() && !files.is_empty() => {}
                Err(error) => return Err(failed(&error)),
            }
        }
        let (end, crc) = (log.end as u64, extend_crc(0, &frames));
        // The size of the last snapshot is unknown. The log is treated as if it had been rewritten just now.
        let rewritten = if log.snapshot.is_some() { end } else { 0 };
        self.open.replace(OpenFiles {
            files,
            end,
            zeros_end,
            rewritten,
            crc,
            generation: 0,
            is_damaged: false,
        });
        Ok(log)
    }

    async fn read_file(&self, name: &str) -> Result<(File, Bytes), IoError> {
        let file = self.node.world().files().open(&self.node.data_dir().join(name)).await?;
        let bytes = read_whole(&file).await?;
        Ok((file, bytes))
    }

    /// Handles an empty metadata log. A configured voter with a stored history ID has lost its log. If it is the only
    /// voter, it must not start a new log: it would know no topics, and delete their data.
    fn check_empty_log(&self) -> Result<(), String> {
        let voters = &self.node.conf().cluster.voters;
        if self.node.history().is_none() || voters.iter().all(|voter| voter.id != self.node.id()) {
            return Ok(());
        }
        if voters.len() == 1 {
            return Err(format!(
                "metadata.journal and metadata.journal.copy are missing or empty, and no other voter has their \
                 content. Restore the data directory from a backup. To give up all topics instead, remove \
                 {HISTORY_FILE}"
            ));
        }
        tracing::error!(
            "both files of the metadata log are lost: this voter gets the metadata from the others"
        );
        Ok(())
    }

    fn report_damage(&self, name: &str, error: Option<IoError>) {
        let why = error.map_or_else(|| "it is damaged or out of date".to_owned(), |error| error.to_string());
        let file = self.node.data_dir().join(name);
        tracing::warn!(file = %file.display(), why, "a file of the metadata log is written again; nothing is lost");
    }

    /// Compares a file with what was written to it. Returns whether it differs, so that the log has to be rewritten.
    /// `is_replaced` tells whether the caller is about to replace the log for a reason of its own.
    pub(super) async fn find_damage(&self, name: &str, is_replaced: impl Fn() -> bool) -> bool {
        let at_rest = || {
            let open = self.open.borrow();
            (!self.is_compacting() && !is_replaced()).then_some((open.generation, open.end, open.crc))
        };
        let Some((generation, end, crc)) = at_rest() else { return false };
        let read = self.crc_of(name, end).await;
        let is_same_file = at_rest().is_some_and(|(now, ..)| now == generation);
        if !is_same_file || read == Ok(crc) || read.as_ref().is_err_and(IoError::is_shortage) {
            return false;
        }
        self.report_damage(name, read.err());
        self.open.borrow_mut().is_damaged = true;
        true
    }

    /// The CRC of a file's first bytes. The file is opened again by name, because the open file may have been removed
    /// or replaced.
    async fn crc_of(&self, name: &str, end: u64) -> Result<u32, IoError> {
        let file = self.node.world().files().open(&self.node.data_dir().join(name)).await?;
        let (mut crc, mut at) = (0, 0);
        while at < end {
            let length = (end - at).min(PIECE_BYTES);
            crc = extend_crc(crc, &file.read(at, usize::try_from(length).expect("a piece")).await?);
            at += length;
        }
        Ok(crc)
    }
}
