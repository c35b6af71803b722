//! Compiles schemas for a simulated broker, which has no child process. It keeps no shapes, so each batch with payloads
//! to check takes the way through a job.

use ringlog_payload::{Misfit, PayloadChecker, Shape};
use ringlog_registry::{Registry, SchemaKey};
use std::sync::Arc;

pub(crate) struct LocalChecker;

impl PayloadChecker for LocalChecker {
    fn cached_shape(&self, _: &Registry, _: &SchemaKey) -> Option<Arc<Shape>> {
        None
    }

    fn shape(&self, registry: &Registry, key: &SchemaKey) -> Result<Arc<Shape>, String> {
        Ok(Arc::new(
            registry.source_of(key).map_or_else(Shape::Unusable, |it| ringlog_languages::shape_of(&it)),
        ))
    }

    fn check_json(&self, _: &Registry, _: &SchemaKey, _: &[&[u8]]) -> Result<Vec<(usize, Misfit)>, String> {
        Err("The simulator doesn't check JSON.".to_owned())
    }
}
