//! Requests of admin tools: DescribeGroups, ListGroups, DeleteGroups, OffsetDelete.

use super::GroupCoordinator;
use super::groups::Group;
use crate::call::{GroupReply, ReplyTo};
use crate::record;
use ringlog_base::ErrorCode;
use ringlog_share::call::ShareGroupReply;
use ringlog_wire::Str;
use ringlog_wire::generated::delete_groups_response::DeletableGroupResult;
use ringlog_wire::generated::describe_groups_response::DescribedGroup;
use ringlog_wire::generated::list_groups_response::ListedGroup;
use ringlog_wire::generated::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use ringlog_wire::generated::{OffsetDeleteRequest, OffsetDeleteResponse};

/// The first version that returns an error for an unknown group (KIP-1043).
const UNKNOWN_IS_AN_ERROR_FROM: i16 = 6;

impl GroupCoordinator {
    pub(super) fn describe(&mut self, reply_to: ReplyTo, id: &Str, version: i16) {
        let described = match self.groups.classic(id) {
            Some(group) => group.describe(),
            None => {
                let is_error = version >= UNKNOWN_IS_AN_ERROR_FROM;
                let error = if is_error { ErrorCode::GroupIdNotFound } else { ErrorCode::None };
                DescribedGroup {
                    error_code: error.code(),
                    error_message: is_error.then(|| {
                        let other = self.groups.contains(id);
                        let what = if other { "is not a classic group" } else { "not found" };
                        format!("Group {id} {what}.").into()
                    }),
                    group_id: id.clone(),
                    group_state: Str::from_static("Dead"),
                    ..Default::default()
                }
            }
        };
        self.answer(reply_to, GroupReply::Described(described));
    }

    pub(super) fn list(&mut self, reply_to: ReplyTo, states: &[Str], types: &[Str]) {
        // Cache the filter result for each pair of group state and type, because the filter lists may be long.
        let mut known = ringlog_base::SortedMap::new();
        let wanted = |filter: &[Str], name: &str| {
            filter.is_empty() || filter.iter().any(|one| one.eq_ignore_ascii_case(name))
        };
        let is_wanted = |group: &ListedGroup| {
            let search = || wanted(states, &group.group_state) && wanted(types, &group.group_type);
            *known.entry((group.group_state.clone(), group.group_type.clone())).or_insert_with(search)
        };
        let listed = self.groups.iter().map(Group::listing).filter(is_wanted).collect();
        self.answer(reply_to, GroupReply::Listed(listed));
    }

    pub(super) fn delete(&mut self, reply_to: ReplyTo, id: &Str) {
        let checked = self.groups.get(id).map_or(Err(ErrorCode::GroupIdNotFound), Group::check_delete);
        if checked.is_ok() && self.groups.share(id).is_some() {
            let states = self.delete_share_states(id, &|_, _| true);
            self.delete_group(id);
            return self.answer(reply_to, GroupReply::Share(ShareGroupReply::States(states)));
        }
        if checked.is_ok() {
            let gone = self.offsets.remove_group(id);
            let tombstones = gone.iter().map(|(topic, index)| record::offset_tombstone(id, topic, *index));
            self.output.records.extend(tombstones);
            self.delete_group(id);
        }
        let error_code = checked.err().unwrap_or_default().code();
        let result = DeletableGroupResult { group_id: id.clone(), error_code, ..Default::default() };
        self.answer(reply_to, GroupReply::Deleted(result));
    }

    pub(super) fn delete_offsets(&mut self, reply_to: ReplyTo, request: &OffsetDeleteRequest) {
        let id = &request.group_id;
        let group = self.groups.get(id);
        let checked = match group {
            _ if id.is_empty() => Err(ErrorCode::InvalidGroupId),
            None => Err(ErrorCode::GroupIdNotFound),
            Some(group) => group.check_offset_delete(),
        };
        let mut reply = OffsetDeleteResponse::default();
        match checked {
            Err(error) => reply.error_code = error.code(),
            Ok(()) => {
                for topic in &request.topics {
                    let read = group.is_some_and(|group| group.is_subscribed(&topic.name));
                    let error = if read { ErrorCode::GroupSubscribedToTopic } else { ErrorCode::None };
                    let mut partitions = Vec::with_capacity(topic.partitions.len());
                    for partition in &topic.partitions {
                        let partition_index = partition.partition_index;
                        if !read && self.offsets.remove(id, &topic.name, partition_index) {
                            let tombstone = record::offset_tombstone(id, &topic.name, partition_index);
                            self.output.records.push(tombstone);
                        }
                        let error_code = error.code();
                        partitions.push(OffsetDeleteResponsePartition { partition_index, error_code });
                    }
                    reply.topics.push(OffsetDeleteResponseTopic { name: topic.name.clone(), partitions });
                }
            }
        }
        self.settle(id);
        self.answer(reply_to, GroupReply::OffsetsDeleted(reply));
    }
}
