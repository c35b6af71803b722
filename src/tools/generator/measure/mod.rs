//! The load generator's measurements: histograms and counters for each reporting interval, detection of the end of the
//! warm-up, and detection of a saturated generator. No I/O.

mod measures;
mod saturation;
mod series;
mod steady;
mod unreceived;

pub use measures::{Counts, Flow, Hist, Measures, Quantiles, new_hist, quantiles};
pub use saturation::{GeneratorLoad, saturation_reason};
pub use series::{HEAT_ROWS, RunInterval, RunPart, Series, ThreadInterval, Totals, heat_floor_ns};
pub use steady::{SteadyStateDetector, WINDOW};
pub use unreceived::Unreceived;
