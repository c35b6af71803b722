//! Confluent's REST API of the schema registry, as a pure state machine (`docs/guide/schemas.md`).
//!
//! An `Exchange` takes one request to its response. Its shell performs each `Effect`, and steps it with the result and the
//! broker's newest state of the registry.

mod body;
mod call;
mod compatibility;
mod config;
mod contract;
mod delete;
mod exchange;
mod ids;
mod import;
mod inquiry;
mod lookup;
mod mode;
mod outcome;
mod protocol;
mod register;
mod routes;
mod subjects;
mod target;
#[cfg(test)]
mod tests;

pub use body::BODY_BYTES_MAX;
pub use exchange::Exchange;
pub use protocol::{Access, Effect, Event, Method, Request, Response, Rights};
