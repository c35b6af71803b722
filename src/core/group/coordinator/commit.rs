//! Who may commit offsets for a group, by the rules of the group's protocol.

use super::groups::Group;
use super::membership::Membership;
use super::offsets::topic_id;
use ringlog_base::{ErrorCode, TopicId};
use ringlog_wire::Str;
use ringlog_wire::generated::{OffsetCommitRequest, TxnOffsetCommitRequest};

/// The first version of OffsetCommit that returns GROUP_ID_NOT_FOUND for an unknown group.
const UNKNOWN_GROUP_FROM: i16 = 9;

/// The first version of TxnOffsetCommit whose clients know GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-1319).
const PRECISE_FROM: i16 = 6;

struct Committer<'a> {
    member: &'a Str,
    instance: Option<&'a str>,
    epoch: i32,
    /// The version of OffsetCommit; `None` in a transaction.
    version: Option<i16>,
}

/// Checks whether the sender may commit all partitions of the request.
pub(super) fn check(
    mut members: Membership<'_>,
    request: &OffsetCommitRequest,
    version: i16,
) -> Result<(), ErrorCode> {
    let OffsetCommitRequest { member_id: member, generation_id_or_member_epoch: epoch, .. } = request;
    let who = Committer {
        member,
        instance: request.group_instance_id.as_deref(),
        epoch: *epoch,
        version: Some(version),
    };
    let topics = request
        .topics
        .iter()
        .map(|it| (&it.name, it.topic_id, it.partitions.iter().map(|it| it.partition_index)));
    check_committer(&mut members, &request.group_id, &who, topics)
}

pub(super) fn check_in_transaction(
    mut members: Membership<'_>,
    request: &TxnOffsetCommitRequest,
    version: i16,
) -> Result<(), ErrorCode> {
    let TxnOffsetCommitRequest { member_id: member, generation_id_or_member_epoch: epoch, .. } = request;
    let who =
        Committer { member, instance: request.group_instance_id.as_deref(), epoch: *epoch, version: None };
    let topics = request
        .topics
        .iter()
        .map(|it| (&it.name, it.topic_id, it.partitions.iter().map(|it| it.partition_index)));
    match check_committer(&mut members, &request.group_id, &who, topics) {
        // ILLEGAL_GENERATION tells a client to join again and retry, which can never succeed with a share group.
        Err(ErrorCode::GroupIdNotFound | ErrorCode::StaleMemberEpoch)
            if version < PRECISE_FROM && members.groups.share(&request.group_id).is_none() =>
        {
            Err(ErrorCode::IllegalGeneration)
        }
        checked => checked,
    }
}

fn check_committer<'a>(
    members: &mut Membership<'_>,
    id: &Str,
    &Committer { member, instance, epoch, version }: &Committer<'_>,
    topics: impl Iterator<Item = (&'a Str, TopicId, impl Iterator<Item = i32>)>,
) -> Result<(), ErrorCode> {
    match members.groups.get(id) {
        Some(Group::Consumer(group)) => {
            let permission = match version {
                Some(version) => group.members().check_commit(member, epoch, version)?,
                None => group.members().check_commit_in_transaction(member, instance, epoch)?,
            };
            return permission.check_all(topics.flat_map(|(name, requested, indexes)| {
                std::iter::repeat(topic_id(members.topics, name, requested)).zip(indexes)
            }));
        }
        Some(Group::Streams(group)) => {
            let partitions = topics.flat_map(|(name, _, indexes)| std::iter::repeat(name).zip(indexes));
            return group.check_commit((member, epoch), version, partitions);
        }
        Some(Group::Share(_)) => return Err(ErrorCode::GroupIdNotFound),
        Some(Group::Classic(_)) => {}
        // A commit without a generation comes from a tool, or from a consumer with manual assignment.
        None if epoch < 0 => ensure_group(members, id)?,
        None if version.is_some_and(|it| it < UNKNOWN_GROUP_FROM) => {
            return Err(ErrorCode::IllegalGeneration);
        }
        None => return Err(ErrorCode::GroupIdNotFound),
    }
    let who = (member.as_str(), instance, epoch);
    let checked =
        members.step_classic(id, |group, context| group.check_commit(who, version.is_none(), context));
    checked.unwrap_or(Err(ErrorCode::GroupIdNotFound))
}

/// Creates a group that only stores offsets, unless the group exists.
pub(super) fn ensure_group(members: &mut Membership<'_>, id: &Str) -> Result<(), ErrorCode> {
    if !members.has_memory_for(id) {
        return Err(ErrorCode::CoordinatorNotAvailable);
    }
    members.groups.ensure_exists(id, members.now.wall_ms);
    Ok(())
}
