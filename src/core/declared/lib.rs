//! A cluster's topics, groups' settings, users, ACLs and quotas as a TOML file (`docs/apply.md`). This package does no
//! I/O: `ringlog plan`, `apply` and `export` read the cluster, and make the changes.
//!
//! | file | duty |
//! |---|---|
//! | `parse`, `export` | from the file's text to `Resources`, and back |
//! | `difference` | the changes that make a cluster equal to the file |

mod difference;
mod export;
mod parse;
#[cfg(test)]
mod tests;

pub use difference::{Alteration, Change, Plan, plan};
pub use export::export;
pub use parse::parse;

use ringlog_admin::acls::Acl;
use ringlog_admin::quotas::{Entity, Quotas};
use ringlog_base::{SortedMap, SortedSet};

/// The settings that are set at a topic or group itself.
pub type Settings = SortedMap<String, String>;

/// What a cluster has.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Resources {
    pub topics: SortedMap<String, Topic>,
    pub groups: SortedMap<String, Settings>,
    /// The names of each user's SCRAM mechanisms.
    pub users: SortedMap<String, SortedSet<&'static str>>,
    pub acls: SortedSet<Acl>,
    pub quotas: SortedMap<Entity, Quotas>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    /// In a file, `None` means the cluster's default for a new topic, and any number for an existing one.
    pub partitions: Option<i32>,
    /// As for the partitions. In a cluster, `None` means that the partitions differ.
    pub replicas: Option<i16>,
    pub settings: Settings,
}

/// Where a user's password comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    /// A relative path begins at the folder of the declaration.
    File(String),
    Variable(String),
}

/// A value of the file, with the line on which its table begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lined<T> {
    pub line: usize,
    pub value: T,
}

/// What a file says that a cluster should have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Declaration {
    /// The prefixes of the topics that others create, such as Kafka Streams. They are never deleted.
    pub unmanaged_topics: Vec<String>,
    pub topics: SortedMap<String, Lined<Topic>>,
    pub groups: SortedMap<String, Lined<Settings>>,
    pub users: SortedMap<String, Lined<(SortedSet<&'static str>, Password)>>,
    pub acls: Vec<Lined<Acl>>,
    pub quotas: Vec<Lined<(Entity, Quotas)>>,
}

/// Why a file can't be applied.
pub type Mistake = Lined<String>;

/// The types of the parts of a quota's entity. They are also the keys in the file.
const ENTITY_TYPES: [&str; 3] = ["user", "client-id", "ip"];
