//! A load generator for any broker that speaks the Kafka protocol: its command line and its reports. The package
//! `ringlog-generator` runs the loads.
//!
//! | folder | owns |
//! |---|---|
//! | `omb` | the files of OpenMessaging Benchmark |
//! | `report` | the results of a run: JSON, text, an HTML page with charts |
//! | `sink` | progress lines and percentile files |
//! | `gate` | conditions that a run must meet, and JUnit XML |
//! | `compare` | comparison of two sets of runs |
//! | `cli` | the command line and its subcommands |

pub mod cli;
pub mod compare;
pub mod gate;
pub mod omb;
pub mod report;
pub mod sink;
