//! The members of a classic group.

use crate::call::ReplyTo;
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use bytes::Bytes;
use ringlog_base::SortedMap;
use ringlog_base::limits::GROUP_MEMBER_OVERHEAD_BYTES;
use ringlog_wire::Str;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClassicMember {
    pub(super) id: Str,
    /// The group instance ID of a static member (KIP-345).
    pub(super) instance: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) session_timeout_ms: i32,
    /// Supported protocols in order of preference, each with the member's metadata for the leader.
    pub(super) protocols: Vec<(Str, Bytes)>,
    pub(super) assignment: Bytes,
    /// Where to send the response to the member's pending JoinGroup.
    pub(super) joining: Option<ReplyTo>,
    /// Where to send the response to the member's pending SyncGroup.
    pub(super) syncing: Option<ReplyTo>,
    /// The member hasn't been in any generation yet.
    pub(super) is_new: bool,
}

/// Approximate memory of one protocol that a member supports.
pub(crate) fn protocol_bytes(name: &str, metadata: &[u8]) -> usize {
    192 + name.len() + metadata.len()
}

impl ClassicMember {
    /// The member's metadata for a protocol. Empty if it doesn't support the protocol.
    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        let found = self.protocols.iter().find(|(name, _)| name.as_str() == protocol);
        found.map_or_else(Bytes::new, |(_, metadata)| metadata.clone())
    }

    /// Whether the member may miss heartbeats because it is waiting for the coordinator's response. New members may
    /// not, because their clients may have disappeared.
    pub(super) fn is_waiting(&self) -> bool {
        !self.is_new && (self.joining.is_some() || self.syncing.is_some())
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

    pub(super) fn protocol_bytes(&self) -> usize {
        self.protocols.iter().map(|(name, data)| protocol_bytes(name, data)).sum()
    }

    /// The memory of all protocols but the largest. The group selects one, and the others reach neither its record nor
    /// a response.
    pub(super) fn spare_bytes(&self) -> usize {
        let largest = self.protocols.iter().map(|(name, data)| protocol_bytes(name, data)).max();
        self.protocol_bytes() - largest.unwrap_or(0)
    }

    fn bytes(&self) -> usize {
        let texts = self.id.len() + self.client_id.len() + self.instance.as_deref().map_or(0, str::len);
        GROUP_MEMBER_OVERHEAD_BYTES + texts + self.protocol_bytes() + self.assignment.len()
    }
}

/// The members of a classic group, with counts and indexes that are updated on every change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClassicMembers {
    /// The members are boxed, because a `SortedMap` has room for at least four values, and many groups have one
    /// member.
    list: SortedMap<Str, Box<ClassicMember>>,
    /// The number of members that support each protocol.
    supported: SortedMap<Str, usize>,
    /// The number of members that wait for the response to their JoinGroup.
    joining: usize,
    /// Member IDs by group instance ID.
    instances: SortedMap<Str, Str>,
    /// Approximate memory of all members.
    bytes: usize,
    /// The part of `bytes` that `ClassicMember::spare_bytes` counts.
    spare_bytes: usize,
}

impl ClassicMembers {
    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn get(&self, id: &str) -> Option<&ClassicMember> {
        self.list.get(id).map(Box::as_ref)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ClassicMember> {
        self.list.values().map(Box::as_ref)
    }

    pub(super) fn ids(&self) -> Vec<Str> {
        self.list.keys().cloned().collect()
    }

    /// The member ID of a static member.
    pub(super) fn instance(&self, name: &str) -> Option<&Str> {
        self.instances.get(name)
    }

    /// The number of members that wait for the response to their JoinGroup.
    pub(super) fn joining(&self) -> usize {
        self.joining
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn spare_bytes(&self) -> usize {
        self.spare_bytes
    }

    /// Whether all members support this protocol.
    pub(super) fn is_supported_by_all(&self, protocol: &str) -> bool {
        self.supported.get(protocol).copied().unwrap_or(0) == self.list.len()
    }

    pub(super) fn add(&mut self, member: ClassicMember) {
        for (name, _) in &member.protocols {
            *self.supported.entry(name.clone()).or_default() += 1;
        }
        self.joining += usize::from(member.joining.is_some());
        self.bytes += member.bytes();
        self.spare_bytes += member.spare_bytes();
        if let Some(name) = &member.instance {
            self.instances.insert(name.clone(), member.id.clone());
        }
        let before = self.list.insert(member.id.clone(), Box::new(member));
        assert!(before.is_none(), "a member is added once");
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<ClassicMember> {
        let member = *self.list.remove(id)?;
        for (name, _) in &member.protocols {
            if let Some(count) = self.supported.get_mut(name) {
                *count -= 1;
                if *count == 0 {
                    self.supported.remove(name);
                }
            }
        }
        self.joining -= usize::from(member.joining.is_some());
        self.bytes -= member.bytes();
        self.spare_bytes -= member.spare_bytes();
        if let Some(name) = &member.instance {
            self.instances.remove(name);
        }
        Some(member)
    }

    /// Changes a member and updates the totals.
    pub(super) fn change<T>(&mut self, id: &str, change: impl FnOnce(&mut ClassicMember) -> T) -> Option<T> {
        let mut member = self.remove(id)?;
        let result = change(&mut member);
        self.add(member);
        Some(result)
    }
}
