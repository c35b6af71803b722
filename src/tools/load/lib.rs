//! A load generator for any broker that speaks the Kafka protocol. It sends in an open loop, corrects latencies for
//! coordinated omission, and verifies that the broker kept every acknowledged record.
//!
//! | folder | owns |
//! |---|---|
//! | `arrival` | the times at which records are due |
//! | `shape` | what records look like |
//! | `job` | the settings of a run: keys, job files, validation |
//! | `engine` | threads, producers, consumers and churn |
//! | `measure` | histograms, intervals, warm-up, saturation |
//! | `verify` | stamps, and the ledger of what was acknowledged and what came back |
//! | `observe` | resource usage of brokers, disks and the machine, from /proc |
//! | `report` | the results of a run: JSON, text, an HTML page with charts |
//! | `sink` | progress lines, interval log, percentile files |
//! | `gate` | conditions that a run must meet, and JUnit XML |
//! | `compare` | comparison of two sets of runs |
//! | `cli` | the command line and its subcommands |

pub mod arrival;
pub mod cli;
pub mod compare;
pub mod engine;
pub mod gate;
pub mod job;
pub mod measure;
pub mod observe;
pub mod report;
pub mod shape;
pub mod sink;
pub mod verify;
