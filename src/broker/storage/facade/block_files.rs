//! A node's own files that have a single block, which is overwritten in place.

use super::every_dir::EveryDir;
use crate::files::write_at;
use crate::state::DataDir;
use crate::tasks::HANG_TIME;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::IoError;

/// What is durable when a write ends. A new file is always flushed with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockFlush {
    Nothing,
    Block,
    /// An earlier process may have crashed between creating the file and flushing its directory.
    BlockAndName,
}

impl DataDir {
    /// # Errors
    /// A file operation fails.
    pub async fn write_block(&self, name: &str, bytes: &[u8], flush: BlockFlush) -> Result<(), IoError> {
        let (files, path) = (&self.files, self.path.join(name));
        let (file, flush) = match files.open(&path).await {
            Err(IoError::NotFound(_)) => (files.create(&path).await?, BlockFlush::BlockAndName),
            opened => (opened?, flush),
        };
        write_at(files, &file, 0, bytes).await?;
        if flush != BlockFlush::Nothing {
            file.sync().await?;
        }
        if flush == BlockFlush::BlockAndName { files.sync_dir(&self.path).await } else { Ok(()) }
    }
}

impl EveryDir {
    /// The blocks that can be read, each with its directory's index. One of several disks that hangs is left out.
    pub async fn read_blocks(&self, name: &str) -> Vec<(usize, Bytes)> {
        let mut blocks = Vec::new();
        for dir in self.ready() {
            let read =
                async { dir.files.open(&dir.path.join(name)).await.ok()?.read(0, BLOCK_BYTES).await.ok() };
            let late = async {
                self.world().sleep(HANG_TIME).await;
                None
            };
            let block = if dir.all.are_several() { or(read, late).await } else { read.await };
            blocks.extend(block.map(|it| (dir.index, Bytes::copy_from_slice(&it))));
        }
        blocks
    }
}
