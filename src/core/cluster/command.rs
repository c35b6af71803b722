//! Commands for the active controller and their outcomes. Both are sent between nodes.

use super::configs::{ConfigEdit, ConfigTarget};
use super::entry::{Endpoint, Topic};
use super::mirror::MirrorCommand;
use super::version::{HistoryId, MetadataVersion};
use crate::demotion::Demotion;
use ringlog_base::limits::VOTER_CATCH_UP_MS;
use ringlog_base::{
    BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, SortedMap, TopicId,
    TopicPartition,
};
use ringlog_security::acl::{AclBinding, AclFilter};
use ringlog_security::delegation::DelegationToken;
use ringlog_security::quota::QuotaChange;
use ringlog_security::sasl::{ScramCredential, ScramMechanism};
use ringlog_wire::Str;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    pub name: Str,
    /// The topic's ID, chosen by the broker that received the client's request.
    pub id: TopicId,
    /// Number of partitions; -1 if `assignment` is given.
    pub partitions: i32,
    /// Replicas of each partition; -1 if `assignment` is given.
    pub replication_factor: i16,
    /// Replicas of each partition, by partition index. If empty, the active controller places them.
    pub assignment: SortedMap<i32, Vec<NodeId>>,
    /// The topic's settings, already validated by the broker that received the client's request.
    pub configs: SortedMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub id: NodeId,
    /// A random ID that the broker's process generates at startup. It distinguishes a retry from another process with
    /// the same node ID.
    pub incarnation: [u8; 16],
    /// The addresses for clients, one for each listener.
    pub endpoints: Vec<Endpoint>,
    /// HOST:PORT where other nodes connect; empty for a standalone node.
    pub peer: Str,
    pub rack: Option<Str>,
    /// Number of shards.
    pub shards: u16,
    /// `None` if the data directory is new, or doesn't say when it was used.
    pub last_run: Option<LastRun>,
}

/// The last broker epoch under which a data directory was used, and what the directory has kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastRun {
    /// No acknowledged record is lost: the broker shut down cleanly, or it flushed before it acknowledged. The broker
    /// stays in the ELR of its partitions.
    Complete(BrokerEpoch),
    /// The broker acknowledged records before it flushed them, and didn't shut down cleanly. Its logs may lack their
    /// newest records.
    Crashed(BrokerEpoch),
}

impl LastRun {
    #[must_use]
    pub fn epoch(self) -> BrokerEpoch {
        let (LastRun::Complete(epoch) | LastRun::Crashed(epoch)) = self;
        epoch
    }

    /// The form in messages and files. `Crashed` is a number below -1: older builds read it as an epoch that no broker
    /// ever had, and so assume that the broker has lost its disk.
    #[must_use]
    pub fn to_number(self) -> i64 {
        match self {
            LastRun::Complete(epoch) => epoch.0,
            LastRun::Crashed(epoch) => (-2i64).saturating_sub(epoch.0),
        }
    }

    #[must_use]
    pub fn from_number(number: i64) -> Self {
        match number {
            ..-1 => LastRun::Crashed(BrokerEpoch(-2 - number)),
            _ => LastRun::Complete(BrokerEpoch(number)),
        }
    }
}

/// A leader's request for a new in-sync replica set (ISR) for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrChange {
    pub partition: TopicPartition,
    /// The leader epoch in which the sender leads.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch on which the change is based.
    pub partition_epoch: PartitionEpoch,
    /// The complete new ISR. Each follower is listed with the broker epoch from its fetches, and the leader with its
    /// own epoch. The epoch -1 is accepted for a member of the current ISR.
    pub isr: Vec<(NodeId, BrokerEpoch)>,
}

/// Whether a broker can use the log of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaHealth {
    Online,
    /// The log is in a directory that is configured, but has failed or is missing.
    Offline,
    /// The log's directory was replaced, or has left the configuration. The broker wants to copy the log again.
    Lost,
}

/// A leader's request to hand a partition over to a follower that has a longer log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Succession {
    pub partition: TopicPartition,
    /// The leader epoch in which the sender leads.
    pub leader_epoch: LeaderEpoch,
    pub successor: NodeId,
    /// The broker epoch under which the successor has reported its log.
    pub successor_epoch: BrokerEpoch,
}

/// A request to reassign a partition's replicas, or to cancel a reassignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub topic: Str,
    pub partition: PartitionIndex,
    /// The target replicas; `None` cancels the reassignment in progress.
    pub replicas: Option<Vec<NodeId>>,
}

