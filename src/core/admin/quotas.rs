//! Lists and changes the quotas of users, client IDs and addresses (KIP-546).

use super::{Operation, Recipient, api};
use ringlog_base::SortedMap;
use ringlog_security::quota::QuotaKey;
use ringlog_wire::Str;
use ringlog_wire::generated::alter_client_quotas_request::{EntityData, EntryData, OpData};
use ringlog_wire::generated::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
};

/// Whose quotas are meant: a name for each type that the entity has, or `None` for the default of the type.
pub type Entity = SortedMap<String, Option<String>>;

/// The types of an entity's parts.
pub const ENTITY_TYPES: [&str; 3] = ["user", "client-id", "ip"];

pub type Quotas = SortedMap<String, f64>;

/// Parses a quota's value, after `plain_value`. A number is left to the broker, which may know further quotas.
///
/// # Errors
/// What is wrong with the name or the value.
pub fn parse_value(name: &str, text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(value) if value.is_finite() && value > 0.0 => Ok(value),
        _ if QuotaKey::from_name(name).is_some() => Err(format!("{name}: must be a number above 0")),
        _ => Err(format!(
            "no quota is called {name}; there are {}",
            QuotaKey::ALL.map(QuotaKey::name).join(", ")
        )),
    }
}

/// Each entity with its quotas.
pub fn list() -> Operation<Vec<(Entity, Quotas)>> {
    let (api, request) =
        (api::DESCRIBE_CLIENT_QUOTAS, DescribeClientQuotasRequest { components: Vec::new(), strict: false });
    Operation::new(api, Recipient::Controller, request, |it: DescribeClientQuotasResponse, reply| {
        reply.check("the quotas", it.error_code, it.error_message.as_ref())?;
        let entries = it.entries.iter().flatten().map(|entry| {
            let parts = entry.entity.iter();
            let entity =
                parts.map(|it| (it.entity_type.to_string(), it.entity_name.as_deref().map(str::to_owned)));
            (entity.collect(), entry.values.iter().map(|it| (it.key.to_string(), it.value)).collect())
        });
        Ok(entries.collect())
    })
}

/// Trims the names that a person has typed for a new quota. Unlike in an ACL, a user has no `User:` in front.
#[must_use]
pub fn tidied(entity: Entity) -> Entity {
    let tidy =
        |kind: &str, name: String| if kind == "user" { tidied_user(&name) } else { name.trim() }.to_owned();
    entity.into_iter().map(|(kind, name)| (kind.clone(), name.map(|name| tidy(&kind, name)))).collect()
}

/// A user's name without spaces around it, and without `User:`.
#[must_use]
pub fn tidied_user(name: &str) -> &str {
    match name.trim().split_once(':') {
        Some((first, user)) if first.eq_ignore_ascii_case("User") => user.trim(),
        _ => name.trim(),
    }
}

/// Sets quotas of an entity. A quota without a value is removed.
pub fn alter(entity: &Entity, changes: &[(&str, Option<f64>)], validate_only: bool) -> Operation<()> {
    let part = |(kind, name): (&String, &Option<String>)| EntityData {
        entity_type: kind.as_str().into(),
        entity_name: name.as_deref().map(Str::from),
    };
    let op = |&(name, value): &(&str, Option<f64>)| OpData {
        key: name.into(),
        value: value.unwrap_or(0.0),
        remove: value.is_none(),
    };
    let entry =
        EntryData { entity: entity.iter().map(part).collect(), ops: changes.iter().map(op).collect() };
    let (api, request) =
        (api::ALTER_CLIENT_QUOTAS, AlterClientQuotasRequest { entries: vec![entry], validate_only });
    Operation::new(api, Recipient::Controller, request, |it: AlterClientQuotasResponse, reply| {
        it.entries
            .iter()
            .try_for_each(|it| reply.check("the quotas", it.error_code, it.error_message.as_ref()))
    })
}
