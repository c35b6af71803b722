//! Keeps a reserve file, which is shrunk step by step when the disk is full. Operations that free space need a little
//! space themselves, such as the checkpoint after DeleteRecords.

use ringlog_base::SortedMap;
use ringlog_io::{Files, IoError, World};
use ringlog_metrics::LogLimiter;
use std::cell::RefCell;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// The name of the reserve file in the data directory.
pub const RESERVE_FILE: &str = "reserve";
/// The space that is released at a time: enough for a few hundred checkpoints. Small steps keep another program from
/// taking the whole reserve at once.
pub const RESERVE_STEP_BYTES: u64 = 1 << 20;
/// The maximum size of the reserve file. Up to this limit it is a quarter of a journal's greatest size, because
/// sorting needs space before it frees any.
const RESERVE_BYTES_MAX: u64 = 16 << 20;
/// Free space that is necessary to create the file again.
const RESERVE_SPACE: u64 = 64 << 20;
/// Time between two checks whether the file exists.
const RESERVE_PAUSE: Duration = Duration::from_secs(10);
/// Time between two attempts of an operation that ran out of space or file descriptors.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// One shard's access to the reserve file of one directory.
pub struct Reserve {
    world: World,
    files: Files,
    path: PathBuf,
    /// The size of the whole file.
    size: u64,
    logged: RefCell<SortedMap<&'static str, LogLimiter>>,
}

impl Reserve {
    #[must_use]
    pub fn new(world: World, files: Files, data_dir: &Path, journal_bytes: u64) -> Rc<Self> {
        let size = (journal_bytes / 4)
            .next_multiple_of(RESERVE_STEP_BYTES)
            .clamp(RESERVE_STEP_BYTES, RESERVE_BYTES_MAX);
        Rc::new(Reserve { world, files, path: data_dir.join(RESERVE_FILE), size, logged: RefCell::default() })
    }

    /// Pauses after an operation ran out of space or file descriptors. Shortens the reserve file to make room.
    pub async fn wait_for_room(&self, what: &'static str, error: &dyn Display) {
        if let Some(suppressed) = self.logged.borrow_mut().entry(what).or_default().admit(self.world.mono()) {
            tracing::error!(%error, suppressed, "{what} waits for disk space or file descriptors");
        }
        if !self.shorten().await {
            self.world.sleep(RETRY_PAUSE).await;
        }
    }

    /// Shrinks the reserve file by one step. Returns false if that isn't possible.
    pub async fn shorten(&self) -> bool {
        self.truncate().await.unwrap_or(false)
    }

    async fn truncate(&self) -> Result<bool, IoError> {
        let file = self.files.open(&self.path).await?;
        let size = file.size().await?;
        if size > 0 {
            file.truncate(size.saturating_sub(RESERVE_STEP_BYTES)).await?;
            file.sync().await?;
        }
        Ok(size > 0)
    }

    /// Creates the reserve file again when there is enough space. Runs only on the first shard.
    pub async fn refill_task(self: Rc<Self>) {
        loop {
            if let Err(error) = self.refill().await {
                tracing::debug!(%error, "could not reserve space");
            }
            self.world.sleep(RESERVE_PAUSE).await;
        }
    }

    async fn refill(&self) -> Result<(), IoError> {
        let (files, path, size) = (&self.files, &self.path, self.size);
        let whole = match files.open(path).await {
            Ok(file) => file.size().await? >= size,
            Err(IoError::NotFound(_)) => false,
            Err(error) => return Err(error),
        };
        let (_, usable) = files.space().await?;
        if whole || usable < RESERVE_SPACE {
            return Ok(());
        }
        let file = files.create(path).await?;
        file.allocate(0..size).await?;
        if file.size().await? < size {
            file.write_zeros(0..size).await?;
        }
        file.sync().await
    }
}
