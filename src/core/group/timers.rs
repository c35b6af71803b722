//! Timers of a coordinator's groups and members.

use ringlog_wire::Str;

/// A timer, with the group and member that it is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// A member's session timeout, or the deadline for a new member to rejoin with the ID that it was given. The fields
    /// are the group ID and the member ID.
    Session(Str, Str),
    /// The rebalance timeout of a consumer group's member, by group and member ID. The member must revoke partitions,
    /// rejoin or sync before it expires.
    Rebalance(Str, Str),
    /// The end of a group's join phase.
    Join(Str),
    /// The deadline for the members of this group to send SyncGroup.
    Sync(Str),
    /// The next check for expired offsets.
    Retention,
    /// The next step of removing the offsets of deleted topics.
    DeletedTopics,
    /// The next check whether idle groups have to be packed.
    Packing,
}

pub(super) type Timers = ringlog_base::Timers<Timer>;
