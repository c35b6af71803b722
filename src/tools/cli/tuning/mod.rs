//! Adapts the broker to its machine.
//!
//! | file | duty |
//! |---|---|
//! | `iotune`, `measure` | `ringlog iotune`: measures the disk of the data directory |
//! | `disk_speed` | the result of that, its file, and the broker's settings that follow from it |
//! | `tune`, `capacity` | `ringlog tune`: a configuration for this machine, and what it sustains |

mod capacity;
mod disk_speed;
mod iotune;
mod measure;
mod tune;

pub(super) use disk_speed::{adapt_to_disk, derive_settings};
pub(super) use iotune::iotune;
pub(super) use tune::tune;
