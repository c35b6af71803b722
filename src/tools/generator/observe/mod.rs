//! Observes brokers, disks and the machine through /proc and /sys, and Ringlog brokers through their own metrics.
//! Reading and parsing are separate functions.

mod machine;
mod resources;
mod stages;

pub use machine::MachineInfo;
pub use resources::{ResourceMonitor, ResourceUsage};
pub use stages::{STAGE_NAMES, StageTime, StageTimes, check_metrics_page};
