//! A cluster's topics, groups' settings, users, ACLs, quotas and subjects as a TOML file (`docs/guide/apply.md`). This
//! package does no I/O: `ringlog plan`, `apply` and `export` read the cluster, and make the changes.
//!
//! | file | duty |
//! |---|---|
//! | `parse`, `export` | from the file's text to `Resources`, and back |
//! | `difference` | the changes that make a cluster equal to the file |
//! | `subjects` | schemas, their order, and which of them are surplus |

mod difference;
mod export;
mod parse;
mod subjects;
#[cfg(test)]
mod tests;

pub use difference::{Alteration, Change, Plan, plan};
pub use export::export;
pub use parse::parse;
pub use subjects::{
    Reference, SchemaText, Subject, dependency_order, level, schema_type, surplus_subjects, type_of_file,
};

use ringlog_admin::acls::Acl;
use ringlog_admin::quotas::{Entity, Quotas};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_registry::topic_of;

/// A topic's or group's own settings, without inherited defaults.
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
    /// Only for an export.
    pub subjects: SortedMap<String, Subject>,
    pub copies: Copies,
}

/// Resources that a mirror may manage. `apply --delete` leaves them alone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copies {
    pub topics: SortedSet<String>,
    /// Group settings that may be mirrored, because the group has no position in a local topic.
    pub groups: SortedMap<String, Settings>,
    /// The cluster has only copies, so its groups and subjects are the source's too.
    pub is_standby: bool,
}

impl Copies {
    fn has_subject(&self, subject: &str) -> bool {
        self.is_standby || self.topics.contains(topic_of(subject))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    /// If a file omits it, a new topic gets the cluster's default, and an existing topic stays as it is.
    pub partitions: Option<i32>,
    /// Optional like `partitions`. For an existing topic, `None` means that its partitions have different replica counts.
    pub replicas: Option<i16>,
    pub settings: Settings,
}

/// Where a user's password comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    /// A path, relative to the TOML file's folder.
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
    /// Topics with these prefixes are never deleted. They belong to other programs, such as Kafka Streams.
    pub unmanaged_topics: Vec<String>,
    pub topics: SortedMap<String, Lined<Topic>>,
    pub groups: SortedMap<String, Lined<Settings>>,
    pub users: SortedMap<String, Lined<(SortedSet<&'static str>, Password)>>,
    pub acls: Vec<Lined<Acl>>,
    pub quotas: Vec<Lined<(Entity, Quotas)>>,
    /// `None` if the file doesn't speak of subjects. Then no registry is needed, and no subject is deleted.
    pub subjects: Option<SortedMap<String, Lined<Subject>>>,
}

/// Why a file can't be applied.
pub type Mistake = Lined<String>;
