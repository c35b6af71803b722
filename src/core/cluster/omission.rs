//! What a mirror selects, and won't copy until an operator acts. The metadata keeps it, because a failover needs it when
//! the source is gone.

use crate::{ClusterState, MetadataRecord, MetadataVersion, MirrorScope};
use ringlog_wire::Str;
use std::fmt;

/// The most omissions of a mirror, and the most subjects that it may accept.
pub const OMISSIONS_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Omission {
    pub subject: OmittedSubject,
    pub cause: OmissionCause,
}

impl Omission {
    /// Stands from a reversal or an upgrade until the next complete round. Only a failover is refused meanwhile.
    pub const POSITIONS_PENDING: Omission =
        Omission { subject: OmittedSubject::Groups, cause: OmissionCause::PositionsPending };
}

/// As text, a subject is the name by which operators accept it, such as `topic orders`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OmittedSubject {
    Topic(String),
    Group(String),
    /// The positions of all groups.
    Groups,
    GroupSettings,
    Acls,
    /// The topics and groups that the mirror's user may not see.
    Hidden,
    /// The subjects for which the list has no room.
    Unlisted,
    /// Any other name, such as that of one ACL.
    Other(String),
}

impl OmittedSubject {
    pub const GROUPS: &str = "groups";
    pub const GROUP_SETTINGS: &str = "settings of groups";
    pub const ACLS: &str = "ACLs";
    pub const HIDDEN: &str = "hidden names";
    pub const UNLISTED: &str = "unlisted names";

    #[must_use]
    pub fn from_name(name: &str) -> Self {
        match (name, name.split_once(' ')) {
            (Self::GROUPS, _) => Self::Groups,
            (Self::GROUP_SETTINGS, _) => Self::GroupSettings,
            (Self::ACLS, _) => Self::Acls,
            (Self::HIDDEN, _) => Self::Hidden,
            (Self::UNLISTED, _) => Self::Unlisted,
            (_, Some(("topic", topic))) => Self::Topic(topic.to_owned()),
            (_, Some(("group", group))) => Self::Group(group.to_owned()),
            _ => Self::Other(name.to_owned()),
        }
    }
}

impl fmt::Display for OmittedSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic {name}"),
            Self::Group(name) => write!(f, "group {name}"),
            Self::Groups => f.write_str(Self::GROUPS),
            Self::GroupSettings => f.write_str(Self::GROUP_SETTINGS),
            Self::Acls => f.write_str(Self::ACLS),
            Self::Hidden => f.write_str(Self::HIDDEN),
            Self::Unlisted => f.write_str(Self::UNLISTED),
            Self::Other(name) => f.write_str(name),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OmissionCause {
    /// See `Omission::POSITIONS_PENDING`.
    PositionsPending,
    /// The source has another topic under the name of a copy.
    Recreated,
    /// The source has deleted the topic of a copy.
    Deleted,
    /// A cause on which no decision depends. Its text is only shown, and may quote the source.
    Reported(String),
}

impl ClusterState {
    /// Whether all nodes can read omissions as codes. Otherwise they get the layout of `MetadataVersion::OLDEST`.
    #[must_use]
    pub fn codes_omissions(&self) -> bool {
        self.metadata_version() >= MetadataVersion::V0_5
    }

    pub(crate) fn scope_record(&self, mirror: &Str, scope: MirrorScope) -> MetadataRecord {
        let (name, scope) = (mirror.clone(), Box::new(scope));
        MetadataRecord::MirrorScope { name, scope, is_coded: self.codes_omissions() }
    }
}
