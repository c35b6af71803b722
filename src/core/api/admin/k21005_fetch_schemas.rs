//! FetchSchemas (key 21005), version 0: lists the subjects of the schema registry, or reads one, for a mirror. This API is
//! Ringlog's own. A subject needs Describe on its topic, as in the registry's REST API. The versions that it refers to come
//! along.

use super::{Api, Context, Plan};
use ringlog_base::{ErrorCode, SortedSet};
use ringlog_registry::{Edit, Name, Registry, encode_edits, topic_of};
use ringlog_wire::generated::fetch_schemas_response::ListedSubject;
use ringlog_wire::generated::{FetchSchemasRequest, FetchSchemasResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 21_005, name: "FetchSchemas", min: 0, served_min: 0, max: 0, plan };

/// A page ends after this many subjects or versions, or with the schema that brings it to this size.
const PAGE_ENTRIES: usize = 1000;
const PAGE_BYTES: usize = 256 << 10;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let FetchSchemasRequest { subject, from, digest } = Decode::decode(body, context.header.version)?;
    let registry = context.cluster.registry();
    let refusal = |error: ErrorCode| FetchSchemasResponse { error_code: error.code(), ..Default::default() };
    Ok(context.respond(&match subject {
        Some(name) if !context.may_see_topic(topic_of(&name)) => refusal(ErrorCode::TopicAuthorizationFailed),
        _ if context.cluster.check_registry().is_err() => refusal(ErrorCode::UnsupportedVersion),
        Some(name) => read(registry, &name.as_str().into(), from),
        None => list(context, registry, from, digest),
    }))
}

/// The cursor is a count, because a name could be that of a hidden subject.
fn list(context: &Context<'_>, registry: &Registry, from: i32, known: i64) -> FetchSchemasResponse {
    let (ids, digest) = (registry.id_range(), registry.digest().cast_signed());
    let mut response = FetchSchemasResponse {
        digest,
        id_floor: ids.start - 1,
        id_ceiling: ids.end - 1,
        ..Default::default()
    };
    if digest != known {
        let mut rest = registry.subjects("").skip(usize::try_from(from).unwrap_or(0));
        for name in rest.by_ref().take(PAGE_ENTRIES).filter(|name| context.may_see_topic(topic_of(name))) {
            let digest = registry.fingerprint(name).cast_signed();
            response.subjects.push(ListedSubject { name: (&**name).into(), digest });
        }
        response.next = rest.next().map_or(0, |_| from.max(0).saturating_add(PAGE_ENTRIES as i32));
    }
    response
}

fn read(registry: &Registry, subject: &Name, from: i32) -> FetchSchemasResponse {
    let (mut edits, mut bytes, mut next) = (Vec::from(registry.settings_of(subject)), 0, 0);
    let mut seen = SortedSet::new();
    for (nth, version) in registry.versions(subject).skip_while(|it| it.number < from).enumerate() {
        if nth >= PAGE_ENTRIES || bytes >= PAGE_BYTES {
            next = version.number;
            break;
        }
        for edit in registry.edits_of(subject, version, &mut seen) {
            bytes +=
                if let Edit::Schema { schema, .. } = &edit { schema.text_bytes() } else { subject.len() };
            edits.push(edit);
        }
    }
    let digest = registry.fingerprint(subject).cast_signed();
    FetchSchemasResponse { digest, edits: encode_edits(&edits), next, ..Default::default() }
}
