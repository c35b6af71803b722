//! Loans: memory that belongs to one shard and is read by others.
//!
//! A shard's blocks are managed by that shard alone, without atomic operations. A loan lets any shard read such memory
//! without a copy: the reader gets a `Bytes` over a pointer and a length, and the owner keeps the memory until the last
//! reader has dropped it. Dropping the last reference sends the loan's number back to the owner. The owner checks for
//! returned numbers when it lends memory and at its tick (`LoanTable::reclaim`). Memory therefore comes back at most a
//! tick late, is never freed by another thread, and costs nothing while it is lent.
//!
//! This is the only module that creates such a `Bytes`. Its `unsafe` code relies on three facts: lent memory isn't
//! written to (it is sealed), it doesn't move, and a `LoanTable` never drops memory whose number hasn't come back. At
//! the end of a shard it leaks such memory instead, and with it the arena.
#![expect(unsafe_code, reason = "lends memory of one shard to others; the module doc says why that is sound")]

use super::arena::Block;
use bytes::Bytes;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// Maximum number of loans that one `reclaim` takes back. Bounds the work of a tick.
const RECLAIM_MAX: usize = 4096;

/// The owner of the `Bytes` that the readers of one loan share. Dropped by the last reader, on that reader's thread.
struct Loan {
    start: *const u8,
    len: usize,
    number: usize,
    /// The channel that returns the loan's number to the lending shard when the last reader has finished.
    returns: Sender<usize>,
}

// SAFETY: any thread may read the memory, and nothing writes to it while it is lent. Dropping a `Loan` only sends its
// number to the owning shard, which alone frees the memory.
unsafe impl Send for Loan {}

impl AsRef<[u8]> for Loan {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the loan table keeps the memory alive, in place and unwritten until the number of this loan comes
        // back, which happens in `drop`.
        unsafe { std::slice::from_raw_parts(self.start, self.len) }
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        // The channel orders the readers' last reads before the owner's next use of the memory. Sending fails only if
        // the shard has ended, in which case the memory was leaked.
        let _ = self.returns.send(self.number);
    }
}

/// The memory that one shard has lent, indexed by loan number.
pub(crate) struct LoanTable {
    lent: RefCell<Vec<Option<Rc<Block>>>>,
    vacant_numbers: RefCell<Vec<usize>>,
    lent_bytes: Cell<usize>,
    returned_numbers: Receiver<usize>,
    returns: Sender<usize>,
}

impl LoanTable {
    pub(crate) fn new() -> Rc<Self> {
        let (returns, returned_numbers) = channel();
        Rc::new(LoanTable {
            lent: RefCell::new(Vec::new()),
            vacant_numbers: RefCell::new(Vec::new()),
            lent_bytes: Cell::new(0),
            returned_numbers,
            returns,
        })
    }

    /// Bytes that are lent, as of the last check for returned loans.
    pub(crate) fn lent_bytes(&self) -> usize {
        self.lent_bytes.get()
    }

    /// Lends memory that is no longer written to. The returned `Bytes` is the first reader.
    pub(crate) fn lend(&self, block: Rc<Block>) -> Bytes {
        self.reclaim_up_to(2);
        let (start, len) = (block.start().cast_const(), block.len());
        let mut lent = self.lent.borrow_mut();
        let number = self.vacant_numbers.borrow_mut().pop().unwrap_or_else(|| {
            lent.push(None);
            lent.len() - 1
        });
        assert!(lent[number].is_none(), "a loan number is used for one loan at a time");
        lent[number] = Some(block);
        self.lent_bytes.set(self.lent_bytes.get() + len);
        Bytes::from_owner(Loan { start, len, number, returns: self.returns.clone() })
    }

    /// Frees memory that has been returned.
    pub(crate) fn reclaim(&self) {
        self.reclaim_up_to(RECLAIM_MAX);
    }

    fn reclaim_up_to(&self, loans_max: usize) {
        for number in self.returned_numbers.try_iter().take(loans_max) {
            let block = self.lent.borrow_mut()[number].take().expect("a loan comes back once");
            self.vacant_numbers.borrow_mut().push(number);
            self.lent_bytes.set(self.lent_bytes.get() - block.len());
        }
    }
}

impl Drop for LoanTable {
    fn drop(&mut self) {
        self.reclaim_up_to(usize::MAX);
        self.lent.get_mut().drain(..).for_each(std::mem::forget);
    }
}

/// The owning shard's handle on read-only memory. The memory lives until this handle, its loan and all file writes that
/// use it are gone.
pub(crate) struct SealedBlock {
    block: Rc<Block>,
    loan: OnceCell<Bytes>,
    loans: Rc<LoanTable>,
}

impl SealedBlock {
    pub(crate) fn new(block: Block, loans: Rc<LoanTable>) -> Self {
        SealedBlock { block: Rc::new(block), loan: OnceCell::new(), loans }
    }

    /// The memory, for use on this shard.
    pub(crate) fn block(&self) -> &Rc<Block> {
        &self.block
    }

    /// The whole memory as a loan. The loan is made once; readers get slices of it, each at the cost of one atomic
    /// increment.
    pub(crate) fn shared_bytes(&self) -> &Bytes {
        self.loan.get_or_init(|| self.loans.lend(Rc::clone(&self.block)))
    }
}
