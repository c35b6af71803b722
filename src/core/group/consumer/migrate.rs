//! Conversion of a classic group to a consumer group and back, with all members.

use super::classic::to_topic_ids;
use super::{ConsumerGroup, ConsumerMember, MemberAssignment, OwnedPartitions, Topics};
use crate::coordinator::StepContext;
use crate::migration::{self, ClassicAssignment, ClassicMemberSettings, MigratingMember};
use crate::record::GroupRecord;
use ringlog_wire::Str;
use std::collections::BTreeSet;

impl ConsumerGroup {
    /// Converts a classic group to a consumer group. Each member keeps its assignment, and the generation becomes the
    /// group epoch. `None` if a member's subscription isn't in the consumers' format.
    pub(crate) fn from_classic(
        id: Str,
        generation: i32,
        migrating_members: Vec<MigratingMember>,
        topics: &Topics,
    ) -> Option<Self> {
        let mut group = ConsumerGroup::new(id);
        (group.epoch, group.assignment_epoch) = (generation, generation);
        // The classic group's leader may have assigned a partition to two members, but a consumer group allows only one
        // owner.
        let mut taken = BTreeSet::new();
        for migrant in migrating_members {
            let subscription = migration::subscription(&migrant.classic.protocols.first()?.1)?;
            let mut assignment = to_topic_ids(&migrant.owned, topics);
            for (topic, own) in &mut assignment {
                own.retain(|partition| taken.insert((*topic, *partition)));
            }
            assignment.retain(|_, own| !own.is_empty());
            let since = |own: &BTreeSet<i32>| own.iter().map(|partition| (*partition, generation)).collect();
            let member = ConsumerMember {
                instance: migrant.instance,
                rack: subscription.rack_id.as_ref().map(Str::detached),
                client_id: migrant.client_id,
                client_host: migrant.client_host,
                names: super::name_set(&subscription.topics),
                rebalance_timeout_ms: migrant.rebalance_timeout_ms,
                classic: Some(migrant.classic),
                epoch: generation,
                previous_epoch: generation,
                assigned: assignment
                    .iter()
                    .map(|(topic, own)| (*topic, since(own)))
                    .collect::<OwnedPartitions>(),
                ..ConsumerMember::new(migrant.id)
            };
            group.targets.insert(member.id.clone(), assignment);
            if let Some(instance) = &member.instance {
                group.instances.insert(instance.clone(), member.id.clone());
            }
            group.members.insert(member.id.clone(), member);
        }
        group.metadata_hash = group.hash_subscribed_topics(topics);
        group.recount();
        Some(group)
    }

    /// Writes the records of a group that has just been converted to this protocol, and starts the sessions of its
    /// members.
    pub(crate) fn start_converted(&mut self, context: &mut StepContext<'_>) {
        self.assignment_timestamp_ms = context.now.wall_ms;
        let records: Vec<GroupRecord> = self.all_records();
        context.out.records.extend(records);
        self.start_sessions(context);
    }

    /// Whether all members use the classic protocol. The group may then be converted back to a classic group.
    pub(crate) fn is_all_classic(&self) -> bool {
        !self.members.is_empty() && self.members.values().all(|member| member.classic.is_some())
    }

    /// Whether every member has its full target assignment.
    pub(crate) fn is_settled(&self) -> bool {
        self.members.values().all(|member| member.is_reconciled_to(self.epoch))
    }

    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// The members with their target assignments.
    pub(crate) fn migrating_members(&self, topics: &Topics) -> Vec<MigratingMember> {
        let named = |assignment: &MemberAssignment| -> ClassicAssignment {
            assignment.iter().filter_map(|(id, own)| Some((topics.name(*id)?.clone(), own.clone()))).collect()
        };
        let migrant = |member: &ConsumerMember| MigratingMember {
            id: member.id.clone(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            classic: member
                .classic
                .clone()
                .unwrap_or(ClassicMemberSettings { session_timeout_ms: 0, protocols: Vec::new() }),
            owned: self.targets.get(&member.id).map(named).unwrap_or_default(),
        };
        self.members.values().map(migrant).collect()
    }

    /// Cancels the timers of a group that is being replaced.
    pub(crate) fn cancel_timers(&self, context: &mut StepContext<'_>) {
        for id in self.members.keys() {
            context.timers.cancel(&self.session_timer(id));
            context.timers.cancel(&self.rebalance_timer(id));
        }
    }
}
