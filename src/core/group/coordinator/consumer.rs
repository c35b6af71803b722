//! ConsumerGroupHeartbeat and ConsumerGroupDescribe.

use super::migrate::PreviousGroup;
use super::{GroupCoordinator, StepContext};
use crate::call::{GroupReply, ReplyTo};
use crate::consumer::{ConsumerGroup, ConsumerHeartbeat, HeartbeatError};
use crate::rebalance_history::{GroupProgress, PartitionOwners};
use crate::settings::Now;
use ringlog_base::ErrorCode;
use ringlog_wire::Str;
use ringlog_wire::generated::consumer_group_describe_response::DescribedGroup;
use ringlog_wire::generated::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

impl GroupCoordinator {
    pub(super) fn consumer_heartbeat(
        &mut self,
        reply_to: ReplyTo,
        heartbeat: &ConsumerHeartbeat<'_>,
        now: Now,
    ) {
        let request = heartbeat.request;
        let outcome = heartbeat
            .check()
            .and_then(|()| self.ensure_consumer_group(request, now))
            .and_then(|before| self.apply_heartbeat(heartbeat, before, now));
        if request.member_epoch < 0 {
            self.downgrade_if_classic(&request.group_id, now);
        }
        let response = outcome.unwrap_or_else(|(error, why)| ConsumerGroupHeartbeatResponse {
            error_code: error.code(),
            error_message: Some(Str::from_static(why)),
            ..Default::default()
        });
        self.answer(reply_to, GroupReply::ConsumerHeartbeat(response));
    }

    /// Makes sure that the group exists and uses the consumer protocol. Creates or converts it if the member joins.
    /// Returns what the group was before.
    fn ensure_consumer_group(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
        now: Now,
    ) -> Result<PreviousGroup, HeartbeatError> {
        let id = &request.group_id;
        let joins = request.member_epoch == 0;
        if self.consumers.contains_key(id) {
            return Ok(PreviousGroup::Consumer);
        }
        let upgraded = match self.groups.get(id) {
            None if !joins => return Err((ErrorCode::GroupIdNotFound, "The group is not found.")),
            Some(_) if !joins => {
                return Err((ErrorCode::GroupIdNotFound, "The group is not a consumer group."));
            }
            Some(group) if !group.is_empty() => Some(self.upgrade_to_consumer(group)?),
            _ => None,
        };
        if !self.has_room(true) {
            return Err((
                ErrorCode::CoordinatorNotAvailable,
                "The coordinator has no room for another group.",
            ));
        }
        let classic = self.groups.remove(id);
        if let Some(group) = &classic {
            self.bytes -= group.bytes();
        }
        let is_upgrade = upgraded.is_some();
        self.put_consumer(upgraded.unwrap_or_else(|| ConsumerGroup::new(id.detached())));
        Ok(match classic {
            None => PreviousGroup::Absent,
            Some(group) => {
                self.start_consumer_group(&group, is_upgrade, now);
                PreviousGroup::Classic(Box::new(group))
            }
        })
    }

    fn apply_heartbeat(
        &mut self,
        heartbeat: &ConsumerHeartbeat<'_>,
        before: PreviousGroup,
        now: Now,
    ) -> Result<ConsumerGroupHeartbeatResponse, HeartbeatError> {
        let id = &heartbeat.request.group_id;
        let outcome = self.with_consumer(id, now, |group, context| group.heartbeat(heartbeat, context));
        let outcome = outcome.unwrap_or(Err((ErrorCode::GroupIdNotFound, "The group is not found.")));
        match &outcome {
            Ok(_) => self.retire_classic_group(before, now),
            Err(_) => self.restore_previous_group(id, before, now),
        }
        outcome
    }

    pub(super) fn consumer_describe(&mut self, reply_to: ReplyTo, id: &Str) {
        let refused = |error: ErrorCode, why: String| DescribedGroup {
            error_code: error.code(),
            error_message: Some(why.into()),
            group_id: id.clone(),
            ..Default::default()
        };
        let described = match self.consumers.get(id) {
            _ if id.is_empty() => refused(ErrorCode::InvalidGroupId, String::new()),
            Some(group) => group.describe(&self.topics),
            None if self.groups.contains_key(id) => {
                refused(ErrorCode::GroupIdNotFound, format!("Group {id} is not a consumer group."))
            }
            None => refused(ErrorCode::GroupIdNotFound, format!("Group {id} not found.")),
        };
        self.answer(reply_to, GroupReply::ConsumerDescribed(described));
    }

    pub(super) fn put_consumer(&mut self, group: ConsumerGroup) {
        self.bytes += group.bytes();
        self.consumers.insert(group.id.clone(), group);
    }

    pub(super) fn remove_consumer(&mut self, id: &str) -> Option<ConsumerGroup> {
        let gone = self.consumers.remove(id)?;
        self.bytes -= gone.bytes();
        Some(gone)
    }

    /// Runs an operation on a consumer group. `None` if there is no such group.
    pub(super) fn with_consumer<T>(
        &mut self,
        id: &str,
        now: Now,
        handle: impl FnOnce(&mut ConsumerGroup, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        let mut group = self.remove_consumer(id)?;
        let records = self.output.records.len();
        let (settings, topics) = (&self.settings, &self.topics);
        let (timers, out) = (&mut self.timers, &mut self.output);
        let result = handle(&mut group, &mut StepContext { now, settings, topics, timers, out });
        // Every change of a group writes a record. Skip this work after an operation that changed nothing.
        if self.output.records.len() != records {
            group.recount();
            self.record_rebalance_step(&group.id, now, |coordinator| coordinator.progress_of(&group));
        }
        self.put_consumer(group);
        Some(result)
    }

    fn progress_of(&self, group: &ConsumerGroup) -> GroupProgress {
        let is_settled = group.is_empty() || group.is_settled();
        GroupProgress { epoch: group.epoch(), is_settled, owners: Some(self.named_owners(group)) }
    }

    /// The partitions' readers by topic name. Deleted topics are left out.
    pub(super) fn named_owners(&self, group: &ConsumerGroup) -> PartitionOwners {
        let owners = group.owners().into_iter().filter_map(|((topic, partition), member)| {
            Some(((self.topics.name(topic)?.clone(), partition), member))
        });
        owners.collect()
    }
}
