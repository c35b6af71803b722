//! Aligned buffers for direct I/O: filled by one owner, then sealed, after which they can be written to a file and read
//! at the same time.

use crate::memory::{Block, LoanTable, SealedBlock};
use bytes::Bytes;
use ringlog_io::{SealedBuf, WriteBuf};
use std::ops::Range;
use std::rc::Rc;

/// A buffer of one shard that is being filled for a direct write.
pub struct DirectBuf {
    block: Block,
    loans: Rc<LoanTable>,
}

impl DirectBuf {
    pub(super) fn new(block: Block, loans: Rc<LoanTable>) -> Self {
        DirectBuf { block, loans }
    }
}

impl WriteBuf for DirectBuf {
    type Sealed = SealedDirectBuf;

    fn bytes(&self) -> &[u8] {
        self.block.bytes()
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        self.block.bytes_mut()
    }

    fn seal(mut self, len: usize) -> SealedDirectBuf {
        self.block.trim(len);
        SealedDirectBuf { sealed: Rc::new(SealedBlock::new(self.block, self.loans)) }
    }
}

/// An immutable buffer of one shard. Its slices may be sent to any shard.
#[derive(Clone)]
pub struct SealedDirectBuf {
    sealed: Rc<SealedBlock>,
}

impl SealedDirectBuf {
    /// The block to write.
    pub(super) fn block(&self) -> &Rc<Block> {
        self.sealed.block()
    }
}

impl SealedBuf for SealedDirectBuf {
    fn len(&self) -> usize {
        self.sealed.block().len()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn share(&self, range: Range<usize>) -> Bytes {
        self.sealed.shared_bytes().slice(range)
    }
}
