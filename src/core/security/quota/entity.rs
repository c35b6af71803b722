//! The entities that quotas apply to: users, client IDs and addresses.

use super::key::QuotaKey;
use ringlog_wire::Str;
use std::fmt;
use std::net::IpAddr;

/// The attribute by which a quota identifies clients: user, client ID or address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntityType {
    User,
    ClientId,
    Ip,
}

impl EntityType {
    const ALL: [EntityType; 3] = [EntityType::User, EntityType::ClientId, EntityType::Ip];

    /// The name in Apache Kafka's protocol.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            EntityType::User => "user",
            EntityType::ClientId => "client-id",
            EntityType::Ip => "ip",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        EntityType::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// A specific user, client ID or address, or the default for those without their own quota.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntityName {
    Default,
    Named(Str),
}

impl EntityName {
    /// The name in Apache Kafka's protocol, where null is the default.
    #[must_use]
    pub fn as_protocol(&self) -> Option<&Str> {
        match self {
            EntityName::Default => None,
            EntityName::Named(name) => Some(name),
        }
    }
}

impl From<Option<Str>> for EntityName {
    fn from(name: Option<Str>) -> Self {
        name.map_or(EntityName::Default, EntityName::Named)
    }
}

/// The canonical form of an IP address, so that a quota applies however its address was written. `None` if the text
/// isn't an address.
#[must_use]
pub fn canonical_address(text: &str) -> Option<Str> {
    let address: IpAddr = text.parse().ok()?;
    Some(address.to_canonical().to_string().into())
}

/// The entity that a quota belongs to: at most one name for each type.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaEntity([Option<EntityName>; EntityType::ALL.len()]);

impl QuotaEntity {
    /// A user, a client ID, or both together.
    #[must_use]
    pub fn client(user: Option<EntityName>, client_id: Option<EntityName>) -> Self {
        QuotaEntity([user, client_id, None])
    }

    #[must_use]
    pub fn with(mut self, kind: EntityType, name: EntityName) -> Self {
        self.0[kind as usize] = Some(name);
        self
    }

    #[must_use]
    pub fn get(&self, kind: EntityType) -> Option<&EntityName> {
        self.0[kind as usize].as_ref()
    }

    pub fn parts(&self) -> impl Iterator<Item = (EntityType, &EntityName)> {
        EntityType::ALL.into_iter().filter_map(|kind| Some((kind, self.get(kind)?)))
    }

    /// The kinds of quota that this entity may have. Empty for an invalid entity, which combines an address with a user
    /// or a client ID.
    #[must_use]
    pub fn keys(&self) -> &'static [QuotaKey] {
        let client = self.get(EntityType::User).or(self.get(EntityType::ClientId));
        match (client, self.get(EntityType::Ip)) {
            (Some(_), None) => &QuotaKey::OF_CLIENTS,
            (None, Some(_)) => &[QuotaKey::ConnectionCreationRate],
            _ => &[],
        }
    }
}

/// Formats the entity as Apache Kafka does in messages: `{client-id=x, user=<default>}`.
impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |name: &EntityName| name.as_protocol().map_or("<default>".to_owned(), Str::to_string);
        let parts = self.parts().map(|(kind, part)| format!("{}={}", kind.name(), name(part)));
        write!(f, "{{{}}}", parts.collect::<Vec<_>>().join(", "))
    }
}
