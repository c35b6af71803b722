//! All quotas of a cluster, and which of them applies to a client.

use super::entity::{EntityName, EntityType, QuotaEntity, canonical_address};
use super::key::{QuotaKey, QuotaRate};
use super::meters::MeterId;
use ringlog_base::SortedMap;

/// The quotas of one entity.
pub type EntityQuotas = SortedMap<QuotaKey, QuotaRate>;

/// The quotas of a cluster. Entities without quotas are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientQuotas(SortedMap<QuotaEntity, EntityQuotas>);

/// A change of one entity's quotas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaChange {
    pub entity: QuotaEntity,
    /// The new value of each quota; `None` removes the quota.
    pub quotas: Vec<(QuotaKey, Option<QuotaRate>)>,
}

/// The quota that applies to a client.
#[derive(Clone, Debug, PartialEq)]
pub struct Limit {
    /// The meter whose usage counts towards the quota.
    pub meter: MeterId,
    /// The value of the quota.
    pub rate: f64,
}

impl ClientQuotas {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &EntityQuotas)> {
        self.0.iter()
    }

    #[must_use]
    pub fn has(&self, entity: &QuotaEntity) -> bool {
        self.0.contains_key(entity)
    }

    pub fn apply(&mut self, change: &QuotaChange) {
        let quotas = self.0.entry(change.entity.clone()).or_default();
        for (key, rate) in &change.quotas {
            match rate {
                Some(rate) => quotas.insert(*key, *rate),
                None => quotas.remove(key),
            };
        }
        if quotas.is_empty() {
            self.0.remove(&change.entity);
        }
    }

    /// The changes that recreate these quotas from an empty set.
    pub fn changes(&self) -> impl Iterator<Item = QuotaChange> {
        self.iter().map(|(entity, quotas)| {
            let quotas = quotas.iter().map(|(key, rate)| (*key, Some(*rate))).collect();
            QuotaChange { entity: entity.clone(), quotas }
        })
    }

    /// One quota of an entity.
    #[must_use]
    pub fn get(&self, entity: &QuotaEntity, key: QuotaKey) -> Option<QuotaRate> {
        self.0.get(entity)?.get(&key).copied()
    }

    /// The most specific quota for a user and client ID; a user quota takes precedence over a client ID quota. All
    /// clients of a user share that user's quota. A default quota applies to each user or client ID separately.
    #[must_use]
    pub fn client_limit(&self, key: QuotaKey, user: &str, client_id: &str) -> Option<Limit> {
        let named = |name: &str| [Some(EntityName::Named(name.into())), Some(EntityName::Default), None];
        let (users, client_ids) = (named(user), named(client_id));
        for user_part in &users {
            for client_id_part in &client_ids {
                let entity = QuotaEntity::client(user_part.clone(), client_id_part.clone());
                if let Some(rate) = self.get(&entity, key) {
                    let user = user_part.as_ref().map(|_| user);
                    let client_id = client_id_part.as_ref().map(|_| client_id);
                    return Some(Limit { meter: MeterId::new(key, user, client_id), rate: rate.get() });
                }
            }
        }
        None
    }

    /// The quota for connections from an address.
    #[must_use]
    pub fn address_limit(&self, address: &str) -> Option<Limit> {
        let (key, address) = (QuotaKey::ConnectionCreationRate, canonical_address(address)?);
        let entity = |name| QuotaEntity::default().with(EntityType::Ip, name);
        let own = self.get(&entity(EntityName::Named(address.clone())), key);
        let rate = own.or_else(|| self.get(&entity(EntityName::Default), key))?;
        Some(Limit { meter: MeterId::new(key, Some(&address), None), rate: rate.get() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: QuotaKey = QuotaKey::ProducerByteRate;

    fn change(entity: QuotaEntity, rate: Option<f64>) -> QuotaChange {
        QuotaChange { entity, quotas: vec![(KEY, rate.and_then(QuotaRate::new))] }
    }

    #[test]
    fn the_most_specific_quota_applies() {
        let (alice, app) = (EntityName::Named("alice".into()), EntityName::Named("app".into()));
        let any = || Some(EntityName::Default);
        let mut all = ClientQuotas::default();
        // This order of precedence was measured with Apache Kafka, by repeatedly removing the quota that applied.
        let order = [
            (Some(alice.clone()), Some(app.clone())),
            (Some(alice.clone()), any()),
            (Some(alice), None),
            (any(), Some(app.clone())),
            (any(), any()),
            (any(), None),
            (None, Some(app)),
            (None, any()),
        ]
        .map(|(user, client_id)| QuotaEntity::client(user, client_id));
        for (rate, entity) in (1..).zip(&order) {
            all.apply(&change(entity.clone(), Some(f64::from(rate))));
        }
        for (rate, entity) in (1..).zip(order) {
            let limit = all.client_limit(KEY, "alice", "app").expect("a quota applies");
            assert_eq!(limit.rate, f64::from(rate));
            all.apply(&change(entity, None));
        }
        assert!(all.is_empty() && all.client_limit(KEY, "alice", "app").is_none());
    }

    #[test]
    fn an_address_has_its_quota_in_every_spelling() {
        let key = QuotaKey::ConnectionCreationRate;
        let mut all = ClientQuotas::default();
        for (rate, name) in [(1.0, Some("127.0.0.1".into())), (2.0, None)] {
            let entity = QuotaEntity::default().with(EntityType::Ip, EntityName::from(name));
            all.apply(&QuotaChange { entity, quotas: vec![(key, QuotaRate::new(rate))] });
        }
        let rate = |address| all.address_limit(address).map(|limit| limit.rate);
        assert_eq!(["::ffff:127.0.0.1", "::1", "here"].map(rate), [Some(1.0), Some(2.0), None]);
    }

    #[test]
    fn a_users_clients_share_its_quota_and_users_dont_share_a_default() {
        let mut all = ClientQuotas::default();
        all.apply(&change(QuotaEntity::client(Some(EntityName::Default), None), Some(5.0)));
        let meter = |user, client| all.client_limit(KEY, user, client).map(|limit| limit.meter);
        assert_eq!(meter("alice", "a"), meter("alice", "b"));
        assert_ne!(meter("alice", "a"), meter("bob", "a"));
        assert_eq!(all.client_limit(QuotaKey::ConsumerByteRate, "alice", "a"), None, "keys are separate");
    }
}
