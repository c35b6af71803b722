//! End-to-end tests: each starts the real program, and uses it as a client or an operator does.
#![cfg_attr(not(feature = "slow-tests"), expect(dead_code, reason = "only the slow tests use some helpers"))]

mod access;
#[cfg(feature = "slow-tests")]
mod attacks;
mod audit;
mod authentication;
mod authority;
mod broker;
mod commands;
mod compaction;
mod console;
mod copies;
mod declared;
mod disks;
mod for_tests;
mod lag;
mod large_requests;
mod mirrors;
mod pipelines;
mod profiles;
mod registry;
mod retention;
mod schema_commands;
mod settings;
mod storage;
mod stored;
mod tiering;
mod validation;
mod versions;