/// A change of a user's SCRAM credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialChange {
    /// Sets a credential, and creates the user if it doesn't exist.
    Set(ScramCredential),
    /// Removes a credential. Removing a user's last credential removes the user.
    Remove(ScramMechanism),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Write the first metadata records of a new cluster. Proposed by the first active controller.
    FoundCluster {
        history: HistoryId,
    },
    /// Raise the version of the metadata.
    RaiseVersion {
        version: MetadataVersion,
        /// Check the request without raising the version.
        validate_only: bool,
    },
    RegisterBroker(Registration),
    /// Fence or unfence a broker, or begin its controlled shutdown. Proposed by `Sessions`.
    SetBrokerState {
        broker: NodeId,
        epoch: BrokerEpoch,
        fenced: bool,
        /// Whether the broker is in controlled shutdown.
        shutting_down: bool,
    },
    /// Fence several brokers in one step (`Command::fence_together`). This command is never sent to another node.
    FenceBrokers {
        brokers: Vec<(NodeId, BrokerEpoch)>,
    },
    /// Take from a half-broken broker the work that other brokers can do, or end that with `None`. Proposed by `Sessions`,
    /// and never sent to another node.
    DemoteBroker {
        broker: NodeId,
        epoch: BrokerEpoch,
        demotion: Option<Demotion>,
    },
    /// Remove a follower that can't fetch from a leader from the ISR of the leader's partitions, where enough replicas are
    /// left. Proposed by `Sessions`, and never sent to another node.
    RemoveFollower {
        leader: NodeId,
        follower: NodeId,
    },
    UnregisterBroker {
        id: NodeId,
    },
    /// Change the ISR of partitions that `broker` leads. The changes are decided one by one.
    AlterIsr {
        broker: NodeId,
        broker_epoch: BrokerEpoch,
        changes: Vec<IsrChange>,
    },
    /// Remove a damaged replica from the ISR and the ELR. Rejected if no other replica is in either.
    RemoveDamagedReplica {
        broker: NodeId,
        broker_epoch: BrokerEpoch,
        partition: TopicPartition,
    },
    /// Remove a broker's replicas that can't append from the ISR, if another replica is in sync. The removed replicas
    /// have lost no records, so they may stay in the ELR.
    LeaveIsr {
        broker: NodeId,
        broker_epoch: BrokerEpoch,
        partitions: Vec<TopicPartition>,
    },
    /// Mark some of a broker's replicas as offline or online.
    ReportReplicas {
        broker: NodeId,
        broker_epoch: BrokerEpoch,
        replicas: Vec<(TopicPartition, ReplicaHealth)>,
    },
    /// Note the stamps that a broker has written to its directories: the ID of each, and its number.
    StampDirs {
        broker: NodeId,
        broker_epoch: BrokerEpoch,
        stamps: Vec<(u64, u64)>,
    },
    /// Note where a partition's log has ended after a loss.
    NoteLoss {
        partition: TopicPartition,
        loss: crate::Loss,
    },
    /// Set the most replicas that a broker has memory for.
    LimitReplicas {
        broker: NodeId,
        count: u64,
    },
    /// Note the memory that a broker has for the schema registry. It needs `MetadataVersion::V0_5`.
    LimitSchemas {
        broker: NodeId,
        bytes: u64,
    },
    /// Note the users that a broker's configuration names, and remove those that it no longer names.
    DeclareUsers {
        broker: NodeId,
        users: crate::DeclaredUsers,
    },
    /// Execute the command of a user with limited rights. This needs `MetadataVersion::V0_5`, like the two above.
    ForUser {
        author: crate::Author,
        command: Box<Command>,
    },
    /// Replace `StorageRequests::erase`. This and the next command must pass through `ClusterState::storage_command`.
    Erase {
        broker: NodeId,
        request: Option<u64>,
    },
    /// Replace `StorageRequests::give_up`.
    GiveUp {
        broker: NodeId,
        tokens: Vec<u64>,
    },
    /// Transfer partitions from `leader` to followers that have longer logs.
    YieldLeadership {
        leader: NodeId,
        successions: Vec<Succession>,
    },
    /// Elect the preferred leaders, or run unclean elections.
    ElectLeaders {
        /// The partitions to elect leaders for; `None` for all partitions.
        partitions: Option<Vec<(Str, PartitionIndex)>>,
        /// Whether to elect a replica that may lack acknowledged records, if no eligible replica is available.
        unclean: bool,
    },
    /// Move some leaderships back to the preferred replicas. Proposed by `Sessions`.
    BalanceLeaders,
    /// Move some leaderships away from brokers in maintenance. Proposed by `Sessions`.
    HandOverLeaders,
    /// Reassign partitions. The reassignments are decided one by one.
    Reassign {
        moves: Vec<Reassignment>,
        /// Whether the replication factor of a partition may change.
        factor_may_change: bool,
    },
    CreateTopic {
        topic: NewTopic,
        /// Check the request without creating the topic.
        validate_only: bool,
    },
    DeleteTopic {
        topic: TopicId,
    },
    AddPartitions {
        name: Str,
        /// The new total number of partitions.
        count: i32,
        /// Replicas of each new partition; `None` if the active controller is to place them.
        assignment: Option<Vec<Vec<NodeId>>>,
        /// Check the request without adding partitions.
        validate_only: bool,
    },
    /// Replace all settings of a target. The broker that received the client's request has validated them.
    SetConfigs {
        target: ConfigTarget,
        configs: SortedMap<String, String>,
    },
    /// Change some settings of a target, validated as in `SetConfigs`.
    EditConfigs {
        target: ConfigTarget,
        /// The edits, which are applied in order.
        edits: Vec<(String, ConfigEdit)>,
    },
    /// Create the ACLs that don't exist yet, atomically. The broker that received the client's request has validated
    /// them.
    CreateAcls {
        acls: Vec<AclBinding>,
    },
    /// Atomically delete all ACLs that match any of the filters.
    DeleteAcls {
        filters: Vec<AclFilter>,
    },
    /// Change one credential of a user.
    AlterUser {
        name: Str,
        /// The change, already validated by the broker that received the client's request.
        change: CredentialChange,
    },
    /// Add a delegation token. The broker that received the client's request has derived its keys.
    CreateToken {
        token: DelegationToken,
        /// The users that the token depends on, each with one of the credentials that it had when the request arrived.
        /// The token is refused if a credential is gone, because the user's removal can't have covered the token.
        users: Vec<(Str, ScramCredential)>,
    },
    /// Change when a delegation token expires, in milliseconds since 1970. `None` removes it. The broker that received
    /// the client's request has checked that the client may do this.
    SetTokenExpiry {
        id: Str,
        expires_ms: Option<i64>,
    },
    /// Remove the delegation tokens that have expired. Proposed by the active controller.
    RemoveExpiredTokens {
        /// Milliseconds since 1970.
        now_ms: i64,
    },
    /// Change the quotas of clients. The broker that received the client's request has validated the change.
    AlterQuotas(QuotaChange),
    Mirror(MirrorCommand),
    Tier(crate::TierCommand),
    /// Change the schema registry. A proposal without steps commits an empty entry, so its sender has all earlier changes when
    /// it gets the outcome. `ClusterState::check_registry` must allow it.
    Schemas(ringlog_registry::Proposal),
    /// Allocate a block of producer IDs.
    AllocateProducerIds {
        /// Number of IDs.
        count: i64,
    },
    /// Describe the state of the metadata quorum. Answered with `CommandOutcome::Quorum` by the shard that runs the
    /// quorum, not by `decide`: the metadata does not contain the quorum's state.
    DescribeQuorum,
    /// Make an observer a voter of the quorum. Executed by the shard that runs the quorum, not by `decide`. It must be
    /// the only command of its proposal.
    AddVoter {
        id: NodeId,
        /// HOST:PORT where other nodes connect.
        peer: Str,
        /// The node's directory ID.
        directory: [u8; 16],
        /// Whether the response waits until the node has become a voter.
        waits: bool,
    },
    /// Remove a voter from the quorum. Executed like `AddVoter`.
    RemoveVoter {
        id: NodeId,
        /// Remove the voter only if it has this directory ID; zeros match any.
        directory: [u8; 16],
    },
}

