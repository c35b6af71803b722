//! Members of the classic protocol while their group changes its protocol (KIP-848). The coordinator normally passes
//! the subscriptions and assignments of classic members on without reading them. For a migration it has to decode and
//! encode them.

use bytes::Bytes;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_wire::generated::consumer_protocol_assignment::TopicPartition;
use ringlog_wire::generated::{ConsumerProtocolAssignment, ConsumerProtocolSubscription};
use ringlog_wire::{Decode, Encode, Reader, Str, Writer};

/// The protocol type of the groups that can change their protocol.
pub(super) const CONSUMER: &str = "consumer";

/// The newest versions of the consumers' embedded protocol that this code reads and writes.
const ASSIGNMENT_VERSION_MAX: i16 = 3;
const SUBSCRIPTION_VERSION_MAX: i16 = 3;

/// Partitions by topic name, as the classic protocol lists them.
pub(super) type ClassicAssignment = SortedMap<Str, SortedSet<i32>>;

/// The settings of a member of the classic protocol, kept while it is in a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClassicMemberSettings {
    pub(super) session_timeout_ms: i32,
    /// Supported protocols in order of preference, each with the member's subscription.
    pub(super) protocols: Vec<(Str, Bytes)>,
}

/// A member of a group that is being converted between the classic and the consumer protocol.
#[derive(Clone, Debug)]
pub(super) struct MigratingMember {
    pub(super) id: Str,
    pub(super) instance: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) classic: ClassicMemberSettings,
    /// The partitions that the member has.
    pub(super) owned: ClassicAssignment,
}

/// The version that an embedded message starts with.
fn version_of(bytes: &Bytes) -> Option<i16> {
    Reader::new(bytes.clone()).i16().ok().filter(|version| *version >= 0)
}

/// Decodes a subscription. An unknown newer version is read as the newest known version.
pub(super) fn subscription(bytes: &Bytes) -> Option<ConsumerProtocolSubscription> {
    let mut reader = Reader::for_client(bytes.clone());
    let version = reader.i16().ok().filter(|version| *version >= 0)?;
    ConsumerProtocolSubscription::decode(&mut reader, version.min(SUBSCRIPTION_VERSION_MAX)).ok()
}

/// Decodes only the topics of a subscription. All versions start with the fields of version 0, so errors in later
/// fields don't matter.
pub(super) fn topics(bytes: &Bytes) -> Option<Vec<Str>> {
    let mut reader = Reader::for_client(bytes.clone());
    reader.i16().ok().filter(|version| *version >= 0)?;
    let subscription = ConsumerProtocolSubscription::decode(&mut reader, 0).ok()?;
    Some(subscription.topics.iter().map(Str::detached).collect())
}

/// Empty bytes are an empty assignment.
fn decode_assignment(bytes: &Bytes) -> Option<ConsumerProtocolAssignment> {
    if bytes.is_empty() {
        return Some(ConsumerProtocolAssignment::default());
    }
    let mut reader = Reader::for_client(bytes.clone());
    let version = reader.i16().ok().filter(|version| *version >= 0)?;
    ConsumerProtocolAssignment::decode(&mut reader, version.min(ASSIGNMENT_VERSION_MAX)).ok()
}

/// Whether an assignment has data of the client's assignor, for which the consumer protocol has no place.
pub(super) fn has_user_data(assignment: &Bytes) -> bool {
    decode_assignment(assignment).and_then(|it| it.user_data).is_some_and(|data| !data.is_empty())
}

/// Decodes the partitions of an assignment.
pub(super) fn assignment(bytes: &Bytes) -> Option<ClassicAssignment> {
    let mut named = ClassicAssignment::new();
    for own in decode_assignment(bytes)?.assigned_partitions {
        named.entry(own.topic.detached()).or_default().extend(own.partitions);
    }
    Some(named)
}

/// Encodes an assignment in the version of the member's subscription.
pub(super) fn assignment_bytes(named: &ClassicAssignment, subscription: &Bytes) -> Bytes {
    let version = version_of(subscription).unwrap_or(0).min(ASSIGNMENT_VERSION_MAX);
    let own = |(topic, partitions): (&Str, &SortedSet<i32>)| TopicPartition {
        topic: topic.clone(),
        partitions: partitions.iter().copied().collect(),
    };
    let message =
        ConsumerProtocolAssignment { assigned_partitions: named.iter().map(own).collect(), user_data: None };
    let mut writer = Writer::new();
    writer.i16(version);
    message.encode(&mut writer, version).expect("all versions have the fields that are set");
    writer.into_pieces().concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_are_written_in_the_readers_version_and_read_back() {
        let named = ClassicAssignment::from([
            ("t".into(), SortedSet::from([0, 2])),
            ("u".into(), SortedSet::from([1])),
        ]);
        for version in 0..=5i16 {
            let subscription = Bytes::copy_from_slice(&version.to_be_bytes());
            let bytes = assignment_bytes(&named, &subscription);
            assert_eq!(version_of(&bytes), Some(version.min(ASSIGNMENT_VERSION_MAX)));
            assert_eq!(assignment(&bytes), Some(named.clone()));
        }
        assert_eq!(assignment(&Bytes::new()), Some(ClassicAssignment::new()));
        assert_eq!(assignment(&Bytes::from_static(b"\0\0\x7f")), None);
        assert!(subscription(&Bytes::from_static(b"\xff\xff")).is_none());
    }
}
