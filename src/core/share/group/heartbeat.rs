//! ShareGroupHeartbeat: members join, change their subscriptions, learn their assignments, and leave.

use super::{GroupContext, Member, NO_MEMORY, Profile, ShareGroup, assign, refused};
use crate::call::{Heartbeat, NOT_STARTED, ShareGroupReply};
use crate::records::{Records, StateRecord};
use crate::state::STATE_BYTES;
use ringlog_base::limits::group_bytes_max;
use ringlog_base::{ErrorCode, Order, PartitionIndex, SortedMap, TopicId, TopicPartition};
use ringlog_wire::Str;
use ringlog_wire::generated::ShareGroupHeartbeatResponse;
use ringlog_wire::generated::share_group_heartbeat_response::{Assignment, TopicPartitions};

/// A member that waits for an assignment sends its next heartbeat this long after the assignment is due.
const ASSIGNMENT_SLACK_MS: u64 = 20;

/// A subscribed topic: its name, its ID and the number of its partitions, or `None` if it doesn't exist.
type TopicNews = (Str, Option<(TopicId, i32)>);

fn partitions_of((topic, count): (TopicId, i32)) -> impl Iterator<Item = TopicPartition> {
    (0..count).map(move |index| TopicPartition { topic, partition: PartitionIndex(index) })
}

impl Heartbeat {
    /// Checks what doesn't depend on the group.
    ///
    /// # Errors
    /// The message for INVALID_REQUEST (42).
    pub fn check(&self) -> Result<(), &'static str> {
        let request = &self.request;
        if request.group_id.trim().is_empty() {
            Err("GroupId can't be empty.")
        } else if request.member_id.trim().is_empty() {
            Err("MemberId can't be empty.")
        } else if request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) {
            Err("RackId can't be empty.")
        } else if request.member_epoch < -1 {
            Err("MemberEpoch is invalid.")
        } else if request.member_epoch == 0
            && request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty)
        {
            Err("SubscribedTopicNames must be set in first request.")
        } else {
            Ok(())
        }
    }

    /// The member's profile after this heartbeat.
    fn profile(&self, before: Option<&Profile>) -> Profile {
        let named = self.request.subscribed_topic_names.as_ref().map(|names| {
            let mut names: Vec<Str> = names.iter().map(Str::detached).collect();
            names.order();
            names.dedup();
            names
        });
        Profile {
            client_id: self.client_id.detached(),
            client_host: self.client_host.clone(),
            rack: self.request.rack_id.as_ref().map(Str::detached).or_else(|| before?.rack.clone()),
            session_ms: self.settings.session_ms,
            topics: named.or_else(|| before.map(|it| it.topics.clone())).unwrap_or_default(),
        }
    }
}

