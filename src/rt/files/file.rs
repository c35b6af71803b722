//! An open file with direct I/O.

use super::error::{FileOperation, from_code, from_std};
use super::{Descriptor, DirectFiles, buf::block_of, names};
use crate::memory::Block;
use crate::ring::Target;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX};
use ringlog_io::{IoError, OpenFile, SealedBuf};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// An open file of one shard.
pub(super) struct DirectFile {
    files: DirectFiles,
    /// Operations in flight hold references of their own.
    file: Arc<Descriptor>,
    path: PathBuf,
}

/// The whole blocks that contain a range of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BlockSpan {
    /// Position of the first block in the file.
    first: u64,
    /// Total length of the blocks.
    bytes: usize,
    /// The offset of the requested range within the blocks.
    skip: usize,
}

impl BlockSpan {
    fn around(position: u64, len: usize) -> BlockSpan {
        let first = position - position % BLOCK;
        let skip = usize::try_from(position - first).expect("less than a block");
        BlockSpan { first, bytes: (skip + len).next_multiple_of(BLOCK_BYTES), skip }
    }
}

impl DirectFile {
    pub(super) fn new(files: DirectFiles, file: Arc<Descriptor>, path: PathBuf) -> Self {
        DirectFile { files, file, path }
    }

    /// Runs an operation on the blocking thread.
    async fn run_blocking<R: Send + 'static>(
        &self,
        operation: FileOperation,
        work: impl FnOnce(&OwnedFd) -> std::io::Result<R> + Send + 'static,
    ) -> Result<R, IoError> {
        let file = Arc::clone(&self.file);
        let done = self.files.blocking().run(move || work(&file)).await;
        done.map_err(|error| from_std(&error, operation, &self.path))
    }

    fn error(&self, operation: FileOperation, code: i32) -> IoError {
        from_code(code, operation, &self.path)
    }

    /// Converts the result of a ring operation to a number of bytes or an error.
    fn bytes_or_error(&self, result: i32, operation: FileOperation) -> Result<usize, IoError> {
        usize::try_from(result).map_err(|_| self.error(operation, -result))
    }

    async fn write_block(&self, position: u64, block: &Rc<Block>, durable: bool) -> Result<(), IoError> {
        assert!(position.is_multiple_of(BLOCK), "a direct write begins at a block, not at {position}");
        let mut done = 0;
        while done < block.len() {
            let (ring, at) = (self.files.ring(), position + done as u64);
            let result = if durable {
                ring.write_durable(Target { file: Arc::clone(&self.file), _permit: None }, at, block, done)
                    .await
            } else {
                ring.write(self.files.admit_call(&self.file).await, at, block, done).await
            };
            if result == -libc::EINTR || result == -libc::EAGAIN {
                continue;
            }
            // A short write (a full file system, a signal) continues at the last whole block. If not even one block was
            // written, the file system is full: the next attempt would have failed with ENOSPC.
            let written = self.bytes_or_error(result, FileOperation::Write)?;
            let whole = written - written % BLOCK_BYTES;
            if whole == 0 {
                return Err(self.error(FileOperation::Write, libc::ENOSPC));
            }
            done += whole;
        }
        Ok(())
    }

    /// Fills a block from the file and returns the number of bytes read, which is less than the block's length at the
    /// end of the file.
    async fn read_block(&self, position: u64, block: &Rc<Block>) -> Result<usize, IoError> {
        let mut done = 0;
        while done < block.len() {
            let target = self.files.admit_call(&self.file).await;
            let result = self.files.ring().read(target, position + done as u64, block, done).await;
            if result == -libc::EINTR || result == -libc::EAGAIN {
                continue;
            }
            let got = self.bytes_or_error(result, FileOperation::Read)?;
            done += got;
            // A partial block occurs only at the end of the file; any other short read continues.
            if got == 0 || !done.is_multiple_of(BLOCK_BYTES) {
                break;
            }
        }
        Ok(done)
    }
}

#[ringlog_io::async_trait(?Send)]
impl OpenFile for DirectFile {
    async fn write(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError> {
        assert!(!data.is_empty(), "a write carries at least one block");
        self.write_block(position, block_of(&**data), false).await
    }

    async fn write_durable(&self, position: u64, data: &Rc<dyn SealedBuf>) -> Result<(), IoError> {
        assert!(!data.is_empty(), "a write carries at least one block");
        self.write_block(position, block_of(&**data), true).await
    }

    async fn write_zeros(&self, range: Range<u64>) -> Result<(), IoError> {
        assert!(
            range.start.is_multiple_of(BLOCK) && range.end.is_multiple_of(BLOCK),
            "zeros cover whole blocks: {range:?}"
        );
        let mut at = range.start;
        while at < range.end {
            let len =
                usize::try_from(range.end - at).map_or(CHUNK_BYTES_MAX, |rest| rest.min(CHUNK_BYTES_MAX));
            let zeros = self.files.zeros(len);
            self.write_block(at, &zeros, false).await?;
            at += len as u64;
        }
        Ok(())
    }

    async fn allocate(&self, range: Range<u64>) -> Result<(), IoError> {
        self.run_blocking(FileOperation::Allocate, move |file| names::allocate(file, range)).await
    }

    async fn deallocate(&self, range: Range<u64>) -> Result<(), IoError> {
        self.run_blocking(FileOperation::Allocate, move |file| names::deallocate(file, range)).await
    }

    async fn read(&self, position: u64, len: usize) -> Result<Bytes, IoError> {
        if len == 0 {
            return Ok(Bytes::new());
        }
        let span = BlockSpan::around(position, len);
        let block = Rc::new(self.files.allocate(span.bytes));
        let got = self.read_block(span.first, &block).await?;
        if got <= span.skip {
            return Ok(Bytes::new());
        }
        let loan = self.files.loans().lend(block);
        Ok(loan.slice(span.skip..got.min(span.skip + len)))
    }

    async fn sync(&self) -> Result<(), IoError> {
        let result = self.files.ring().sync(self.files.admit_call(&self.file).await).await;
        self.bytes_or_error(result, FileOperation::Sync).map(drop)
    }

    async fn sync_file_system(&self) -> Result<(), IoError> {
        self.run_blocking(FileOperation::Sync, names::sync_file_system).await
    }

    async fn truncate(&self, len: u64) -> Result<(), IoError> {
        self.run_blocking(FileOperation::Truncate, move |file| names::truncate(file, len)).await
    }

    async fn size(&self) -> Result<u64, IoError> {
        self.run_blocking(FileOperation::Size, names::size).await
    }
}

#[cfg(test)]
mod tests {
    use super::BlockSpan;

    #[test]
    fn a_span_covers_its_range_in_whole_blocks() {
        assert_eq!(BlockSpan::around(0, 1), BlockSpan { first: 0, bytes: 4096, skip: 0 });
        assert_eq!(BlockSpan::around(4096, 4096), BlockSpan { first: 4096, bytes: 4096, skip: 0 });
        assert_eq!(BlockSpan::around(4095, 2), BlockSpan { first: 0, bytes: 8192, skip: 4095 });
        assert_eq!(BlockSpan::around(8191, 4098), BlockSpan { first: 4096, bytes: 12288, skip: 4095 });
    }
}
