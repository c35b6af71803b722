//! The results of a run: as data (JSON), as text for the terminal, and as an HTML page with charts.
//!
//! | file | duty |
//! |---|---|
//! | `outcome` | all results of a run, as written to JSON |
//! | `latency` | selected values of a histogram, and its percentile curve |
//! | `machines` | the machines of a merged run, and their clocks |
//! | `summary` | the text printed at the end of a run |
//! | `page` | the HTML page |
//! | `cards` | the verdict with the gates, and the most important figures of a phase |
//! | `distribution`, `over_time` | histograms and percentile curves, and charts over time |
//! | `svg`, `table` | how charts and tables are drawn |
//! | `stages` | how long requests spend in each stage of a broker |
//! | `units` | formatting of numbers, sizes and times |

mod cards;
mod distribution;
mod latency;
mod machines;
mod outcome;
mod over_time;
mod page;
mod stages;
mod summary;
mod svg;
mod table;
mod units;

pub use latency::{LATENCIES, Latency};
pub use machines::MachinesOutcome;
pub use outcome::{
    BrokerUsage, ClusterOutcome, Exit, FlowOutcome, GeneratorHost, IntervalOutcome, OutcomeError, PhaseInput,
    PhaseOutcome, RunOutcome, ShapesOutcome, StageOutcome, Verification,
};
pub use page::{overlay_page, page};
pub use summary::{phase_text, summary};
pub use table::TableRow;
pub use units::{format_bytes, format_count, format_ms, format_utc};
