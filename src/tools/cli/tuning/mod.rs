//! Adapts the machine to the broker, and the broker to its disk.
//!
//! | file | duty |
//! |---|---|
//! | `tune` | `ringlog tune`: changes settings of the kernel, and puts them back |
//! | `iotune`, `measure` | `ringlog iotune`: measures the disk of the data directory |
//! | `disk_speed` | the result of that, its file, and the broker's settings that follow from it |

mod disk_speed;
mod iotune;
mod measure;
mod tune;

pub(super) use disk_speed::{adapt_to_disk, derive_settings};
pub(super) use iotune::iotune;
pub(super) use tune::tune;
