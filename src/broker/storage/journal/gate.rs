//! Protects commits from readers.

use ringlog_base::notify::Notify;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

/// Limits the bytes that the readers of a shard are reading from the disk at a time, so that a commit doesn't wait
/// behind a long queue of reads.
#[derive(Debug, Default)]
pub(crate) struct ReadGate {
    /// `None` for no limit.
    pub(crate) bytes_max: Cell<Option<usize>>,
    /// The bytes of the reads that have passed, since the scheduler last took the number.
    pub(crate) read_bytes: Cell<u64>,
    reading: Cell<usize>,
    /// The reads that wait, in the order of their arrival. Only the first is woken.
    waiting: RefCell<VecDeque<Weak<Notify>>>,
}

/// A read that waits at the gate, or has passed it.
pub(crate) struct Admitted<'a> {
    gate: &'a ReadGate,
    turn: Option<Rc<Notify>>,
    bytes: usize,
}

impl ReadGate {
    pub(crate) async fn admit(&self, bytes: usize) -> Admitted<'_> {
        let turn = Rc::new(Notify::default());
        self.waiting.borrow_mut().push_back(Rc::downgrade(&turn));
        let mut read = Admitted { gate: self, turn: Some(turn), bytes: 0 };
        let fits = |reading| reading == 0 || self.bytes_max.get().is_none_or(|max| reading + bytes <= max);
        if let Some(turn) = &read.turn {
            turn.until(|| {
                self.first().is_some_and(|first| Rc::ptr_eq(&first, turn)) && fits(self.reading.get())
            })
            .await;
        }
        (read.turn, read.bytes) = (None, bytes);
        self.read_bytes.update(|sum| sum + bytes as u64);
        self.reading.update(|reading| reading + bytes);
        self.first().inspect(|next| next.notify());
        read
    }

    fn first(&self) -> Option<Rc<Notify>> {
        let mut waiting = self.waiting.borrow_mut();
        while waiting.pop_front_if(|first| first.strong_count() == 0).is_some() {}
        waiting.front()?.upgrade()
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.turn = None;
        self.gate.reading.update(|reading| reading - self.bytes);
        self.gate.first().inspect(|next| next.notify());
    }
}
