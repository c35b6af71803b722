//! The logs of one shard on the disk. `docs/internals/storage.md` is the primer.
//!
//! Storage knows nothing of replicas, requests or other nodes. It has six layers, and each uses only those below it.
//!
//! | layer | duty |
//! |---|---|
//! | `facade` | what the shard sees: the seams `LogReader` and `LogWriter`, the `Catalog` of logs and their `Health` |
//! | `tasks` | the background tasks, with a table of what wakes each and what it excludes |
//! | `state` | the owners of the state that tasks share |
//! | `log` | one partition's log: its segments, and the jobs that read and write them |
//! | `journal` | the write-ahead log that all partitions share |
//! | `files` | errors, retried reads, the cache, and reserved space |

mod facade;
mod files;
mod journal;
mod log;
mod state;
mod tasks;

pub use facade::{
    Backpressure, BlockFlush, Catalog, ClosingLogs, EveryDir, FoundLogs, FutureLog, GRACE, Health, LogMarks,
    LogOpening, LogReader, LogWriter, OpenError, OpenRequest, OpenedLog, ShardStorage, StorageMemory,
    TimestampLookup,
};
pub use files::{RESERVE_FILE, RESERVE_STEP_BYTES, RETRY_PAUSE, Reserve, StorageError, read_whole};
pub use journal::Replayed;
pub use log::{
    Claim, ColdRead, LogConf, LogContents, LogState, LogStatus, ReadOutcome, ReadPlan, ReadRange, ReadSource,
    RepairError, Salvaged, Supplied, TimestampAndOffset, Wanted, search_batch,
};
pub use ringlog_log::rope::{Batches, batches_within};
pub use ringlog_metrics::FlushTimes;
pub use state::{
    DAMAGED_EXTENSION, DamagedLog, DataDir, Demand, EraseProgress, Fetching, LogOwner, MissingFiles,
    RepairSource, SharedDisk, StorageConf, StorageEvent, Truncation,
};
pub use tasks::HANG_TIME;
