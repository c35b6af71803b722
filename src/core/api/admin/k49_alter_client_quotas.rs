//! AlterClientQuotas (key 49), versions 0 and 1: changes the quotas of users, client IDs and addresses (KIP-546).
//!
//! The quotas of an entity are all checked before any is changed.
//!
//! Deviations from Apache Kafka:
//! - The name of an `ip` must be an address. Kafka also accepts a host name, and resolves it.
//! - If an entity occurs twice in a request, none of its quotas is changed.

use super::{Api, Context, Plan, authorize_cluster, error_and_message};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_cluster::{Command, CommandError, CommandOutcome};
use ringlog_security::acl::AclOperation;
use ringlog_security::quota::{
    EntityName, EntityType, QuotaChange, QuotaEntity, QuotaKey, canonical_address,
};
use ringlog_wire::generated::alter_client_quotas_request::{EntityData, EntryData as AskedEntry, OpData};
use ringlog_wire::generated::alter_client_quotas_response::{EntityData as AnsweredEntity, EntryData};
use ringlog_wire::generated::{AlterClientQuotasRequest, AlterClientQuotasResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 49, name: "AlterClientQuotas", min: 0, served_min: 0, max: 1, plan };

fn invalid(why: impl Into<String>) -> CommandError {
    CommandError::new(ErrorCode::InvalidRequest, why)
}

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = AlterClientQuotasRequest::decode(body, context.header.version)?;
    let changes = match authorize_cluster(context, AclOperation::AlterConfigs) {
        Ok(()) => reject_duplicates(request.entries.iter().map(change).collect()),
        Err(refusal) => request.entries.iter().map(|_| Err(refusal.clone())).collect(),
    };
    let valid = changes.iter().flatten().filter(|_| !request.validate_only);
    let commands = valid.cloned().map(Command::AlterQuotas).collect();
    Ok(Plan::Cluster(
        commands,
        Box::new(move |context, outcomes| {
            let mut outcomes = outcomes.into_iter();
            let entries = request.entries.into_iter().zip(changes).map(|(entry, change)| {
                let refusal = match change.map(|_| outcomes.next()) {
                    Ok(Some(CommandOutcome::Refused(refusal))) | Err(refusal) => Some(refusal),
                    Ok(_) => None,
                };
                let (error, error_message) = error_and_message(refusal);
                let part = |part: EntityData| AnsweredEntity {
                    entity_type: part.entity_type,
                    entity_name: part.entity_name,
                };
                let entity = entry.entity.into_iter().map(part).collect();
                EntryData { error_code: error.code(), error_message, entity }
            });
            context.respond(&AlterClientQuotasResponse { throttle_time_ms: 0, entries: entries.collect() })
        }),
    ))
}

type CheckedChange = Result<QuotaChange, CommandError>;

fn reject_duplicates(changes: Vec<CheckedChange>) -> Vec<CheckedChange> {
    let mut times: SortedMap<QuotaEntity, usize> = SortedMap::new();
    changes.iter().flatten().for_each(|change| *times.entry(change.entity.clone()).or_default() += 1);
    let once = |change: QuotaChange| match times.get(&change.entity) {
        Some(1) => Ok(change),
        _ => {
            let entity = change.entity;
            Err(invalid(format!("Ignoring duplicate entity ClientQuotaEntity(entries={entity})")))
        }
    };
    changes.into_iter().map(|change| change.and_then(once)).collect()
}

/// Validates one entry of the request, in Kafka's order, and returns its quota change.
fn change(entry: &AskedEntry) -> CheckedChange {
    let entity = entity(&entry.entity)?;
    let mut quotas = Vec::with_capacity(entry.ops.len());
    for OpData { key: name, value, remove } in &entry.ops {
        let known = QuotaKey::from_name(name).filter(|key| entity.keys().contains(key));
        let rate = match known {
            // Kafka doesn't check the names of quotas that are removed.
            None if *remove => continue,
            None => return Err(invalid(format!("Invalid configuration key {name}"))),
            Some(_) if *remove => None,
            Some(key) => Some(key.check(*value).map_err(invalid)?),
        };
        if let Some(key) = known {
            if quotas.iter().any(|(other, _)| *other == key) {
                return Err(invalid(format!("Duplicate quota key {name}")));
            }
            quotas.push((key, rate));
        }
    }
    Ok(QuotaChange { entity, quotas })
}

