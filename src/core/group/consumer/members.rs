//! The members of a consumer group, with their timers.

use super::{name_bytes, partitions_bytes, records};
use crate::classic::protocol_bytes;
use crate::coordinator::StepContext;
use crate::migration::ClassicMemberSettings;
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use crate::reconcile::{CurrentAssignment, MemberState};
use crate::timers::Timer;
use ringlog_base::{ErrorCode, SortedMap, SortedSet, TopicId};
use ringlog_wire::Str;
use std::sync::Arc;

/// Approximate memory of a member without its strings and partitions.
pub(super) const MEMBER_BYTES: usize = 512;

/// A member as a value. `Members` lends its members only for reading, so a change begins with a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConsumerMember {
    pub(super) id: Str,
    pub(super) instance: Option<Str>,
    pub(super) rack: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    /// Topics that the member subscribes to by name. Each heartbeat copies the member several times, so the set is
    /// shared.
    pub(super) names: Arc<SortedSet<Str>>,
    /// The regular expression that the member subscribes with.
    pub(super) regex: Option<Str>,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) assignor: Option<Str>,
    /// `Some` if the member uses the classic protocol.
    pub(super) classic: Option<ClassicMemberSettings>,
    pub(super) current: CurrentAssignment,
}

impl ConsumerMember {
    pub(super) fn new(id: Str) -> Self {
        ConsumerMember { id, rebalance_timeout_ms: -1, ..ConsumerMember::default() }
    }

    pub(super) fn cause(&self, reason: RebalanceReason) -> RebalanceCause {
        RebalanceCause {
            reason,
            member: self.id.clone(),
            instance: self.instance.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
        }
    }

    /// Approximate memory of the member's subscription and the other fields that its client has sent.
    pub(super) fn subscription_bytes(&self) -> usize {
        let protocols = self.classic.iter().flat_map(|settings| &settings.protocols);
        let texts = [&self.instance, &self.rack, &self.regex]
            .into_iter()
            .flatten()
            .chain([&self.id, &self.client_id]);
        MEMBER_BYTES
            + texts.map(|text| text.len()).sum::<usize>()
            + self.names.iter().map(name_bytes).sum::<usize>()
            + protocols.map(|(name, data)| protocol_bytes(name, data)).sum::<usize>()
    }

    pub(super) fn bytes(&self) -> usize {
        let owned = self.current.assigned.values().chain(self.current.revoking.values());
        // Count the member ID twice more, because the group's maps may hold separate copies of it as keys.
        self.subscription_bytes()
            + 2 * self.id.len()
            + owned.map(|own| partitions_bytes(own.len())).sum::<usize>()
    }
}

/// Every change writes its record, except while the log is replayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Members {
    group: Str,
    by_id: SortedMap<Str, ConsumerMember>,
    /// The member ID of each static member, by its instance ID.
    instances: SortedMap<Str, Str>,
}

