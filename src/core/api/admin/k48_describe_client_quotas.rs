//! DescribeClientQuotas (key 48), versions 0 and 1: lists the quotas of users, client IDs and addresses (KIP-546).

use super::{Api, Context, Plan, authorize_cluster};
use crate::steps;
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_cluster::CommandError;
use ringlog_security::acl::AclOperation;
use ringlog_security::quota::{EntityName, EntityQuotas, EntityType, QuotaEntity};
use ringlog_wire::generated::describe_client_quotas_request::ComponentData;
use ringlog_wire::generated::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use ringlog_wire::generated::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 48, name: "DescribeClientQuotas", min: 0, served_min: 0, max: 1, plan };

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

/// The names that an entity must have, by type. `None` allows any name.
type Filter = SortedMap<EntityType, Option<EntityName>>;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DescribeClientQuotasRequest::decode(body, context.header.version)?;
    let access = authorize_cluster(context, AclOperation::DescribeConfigs);
    let filter = match access.and_then(|()| filter(&request.components)) {
        Ok(filter) => filter,
        Err(CommandError { error, message }) => {
            let (error_code, error_message) = (error.code(), Some(message.into()));
            let (throttle_time_ms, entries) = (0, None);
            let response =
                DescribeClientQuotasResponse { throttle_time_ms, error_code, error_message, entries };
            return Ok(context.respond(&response));
        }
    };
    Ok(steps::list_metadata(
        context,
        context.cluster.quotas().len(),
        move |context| {
            let found = context.cluster.quotas().iter();
            found.filter(|(entity, _)| matches(&filter, request.strict, entity)).map(entry).collect()
        },
        |_, entry: &EntryData, entries| entries.push(entry),
        |_, _| DescribeClientQuotasResponse { entries: Some(Vec::new()), ..Default::default() },
    ))
}

fn filter(components: &[ComponentData]) -> Result<Filter, CommandError> {
    let invalid = |why: String| Err(CommandError::new(ErrorCode::InvalidRequest, why));
    let mut filter = Filter::new();
    for ComponentData { entity_type, match_type, match_ } in components {
        if entity_type.is_empty() {
            return invalid("Invalid empty entity type.".to_owned());
        }
        let Some(kind) = EntityType::from_name(entity_type) else {
            let why = format!("Unsupported entity type {entity_type}");
            return Err(CommandError::new(ErrorCode::UnsupportedVersion, why));
        };
        let name = match (*match_type, match_) {
            (MATCH_EXACT, Some(name)) => Some(EntityName::Named(name.clone())),
            (MATCH_EXACT, None) => {
                return invalid(
                    "Request specified MATCH_TYPE_EXACT, but set match string to null.".to_owned(),
                );
            }
            (MATCH_DEFAULT, None) => Some(EntityName::Default),
            (MATCH_ANY, None) => None,
            (MATCH_DEFAULT | MATCH_ANY, Some(_)) => {
                let kind = if *match_type == MATCH_DEFAULT { "DEFAULT" } else { "SPECIFIED" };
                return invalid(format!(
                    "Request specified MATCH_TYPE_{kind}, but also specified a match string."
                ));
            }
            _ => return invalid(format!("Unknown match type {match_type}")),
        };
        if filter.insert(kind, name).is_some() {
            return invalid(format!("Entity type {entity_type} cannot appear more than once in the filter."));
        }
    }
    if filter.contains_key(&EntityType::Ip) && filter.len() > 1 {
        let why = "Invalid entity filter component combination. IP filter component should not be used with user or \
                   clientId filter component.";
        return invalid(why.to_owned());
    }
    Ok(filter)
}

/// Whether an entity has all names of the filter and, if the request is strict, no others.
fn matches(filter: &Filter, strict: bool, entity: &QuotaEntity) -> bool {
    let fits = |(kind, wanted): (&EntityType, &Option<EntityName>)| {
        entity.get(*kind).is_some_and(|name| wanted.as_ref().is_none_or(|wanted| name == wanted))
    };
    filter.iter().all(fits) && !(strict && entity.parts().count() > filter.len())
}

