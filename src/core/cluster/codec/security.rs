//! The layouts of credentials, delegation tokens, ACLs and quotas in records and commands.

use super::{Metadata, Nullable};
use ringlog_base::SortedMap;
use ringlog_security::Principal;
use ringlog_security::acl::{
    AclBinding, AclFilter, AclHost, AclOperation, PatternFilter, PatternType, Permission, ResourceType,
};
use ringlog_security::delegation::{DelegationToken, TokenKeys};
use ringlog_security::quota::{EntityName, EntityType, QuotaChange, QuotaEntity, QuotaKey, QuotaRate};
use ringlog_security::sasl::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramMechanism};
use ringlog_wire::layout::Format;
use ringlog_wire::{DecodeError, Str, structs, values};
use std::num::NonZeroU32;

structs! {
    Metadata;
    ScramCredential { mechanism, iterations: Iterations, salt, stored_key, server_key }
    DelegationToken { id, owner, requester, renewers, issued_ms, expires_ms, max_ms, keys }
    TokenKeys { digest, credentials }
    AclBinding { resource, pattern, name, principal, host, operation, permission }
    AclFilter { pattern, name: FilterText, principal: FilterText, host: FilterText, resource, operation, permission }
    QuotaChange { entity, quotas }
}

/// The decoder rejects too many iterations, because they would tie up the threads that check passwords.
struct Iterations;
/// A nullable string that shares the frame, because a filter is never stored.
struct FilterText;

values! {
    Metadata;
    ScramMechanism: |w, it| w.i8(it.code()), |r| ScramMechanism::from_code(r.i8()?).ok_or(DecodeError::Value);
    ResourceType: |w, it| w.i8(it.code()), |r| ResourceType::from_code(r.i8()?).ok_or(DecodeError::Value);
    PatternType: |w, it| w.i8(it.code()), |r| PatternType::from_code(r.i8()?).ok_or(DecodeError::Value);
    PatternFilter: |w, it| w.i8(it.code()), |r| PatternFilter::from_code(r.i8()?).ok_or(DecodeError::Value);
    AclOperation: |w, it| w.i8(it.code()), |r| AclOperation::from_code(r.i8()?).ok_or(DecodeError::Value);
    Permission: |w, it| w.i8(it.code()), |r| Permission::from_code(r.i8()?).ok_or(DecodeError::Value);
    AclHost: |w, it| w.string(it.text(), true), |r| AclHost::parse(Metadata::get(r)?).map_err(|_| DecodeError::Value);
    Option<Str> as FilterText: |w, it| Nullable::put(w, it), |r| r.nullable_string(true);
    Principal: |w, it| w.string(it.name(), true), |r| Ok(Principal::user(&r.string(true)?));
    NonZeroU32 as Iterations:
        |w, it| w.u32(it.get()),
        |r| {
            let is_accepted = |iterations: &NonZeroU32| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(iterations);
            NonZeroU32::new(r.u32()?).filter(is_accepted).ok_or(DecodeError::Value)
        };
    SortedMap<ScramMechanism, ScramCredential>:
        |w, it| {
            w.array_len(Some(it.len()), true);
            it.values().for_each(|credential| Metadata::put(w, credential));
        },
        |r| {
            let list = Metadata::list(r, |r| Metadata::get(r).map(|it: ScramCredential| (it.mechanism, it)))?;
            Ok(SortedMap::from_iter(list))
        };
    QuotaKey: |w, it| w.string(it.name(), true), |r| QuotaKey::from_name(&r.string(true)?).ok_or(DecodeError::Value);
    QuotaRate: |w, it| w.f64(it.get()), |r| QuotaRate::new(r.f64()?).ok_or(DecodeError::Value);
    EntityType: |w, it| w.string(it.name(), true), |r| EntityType::from_name(&r.string(true)?).ok_or(DecodeError::Value);
    EntityName:
        |w, it| w.nullable_string(it.as_protocol().map(Str::as_str), true),
        |r| Nullable::get(r).map(|name: Option<Str>| name.into());
    QuotaEntity:
        |w, it| {
            w.array_len(Some(it.parts().count()), true);
            for (kind, name) in it.parts() {
                Metadata::put(w, &kind);
                Metadata::put(w, name);
            }
        },
        |r| {
            let parts: Vec<(EntityType, EntityName)> = Metadata::get(r)?;
            Ok(parts.into_iter().fold(QuotaEntity::default(), |entity, (kind, name)| entity.with(kind, name)))
        };
}