impl Members {
    pub(super) fn new(group: Str, list: Vec<ConsumerMember>) -> Self {
        let mut members = Members { group, by_id: SortedMap::new(), instances: SortedMap::new() };
        list.into_iter().for_each(|member| members.insert(member));
        members
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ConsumerMember> {
        self.by_id.values()
    }

    pub(super) fn get(&self, id: &str) -> Option<&ConsumerMember> {
        self.by_id.get(id)
    }

    pub(super) fn static_member(&self, instance: Option<&str>) -> Option<&ConsumerMember> {
        self.get(self.instances.get(instance?)?)
    }

    /// The member that has this instance ID, or else this member ID.
    pub(super) fn known(&self, id: &str, instance: Option<&str>) -> Option<&ConsumerMember> {
        self.static_member(instance).or_else(|| self.get(id))
    }

    /// The member with this ID. If the request names a group instance ID, it must belong to the same member.
    pub(super) fn find(&self, id: &str, instance: Option<&str>) -> Result<&ConsumerMember, ErrorCode> {
        match if instance.is_some() { self.static_member(instance) } else { self.get(id) } {
            None => Err(ErrorCode::UnknownMemberId),
            Some(member) if member.id.as_str() != id => Err(ErrorCode::FencedInstanceId),
            Some(member) => Ok(member),
        }
    }

    /// What all members but one own.
    pub(super) fn others(&self, id: &Str) -> impl Iterator<Item = &CurrentAssignment> {
        self.iter().filter(move |other| other.id != *id).map(|other| &other.current)
    }

    /// The different regular expressions that members subscribe with.
    pub(super) fn regexes(&self) -> SortedSet<&Str> {
        self.iter().filter_map(|member| member.regex.as_ref()).collect()
    }

    pub(super) fn are_reconciled_to(&self, epoch: i32) -> bool {
        self.iter().all(|member| member.current.is_reconciled_to(epoch))
    }

    /// Whether all members use the classic protocol. The group may then be converted back to a classic group.
    pub(crate) fn are_all_classic(&self) -> bool {
        !self.is_empty() && self.iter().all(|member| member.classic.is_some())
    }

    /// The member ID of each partition's current owner.
    pub(crate) fn owners(&self) -> SortedMap<(TopicId, i32), Str> {
        let mut owners = SortedMap::new();
        for member in self.iter() {
            for (topic, own) in &member.current.assigned {
                owners.extend(own.keys().map(|partition| ((*topic, *partition), member.id.clone())));
            }
        }
        owners
    }

    /// Adds a member, or stores its changed subscription and settings.
    pub(super) fn put(&mut self, member: &ConsumerMember, context: &mut StepContext<'_>) {
        if self.get(&member.id) != Some(member) {
            context.out.records.push(records::member(&self.group, member));
            self.insert(member.clone());
        }
    }

    pub(super) fn set_current(
        &mut self,
        id: &Str,
        current: CurrentAssignment,
        context: &mut StepContext<'_>,
    ) {
        context.out.records.push(records::current(&self.group, id, &current));
        self.by_id.get_mut(id).expect("only a member owns partitions").current = current;
    }

    /// Removes a member with its timers. The tombstones include that of its target assignment.
    pub(super) fn remove(&mut self, id: &str, context: &mut StepContext<'_>) -> Option<ConsumerMember> {
        let member = self.take(id)?;
        self.cancel_timers(&member.id, context);
        context.out.records.extend(records::member_tombstones(&self.group, &member.id));
        Some(member)
    }

    /// Applies a member's record, which keeps what the member owns. `None` is a tombstone.
    pub(super) fn replay(&mut self, id: &Str, member: Option<ConsumerMember>) {
        let current = self.take(id).map(|old| old.current).unwrap_or_default();
        if let Some(member) = member {
            self.insert(ConsumerMember { current, ..member });
        }
    }

    /// Applies the record of what a member owns. Compaction may have removed the member's earlier records.
    pub(super) fn replay_current(&mut self, id: &Str, current: Option<CurrentAssignment>) {
        match (self.by_id.get_mut(id), current) {
            (Some(member), Some(current)) => member.current = current,
            (None, Some(current)) => {
                self.insert(ConsumerMember { current, ..ConsumerMember::new(id.detached()) })
            }
            (Some(ConsumerMember { current, .. }), None) => {
                let state = current.state;
                *current = CurrentAssignment { epoch: -1, previous_epoch: -1, state, ..Default::default() };
            }
            (None, None) => {}
        }
    }

    fn insert(&mut self, member: ConsumerMember) {
        // The member may have had another instance ID.
        self.take(&member.id);
        self.instances.extend(member.instance.clone().map(|instance| (instance, member.id.clone())));
        self.by_id.insert(member.id.clone(), member);
        assert!(self.instances.len() <= self.by_id.len(), "a member has at most one instance ID");
    }

    fn take(&mut self, id: &str) -> Option<ConsumerMember> {
        let member = self.by_id.remove(id)?;
        if let Some(instance) = &member.instance
            && self.instances.get(instance) == Some(&member.id)
        {
            self.instances.remove(instance);
        }
        Some(member)
    }

    pub(super) fn rebalance_timer(&self, member: &Str) -> Timer {
        Timer::Rebalance(self.group.clone(), member.clone())
    }

    pub(super) fn renew_session(&self, member: &ConsumerMember, context: &mut StepContext<'_>) {
        let timeout = match &member.classic {
            Some(settings) => u64::try_from(settings.session_timeout_ms).unwrap_or(0),
            None => context.settings.session_ms(&self.group),
        };
        context
            .timers
            .set(Timer::Session(self.group.clone(), member.id.clone()), context.now.mono_ms + timeout);
    }

    /// Starts the rebalance timeout, within which the member must revoke partitions, rejoin or sync.
    pub(super) fn start_rebalance_timer(&self, member: &ConsumerMember, context: &mut StepContext<'_>) {
        let wait = u64::try_from(member.rebalance_timeout_ms).unwrap_or(0);
        context.timers.set(self.rebalance_timer(&member.id), context.now.mono_ms + wait);
    }

    /// Starts the members' sessions after the group was loaded or converted.
    pub(crate) fn start_sessions(&self, context: &mut StepContext<'_>) {
        for member in self.iter() {
            self.renew_session(member, context);
            if member.current.state == MemberState::Unrevoked {
                self.start_rebalance_timer(member, context);
            }
        }
    }

    /// Cancels the timers of a group that is being replaced.
    pub(crate) fn end_sessions(&self, context: &mut StepContext<'_>) {
        self.by_id.keys().for_each(|id| self.cancel_timers(id, context));
    }

    fn cancel_timers(&self, member: &Str, context: &mut StepContext<'_>) {
        context.timers.cancel(&Timer::Session(self.group.clone(), member.clone()));
        context.timers.cancel(&self.rebalance_timer(member));
    }
}
