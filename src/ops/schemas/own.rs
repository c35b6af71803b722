//! Gets schemas from the cluster's own registry.

use crate::SchemaId;
use ringlog_languages::Source;
use ringlog_registry::{Guid, Name, Registry, SchemaKey, context_of, topic_of};

/// The registry as one user of the console sees it in one topic.
pub(crate) struct OwnSchemas {
    pub(crate) registry: Registry,
    pub(crate) topic: String,
    /// The topic's `schema.subject.prefix`.
    pub(crate) prefix: Option<Name>,
    /// Whether the user may describe a topic. Any producer can put any ID into a record, so reading the record isn't enough.
    pub(crate) may_describe: Box<dyn Fn(&str) -> bool + Send>,
}

impl OwnSchemas {
    /// An ID counts in the context of the topic's prefix, or else where the topic's subject has it, or else in the default context.
    pub(crate) fn schema(&self, id: SchemaId) -> Result<Source, String> {
        let registry = &self.registry;
        let keys: Vec<SchemaKey> = match id {
            SchemaId::Guid(guid) => registry.keys_of(Guid(guid.to_be_bytes())).cloned().collect(),
            SchemaId::Number(id) if let Some(prefix) = &self.prefix => vec![SchemaKey::of(prefix, id)],
            SchemaId::Number(id) => {
                let contexts = std::iter::once(context_of("")).chain(registry.contexts());
                contexts.map(|context| SchemaKey { context: context.into(), id }).collect()
            }
        };
        let has_topic = |key: &SchemaKey, fits: &dyn Fn(&str) -> bool| {
            registry.holders(key).any(|(subject, _)| fits(topic_of(subject)))
        };
        let of_topic = keys.iter().find(|key| has_topic(key, &|topic| topic == self.topic));
        let others = if matches!(id, SchemaId::Guid(_)) { &keys[..] } else { &keys[..1] };
        let key = of_topic.into_iter().chain(others).find(|key| has_topic(key, &*self.may_describe));
        registry.source_of(key.ok_or("The schema registry has no such schema, or you may not read it.")?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_registry::{Edit, Schema, Version};
    use std::sync::Arc;

    #[test]
    fn a_record_shows_only_a_schema_that_its_reader_may_read() {
        let mut registry = Registry::default();
        for (subject, id) in [("secret-value", 1), ("shared", 2), (":.eu:orders-value", 1)] {
            let schema = Arc::new(Schema { text: subject.to_owned(), ..Schema::default() });
            registry.apply(&Edit::Schema { key: SchemaKey::of(subject, id), schema });
            registry.apply(&Edit::Version {
                subject: subject.into(),
                version: Version { number: 1, id, is_deleted: false },
            });
        }
        let text = |topic: &str, id| {
            let (registry, may_describe) = (registry.clone(), Box::new(|topic: &str| topic != "secret"));
            let prefix = (topic == "european").then(|| ":.eu:ord".into());
            let source = OwnSchemas { registry, topic: topic.to_owned(), prefix, may_describe }
                .schema(SchemaId::Number(id));
            source.map(|mut it| it.files.remove(0).1).unwrap_or_default()
        };
        assert_eq!(
            [text("orders", 1), text("other", 1), text("other", 2), text("european", 1)],
            [":.eu:orders-value", "", "shared", ":.eu:orders-value"]
        );
    }
}
