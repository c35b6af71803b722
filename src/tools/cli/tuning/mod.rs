//! Adapts the broker to its disk.
//!
//! | file | duty |
//! |---|---|
//! | `iotune`, `measure` | `ringlog iotune`: measures the disk of the data directory |
//! | `disk_speed` | the result of that, its file, and the broker's settings that follow from it |

mod disk_speed;
mod iotune;
mod measure;

pub(super) use disk_speed::{adapt_to_disk, derive_settings};
pub(super) use iotune::iotune;
