//! Reads the schema registry of a Ringlog cluster, for a mirror.

use crate::{Operation, Recipient, api};
use ringlog_wire::generated::{FetchSchemasRequest, FetchSchemasResponse};

/// A page of the list of subjects, which is empty if the registry still has the `digest`.
pub fn list(from: i32, digest: i64) -> Operation<FetchSchemasResponse> {
    fetch(FetchSchemasRequest { subject: None, from, digest })
}

/// A page of a subject's versions.
pub fn read(subject: &str, from: i32) -> Operation<FetchSchemasResponse> {
    fetch(FetchSchemasRequest { subject: Some(subject.into()), from, digest: 0 })
}

fn fetch(request: FetchSchemasRequest) -> Operation<FetchSchemasResponse> {
    Operation::new(api::FETCH_SCHEMAS, Recipient::AnyBroker, request, |it: FetchSchemasResponse, reply| {
        reply.check("schemas", it.error_code, None).map(|()| it)
    })
}
