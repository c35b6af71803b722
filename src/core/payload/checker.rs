//! How a shard reaches the confined process, which alone parses schemas.

use crate::{AvroShape, Misfit, ProtobufShape};
use ringlog_registry::{Registry, SchemaKey};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// What the payloads of a schema are checked against.
#[derive(Debug, Serialize, Deserialize)]
pub enum Shape {
    Avro(AvroShape),
    Protobuf(ProtobufShape),
    /// The payloads go to `PayloadChecker::check_json`.
    Json,
    /// Why no payload can be checked, for example because an imported schema doesn't parse.
    Unusable(String),
}

/// All shards of a process share one checker. Its errors are sentences about failures that may pass.
pub trait PayloadChecker: Send + Sync {
    /// The shape of a schema, if it is at hand. This never blocks.
    fn cached_shape(&self, registry: &Registry, key: &SchemaKey) -> Option<Arc<Shape>>;

    /// The shape of a schema. This blocks, so neither a shard nor a short job may call it.
    ///
    /// # Errors
    /// The process hasn't answered.
    fn shape(&self, registry: &Registry, key: &SchemaKey) -> Result<Arc<Shape>, String>;

    /// The payloads that don't fit a JSON schema, by their positions. This blocks like `shape`.
    ///
    /// # Errors
    /// The process hasn't answered.
    fn check_json(
        &self,
        registry: &Registry,
        key: &SchemaKey,
        payloads: &[&[u8]],
    ) -> Result<Vec<(usize, Misfit)>, String>;
}
