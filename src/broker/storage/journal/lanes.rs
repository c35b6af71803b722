//! The lanes that a shard writes in this run.

use super::tail::Tail;
use super::{Chain, Inherited, Lane, Unwritten};
use ringlog_io::Files;
use ringlog_log::journal::{Address, ChainId, Generation, LANES};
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
pub(crate) struct Lanes {
    run: OnceCell<Run>,
    /// Empty until the run begins.
    lanes: RefCell<Vec<Lane>>,
    /// The last generation that a log has got.
    generation: Cell<Generation>,
}

impl Lanes {
    /// Gives each lane its chain.
    pub(crate) fn begin_run(&self, shard: u16, run: Run, files: &Files, unwritten: &Rc<Unwritten>) {
        let (manifest, limits) = (run.inherited.manifest(), run.limits);
        let lane = |lane| {
            let id = ChainId { run: manifest.run, shard, lane };
            let tail = Tail::new(files, id, limits.entry_bytes(), unwritten.clone());
            Lane::new(tail, Chain::new(manifest.journal, id, limits.file_bytes))
        };
        self.lanes.replace((0..).take(LANES).map(lane).collect());
        self.generation.set(Generation::before_run(manifest.run));
        assert!(self.run.set(run).is_ok(), "a journal has one run");
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.run.get().is_some()
    }

    pub(super) fn run(&self) -> &Run {
        self.run.get().expect("the run has begun")
    }

    pub(crate) fn all(&self) -> Ref<'_, [Lane]> {
        Ref::map(self.lanes.borrow(), Vec::as_slice)
    }

    pub(crate) fn lane_mut(&self, lane: usize) -> RefMut<'_, Lane> {
        RefMut::map(self.lanes.borrow_mut(), |lanes| &mut lanes[lane])
    }

    pub(crate) fn chain_mut(&self, lane: usize) -> RefMut<'_, Chain> {
        RefMut::map(self.lane_mut(lane), Lane::chain_mut)
    }

    /// For each lane, the address after all appended batches.
    pub(crate) fn ends(&self) -> Vec<Address> {
        self.all().iter().map(|lane| lane.tail().end()).collect()
    }

    /// A generation that no piece of a log has, if the log is of the generation `current` or of an earlier one.
    pub(crate) fn generation_after(&self, current: Generation) -> Generation {
        self.generation.update(|last| Generation(last.max(current).0 + 1));
        self.generation.get()
    }

    /// For each lane, the address below which all entries are durable.
    pub(crate) fn durable(&self) -> Vec<Address> {
        self.all().iter().map(|lane| lane.tail().durable()).collect()
    }

    /// For each lane, the address below which a checkpoint that begins now covers its log.
    pub(crate) fn settled(&self) -> Vec<Address> {
        self.all().iter().map(|lane| lane.tail().settled()).collect()
    }

    pub(crate) fn room(&self) -> Room {
        Room::of(&self.run().limits, self.all().iter().filter(|lane| lane.chain().is_open()).map(Lane::room))
    }

    /// Whether everything that was appended is durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.all().iter().all(|lane| lane.tail().is_empty())
    }

    /// Whether an entry waits for its write to begin.
    pub(crate) fn has_unsealed(&self) -> bool {
        self.all().iter().any(|lane| lane.tail().next().is_some())
    }
}
