//! The state of the schema registry, which is a part of the cluster's metadata, and the rules that the active controller
//! enforces: an ID never changes its meaning, and nothing that a schema refers to disappears.
//!
//! A broker parses and compares schemas (`ringlog-rest`), and sends a `Proposal` with fingerprints of the subjects that it
//! has read. The controller turns that into `Edit`s, which every node applies without parsing anything.

mod codec;
mod copy;
mod decide;
mod names;
mod ranges;
mod schema;
mod source;
mod state;
#[cfg(test)]
mod tests;

pub use codec::{decode_edits, encode_edits};
pub use decide::{Proposal, Refusal, Step};
pub use names::{Context, Name, SchemaKey, context_of, context_scope, qualify, subjects_of, topic_of};
pub use schema::{Guid, Reference, Schema, SchemaType};
pub use source::{REFERENCES_MAX, SCHEMA_BYTES_MAX, Source};
pub use state::{Edit, Mode, Registry, Version};
