//! Conversion of a classic group to a consumer group and back, with all members.

use super::classic::to_topic_ids;
use super::members::ConsumerMember;
use super::{ConsumerGroup, MemberAssignment, Topics};
use crate::migration::{self, ClassicAssignment, ClassicMemberSettings, MigratingMember};
use crate::reconcile::CurrentAssignment;
use ringlog_base::SortedSet;
use ringlog_wire::Str;

impl ConsumerGroup {
    /// Converts a classic group to a consumer group. Each member keeps its assignment, and the generation becomes the
    /// group epoch. `None` if a member's subscription isn't in the consumers' format.
    pub(crate) fn from_classic(
        id: Str,
        generation: i32,
        migrating_members: Vec<MigratingMember>,
        topics: &Topics,
    ) -> Option<Self> {
        // The classic group's leader may have assigned a partition to two members, but a consumer group allows only one
        // owner.
        let (mut members, mut taken) = (Vec::new(), SortedSet::new());
        for migrant in migrating_members {
            let subscription = migration::subscription(&migrant.classic.protocols.first()?.1)?;
            let mut assignment = to_topic_ids(&migrant.owned, topics);
            for (topic, own) in &mut assignment {
                own.retain(|partition| taken.insert((*topic, *partition)));
            }
            assignment.retain(|_, own| !own.is_empty());
            let since = |own: &SortedSet<i32>| own.iter().map(|partition| (*partition, generation)).collect();
            let assigned = assignment.iter().map(|(topic, own)| (*topic, since(own))).collect();
            let (epoch, previous_epoch) = (generation, generation);
            members.push(ConsumerMember {
                instance: migrant.instance,
                rack: subscription.rack_id.as_ref().map(Str::detached),
                client_id: migrant.client_id,
                client_host: migrant.client_host,
                names: super::name_set(&subscription.topics),
                rebalance_timeout_ms: migrant.rebalance_timeout_ms,
                classic: Some(migrant.classic),
                current: CurrentAssignment { epoch, previous_epoch, assigned, ..Default::default() },
                ..ConsumerMember::new(migrant.id)
            });
        }
        Some(ConsumerGroup::with_members(id, generation, members, topics))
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
            owned: named(self.target().of(&member.id)),
        };
        self.members().iter().map(migrant).collect()
    }
}
