//! Timers of a coordinator's groups and members.

use ringlog_wire::Str;

/// A timer, with the group and member that it is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// Group, member. The member's session timeout, or the deadline for a new member to rejoin with the ID that it was
    /// given.
    Session(Str, Str),
    /// Group, member. The rebalance timeout of one member of a consumer group: it must revoke partitions, rejoin or
    /// sync before then.
    Rebalance(Str, Str),
    /// Group. The end of the join phase.
    Join(Str),
    /// Group. The deadline for members to send SyncGroup.
    Sync(Str),
    /// The next check for expired offsets.
    Retention,
}

pub(super) type Timers = ringlog_base::Timers<Timer>;
