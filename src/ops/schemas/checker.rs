//! Serves the shards that check payloads: has the child process compile shapes and check JSON, and caches the shapes.

use crate::PAYLOAD_BYTES_MAX;
use crate::process::{SharedParser, send};
use crate::task::{Job, PackedSource, Reply, Task};
use arc_swap::ArcSwap;
use immutable_chunkmap::map::Map;
use ringlog_base::limits::SHAPES_BYTES_MAX;
use ringlog_payload::{Misfit, PayloadChecker, Shape};
use ringlog_registry::{Registry, Schema, SchemaKey};
use serde::de::DeserializeOwned;
use std::sync::{Arc, Weak};

/// The memory of an entry without its texts.
const ENTRY_BYTES: usize = 512;

pub struct ConfinedChecker {
    parser: SharedParser,
    /// Shards read this without waiting for anybody.
    cache: ArcSwap<Cache>,
}

#[derive(Clone, Default)]
struct Cache {
    entries: Map<SchemaKey, Entry, 64>,
    bytes: usize,
}

#[derive(Clone)]
struct Entry {
    /// An ID that is deleted and registered again may refer to other texts. It then has another allocation too.
    schema: Weak<Schema>,
    shape: Arc<Shape>,
    /// Only a JSON schema is sent again.
    source: Option<Arc<PackedSource>>,
    bytes: usize,
}

impl Cache {
    fn get(&self, registry: &Registry, key: &SchemaKey) -> Option<&Entry> {
        let schema = Arc::as_ptr(registry.schema(key)?);
        self.entries.get(key).filter(|entry| entry.schema.as_ptr() == schema)
    }

    /// The following entries make room. That needs no record of the uses, and what is in use returns at the cost of others.
    fn with(&self, key: &SchemaKey, entry: &Entry) -> Cache {
        let Cache { mut entries, mut bytes } = self.clone();
        bytes -= entries.remove_cow(key).map_or(0, |old| old.bytes);
        for (other, old) in self.entries.range(key.clone()..).chain(self.entries.range(..key.clone())) {
            if bytes + entry.bytes <= SHAPES_BYTES_MAX {
                break;
            }
            if other != key {
                entries.remove_cow(other);
                bytes -= old.bytes;
            }
        }
        entries.insert_cow(key.clone(), entry.clone());
        Cache { entries, bytes: bytes + entry.bytes }
    }
}

impl ConfinedChecker {
    #[must_use]
    pub fn new(parser: SharedParser) -> Self {
        ConfinedChecker { parser, cache: ArcSwap::default() }
    }

    fn entry(&self, registry: &Registry, key: &SchemaKey) -> Result<Entry, String> {
        if let Some(entry) = self.cache.load().get(registry, key) {
            return Ok(entry.clone());
        }
        let schema = registry.schema(key).map_or_else(Weak::new, Arc::downgrade);
        let source = match registry.source_of(key) {
            Ok(source) => PackedSource::new(&source),
            // This isn't cached, because an import may still bring the missing reference.
            Err(why) => {
                return Ok(Entry { schema, shape: Arc::new(Shape::Unusable(why)), source: None, bytes: 0 });
            }
        };
        let reply = self.parser.ask(Job::new(&Task::Shape, Some(source.clone()), Vec::new()))?;
        let reply_bytes = reply.bytes.len();
        let shape = read(reply).unwrap_or_else(Shape::Unusable);
        let source = matches!(shape, Shape::Json).then_some(source);
        // A shape takes up to twice the memory of its JSON.
        let bytes = ENTRY_BYTES + 2 * reply_bytes + source.as_ref().map_or(0, |it| it.json.len());
        let entry = Entry { schema, shape: Arc::new(shape), source, bytes };
        self.cache.rcu(|cache| cache.with(key, &entry));
        Ok(entry)
    }
}

fn read<T: DeserializeOwned>(Reply { bytes, note }: Reply) -> Result<T, String> {
    note.map_or_else(
        || serde_json::from_slice(&bytes).map_err(|why| format!("The parser's reply is damaged: {why}.")),
        Err,
    )
}

impl PayloadChecker for ConfinedChecker {
    fn cached_shape(&self, registry: &Registry, key: &SchemaKey) -> Option<Arc<Shape>> {
        Some(self.cache.load().get(registry, key)?.shape.clone())
    }

    fn shape(&self, registry: &Registry, key: &SchemaKey) -> Result<Arc<Shape>, String> {
        Ok(self.entry(registry, key)?.shape)
    }

    fn check_json(
        &self,
        registry: &Registry,
        key: &SchemaKey,
        payloads: &[&[u8]],
    ) -> Result<Vec<(usize, Misfit)>, String> {
        // One byte beyond the limit tells the child that a payload is too large.
        let payloads = Vec::from_iter(payloads.iter().map(|it| &it[..it.len().min(PAYLOAD_BYTES_MAX + 1)]));
        let mut message = Vec::new();
        send(&mut message, &payloads).expect("a vector takes all bytes");
        read(self.parser.ask(Job::new(&Task::CheckJson, self.entry(registry, key)?.source, message))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_keeps_to_its_limit_and_keeps_what_is_in_use() {
        let key = |id| SchemaKey::of("", id);
        let entry = Entry {
            schema: Weak::new(),
            shape: Arc::new(Shape::Json),
            source: None,
            bytes: SHAPES_BYTES_MAX / 4,
        };
        let ids = |cache: &Cache| Vec::from_iter(cache.entries.into_iter().map(|(key, _)| key.id));
        let add = |cache: Cache, id| cache.with(&key(id), &entry);
        let cache = [10, 11, 12, 13, 11, 2, 1, 2, 14].into_iter().fold(Cache::default(), add);
        assert_eq!((ids(&cache), cache.bytes), (vec![2, 12, 13, 14], SHAPES_BYTES_MAX));
        assert_eq!(ids(&cache.with(&key(12), &Entry { bytes: 2 * SHAPES_BYTES_MAX, ..entry.clone() })), [12]);
    }
}
