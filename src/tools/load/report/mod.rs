//! The results of a run: as data (JSON), as text for the terminal, and as an HTML page with charts.
//!
//! | file | duty |
//! |---|---|
//! | `outcome` | all results of a run, as written to JSON |
//! | `latency` | selected values of a histogram, and its percentile curve |
//! | `summary` | the text printed at the end of a run |
//! | `page` | the HTML page |
//! | `cards` | the most important figures, at the top of a phase |
//! | `svg` | the charts |
//! | `stages` | how long requests spend in each stage of a broker |
//! | `units` | formatting of numbers, sizes and times |

mod cards;
mod latency;
mod outcome;
mod page;
mod stages;
mod summary;
mod svg;
mod units;

pub use latency::{LATENCIES, Latency};
pub use outcome::{
    BrokerUsage, ClusterOutcome, Exit, FlowOutcome, GeneratorHost, IntervalOutcome, OutcomeError, PhaseInput,
    PhaseOutcome, RunOutcome, StageOutcome, Verification,
};
pub use page::{overlay_page, page};
pub use summary::{phase_text, summary};
pub use units::{format_bytes, format_count, format_ms, format_utc};
