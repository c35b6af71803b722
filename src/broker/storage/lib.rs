//! The storage engine: the logs of one shard on the disk (`docs/internals/design/journal.md`).
//!
//! Its interface is `LogStorage`. The owner of the logs appends, reads, truncates and removes them, and learns by a
//! `StorageEvent` what has become durable or has failed. The engine knows nothing of replicas, requests or other nodes.
//!
//! | module | duty |
//! |---|---|
//! | `dirs` | `ShardStorage`: an engine for each log directory, which engine has which log, and moves between them |
//! | `engine` | the interface, and the tasks that decide when each file is written |
//! | `log` | one log: its state in memory, and the jobs that read and write its files |
//! | `journal` | the journal in memory and in its files, and what a start finds of it |
//! | `status` | the state of a log, and the record of who works on it |
//! | `source` | the read-only view of a segment that all readers use |
//! | `read_errors` | repeats failed reads, and tells a job which files it couldn't read |
//! | `reserve` | space for the operations that free space |

mod cache_shares;
mod dirs;
mod engine;
mod error;
mod files;
mod journal;
mod log;
mod read_errors;
mod reserve;
mod source;
mod status;
mod turns;

pub use dirs::{BlockFlush, DataDir, EveryDir, FoundLogs, FutureLog, GRACE, HANG_TIME, ShardStorage};
pub use engine::{
    AppendRoom, Appender, ClosingLogs, DAMAGED_EXTENSION, DamagedLog, Demand, EraseProgress, Fetching,
    FlushTimes, LogContents, LogOpening, LogOwner, LogReader, LogStorage, MissingFiles, OpenError,
    OpenRequest, OpenedLog, RepairSource, SharedDisk, StorageConf, StorageEvent, StorageMemory, StorageSetup,
    Truncation,
};
pub use error::StorageError;
pub use files::read_whole;
pub use journal::Replayed;
pub use log::{
    Batches, LogConf, ReadOutcome, ReadPlan, RepairError, Salvaged, Supplied, TimestampAndOffset,
    TimestampPlan, Wanted, batches_within, search_batch,
};
pub use reserve::{RESERVE_FILE, RESERVE_STEP_BYTES, RETRY_PAUSE, Reserve};
pub use status::{Claim, LogState, LogStatus};
