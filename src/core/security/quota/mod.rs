//! Client quotas: how much a client may use, and how long it has to wait if it used more.
//!
//! A quota belongs to a user, a client ID, both together, or an address (`entity`), and limits one thing (`key`).
//! `quotas` has all quotas of a cluster and finds the one that applies to a client. `meters` knows what clients have
//! used. The rules and figures are those of Apache Kafka 4.4 (KIP-13, KIP-124, KIP-546, KIP-599, KIP-612).

mod entity;
mod key;
mod meters;
mod quotas;
mod window;

pub use entity::{EntityName, EntityType, QuotaEntity, canonical_address};
pub use key::{QuotaKey, QuotaRate};
pub use meters::{MeterId, Meters};
pub use quotas::{ClientQuotas, EntityQuotas, Limit, QuotaChange};