impl Command {
    /// Merges the commands that fence brokers. If the brokers were fenced one by one, the last broker would seem to
    /// have been the only in-sync replica. The other brokers would then not be eligible to lead, although they have
    /// every acknowledged record.
    #[must_use]
    pub fn fence_together(mut commands: Vec<Command>) -> Vec<Command> {
        let fenced = |command: &Command| match *command {
            Command::SetBrokerState { broker, epoch, fenced: true, shutting_down: false } => {
                Some((broker, epoch))
            }
            _ => None,
        };
        let brokers: Vec<_> = commands.iter().filter_map(fenced).collect();
        if brokers.len() > 1 {
            commands.retain(|command| fenced(command).is_none());
            commands.insert(0, Command::FenceBrokers { brokers });
        }
        commands
    }

    /// Whether the command needs a committed entry even if it has no records. That proves that its controller wasn't replaced.
    #[must_use]
    pub fn needs_entry(&self) -> bool {
        matches!(self, Command::Schemas(_))
    }

    /// Whether the command changes the members of the quorum.
    #[must_use]
    pub fn changes_voters(&self) -> bool {
        matches!(self, Command::AddVoter { .. } | Command::RemoveVoter { .. })
    }

    /// How long the response may wait for other nodes to act, in milliseconds.
    #[must_use]
    pub fn wait_ms(&self) -> i32 {
        if self.changes_voters() { 2 * VOTER_CATCH_UP_MS } else { 0 }
    }

