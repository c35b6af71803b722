//! The journal, in memory and in its files. `ringlog_log::journal` defines the formats.
//!
//! | file | duty |
//! |---|---|
//! | `tail` | the entries of a lane that aren't durable yet, into which batches are appended |
//! | `chain` | the files that a lane writes in this run |
//! | `inherited` | the files of earlier runs, which all shards share |
//! | `holds` | what a log needs of the journal until its next checkpoint |
//! | `read`, `gate` | verified reads of pieces, from memory or from the files |
//! | `load`, `walk` | what a start finds in the files |

mod chain;
mod gate;
mod holds;
mod inherited;
mod load;
mod read;
mod receipts;
mod tail;
mod walk;

pub(crate) use chain::{Chain, ChainFile, EntryWrite};
pub(crate) use gate::ReadGate;
pub(crate) use holds::{Covering, Holds};
pub(crate) use inherited::{Inherited, write_manifest};
pub use load::Replayed;
pub(crate) use load::{LOST_FILE_NAME, ReplayPlan, UNFINISHED_EXTENSION, publish, replay};
pub(crate) use read::CHUNK_BYTES;
pub(crate) use tail::{Appended, BatchEnd, PartSlot};

use crate::log::{TailCache, open_if_present};
use read::Reads;
use receipts::Receipts;
use ringlog_io::{Files, IoError};
use ringlog_log::journal::{Address, ChainId, FileId, Generation, JournalName, LANES};
use ringlog_log::layout::Span;
use ringlog_log::plan::Limits;
use std::cell::{Cell, OnceCell, RefCell};
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use tail::Tail;

/// Why appends may have to wait.
#[derive(Debug, Default)]
pub(crate) struct Unwritten {
    /// The appended bytes that aren't durable.
    pub(crate) bytes: Cell<usize>,
    /// The entries can't be written for now. Producers should get an error instead of waiting.
    pub(crate) is_stuck: Cell<bool>,
    /// The disk has no room for another file of the journal, or soon won't.
    pub(crate) lacks_room: Cell<bool>,
    /// The pieces that were appended in this run, and the number at which appends wait for checkpoints or for space.
    pub(crate) pieces: Cell<u64>,
    pub(crate) pieces_max: Cell<u64>,
}

/// One lane of a shard's journal.
pub(crate) struct Lane {
    pub(crate) tail: Tail,
    pub(crate) chain: Chain,
}

/// What a shard knows about the journal once the start has read it.
pub(crate) struct Run {
    pub(crate) inherited: Arc<Inherited>,
    pub(crate) limits: Limits,
}

/// A shard's journal. The engine and all logs share it. No method leaves anything borrowed while it waits.
pub(crate) struct Journal {
    pub(crate) files: Files,
    pub(crate) cache: TailCache,
    /// The log directory.
    pub(crate) dir: PathBuf,
    run: OnceCell<Run>,
    /// Empty until the run begins.
    pub(crate) lanes: RefCell<Vec<Lane>>,
    pub(crate) unwritten: Rc<Unwritten>,
    generation: Cell<Generation>,
    /// The files that have got deleted records or outdated copies since the last `take_released`.
    released: RefCell<Vec<RangeInclusive<FileId>>>,
    pub(crate) receipts: Receipts,
    reads: Reads,
    pub(crate) read_gate: Rc<ReadGate>,
}

impl Journal {
    /// A journal that takes no batches before `begin_run`.
    pub(crate) fn new(files: &Files, cache: TailCache, dir: &Path) -> Rc<Self> {
        Rc::new(Journal {
            files: files.clone(),
            cache,
            dir: dir.to_owned(),
            run: OnceCell::new(),
            lanes: RefCell::default(),
            unwritten: Rc::new(Unwritten { pieces_max: Cell::new(u64::MAX), ..Unwritten::default() }),
            generation: Cell::default(),
            released: RefCell::default(),
            receipts: Receipts::new(files, dir),
            reads: Reads::default(),
            read_gate: Rc::default(),
        })
    }

    /// Gives each lane its chain.
    pub(crate) fn begin_run(&self, shard: u16, run: Run) {
        let (manifest, limits) = (&run.inherited.manifest, run.limits);
        let lane = |lane| {
            let id = ChainId { run: manifest.run, shard, lane };
            let tail = Tail::new(&self.files, id, limits.entry_bytes(), self.unwritten.clone());
            Lane { tail, chain: Chain::new(manifest.journal, id, limits.file_bytes) }
        };
        self.lanes.replace((0..).take(LANES).map(lane).collect());
        self.generation.set(Generation::before_run(manifest.run));
        assert!(self.run.set(run).is_ok(), "a journal has one run");
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.run.get().is_some()
    }

    pub(crate) fn inherited(&self) -> &Inherited {
        &self.run.get().expect("the run has begun").inherited
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.run.get().expect("the run has begun").limits
    }

    /// A generation that no piece of a log has, if the log is of the generation `current` or of an earlier one.
    pub(crate) fn generation_after(&self, current: Generation) -> Generation {
        self.generation.update(|last| Generation(last.max(current).0 + 1));
        self.generation.get()
    }

    /// For each lane, the address below which all entries are durable.
    pub(crate) fn durable(&self) -> Vec<Address> {
        self.lanes.borrow().iter().map(|lane| lane.tail.durable).collect()
    }

    /// For each lane, the address below which a checkpoint that begins now covers its log.
    pub(crate) fn settled(&self) -> Vec<Address> {
        self.lanes.borrow().iter().map(|lane| lane.tail.settled).collect()
    }

    /// Whether everything that was appended is durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.lanes.borrow().iter().all(|lane| lane.tail.is_empty())
    }

    /// Whether an entry waits for its write to begin.
    pub(crate) fn has_unsealed(&self) -> bool {
        self.lanes.borrow().iter().any(|lane| lane.tail.next().is_some())
    }

    /// Whether all of some files of one chain exist. For an earlier run, whether they existed when this run began.
    pub(crate) fn has_files(&self, ids: RangeInclusive<FileId>) -> bool {
        if let Some(lane) = self.lanes.borrow().iter().find(|lane| lane.chain.id == ids.start().chain) {
            return (ids.start().number..=ids.end().number).all(|number| lane.chain.has_or_gets(number));
        }
        let files = &self.inherited().files;
        let count = files.partition_point(|it| it.id <= *ids.end())
            - files.partition_point(|it| it.id < *ids.start());
        count as u64 == u64::from(ids.end().number - ids.start().number) + 1
    }

    /// Records that a log doesn't need the bytes of a span any more, so that they have to leave the disk in time.
    pub(crate) fn note_released(&self, span: &Span) {
        self.released.borrow_mut().extend((span.bytes() > 0).then(|| span.files()));
    }

    pub(crate) fn take_released(&self) -> Vec<RangeInclusive<FileId>> {
        self.released.take()
    }

    /// Frees the blocks at some addresses of one file.
    pub(crate) async fn deallocate(&self, Range { start, end }: Range<Address>) -> Result<(), IoError> {
        match open_if_present(&self.files, &self.path(JournalName::Data(start.file))).await? {
            Some(file) => file.deallocate(start.position.into()..end.position.into()).await,
            None => Ok(()),
        }
    }

    pub(crate) fn path(&self, name: JournalName) -> PathBuf {
        self.dir.join(name.to_string())
    }
}
