//! Online migration (KIP-848): groups change their protocol while they have members. A classic group becomes a consumer
//! group when the first member of the consumer protocol joins. It becomes a classic group again when the last of them
//! has left.

use super::groups::Group;
use super::membership::Membership;
use crate::classic::ClassicGroup;
use crate::consumer::{ConsumerGroup, HeartbeatError};
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use ringlog_base::ErrorCode;
use ringlog_base::limits::group_members_max;

const NOT_CONSUMERS: &str = "The group is not a consumer group.";

/// Converts a classic group with members to a consumer group, if the settings and the group allow it.
pub(super) fn upgrade_to_consumer(
    members: &Membership<'_>,
    group: &ClassicGroup,
) -> Result<ConsumerGroup, HeartbeatError> {
    let upgraded = if !members.settings.migration.upgrades() {
        Err("The group uses the classic protocol, and group.consumer.migration.policy allows no upgrade.")
    } else if group.member_count() > members.settings.consumer_members_max {
        Err("The group uses the classic protocol, and has more members than a consumer group may have.")
    } else if !group.has_consumer_protocol_type() {
        Err(NOT_CONSUMERS)
    } else if group.has_user_data() {
        Err(
            "The group uses the classic protocol, and an upgrade would lose the user data in its assignments. \
             Change to an assignor without user data first, or stop all members.",
        )
    } else {
        let convert = |migrants| {
            ConsumerGroup::from_classic(group.id.clone(), group.generation(), migrants, members.topics)
        };
        group.migrating_members().and_then(convert).ok_or(NOT_CONSUMERS)
    };
    upgraded.map_err(|why| (ErrorCode::GroupIdNotFound, why))
}

/// Converts a consumer group to a classic group if its last member of the consumer protocol has left.
pub(super) fn downgrade_if_classic(members: &mut Membership<'_>, id: &str) {
    let bound = members.settings.members_max.min(group_members_max(members.settings.record_bytes_max));
    let may = members.settings.migration.downgrades();
    let is_due = members
        .groups
        .consumer(id)
        .is_some_and(|group| may && group.members().are_all_classic() && group.members().len() <= bound);
    if !is_due {
        return;
    }
    let Some(group) = members.groups.remove_consumer(id) else { return };
    members.out.records.extend(group.tombstones());
    group.members().end_sessions(&mut members.context());
    let migrating_members = group.migrating_members(members.topics);
    let is_settled = group.is_settled();
    if !is_settled {
        members.out.causes.push(RebalanceCause::without_member(RebalanceReason::ProtocolChanged));
    }
    let classic = ClassicGroup::from_consumer(
        group.id().clone(),
        group.epoch(),
        migrating_members,
        members.now.wall_ms,
    );
    members.groups.insert(Group::Classic(classic));
    members.step_classic(id, |group, context| group.start_converted(is_settled, context));
}
