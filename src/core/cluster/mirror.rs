//! Mirrors in the metadata: where they copy from, and how far each of their topics is on its way to this cluster
//! (`docs/internals/design/mirrors.md`).

use crate::Omission;
use ringlog_base::{ClientTls, LeaderEpoch, Offset, SortedMap, TopicId, TopicPartition};
use ringlog_conf::Secret;
use ringlog_security::acl::AclBinding;
use ringlog_wire::Str;

/// A mirrored partition's leader epoch is put this far above the source's. Clients that come from the source ignore
/// metadata with a lower epoch than they hold, and the source goes on electing leaders while it can't be observed.
pub const EPOCH_LEAD: i32 = 100_000;

/// Whether a mirrored topic takes this setting from the source. The other settings concern replication and storage in
/// one cluster.
#[must_use]
pub fn is_followed_setting(name: &str) -> bool {
    const OWN: [&str; 9] = [
        "min.insync.replicas",
        "unclean.leader.election.enable",
        "leader.replication.",
        "follower.replication.",
        "remote.",
        "local.retention.",
        "flush.",
        "file.delete.delay.ms",
        "preallocate",
    ];
    !OWN.iter().any(|prefix| name.starts_with(prefix))
}

/// How brokers reach the source. The address is replaced only together with the credentials, so that nobody can have
/// another administrator's password sent to a server of their own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorSource {
    /// HOST:PORT of some brokers.
    pub bootstrap: Vec<String>,
    pub tls: Option<ClientTls>,
    pub login: Option<SourceLogin>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceLogin {
    /// The SASL mechanism.
    pub mechanism: String,
    pub user: String,
    pub password: Secret,
}

/// What a mirror copies, and how. A pattern is a regular expression for a whole name; an empty one matches no name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorRules {
    pub topics: String,
    pub exclude_topics: String,
    pub groups: String,
    pub exclude_groups: String,
    /// The topics whose copy goes on if the source has deleted records before they were copied.
    pub skip_deleted: String,
    pub copies_acls: bool,
    /// The most that each broker fetches; 0 sets no limit.
    pub bytes_per_second: u64,
    /// For new topics; 0 takes the source's, as far as this cluster has brokers.
    pub replication_factor: i16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    pub name: Str,
    /// The source's cluster ID. The mirror copies nothing from a cluster with another ID.
    pub source_cluster: String,
    pub source: MirrorSource,
    pub rules: MirrorRules,
    /// The ACLs that the mirror has created or adopted. It removes them when the source does, and no others.
    pub acls: Vec<AclBinding>,
    /// The topics that were deleted here, or reversed into another mirror, after their copy had ended.
    /// They aren't copied again, and neither are their ACLs.
    pub retired: Vec<(TopicId, Str)>,
}

impl Mirror {
    #[must_use]
    pub fn has_retired(&self, topic: TopicId) -> bool {
        self.retired.iter().any(|(id, _)| *id == topic)
    }
}

/// What a mirror answers for, beyond the topics that it copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorScope {
    pub omissions: Vec<Omission>,
    /// The subjects whose omission an operator has accepted.
    pub accepted: Vec<String>,
    /// Whether the mirror takes new topics even if all its present topics are promoted. That holds after a promotion of
    /// only some topics, and after a change of the topics' pattern.
    pub expects_topics: bool,
}

/// The stages of a mirrored topic. It is writable only in the last one, and only a reversal brings it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Copying,
    Paused,
    /// The copy goes on until it is complete and the source has been unchanged for `quiet_ms`. Producers are told to
    /// retry. The topic returns to `Copying` at `until_ms`, by the wall clock.
    Promoting {
        until_ms: i64,
        quiet_ms: i32,
    },
    /// The copy has ended. Leaders abort the open transactions and, unless this is a failover, the last offsets of
    /// groups are taken.
    Closing {
        is_failover: bool,
    },
    Promoted {
        is_failover: bool,
    },
}

impl Phase {
    /// Whether all batches of the log come from the source, and further ones may follow.
    #[must_use]
    pub fn follows_source(self) -> bool {
        matches!(self, Phase::Copying | Phase::Paused | Phase::Promoting { .. })
    }

    /// Whether leaders fetch from the source.
    #[must_use]
    pub fn is_fetching(self) -> bool {
        matches!(self, Phase::Copying | Phase::Promoting { .. })
    }

    /// Whether the offsets and the settings of groups may be stored. They are final if they were read after the copy ended.
    #[must_use]
    pub fn takes_groups(self, is_final: bool) -> bool {
        if is_final { self == Phase::Closing { is_failover: false } } else { self.follows_source() }
    }