    /// Whether the command is exempt from `limits::RECORDS_PER_PROPOSAL_MAX`. Commands caused by a broker's state
    /// change must never fail because of their size, while a client's request may. The commands that remove
    /// delegation tokens are exempt too, because one of them may have to remove all tokens. Mirror commands are exempt
    /// because their size depends on the source cluster, and those of the tier because brokers send them. An unclean
    /// election has to cover all partitions of a lost disk, and the deletion of a subject all its versions.
    #[must_use]
    pub fn is_unbounded(&self) -> bool {
        matches!(
            self,
            Command::RegisterBroker(_)
                | Command::SetBrokerState { .. }
                | Command::UnregisterBroker { .. }
                | Command::AlterIsr { .. }
                | Command::FenceBrokers { .. }
                | Command::DemoteBroker { .. }
                | Command::RemoveFollower { .. }
                | Command::YieldLeadership { .. }
                | Command::ReportReplicas { .. }
                | Command::DeclareUsers { .. }
                | Command::ElectLeaders { unclean: true, .. }
                | Command::BalanceLeaders
                | Command::HandOverLeaders
                | Command::AlterUser { .. }
                | Command::CreateToken { .. }
                | Command::RemoveExpiredTokens { .. }
                | Command::Mirror(_)
                | Command::Tier(_)
                | Command::Schemas(_)
        )
    }
}

/// Why a command was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandError {
    pub error: ErrorCode,
    /// A human-readable explanation.
    pub message: String,
}

impl CommandError {
    #[must_use]
    pub fn new(error: ErrorCode, message: impl Into<String>) -> Self {
        CommandError { error, message: message.into() }
    }
}

/// The result of one partition's leader election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionResult {
    pub topic: Str,
    pub partition: PartitionIndex,
    /// `Ok(true)` if acknowledged records may be lost by the election; an error says why there was no election.
    pub result: Result<bool, CommandError>,
}

/// The state of one voter or observer of the quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumReplicaInfo {
    pub id: NodeId,
    /// The host where other nodes connect to a member of the quorum. Empty for other brokers.
    pub host: Str,
    pub port: u16,
    /// The directory ID; zeros if unknown.
    pub directory: [u8; 16],
    /// The last log index that the node is known to have.
    pub end: u64,
    /// When the leader last heard from the node, in milliseconds of the wall clock; -1 if unknown.
    pub heard_ms: i64,
    /// When the node last had all committed entries; -1 if unknown. Equals `heard_ms` if it has them now.
    pub caught_up_ms: i64,
}

/// The state of the metadata quorum as the active controller sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumInfo {
    /// The active controller; -1 if no controller is active.
    pub leader: NodeId,
    /// The Raft term.
    pub term: i32,
    /// The last committed log index.
    pub committed: u64,
    /// Sorted by ID.
    pub voters: Vec<QuorumReplicaInfo>,
    /// Nodes that follow the log without a vote, sorted by ID.
    pub observers: Vec<QuorumReplicaInfo>,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandOutcome {
    /// The command is committed, and every shard of the requesting node has applied it.
    Done,
    Registered {
        /// The new broker epoch.
        epoch: BrokerEpoch,
    },
    /// For each change, the partition's new epoch or the error.
    Isr(Vec<Result<PartitionEpoch, ErrorCode>>),
    /// One result for each partition that was named, or that needed an election.
    Elected(Vec<ElectionResult>),
    /// One result for each reassignment.
    Reassigned(Vec<Result<(), CommandError>>),
    /// The topic as it was created, or would be with `validate_only`.
    Created(Topic),
    /// The allocated producer IDs: `count` IDs from `first` on.
    ProducerIds {
        first: i64,
        count: i64,
    },
    Quorum(QuorumInfo),
    /// For each filter, the deleted ACLs that it selects.
    DeletedAcls(Vec<Vec<AclBinding>>),
    Refused(CommandError),
}

impl CommandOutcome {
    /// The rejection of a request that would take more than `limits::RECORDS_PER_PROPOSAL_MAX` records, with Apache
    /// Kafka's message.
    #[must_use]
    pub fn excessive() -> Self {
        let why = "Unable to perform excessively large batch operation.";
        CommandOutcome::Refused(CommandError::new(ErrorCode::PolicyViolation, why))
    }
}

#[cfg(test)]
mod tests;
