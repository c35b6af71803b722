//! The streams that a shard writes in this run.

use super::backlog::Backlog;
use super::chain::{Chain, Stream};
use super::inherited::Inherited;
use super::tail::Tail;
use ringlog_io::Files;
use ringlog_log::journal::{Address, ChainId, Generation, STREAMS};
use ringlog_log::plan::{Limits, Room};
use std::cell::{Cell, OnceCell, Ref, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;

/// What a shard knows about the journal once the start has read it.
pub(crate) struct Run {
    pub(crate) inherited: Arc<Inherited>,
    pub(crate) limits: Limits,
}

#[derive(Default)]
pub(crate) struct Streams {
    run: OnceCell<Run>,
    /// Empty until the run begins.
    streams: RefCell<Vec<Stream>>,
    /// The last generation that a log has got.
    generation: Cell<Generation>,
}

impl Streams {
    /// Gives each stream its chain.
    pub(crate) fn begin_run(&self, shard: u16, run: Run, files: &Files, backlog: &Rc<Backlog>) {
        let (manifest, limits) = (run.inherited.manifest(), run.limits);
        let stream = |stream| {
            let id = ChainId { run: manifest.run, shard, stream };
            let tail = Tail::new(files, id, limits.entry_bytes(), backlog.clone());
            Stream::new(tail, Chain::new(manifest.journal, id, limits.file_bytes))
        };
        self.streams.replace((0..).take(STREAMS).map(stream).collect());
        self.generation.set(Generation::before_run(manifest.run));
        assert!(self.run.set(run).is_ok(), "a journal has one run");
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.run.get().is_some()
    }

    pub(super) fn run(&self) -> &Run {
        self.run.get().expect("the run has begun")
    }

    pub(crate) fn all(&self) -> Ref<'_, [Stream]> {
        Ref::map(self.streams.borrow(), Vec::as_slice)
    }

    pub(crate) fn stream_mut(&self, stream: usize) -> RefMut<'_, Stream> {
        RefMut::map(self.streams.borrow_mut(), |streams| &mut streams[stream])
    }

    pub(crate) fn chain_mut(&self, stream: usize) -> RefMut<'_, Chain> {
        RefMut::map(self.stream_mut(stream), Stream::chain_mut)
    }

    /// For each stream, the address after all appended batches.
    pub(crate) fn ends(&self) -> Vec<Address> {
        self.all().iter().map(|stream| stream.tail().end()).collect()
    }

    /// A generation that no fragment of a log has, if the log is of the generation `current` or of an earlier one.
    pub(crate) fn generation_after(&self, current: Generation) -> Generation {
        self.generation.update(|last| Generation(last.max(current).0 + 1));
        self.generation.get()
    }

    /// For each stream, the address below which all entries are durable.
    pub(crate) fn durable(&self) -> Vec<Address> {
        self.all().iter().map(|stream| stream.tail().durable()).collect()
    }

    /// For each stream, the address below which a checkpoint that begins now covers its log.
    pub(crate) fn settled(&self) -> Vec<Address> {
        self.all().iter().map(|stream| stream.tail().settled()).collect()
    }

    pub(crate) fn room(&self) -> Room {
        Room::of(
            &self.run().limits,
            self.all().iter().filter(|stream| stream.chain().is_open()).map(Stream::room),
        )
    }

    /// Whether everything that was appended is durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.all().iter().all(|stream| stream.tail().is_empty())
    }

    /// Whether an entry waits for its write to begin.
    pub(crate) fn has_unsealed(&self) -> bool {
        self.all().iter().any(|stream| stream.tail().next().is_some())
    }
}
