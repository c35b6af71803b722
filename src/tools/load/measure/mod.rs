//! Histograms and counters by interval, the end of the warm-up, and whether the generator kept up. No I/O.

mod measures;
mod saturation;
mod series;
mod steady;

pub use measures::{Counts, Flow, Hist, Measures, Quantiles, new_hist, quantiles};
pub use saturation::{GeneratorLoad, saturation_reason};
pub use series::{
    HEAT_PER_DECADE, HEAT_ROWS, RunInterval, RunPart, Series, ThreadInterval, Totals, heat_floor_ns,
};
pub use steady::{SteadyStateDetector, WINDOW};
