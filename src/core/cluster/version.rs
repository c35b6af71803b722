//! The cluster's `metadata.version`, the range of versions that a node supports, and the ID of the metadata history
//! (`docs/internals/design/metadata.md`).

use ringlog_base::TopicId;
use std::fmt;

/// Decides which records, commands and requests the nodes of a cluster may use. A node must not write or send anything
/// that belongs to a higher version than `ClusterState::metadata_version`.
///
/// The numbers are the levels of the feature `metadata.version`. They continue those of Apache Kafka, whose tools
/// compare them with their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetadataVersion(pub(crate) i16);

impl MetadataVersion {
    /// The version of metadata without a version record. A log may begin with it, but this build runs a cluster only
    /// if a later record has raised it.
    pub(crate) const INITIAL: MetadataVersion = MetadataVersion(33);

    /// The version of 0.3.0, and the lowest whose metadata opens. The active controller raises it to `OLDEST`.
    pub const V0_3: MetadataVersion = MetadataVersion(34);

    /// The version of 0.4.0, and the lowest that this build speaks with other nodes.
    pub const OLDEST: MetadataVersion = MetadataVersion(35);

    /// The version of 0.5.0.
    pub const V0_5: MetadataVersion = MetadataVersion(36);

    /// The version with which new clusters begin.
    pub const NEWEST: MetadataVersion = MetadataVersion::V0_5;

    #[must_use]
    pub const fn level(self) -> i16 {
        self.0
    }

    /// The version with this feature level; `None` if this build doesn't support the level.
    #[must_use]
    pub fn from_level(level: i16) -> Option<Self> {
        Some(MetadataVersion(level)).filter(|version| VersionRange::THIS_BUILD.contains(*version))
    }
}

impl Default for MetadataVersion {
    fn default() -> Self {
        MetadataVersion::INITIAL
    }
}

impl fmt::Display for MetadataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.level().fmt(f)
    }
}

/// The levels of `metadata.version` that a node supports. Another node may support levels that this build doesn't know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    pub min: i16,
    pub max: i16,
}

impl VersionRange {
    pub const THIS_BUILD: VersionRange =
        VersionRange { min: MetadataVersion::OLDEST.level(), max: MetadataVersion::NEWEST.level() };

    /// The range that is assumed for a node that doesn't report its versions. No supported build is that old.
    pub const UNNAMED: VersionRange = VersionRange { min: 32, max: 32 };

    #[must_use]
    pub fn contains(self, version: MetadataVersion) -> bool {
        (self.min..=self.max).contains(&version.level())
    }

    /// The highest version that both this build and a node with this range support.
    #[must_use]
    pub fn agreed(self) -> Option<MetadataVersion> {
        MetadataVersion::from_level(self.max.min(Self::THIS_BUILD.max))
            .filter(|version| self.contains(*version))
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "only {}", self.min)
        } else {
            write!(f, "{} to {}", self.min, self.max)
        }
    }
}

/// Identifies one history of a cluster's metadata. Voters with empty disks can start a second history under the same
/// `cluster.id`. Raft alone can't tell the two metadata logs apart, because they use the same terms and indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryId(pub [u8; 16]);

impl HistoryId {
    /// The history ID of metadata that has no record with an ID.
    pub const UNNAMED: HistoryId = HistoryId([0; 16]);
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        TopicId(self.0).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_agree_on_the_highest_version_that_both_speak() {
        let agreed = |min, max| VersionRange { min, max }.agreed();
        assert_eq!(VersionRange::UNNAMED.agreed(), None);
        assert_eq!(agreed(33, 34), None);
        assert_eq!(agreed(34, 35), Some(MetadataVersion::OLDEST));
        assert_eq!(agreed(33, 40), Some(MetadataVersion::NEWEST));
        assert_eq!((agreed(37, 40), agreed(7, 31)), (None, None));
    }
}