    #[must_use]
    pub fn is_promoted(self) -> bool {
        matches!(self, Phase::Promoted { .. })
    }

    /// The word for operators.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Phase::Copying => "copying",
            Phase::Paused => "paused",
            Phase::Promoting { .. } => "promoting",
            Phase::Closing { .. } => "closing",
            Phase::Promoted { is_failover: false } => "promoted",
            Phase::Promoted { is_failover: true } => "failed-over",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirroredTopic {
    pub mirror: Str,
    pub phase: Phase,
    /// Whether the topic matches `MirrorRules::skip_deleted`.
    pub skips_deleted: bool,
    /// Each tombstone or marker that the copy lacks, and that concerns a copied record, was written after this time of
    /// the wall clock. It is kept current only for compacted topics.
    pub tombstones_after_ms: i64,
    /// One entry for each partition.
    pub partitions: Vec<MirroredPartition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirroredPartition {
    /// The source's end offset when the mirror found the partition. If the source deletes older records before they are
    /// copied, the copy is as if the mirror had begun later.
    pub backlog_end: Offset,
    /// The offset up to which the copy was known to be complete when it ended. 0 before `Phase::Closing`.
    pub final_end: Offset,
    /// Why the copy has stopped for good, in words that are only shown.
    pub stop: Option<String>,
}

/// A topic as the source has it now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceTopic {
    pub name: Str,
    pub id: TopicId,
    pub replication_factor: i16,
    /// The settings for a new topic. An existing topic takes only those for which `is_followed_setting` holds.
    pub configs: SortedMap<String, String>,
    pub skips_deleted: bool,
    /// The leader epoch and the end offset of each partition. The offset matters only for a new partition.
    pub partitions: Vec<(LeaderEpoch, Offset)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MirrorCommand {
    Create(Box<Mirror>),
    Update {
        name: Str,
        source: Option<Box<MirrorSource>>,
        rules: Box<MirrorRules>,
    },
    /// Add to `MirrorScope::accepted`. An empty subject removes all subjects before it.
    Accept {
        mirror: Str,
        subjects: Vec<String>,
    },
    /// Replace `MirrorScope::omissions`. `is_coded` is `ClusterState::codes_omissions`.
    NoteOmissions {
        mirror: Str,
        omissions: Vec<Omission>,
        is_coded: bool,
    },
    /// Topics that aren't promoted are deleted with `deletes_topics`, and prevent the deletion without it.
    Delete {
        name: Str,
        deletes_topics: bool,
    },
    /// Create a topic, or let its partitions, settings and leader epochs follow the source's.
    Follow {
        mirror: Str,
        topic: Box<SourceTopic>,
        now_ms: i64,
    },
    /// Replace `Mirror::acls`, and create and remove ACLs accordingly.
    FollowAcls {
        mirror: Str,
        acls: Vec<AclBinding>,
    },
    /// Replace the settings of a group, if they are still `from`, and the copy of `topic` hasn't ended. Settings that were
    /// read after that end are `is_final`.
    FollowGroup {
        group: Str,
        from: SortedMap<String, String>,
        to: SortedMap<String, String>,
        topic: TopicId,
        is_final: bool,
    },
    /// Move all these topics to a phase, or none. Each must still be in the phase that it is listed with. For
    /// `Phase::Closing`, it also has the `final_end` of each partition.
    SetPhase {
        topics: Vec<(TopicId, Phase, Vec<Offset>)>,
        phase: Phase,
    },
    /// Stop a partition, if the leader epoch is still the sender's.
    Stop {
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        reason: String,
    },
    /// Let these topics take no batches, so that a reversal can compare their logs.
    Freeze {
        topics: Vec<TopicId>,
        until_ms: i64,
    },
    /// End the freezes that last until this time at most.
    Thaw {
        due_ms: i64,
    },
    /// Create or update a mirror, and turn all these frozen topics into its copies, or none.
    Reverse {
        mirror: Box<Mirror>,
        topics: Vec<crate::TopicToReverse>,
        now_ms: i64,
    },
    /// Let the stopped partitions of a topic try again.
    Retry {
        topic: TopicId,
    },
    /// Raise `MirroredTopic::tombstones_after_ms`.
    NoteTombstones {
        topic: TopicId,
        after_ms: i64,
    },
    /// Let deleted topics' IDs be used again. All brokers have applied this many records.
    ForgetDeletedTopics {
        applied: u64,
    },
}