fn entry((entity, quotas): (&QuotaEntity, &EntityQuotas)) -> EntryData {
    let part = |(kind, name): (EntityType, &EntityName)| EntityData {
        entity_type: Str::from_static(kind.name()),
        entity_name: name.as_protocol().cloned(),
    };
    let values =
        quotas.iter().map(|(key, rate)| ValueData { key: Str::from_static(key.name()), value: rate.get() });
    EntryData { entity: entity.parts().map(part).collect(), values: values.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;
    use ringlog_base::Order;
    use ringlog_cluster::Command;
    use ringlog_security::quota::{QuotaChange, QuotaKey, QuotaRate};

    type Component = (&'static str, i8, Option<&'static str>);

    /// Sends DescribeClientQuotas. Returns the error code and the matching entities.
    fn describe(fixture: &mut Fixture, components: &[Component], strict: bool) -> (i16, Vec<String>) {
        let component = |(kind, match_type, name): &Component| ComponentData {
            entity_type: (*kind).into(),
            match_type: *match_type,
            match_: name.map(Into::into),
        };
        let components = components.iter().map(component).collect();
        let request = DescribeClientQuotasRequest { components, strict };
        let response: DescribeClientQuotasResponse = fixture.ask(48, 1, &request).message();
        let part = |part: &EntityData| {
            format!("{}={}", part.entity_type, part.entity_name.as_deref().unwrap_or_default())
        };
        let entity = |entry: EntryData| entry.entity.iter().map(part).collect::<Vec<_>>().join(" ");
        (response.error_code, response.entries.unwrap_or_default().into_iter().map(entity).collect())
    }

    #[test]
    fn a_filter_selects_entities() {
        let mut fixture = Fixture::new();
        let named = |name: &str| Some(EntityName::Named(name.into()));
        for entity in [
            QuotaEntity::client(named("u"), None),
            QuotaEntity::client(named("u"), named("c")),
            QuotaEntity::client(Some(EntityName::Default), None),
            QuotaEntity::client(None, named("c")),
        ] {
            let quotas = vec![(QuotaKey::ProducerByteRate, QuotaRate::new(1.0))];
            fixture.run(Command::AlterQuotas(QuotaChange { entity, quotas }));
        }
        for (components, strict, found) in [
            (&[][..], false, &["client-id=c", "user=", "user=u", "user=u client-id=c"][..]),
            (&[], true, &[]),
            (&[("user", MATCH_EXACT, Some("u"))], false, &["user=u", "user=u client-id=c"]),
            (&[("user", MATCH_EXACT, Some("u"))], true, &["user=u"]),
            (&[("user", MATCH_ANY, None)], true, &["user=", "user=u"]),
            (&[("user", MATCH_DEFAULT, None)], false, &["user="]),
            (&[("user", MATCH_ANY, None), ("client-id", MATCH_ANY, None)], false, &["user=u client-id=c"]),
            (&[("ip", MATCH_ANY, None)], false, &[]),
        ] {
            let (error, mut entities) = describe(&mut fixture, components, strict);
            entities.order();
            assert_eq!((error, entities), (0, found.iter().map(|text| (*text).to_owned()).collect()));
        }
    }

    #[test]
    fn invalid_filters_are_rejected_with_kafkas_codes() {
        for (components, error) in [
            (&[("foo", MATCH_ANY, None)][..], 35),
            (&[("", MATCH_ANY, None)], 42),
            (&[("user", MATCH_ANY, None), ("user", MATCH_DEFAULT, None)], 42),
            (&[("user", MATCH_EXACT, None)], 42),
            (&[("user", MATCH_DEFAULT, Some("u"))], 42),
            (&[("user", 3, None)], 42),
            (&[("user", MATCH_ANY, None), ("ip", MATCH_ANY, None)], 42),
        ] {
            assert_eq!(describe(&mut Fixture::new(), components, false), (error, vec![]), "{components:?}");
        }
    }
}
