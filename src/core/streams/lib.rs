//! The decisions of streams groups (KIP-1071) that need no coordinator (`docs/internals/design/groups.md`).
//!
//! | file | duty |
//! |---|---|
//! | `topology` | an application's subtopologies and their topics |
//! | `layout` | the number of tasks and of the internal topics' partitions, or why the application can't run |
//! | `changelogs` | how much state each task has |
//! | `progress` | how much state a member has, and whether a warm-up task has caught up |
//! | `assign` | which member runs which task |

pub mod assign;
mod changelogs;
mod layout;
mod progress;
mod topology;

pub use changelogs::{Changelogs, Lookup};
pub use layout::{Layout, NotReady};
pub use progress::{LagLimit, Progress};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_wire::generated::streams_group_heartbeat_response::Status;
pub use topology::{TOPOLOGY_TOPICS_MAX, Topology, topics_of};

/// The index of a subtopology in `Topology::subtopologies`, and a partition of its source topics.
pub type Task = (usize, i32);

/// What a member does with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// It processes the records.
    Active,
    /// It keeps a copy of the state, in case the active task fails.
    Standby,
    /// It builds a copy of the state, and then takes the active task over.
    Warmup,
}

impl Role {
    pub const ALL: [Role; 3] = [Role::Active, Role::Standby, Role::Warmup];
}

/// A role, and the index of a subtopology.
pub type TaskKind = (Role, usize);

/// The tasks of one member. No set of partitions is empty.
pub type Tasks = SortedMap<TaskKind, SortedSet<i32>>;

/// The codes of a heartbeat's statuses, which are no errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusCode {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

impl StatusCode {
    #[must_use]
    pub fn with(self, detail: impl Into<ringlog_wire::Str>) -> Status {
        Status { status_code: self as i8, status_detail: detail.into() }
    }
}
