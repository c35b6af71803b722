//! The part of `ringlog-load` that runs while a load is measured. It sends in an open loop, corrects latencies for
//! coordinated omission, and verifies that the broker kept every acknowledged record.
//!
//! | module | owns |
//! |---|---|
//! | `arrival` | the times at which records are due |
//! | `shape` | what records look like |
//! | `job` | the settings of a run: keys, job files, validation |
//! | `engine` | threads, producers, consumers and churn |
//! | `measure` | histograms, intervals, warm-up, saturation |
//! | `interval_log` | the histograms of all intervals, in HdrHistogram's format |
//! | `machines` | the merger of several machines' measurements |
//! | `verify` | stamps, and the ledger of what was acknowledged and what came back |
//! | `observe` | resource usage of brokers, disks and the machine, from /proc |

pub mod arrival;
pub mod engine;
pub mod interval_log;
pub mod job;
pub mod machines;
pub mod measure;
pub mod observe;
pub mod shape;
pub mod verify;
