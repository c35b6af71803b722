//! What a log needs of the journal besides its extents. A restart begins with the log's checkpoint, so the journal must
//! keep all that the checkpoint refers to, and all entries that follow it.

use super::Journal;
use ringlog_log::journal::{Address, FileId, STREAMS};
use ringlog_log::layout::Extent;
use std::cell::RefCell;
use std::ops::RangeInclusive;

/// Fragments of a log in one stream that no checkpoint covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Uncovered {
    /// Their entries follow this address.
    pub(crate) from: Address,
    /// The value of `Backlog::fragments` when the first of them was appended.
    pub(crate) since: u64,
}

/// The holds of one log. Both lists are in the order of time, so a checkpoint ends a prefix of each.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    uncovered: Vec<Uncovered>,
    /// For each stream, whether it has an element of `uncovered` that no checkpoint in progress covers.
    has_stream: [bool; STREAMS],
    /// The log has fragments of earlier runs that no checkpoint covers.
    has_inherited: bool,
    /// The extents that the log has given up, and that its checkpoint may still have.
    released: Vec<Extent>,
    /// The value of `Backlog::fragments` when the first of them was given up.
    released_since: u64,
}

/// The holds that a checkpoint ends.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Covering {
    uncovered: usize,
    released: usize,
}

impl Holds {
    pub(crate) fn new(has_inherited: bool) -> Self {
        Holds { has_inherited, ..Holds::default() }
    }

    pub(crate) fn uncovered(&self) -> &[Uncovered] {
        &self.uncovered
    }

    pub(crate) fn released(&self) -> &[Extent] {
        &self.released
    }

    pub(crate) fn released_since(&self) -> Option<u64> {
        (!self.released.is_empty()).then_some(self.released_since)
    }

    pub(crate) fn has_inherited(&self) -> bool {
        self.has_inherited
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.uncovered.is_empty() && self.released.is_empty() && !self.has_inherited
    }

    /// Records that a fragment is about to be appended to a stream.
    #[inline]
    pub(crate) fn note_append(&mut self, journal: &Journal, stream: usize) {
        if !std::mem::replace(&mut self.has_stream[stream], true) {
            let stream = &journal.streams.all()[stream];
            let (from, since) = (stream.tail().settled(), journal.backlog.fragments());
            assert!(from >= stream.chain().needed_from(), "a restart reads every new fragment");
            self.uncovered.push(Uncovered { from, since });
        }
    }

    pub(crate) fn release(&mut self, journal: &Journal, extents: impl IntoIterator<Item = Extent>) {
        self.released_since = self.released_since().unwrap_or(journal.backlog.fragments());
        self.released.extend(extents.into_iter().inspect(|extent| journal.released.add(extent)));
    }

    /// Begins a checkpoint of the durable part of the log. `is_durable` says whether that is the whole log.
    pub(crate) fn begin_covering(&mut self, journal: &Journal, is_durable: bool) -> Covering {
        let covering = Covering { uncovered: self.uncovered.len(), released: self.released.len() };
        for (stream, had_it) in std::mem::take(&mut self.has_stream).into_iter().enumerate() {
            if had_it && !is_durable && !journal.streams.all()[stream].tail().is_empty() {
                self.note_append(journal, stream);
            }
        }
        covering
    }

    /// Records that the checkpoint is durable.
    pub(crate) fn end_covering(&mut self, covering: Covering) {
        self.uncovered.drain(..covering.uncovered);
        self.released.drain(..covering.released);
        self.has_inherited = false;
    }
}

/// The files that have got deleted records or outdated copies, and wait for their deadlines.
#[derive(Default)]
pub(crate) struct ReleasedFiles(RefCell<Vec<RangeInclusive<FileId>>>);

impl ReleasedFiles {
    /// Records that a log doesn't need the bytes of an extent any more, so that they have to leave the disk in time.
    pub(crate) fn add(&self, extent: &Extent) {
        self.0.borrow_mut().extend((extent.bytes() > 0).then(|| extent.files()));
    }

    pub(crate) fn add_files(&self, ids: impl Iterator<Item = FileId>) {
        let mut released = self.0.borrow_mut();
        for id in ids {
            match released.last_mut() {
                Some(last) if last.contains(&id) => {}
                Some(last) if last.end().next() == id => *last = *last.start()..=id,
                _ => released.push(id..=id),
            }
        }
    }

    pub(crate) fn take(&self) -> Vec<RangeInclusive<FileId>> {
        self.0.take()
    }
}
