//! A broker on a simulated machine. A seed decides every order, delay and fault, so a failing run can be repeated
//! exactly.
//!
//! The shards are the real ones; only their world is simulated. `exec` runs the tasks of shards and clients. `disk`
//! loses as much as `ringlog_io::files` allows. `net` and `world` carry messages. `broker` starts, kills and restarts the
//! process, `mounts` has its disks, and `moves` moves replicas between them.
//! `client` speaks the Kafka protocol. `groups` and `mixed` simulate group members, whose common requests are
//! in `member_requests`. `txns` simulates transactional producers, and `compacted_topic` a compacted topic. `workload`
//! is one run, `progress` counts its work, and `history` and `txn_history` check its results. `shares` has runs of a
//! share group. `storage` tests the storage engine alone. `objects` is an object store. `fetch_check` judges every
//! Fetch response.
#![cfg(test)]
#![cfg_attr(not(feature = "slow-tests"), expect(dead_code, reason = "only the slow tests use some faults"))]

mod admin;
mod bad_disks;
pub mod broker;
mod catch_up;
mod checker;
pub mod client;
mod cluster;
mod committed;
pub mod compacted_topic;
pub mod disk;
pub mod exec;
mod fetch_check;
mod fetches;
pub mod groups;
pub mod history;
mod link;
mod many_shards;
mod member_requests;
mod metadata_files;
mod mixed;
mod mounts;
mod moves;
pub mod net;
mod objects;
mod pipelines;
mod producer;
mod progress;
mod quotas;
mod shares;
mod storage;
mod tests;
pub mod txn_history;
mod txns;
pub mod workload;
pub mod world;
