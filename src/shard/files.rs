//! Reads whole files, and corrects flipped bits in them. Used for checkpoints, segments and the metadata journal.

use crate::base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use crate::log::segment::block_floor;
use crate::seam::{File, Files, IoError, WriteBuf};
use bytes::Bytes;
use std::path::Path;

/// Most memory that is reserved for a file before it is read. A damaged file may claim any size.
const RESERVED_BYTES_MAX: usize = 64 << 20;

/// Reads a whole file into memory.
pub(super) async fn read_whole(file: &impl File) -> Result<Bytes, IoError> {
    let size = file.size().await?;
    let mut whole = Vec::with_capacity(usize::try_from(size).unwrap_or(0).min(RESERVED_BYTES_MAX));
    while (whole.len() as u64) < size {
        let left = usize::try_from(size - whole.len() as u64).unwrap_or(usize::MAX);
        let piece = file.read(whole.len() as u64, left.min(READ_BYTES_MAX)).await?;
        if piece.is_empty() {
            break;
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole.into())
}

/// Makes the name of a file or directory durable.
pub(super) async fn sync_parent(files: &impl Files, path: &Path) -> Result<(), IoError> {
    match path.parent() {
        Some(parent) => files.sync_dir(parent).await,
        None => Ok(()),
    }
}

/// Removes a directory with everything in it, if it exists.
pub(super) async fn remove_dir_if_exists(files: &impl Files, dir: &Path) -> Result<(), IoError> {
    match files.remove_dir(dir).await {
        Err(IoError::NotFound(_)) => Ok(()),
        outcome => outcome,
    }
}

/// A byte with one flipped bit.
#[derive(Clone, Copy, Debug)]
pub(super) struct WrongByte {
    pub(super) position: u64,
    /// The byte as it was read, with the wrong bit.
    pub(super) value: u8,
    /// Has only the wrong bit set.
    pub(super) mask: u8,
}

/// Corrects a byte in the file, durably, unless another task has done so meanwhile. Nothing else may write to its
/// block.
pub(super) async fn repair_byte<F: Files>(
    files: &F,
    file: &F::File,
    WrongByte { position, value, mask }: WrongByte,
) -> Result<(), IoError> {
    let block = block_floor(position);
    let there = file.read(block, BLOCK_BYTES).await?;
    let mut buf = files.alloc(BLOCK_BYTES);
    buf.bytes_mut().fill(0);
    buf.bytes_mut()[..there.len()].copy_from_slice(&there);
    let byte = &mut buf.bytes_mut()[usize::try_from(position - block).expect("less than a block")];
    if *byte != value {
        return Ok(());
    }
    *byte ^= mask;
    file.write(block, &buf.seal(BLOCK_BYTES)).await?;
    file.sync().await
}
