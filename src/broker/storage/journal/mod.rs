//! The journal, in memory and in its files. `ringlog_log::journal` defines the formats.
//!
//! | file | duty |
//! |---|---|
//! | `streams`, `backlog` | the streams of this run, and the backlog that makes appends wait |
//! | `tail` | the entries of a stream that aren't durable yet, into which batches are appended |
//! | `chain` | the files that a stream writes in this run |
//! | `inherited` | the files of earlier runs, which all shards share |
//! | `holds` | what a log needs of the journal until its next checkpoint |
//! | `read`, `gate` | verified reads of fragments, from memory or from the files |
//! | `preload` | the stretches that are being sorted |
//! | `load`, `walk`, `search` | what a start finds in the files |
//! | `receipts` | proof of each log's last checkpoint |

mod backlog;
mod chain;
mod gate;
mod holds;
mod inherited;
mod load;
mod preload;
mod read;
mod receipts;
mod search;
mod streams;
mod tail;
mod walk;

pub(crate) use backlog::Backlog;
pub(crate) use chain::{Chain, ChainFile, EntryWrite, Stream, Zeroing};
pub(crate) use gate::ReadGate;
pub(crate) use holds::{Covering, Holds};
pub(crate) use inherited::write_manifest;
pub use load::Replayed;
pub(crate) use load::{LOST_FILE_NAME, ReplayPlan, UNFINISHED_EXTENSION, publish, replay, replay_again};
pub(crate) use search::search;
pub(crate) use streams::Run;
pub(crate) use tail::{Appended, BatchEnd, PartSlot};

use crate::files::{ReadErrors, TailCache, open_if_present};
use holds::ReleasedFiles;
use inherited::Inherited;
use preload::Preloads;
use read::{ReadLogs, Reads};
use receipts::Receipts;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{Files, IoError, World};
use ringlog_log::journal::{Address, FileId, JournalName};
use ringlog_log::plan::Limits;
use search::Searches;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use streams::Streams;

/// The file of entries that has this path.
pub(crate) fn data_file_at(path: &Path) -> Option<FileId> {
    match JournalName::parse(path.file_name()?.to_str()?)? {
        JournalName::Data(id) => Some(id),
        _ => None,
    }
}

/// Whether the log in a directory may have something in a file.
pub(crate) fn may_concern(dir: &Path, file: &Path) -> bool {
    file.starts_with(dir) || data_file_at(file).is_some()
}

/// A shard's journal. The engine and all logs share it. No method leaves anything borrowed while it waits.
pub(crate) struct Journal {
    /// These files repeat reads that fail, and tell `read_errors`.
    pub(crate) files: Files,
    pub(crate) read_errors: Rc<ReadErrors>,
    pub(crate) cache: TailCache,
    /// The log directory.
    pub(crate) dir: PathBuf,
    pub(crate) streams: Streams,
    pub(crate) backlog: Rc<Backlog>,
    pub(crate) released: ReleasedFiles,
    pub(crate) receipts: Receipts,
    pub(crate) read_logs: ReadLogs,
    reads: Reads,
    preloads: Preloads,

    pub(crate) searches: Searches,
    pub(crate) read_gate: Rc<ReadGate>,
}

impl Journal {
    /// A journal that takes no batches before `Streams::begin_run`.
    pub(crate) fn new(world: &World, files: &Files, cache: TailCache, dir: &Path) -> Rc<Self> {
        let read_errors = ReadErrors::new(world, files);
        let files = &read_errors.patient_files();
        Rc::new(Journal {
            files: files.clone(),
            read_errors,
            cache,
            dir: dir.to_owned(),
            streams: Streams::default(),
            backlog: Rc::default(),
            released: ReleasedFiles::default(),
            receipts: Receipts::new(files, dir),
            read_logs: ReadLogs::default(),
            reads: Reads::default(),
            preloads: Preloads::default(),

            searches: Searches::default(),
            read_gate: Rc::default(),
        })
    }

    pub(crate) fn inherited(&self) -> &Inherited {
        &self.streams.run().inherited
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.streams.run().limits
    }

    /// Whether all of some files of one chain exist. For an earlier run, whether they existed when this run began.
    pub(crate) fn has_files(&self, ids: RangeInclusive<FileId>) -> bool {
        if let Some(stream) =
            self.streams.all().iter().find(|stream| stream.chain().id() == ids.start().chain)
        {
            return (ids.start().number..=ids.end().number).all(|number| stream.chain().has_or_gets(number));
        }
        let files = self.inherited().files();
        let count = files.partition_point(|it| it.id() <= *ids.end())
            - files.partition_point(|it| it.id() < *ids.start());
        count as u64 == u64::from(ids.end().number - ids.start().number) + 1
    }

    /// Frees the blocks at some addresses of one file.
    pub(crate) async fn deallocate(&self, Range { start, end }: Range<Address>) -> Result<(), IoError> {
        assert!(start.file == end.file && start < end, "the blocks are in one file");
        assert!((end.position as usize).is_multiple_of(BLOCK_BYTES), "a block with needed bytes stays whole");
        match open_if_present(&self.files, &self.path(JournalName::Data(start.file))).await? {
            Some(file) => file.deallocate(start.position.into()..end.position.into()).await,
            None => Ok(()),
        }
    }

    pub(crate) fn path(&self, name: JournalName) -> PathBuf {
        self.dir.join(name.to_string())
    }
}
