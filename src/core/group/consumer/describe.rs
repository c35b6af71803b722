//! ConsumerGroupDescribe: the state of a consumer group, for tools.

use super::members::ConsumerMember;
use super::{ConsumerGroup, MemberAssignment, Topics};
use ringlog_base::TopicId;
use ringlog_wire::Str;
use ringlog_wire::generated::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member as DescribedMember, TopicPartitions,
};

/// Kafka's numbers for the protocol that a member uses.
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

impl ConsumerGroup {
    /// The response to ConsumerGroupDescribe.
    pub(crate) fn describe(&self, topics: &Topics) -> DescribedGroup {
        // Deleted topics have no name any more and are left out.
        let own = |id: &TopicId, partitions: Vec<i32>| {
            let topic_name = topics.name(*id)?.clone();
            Some(TopicPartitions { topic_id: *id, topic_name, partitions })
        };
        let named = |assignment: &MemberAssignment| {
            let topic_partitions =
                assignment.iter().filter_map(|(id, set)| own(id, set.iter().copied().collect()));
            Assignment { topic_partitions: topic_partitions.collect() }
        };
        let member = |member: &ConsumerMember| DescribedMember {
            member_id: member.id.clone(),
            instance_id: member.instance.clone(),
            rack_id: member.rack.clone(),
            member_epoch: member.current.epoch,
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            subscribed_topic_names: member.names.iter().cloned().collect(),
            subscribed_topic_regex: Some(member.regex.clone().unwrap_or_default()),
            assignment: named(&member.current.held()),
            target_assignment: named(self.target().of(&member.id)),
            member_type: if member.classic.is_some() { CLASSIC_MEMBER } else { CONSUMER_MEMBER },
        };
        DescribedGroup {
            group_id: self.id().clone(),
            group_state: Str::from_static(self.state()),
            group_epoch: self.epoch(),
            assignment_epoch: self.target().epoch(),
            assignor_name: Str::from_static(super::target_assignment::preferred_assignor(self.members())),
            members: self.members().iter().map(member).collect(),
            ..Default::default()
        }
    }
}
