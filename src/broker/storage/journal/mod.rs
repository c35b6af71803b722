//! The journal of a shard, in memory and in its files. `ringlog_log::journal` defines the formats.
//!
//! | file | duty |
//! |---|---|
//! | `tail` | the entries that aren't durable yet, into which batches are appended |
//! | `chain` | the files, and the place of each entry in them |
//! | `read` | reads by address, from memory or from the files |
//! | `load`, `walk` | what a start finds of the journal |
//! | `replay` | sorts and removes journals that the shards can't continue |

mod chain;
mod load;
mod read;
mod replay;
mod tail;
mod walk;

pub(crate) use chain::{Chain, ChainFile, EntryWrite};
pub(crate) use load::{LOST_FILE_NAME, Loaded, load, remove_journal, write_head};
pub(crate) use read::ReadGate;
pub use replay::Replayed;
pub(crate) use replay::{ReplayPlan, UNFINISHED_EXTENSION, replay_journals};
pub(crate) use tail::{BatchEnd, PartSlot, Tail, Unwritten};

use crate::log::TailCache;
use read::Memory;
use ringlog_io::Files;
use ringlog_log::journal::{ChainName, JournalMark, JournalName};
use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// A shard's journal. The engine and all logs share it. No method leaves anything borrowed while it waits.
pub(crate) struct Journal<F: Files> {
    pub(crate) files: F,
    pub(crate) cache: TailCache,
    /// The log directory.
    pub(crate) dir: PathBuf,
    shard: u16,
    /// The journal's ID, which is known once the journal is loaded.
    pub(crate) id: Cell<u64>,
    pub(crate) tail: RefCell<Tail<F>>,
    pub(crate) chain: RefCell<Chain<F>>,
    memory: RefCell<Memory>,
    pub(crate) read_gate: Rc<ReadGate>,
}

impl<F: Files> Journal<F> {
    /// An empty journal whose entries have at most `entry_bytes_max` bytes. It takes no batches before `load`.
    pub(crate) fn new(
        files: &F,
        cache: TailCache,
        dir: &Path,
        shard: u16,
        entry_bytes_max: usize,
    ) -> Rc<Self> {
        Rc::new(Journal {
            files: files.clone(),
            cache,
            dir: dir.to_owned(),
            shard,
            id: Cell::new(0),
            tail: RefCell::new(Tail::new(files, entry_bytes_max)),
            chain: RefCell::new(Chain::default()),
            memory: RefCell::default(),
            read_gate: Rc::default(),
        })
    }

    /// The address below which all entries are durable.
    pub(crate) fn durable(&self) -> u64 {
        self.tail.borrow().durable
    }

    /// A mark for a checkpoint. It is never beyond the durable entries, because a restart uses those addresses again.
    pub(crate) fn mark(&self, address: Option<u64>) -> JournalMark {
        JournalMark { journal: self.id.get(), address: address.unwrap_or(u64::MAX).min(self.durable()) }
    }

    pub(crate) fn head_path(&self) -> PathBuf {
        self.path(JournalName::Head(self.shard))
    }

    pub(crate) fn summaries_path(&self) -> PathBuf {
        self.path(JournalName::Summaries(self.shard))
    }

    pub(crate) fn data_path(&self, number: u64) -> PathBuf {
        self.path(JournalName::Data(self.shard, ChainName { journal: self.id.get(), number }))
    }

    pub(crate) fn index_path(&self, number: u64) -> PathBuf {
        self.path(JournalName::Index(self.shard, ChainName { journal: self.id.get(), number }))
    }

    fn path(&self, name: JournalName) -> PathBuf {
        self.dir.join(name.to_string())
    }
}
