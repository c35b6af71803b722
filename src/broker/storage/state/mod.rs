//! The state of one engine, by owner. An owner changes only through its methods, and runs no task.
//!
//! | file | owns |
//! |---|---|
//! | `conf`, `dir`, `life`, `owner` | the settings; the signals; the stage from start to stop; the events for the shard |
//! | `open_logs`, `closed_logs`, `closed_sort` | the logs, and the work on those that aren't open |
//! | `due_logs`, `orders` | the work that is due: checkpoints and retention; sorting and freeing |
//! | `disk`, `tickets` | the disk's bandwidth and IOPS; the queues that limit concurrent compactions and moves |
//! | `shortage` | the logs that are stalled for lack of space, or by a disk that hangs |
//! | `repairs`, `waits` | the damaged logs; those that wait for files |
//! | `deadlines`, `erasure` | by when deleted records leave the journal; the request to erase them at once |

mod closed_logs;
mod closed_sort;
mod conf;
mod deadlines;
mod dir;
mod disk;
mod due_logs;
mod erasure;
mod life;
mod open_logs;
mod orders;
mod owner;
mod repairs;
mod shortage;
mod tickets;
mod waits;

pub use closed_logs::DAMAGED_EXTENSION;
pub(crate) use closed_logs::{ClosedLogs, LogFolder, is_spare_copy, own_dir};
pub(crate) use conf::EngineSetup;
pub use conf::{DataDir, StorageConf};
pub(crate) use deadlines::Deadlines;
pub(crate) use dir::Dir;
pub use disk::SharedDisk;
pub(crate) use disk::{DiskSilence, DiskState, WATCH_TICK};
pub(crate) use due_logs::DueLogs;
pub use erasure::EraseProgress;
pub(crate) use erasure::Erasure;
pub(crate) use open_logs::OpenLogs;
pub(crate) use orders::{FileOrders, Sorting};
pub use owner::{Demand, Fetching, LogOwner, RepairSource, StorageEvent, Truncation};
pub use repairs::DamagedLog;
pub(crate) use repairs::Repairs;
pub(crate) use shortage::{Hang, Shortage};
pub(crate) use tickets::Ticket;
pub use waits::MissingFiles;
pub(crate) use waits::{Wait, Waits};

use crate::files::{CacheShare, TailCache};
use crate::journal::Journal;
use crate::log::ReadAheads;
use ringlog_log::plan::Limits;
use std::rc::Rc;

/// The logs of one shard in one directory. A task keeps only the owners that it needs. Clones share them.
#[derive(Clone)]
pub(crate) struct Engine {
    pub(crate) dir: Rc<Dir>,
    pub(crate) journal: Rc<Journal>,
    pub(crate) read_aheads: Rc<ReadAheads>,
    pub(crate) logs: Rc<OpenLogs>,
    pub(crate) closed: Rc<ClosedLogs>,
    pub(crate) checkpoints_due: Rc<DueLogs>,
    pub(crate) retention_due: Rc<DueLogs>,
    pub(crate) disk: Rc<DiskState>,
    pub(crate) shortage: Rc<Shortage>,
    pub(crate) repairs: Rc<Repairs>,
    pub(crate) waits: Rc<Waits>,
    pub(crate) deadlines: Rc<Deadlines>,
    pub(crate) erasure: Rc<Erasure>,
    pub(crate) file_orders: Rc<FileOrders>,
    pub(crate) sorting: Rc<Sorting>,
}

impl Engine {
    pub(crate) fn new(setup: EngineSetup) -> Self {
        let (conf, disk) = (&setup.conf, setup.dir.disk.clone());
        let cache_bytes = conf.tail_cache_bytes / usize::from(conf.shards);
        let budget = cache_bytes - Limits::index_bytes(cache_bytes);
        // Read-aheads of the journal take their memory from the budget too.
        let own_bytes = budget / 4 + Limits::read_around_bytes(cache_bytes);
        let cache = TailCache::with_share(CacheShare::new(disk.cache.clone(), budget, own_bytes));
        let journal = Journal::new(&setup.world, &setup.dir.files, cache, &conf.dir);
        let (logs, sorting, checkpoints_due, retention_due, erasure, file_orders) = Default::default();
        let dir = Dir::new(setup, &journal, &logs);
        let disk = DiskState::new(&dir, &journal, disk);
        Engine {
            read_aheads: Rc::new(ReadAheads::new(journal.clone())),
            closed: ClosedLogs::new(&dir, &journal),
            shortage: Shortage::new(&dir, &journal, &logs, &disk, &sorting),
            repairs: Repairs::new(&dir, &logs),
            waits: Waits::new(&dir, &journal, &logs),
            deadlines: Deadlines::new(&dir, &journal),
            dir,
            journal,
            logs,
            checkpoints_due,
            retention_due,
            disk,
            erasure,
            file_orders,
            sorting,
        }
    }
}
