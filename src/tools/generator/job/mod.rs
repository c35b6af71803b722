//! The settings of a run. One table of keys defines the command-line flags and the job files.
//!
//! | file | duty |
//! |---|---|
//! | `keys` | all keys with their types, defaults and help texts |
//! | `value` | parsing of sizes, times, counts, rates and distributions |
//! | `settings` | values by key, with suggestions for mistyped keys |
//! | `load` | the parsed settings of one phase |
//! | `file` | job files: phases, and settings that they have in common |
//! | `client_file` | the keys that the properties of a Kafka client stand for |
//! | `builtin` | the jobs that are built into the binary |

mod builtin;
mod client_file;
mod file;
mod keys;
mod load;
mod settings;
mod value;

pub use builtin::{BUILTIN, BuiltinJob, builtin};
pub use client_file::client_settings;
pub use file::{Job, Phase};
pub use keys::{CommandSet, HelpSection, JobKey, KEYS, ValueType};
pub use load::{Acks, Check, Load, Machine, Stamps, StartAt, StopAt, Warmup};
pub use settings::JobSettings;
pub use value::{parse_bytes, parse_count, parse_duration, parse_moment};
