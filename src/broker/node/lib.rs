//! One node of a cluster: its data directory, its sockets, and its shards on the real runtime.
//!
//! Whatever doesn't need a shard belongs in `pages` or `cli`.
//!
//! | file | duty |
//! |---|---|
//! | `start`, `shard_thread` | `Node`: from the configuration to the last flush |
//! | `data_dir` | the lock, the identity, and the marker of a clean shutdown |
//! | `mount_points` | refuses a new directory whose disk isn't mounted |
//! | `sockets` | binds the addresses |
//! | `certificates`, `token_keys`, `key_server`, `file_checks` | secrets that change while the node runs |
//! | `named_files` | whether the files that the settings name can be used |
//! | `log_dirs` | which of several directories the node can use |
//! | `audit` | the files of the audit log |
//! | `banner` | what the node prints when it serves |
//! | `new_users` | users that were added on the command line |
//! | `initial` | creates the users and topics that the configuration names |
//! | `restore` | begins the restore that the command line has prepared |
//! | `handle` | takes the queries of operators to the shards |
//! | `proposals` | takes the changes of the schema registry to the first shard |
//! | `answers`, `activity`, `watch`, `clock` | a shard's answers to them |
//! | `chronicle`, `starts`, `recent_log`, `dir_watch` | what a node remembers and watches for a diagnosis |

mod activity;
mod answers;
mod audit;
mod banner;
mod certificates;
mod chronicle;
mod clock;
mod data_dir;
mod dir_watch;
mod file_checks;
mod handle;
mod initial;
mod key_server;
mod log_dirs;
mod mount_points;
mod named_files;
pub mod new_users;
mod proposals;
mod recent_log;
pub mod restore;
mod shard_counts;
mod shard_thread;
mod sockets;
mod start;
mod starts;
mod token_keys;
mod watch;

pub use data_dir::{new_cluster_id, refuse_kafka};
pub use log_dirs::format_dir;
pub use named_files::file_problems;
pub use recent_log::RecentLog;
pub use shard_counts::{owner_count, shard_count};
pub use start::{LogForShard, Node};

fn millis(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