fn entity(parts: &[EntityData]) -> Result<QuotaEntity, CommandError> {
    let mut entity = QuotaEntity::default();
    for EntityData { entity_type, entity_name } in parts {
        let Some(kind) = EntityType::from_name(entity_type) else {
            return Err(invalid(format!("Unhandled client quota entity type: {entity_type}")));
        };
        let name = entity_name.as_ref().map(|name| name.detached());
        let name = match (kind, name) {
            (_, Some(name)) if name.is_empty() => {
                return Err(invalid(format!("Empty {entity_type} not supported")));
            }
            (EntityType::Ip, Some(name)) => {
                let why = || invalid(format!("{name} is not a valid IP or resolvable host."));
                Some(canonical_address(&name).ok_or_else(why)?)
            }
            (_, name) => name,
        };
        entity = entity.with(kind, EntityName::from(name));
    }
    match entity.keys() {
        [] if parts.is_empty() => Err(invalid("Invalid empty client quota entity")),
        [] => Err(invalid("Invalid quota entity combination: an ip has no user and no client-id")),
        _ => Ok(entity),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    type Entity = &'static [(&'static str, Option<&'static str>)];
    type Op = (&'static str, Option<f64>);

    fn entry(entity: Entity, ops: &[Op]) -> AskedEntry {
        let part = |(kind, name): &(&str, Option<&str>)| EntityData {
            entity_type: (*kind).into(),
            entity_name: name.map(Into::into),
        };
        let op = |(key, value): &Op| OpData {
            key: (*key).into(),
            value: value.unwrap_or_default(),
            remove: value.is_none(),
        };
        AskedEntry { entity: entity.iter().map(part).collect(), ops: ops.iter().map(op).collect() }
    }

    fn alter(fixture: &mut Fixture, entries: Vec<AskedEntry>, validate_only: bool) -> Vec<(i16, String)> {
        let request = AlterClientQuotasRequest { entries, validate_only };
        let response: AlterClientQuotasResponse = fixture.ask(49, 1, &request).message();
        let result =
            |entry: EntryData| (entry.error_code, entry.error_message.unwrap_or_default().to_string());
        response.entries.into_iter().map(result).collect()
    }

    #[test]
    fn invalid_changes_are_rejected_with_kafkas_messages() {
        const USER: Entity = &[("user", Some("u"))];
        const IP: Entity = &[("ip", Some("1.2.3.4"))];
        let rate = ("producer_byte_rate", Some(1.0));
        for (entity, ops, message) in [
            (USER, &[("foo", Some(1.0))][..], "Invalid configuration key foo"),
            (
                USER,
                &[("connection_creation_rate", Some(1.0))],
                "Invalid configuration key connection_creation_rate",
            ),
            (
                USER,
                &[rate, ("consumer_byte_rate", Some(0.0))],
                "Quota consumer_byte_rate must be greater than 0",
            ),
            (IP, &[rate], "Invalid configuration key producer_byte_rate"),
            (&[("ip", Some("1.2.3"))], &[], "1.2.3 is not a valid IP or resolvable host."),
            (
                &[("ip", None), ("user", None)],
                &[rate],
                "Invalid quota entity combination: an ip has no user and no client-id",
            ),
            (&[], &[rate], "Invalid empty client quota entity"),
            (&[("foo", None)], &[rate], "Unhandled client quota entity type: foo"),
            (&[("user", Some(""))], &[rate], "Empty user not supported"),
        ] {
            let mut fixture = Fixture::new();
            let results = alter(&mut fixture, vec![entry(entity, ops)], false);
            assert_eq!(results, [(42, message.to_owned())]);
            assert!(fixture.cluster.quotas().is_empty());
        }
    }

    #[test]
    fn quotas_are_set_and_removed() {
        let mut fixture = Fixture::new();
        let set =
            |name| entry(name, &[("producer_byte_rate", Some(1024.0)), ("request_percentage", Some(0.5))]);
        let done = || (0, String::new());
        const USER: Entity = &[("user", Some("u"))];
        // If an entity type occurs twice, its last name is used.
        const CLIENT: Entity = &[("client-id", Some("x")), ("client-id", None)];
        assert_eq!(alter(&mut fixture, vec![set(USER)], true), [done()]);
        assert!(fixture.cluster.quotas().is_empty(), "the request was only validated");
        assert_eq!(alter(&mut fixture, vec![set(USER), set(CLIENT)], false), [done(), done()]);
        let quotas = fixture.cluster.quotas().clone();
        let entity = QuotaEntity::client(None, Some(EntityName::Default));
        assert_eq!(quotas.get(&entity, QuotaKey::ProducerByteRate).map(|rate| rate.get()), Some(1024.0));
        let twice = alter(&mut fixture, vec![entry(USER, &[("producer_byte_rate", None)]), set(USER)], false);
        let why = "Ignoring duplicate entity ClientQuotaEntity(entries={user=u})".to_owned();
        assert_eq!(twice, [(42, why.clone()), (42, why)]);
        assert_eq!(fixture.cluster.quotas(), &quotas);
        let remove =
            [("producer_byte_rate", None), ("request_percentage", None), ("consumer_byte_rate", None)];
        let removed = alter(&mut fixture, vec![entry(USER, &remove), entry(CLIENT, &remove)], false);
        assert_eq!(removed, [done(), done()]);
        assert!(fixture.cluster.quotas().is_empty());
    }
}
