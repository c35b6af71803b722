//! Metrics of a broker. Each shard updates its own without locks, and any thread can read all of them at any time.
//!
//! | file | content |
//! |---|---|
//! | `counter` | counters and gauges that one shard changes and any thread reads |
//! | `table`, `families` | tables of named metrics, and the descriptions of others |
//! | `runtime`, `shard` | the metrics of a shard's runtime, and of its clients, logs and replicas |
//! | `node`, `process` | the metrics of the whole node and of its process |
//! | `dirs` | the state, space and load of each log directory |
//! | `top_series` | limits the number of series of a metric |
//! | `histogram`, `stages` | durations, and the stages of a request |
//! | `flight` | the slowest requests, each with the time per stage |
//! | `activity` | who uses the shards, for `ringlog top` and the diagnosis |
//! | `condition`, `incidents`, `layout` | the facts that nodes report for a diagnosis |
//! | `history`, `recent_lines` | restarts, fencings and stalls, and the recent warnings of the log, for a diagnosis |
//! | `sum`, `lag` | a sum with unknown parts; the lag of consumer groups |
//! | `text`, `export` | the text formats of Prometheus, and all tables as text |

pub mod activity;
pub mod condition;
mod counter;
pub mod dirs;
mod export;
pub mod families;
mod flight;
mod histogram;
pub mod history;
pub mod incidents;
pub mod lag;
pub mod layout;
mod log_limiter;
#[cfg(test)]
mod names;
mod node;
mod process;
pub mod recent_lines;
mod runtime;
mod shard;
pub mod shares;
mod stages;
mod sum;
mod table;
mod text;
mod top_series;

pub use counter::{Counter, Gauge};
pub use export::{ApiSelector, Registry, ShardTables};
pub use flight::{FlightRecorder, SlowRequest};
pub use histogram::{Histogram, HistogramSnapshot};
pub use log_limiter::LogLimiter;
pub use node::{ClusterCounts, NodeMetrics};
pub use process::ProcessFiles;
pub use runtime::{RuntimeMetrics, RuntimeSnapshot};
pub use shard::{DisconnectReason, ReplicaCounts, ShardMetrics, ShardSnapshot};
pub use stages::{FlushTimes, RequestHistograms, RequestTiming, STAGES, Stage, StageHistograms};
pub use sum::Sum;
pub use table::{Decimal, Metric, MetricKind};
pub use text::{MetricsText, Samples, TextFormat};
pub use top_series::{Sources, TopSeries};
