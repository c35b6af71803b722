//! The pages about a running node, for operators. They are served over HTTP and on a socket in the data directory, by
//! threads that may block. They reach the shards only through `NodeHandle`, so this package needs no shard to compile.
//!
//! | file | content |
//! |---|---|
//! | `serve` | the listeners, and which page has which path |
//! | `logins` | who uses the pages (`docs/internals/design/security.md`) |
//! | `health` | `/health/live` and `/health/ready` |
//! | `scrape`, `usage`, `exporter` | `/metrics` |
//! | `findings` | `/findings`, `/warnings` and `/conditions`, for `ringlog doctor`; the same for the console and the metrics |
//! | `activity` | `/activity`, for `ringlog top` |
//! | `slow` | `/slow` |
//! | `lag`, `rebalances` | `/group/lag/` and `/group/why/` |
//! | `shares` | share groups on these pages |
//! | `console`, `traffic`, `history` | the web console |
//! | `registry` | the schema registry's listener |
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "no shard runs on the threads that serve pages"
)]

mod activity;
mod console;
mod exporter;
mod findings;
mod health;
mod history;
mod lag;
mod logins;
mod rebalances;
mod registry;
mod scrape;
mod serve;
mod shares;
mod slow;
#[cfg(test)]
mod testing;
mod traffic;
mod usage;

pub use lag::is_whole_lag;
pub use registry::serve_registry;
pub use serve::{lag_path, rebalances_path, serve, socket_path};
