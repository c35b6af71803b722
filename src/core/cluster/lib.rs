//! The cluster's metadata as a pure state machine: topics, partitions, settings, brokers and users, and the rules for
//! changing them. It applies committed records only. Every shard keeps its own copy.

mod authors;
mod balancer;
mod change;
mod codec;
mod command;
mod configs;
mod cordon;
mod decide;
mod demand;
mod demotion;
mod entry;
mod growth;
mod handover;
mod loss;
mod maintenance;
mod mirror;
mod names;
mod node_info;
mod omission;
mod placement;
mod readiness;
mod record;
mod reversal;
mod revocations;
#[cfg(test)]
mod samples;
mod sessions;
mod slack;
mod state;
mod storage_requests;
mod tier;
mod topics;
mod version;

pub use authors::{Author, Authored};
pub use balancer::{BalanceGoals, BalanceStep, Balancer, MoveCause, Shortage, ShortageKind};
pub use command::{
    Command, CommandError, CommandOutcome, CredentialChange, ElectionResult, IsrChange, LastRun, NewTopic,
    QuorumInfo, QuorumReplicaInfo, Reassignment, Registration, ReplicaHealth, Succession,
};
pub use configs::{ConfigEdit, ConfigTarget, apply_edit};
pub use cordon::{INTERNAL_KEYS, LOG_DIRS_KEY};
pub use decide::{check_config_change, check_new_mirrored_topic, decide, find_mirror, registry_outcome};
pub use demand::Demand;
pub use demotion::{DEMOTED_KEY, Demotion, Withdrawal};
pub use entry::{BrokerEntry, Endpoint, NO_LEADER, PartitionEntry, Topic, VoterEntry};
pub use growth::InternalReplicas;
pub use handover::{Handover, HandoverStep, LeaderMove, overtakes};
pub use loss::Loss;
pub use mirror::{
    EPOCH_LEAD, Mirror, MirrorCommand, MirrorRules, MirrorScope, MirrorSource, MirroredPartition,
    MirroredTopic, Phase, SourceLogin, SourceTopic, is_followed_setting,
};
pub use names::check_topic_name;
pub use node_info::NodeInfo;
pub use omission::{OMISSIONS_MAX, Omission, OmissionCause, OmittedSubject};
pub use placement::{assignment_error, owner_shard};
pub use record::MetadataRecord;
pub use reversal::{Cut, PartitionToReverse, Reversal, ReversedPartition, TopicToReverse};
pub use ringlog_base::is_internal_topic;
pub use sessions::{FenceReason, Heartbeat, HeartbeatReply, SessionRules, Sessions, StuckFetch, Symptoms};
pub use slack::Slack;
pub use state::{ClusterState, DeclaredUsers};
pub use storage_requests::StorageRequests;
pub use tier::{
    Claim, Location, ObjectId, Summary, Tier, TierChange, TierCommand, TierHead, TierStatus, sets_compaction,
};
pub use version::{HistoryId, MetadataVersion, VersionRange};
