//! Aligned buffers for direct I/O: filled by one owner, then sealed, after which they can be written to a file and read
//! at the same time.

use crate::memory::{Block, LoanTable, SealedBlock};
use bytes::Bytes;
use ringlog_io::{SealedBuf, WriteBuf};
use std::any::Any;
use std::ops::Range;
use std::rc::Rc;

/// A buffer of one shard that is being filled for a direct write.
pub(super) struct DirectBuf {
    block: Block,
    loans: Rc<LoanTable>,
}

impl DirectBuf {
    pub(super) fn new(block: Block, loans: Rc<LoanTable>) -> Self {
        DirectBuf { block, loans }
    }
}

impl WriteBuf for DirectBuf {
    fn bytes(&self) -> &[u8] {
        self.block.bytes()
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        self.block.bytes_mut()
    }

    fn seal(mut self: Box<Self>, len: usize) -> Rc<dyn SealedBuf> {
        self.block.trim(len);
        Rc::new(SealedBlock::new(self.block, self.loans))
    }
}

/// The memory of a buffer that `DirectBuf::seal` has returned.
pub(super) fn block_of(sealed: &dyn SealedBuf) -> &Rc<Block> {
    (sealed as &dyn Any).downcast_ref::<SealedBlock>().expect("this runtime has allocated the buffer").block()
}

impl SealedBuf for SealedBlock {
    fn len(&self) -> usize {
        self.block().len()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn share(&self, range: Range<usize>) -> Bytes {
        self.shared_bytes().slice(range)
    }
}