impl ShareGroup {
    pub(super) fn heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        context: &mut GroupContext<'_>,
    ) -> ShareGroupReply {
        let (id, epoch) = (&heartbeat.request.member_id, heartbeat.request.member_epoch);
        let response = ShareGroupHeartbeatResponse {
            member_id: Some(id.clone()),
            member_epoch: -1,
            ..Default::default()
        };
        match self.members.get(id) {
            None if epoch != 0 => {
                return refused(
                    ErrorCode::UnknownMemberId,
                    &format!("Member {id} is not a member of group {}.", self.id),
                );
            }
            None if self.members.len() >= heartbeat.settings.members_max => {
                let why = format!(
                    "The share group has reached its maximum capacity of {} members.",
                    self.members.len()
                );
                return refused(ErrorCode::GroupMaxSizeReached, &why);
            }
            Some(member) if epoch > member.epoch => {
                let why = format!(
                    "The share group member has a greater member epoch ({epoch}) than the one known by the group \
                     coordinator ({}). The member must abandon all its partitions and rejoin.",
                    member.epoch
                );
                return refused(ErrorCode::FencedMemberEpoch, &why);
            }
            Some(_) if epoch == -1 => {
                self.remove_member(id, &mut context.records);
                return ShareGroupReply::Heartbeat(response);
            }
            _ => {}
        }
        let settings = &heartbeat.settings;
        if let Err(reply) = self.update_member(heartbeat, context) {
            return *reply;
        }
        if self.header.empty_since_ms.is_some() {
            self.write_header(&mut context.records);
        }
        let due_ms = self.assigned.map_or(0, |(at_ms, _)| at_ms + settings.assignment_interval_ms);
        // Where all members get all partitions, a newcomer takes nothing from the others, and so needn't wait.
        let is_welcome = || epoch == 0 && self.members.len() <= self.sharing();
        if self.is_stale && (context.now_ms >= due_ms || is_welcome()) {
            self.assign(context);
        }
        let wait_ms = if self.is_stale { due_ms - context.now_ms + ASSIGNMENT_SLACK_MS } else { u64::MAX };
        let member = self.members.get_mut(id).expect("the member was just updated");
        let is_asked = heartbeat.request.subscribed_topic_names.is_some();
        // A member with an older epoch has missed a response.
        let tells = is_asked || epoch < member.epoch || !member.is_informed;
        member.is_informed = true;
        member.epoch = member.epoch.max(self.assigned.map_or(self.header.epoch, |(_, epoch)| epoch));
        let topic = |(id, partitions): (&TopicId, &Vec<i32>)| TopicPartitions {
            topic_id: *id,
            partitions: partitions.clone(),
        };
        ShareGroupReply::Heartbeat(ShareGroupHeartbeatResponse {
            member_epoch: member.epoch,
            heartbeat_interval_ms: i32::try_from(wait_ms.min(settings.heartbeat_ms)).unwrap_or(i32::MAX),
            assignment: tells
                .then(|| Assignment { topic_partitions: member.assignment.iter().map(topic).collect() }),
            ..response
        })
    }

    /// Stores a member's profile, and creates the states of the partitions that it subscribes to.
    fn update_member(
        &mut self,
        heartbeat: &Heartbeat,
        context: &mut GroupContext<'_>,
    ) -> Result<(), Box<ShareGroupReply>> {
        let id = &heartbeat.request.member_id;
        let before = self.members.get(id).map(|member| &member.profile);
        let profile = heartbeat.profile(before);
        let topics = profile.topics.iter().map(|name| (name.clone(), (context.topic)(name)));
        let news: Vec<TopicNews> =
            topics.filter(|(name, topic)| self.topics.get(name) != topic.as_ref()).collect();
        let partitions = news.iter().filter_map(|(_, topic)| *topic).flat_map(partitions_of);
        let state_bytes = partitions.filter(|it| !self.states.contains_key(it)).count() * STATE_BYTES;
        let member_bytes = self.member_bytes + profile.bytes(id) - before.map_or(0, |it| it.bytes(id));
        let record_bytes = profile.bytes(id) + self.id.len() - profile.topics.len() * 250;
        if member_bytes > group_bytes_max(context.record_bytes_max) || record_bytes > context.record_bytes_max
        {
            return Err(refused(
                ErrorCode::GroupMaxSizeReached,
                "The subscriptions of the group are too large for max.message.bytes of __consumer_offsets.",
            )
            .into());
        }
        if !(context.has_room)(state_bytes + member_bytes.saturating_sub(self.member_bytes)) {
            return Err(refused(ErrorCode::CoordinatorNotAvailable, NO_MEMORY).into());
        }
        if before != Some(&profile) {
            self.is_stale |= before.is_none_or(|before| before.topics != profile.topics);
            Records { group: &self.id, out: &mut context.records }.member(id, Some(&profile));
            let new = Member {
                profile: profile.clone(),
                epoch: 0,
                assignment: SortedMap::new(),
                is_informed: false,
            };
            self.members.entry(id.detached()).or_insert(new).profile = profile;
            self.member_bytes = member_bytes;
        }
        news.into_iter().for_each(|news| self.update_topic(news, context));
        Ok(())
    }

    fn update_topic(&mut self, (name, topic): TopicNews, context: &mut GroupContext<'_>) {
        self.is_stale = true;
        let Some(topic) = topic else {
            self.topics.remove(&name);
            return;
        };
        // As in Apache Kafka, a partition that is added to a consumed topic is read from its beginning.
        let start =
            if partitions_of(topic).any(|it| self.states.contains_key(&it)) { 0 } else { NOT_STARTED };
        let is_mirrored = partitions_of(topic).any(|it| self.is_mirrored(it));
        for partition in partitions_of(topic) {
            if !self.states.contains_key(&partition) {
                self.reset_state(partition, start, is_mirrored, context);
            }
        }
        self.topics.insert(name, topic);
    }

    /// Removes a member that has left, or whose session has timed out.
    pub fn remove_member(&mut self, id: &str, out: &mut Vec<StateRecord>) {
        let Some(member) = self.members.remove(id) else { return };
        self.member_bytes -= member.profile.bytes(id);
        (self.header.epoch, self.is_stale) = (self.header.epoch.saturating_add(1), true);
        Records { group: &self.id, out }.member(id, None);
        self.write_header(out);
        if self.members.is_empty() {
            (self.topics, self.assigned) = (SortedMap::new(), None);
        }
    }

    /// The most members that get the same partition.
    fn sharing(&self) -> usize {
        assign::sharing(self.topics.values().map(|(_, count)| count.unsigned_abs() as usize).sum())
    }

    fn assign(&mut self, context: &mut GroupContext<'_>) {
        let mut subscribers: SortedMap<Str, Vec<usize>> = SortedMap::new();
        for (number, member) in self.members.values().enumerate() {
            member
                .profile
                .topics
                .iter()
                .for_each(|name| subscribers.entry(name.clone()).or_default().push(number));
        }
        self.topics.retain(|name, _| subscribers.contains_key(name));
        let (mut assignments, sharing) = (vec![SortedMap::new(); self.members.len()], self.sharing());
        for (name, topic) in &self.topics {
            let leaders = partitions_of(*topic).map(context.leader).collect();
            let shares = assign::divide(leaders, subscribers[name].len(), sharing);
            for (number, share) in subscribers[name].iter().zip(shares) {
                assignments[*number].insert(topic.0, share);
            }
        }
        for (member, assignment) in self.members.values_mut().zip(assignments) {
            member.is_informed &= member.assignment == assignment;
            member.assignment = assignment;
        }
        self.header.epoch = self.header.epoch.saturating_add(1);
        (self.is_stale, self.assigned) = (false, Some((context.now_ms, self.header.epoch)));
        self.write_header(&mut context.records);
    }
}
