//! Confluent's REST API of the schema registry, as a pure state machine (`docs/guide/schemas.md`).
//!
//! An `Exchange` takes one request to its response. Its shell performs each `Effect`, and steps it with the result and the
//! broker's newest state of the registry.

mod protocol;

pub use protocol::{Access, Effect, Event, Method, Request, Response, Rights};
