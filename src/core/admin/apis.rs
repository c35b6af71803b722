//! The APIs of Kafka's protocol as a client sees them: their versions, and the headers of their frames.

use bytes::Bytes;
use ringlog_wire::generated::SCHEMAS;
use ringlog_wire::{Decode, DecodeError, Encode, EncodeError, Reader, Writer};

/// An API and the versions that Ringlog's own clients support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedApi {
    pub key: i16,
    pub name: &'static str,
    /// The oldest supported version.
    pub min: i16,
    /// The newest supported version.
    pub max: i16,
}

const fn supported(key: i16, name: &'static str, min: i16, max: i16) -> SupportedApi {
    SupportedApi { key, name, min, max }
}

/// The APIs that Ringlog's own clients use.
pub mod api {
    use super::{SupportedApi, supported};

    /// Produce, in the versions that identify topics by name; later versions use topic IDs.
    pub const PRODUCE: SupportedApi = supported(0, "Produce", 3, 12);
    /// Fetch, in the versions that identify topics by name.
    pub const FETCH: SupportedApi = supported(1, "Fetch", 4, 12);
    /// Fetch, in the versions that check the epoch of the last record (KIP-595). From 13 on, topics have IDs.
    pub const FETCH_WITH_EPOCH: SupportedApi = supported(1, "Fetch", 12, 15);
    pub const LIST_OFFSETS: SupportedApi = supported(2, "ListOffsets", 1, 9);
    pub const METADATA: SupportedApi = supported(3, "Metadata", 4, 12);
    /// OffsetCommit, in the versions that identify topics by name.
    pub const OFFSET_COMMIT: SupportedApi = supported(8, "OffsetCommit", 2, 9);
    /// OffsetFetch, in the versions with a single group per request.
    pub const OFFSET_FETCH: SupportedApi = supported(9, "OffsetFetch", 2, 7);
    pub const FIND_COORDINATOR: SupportedApi = supported(10, "FindCoordinator", 0, 3);
    pub const JOIN_GROUP: SupportedApi = supported(11, "JoinGroup", 0, 9);
    pub const HEARTBEAT: SupportedApi = supported(12, "Heartbeat", 0, 4);
    pub const LEAVE_GROUP: SupportedApi = supported(13, "LeaveGroup", 0, 5);
    pub const SYNC_GROUP: SupportedApi = supported(14, "SyncGroup", 0, 5);
    pub const DESCRIBE_GROUPS: SupportedApi = supported(15, "DescribeGroups", 0, 6);
    pub const LIST_GROUPS: SupportedApi = supported(16, "ListGroups", 0, 5);
    pub const SASL_HANDSHAKE: SupportedApi = supported(17, "SaslHandshake", 1, 1);
    pub const API_VERSIONS: SupportedApi = supported(18, "ApiVersions", 0, 3);
    pub const CREATE_TOPICS: SupportedApi = supported(19, "CreateTopics", 2, 7);
    pub const DELETE_TOPICS: SupportedApi = supported(20, "DeleteTopics", 1, 5);
    pub const DELETE_RECORDS: SupportedApi = supported(21, "DeleteRecords", 0, 2);
    pub const INIT_PRODUCER_ID: SupportedApi = supported(22, "InitProducerId", 0, 4);
    pub const OFFSET_FOR_LEADER_EPOCH: SupportedApi = supported(23, "OffsetForLeaderEpoch", 2, 4);
    /// AddPartitionsToTxn, in the versions that clients send; later versions are for brokers.
    pub const ADD_PARTITIONS_TO_TXN: SupportedApi = supported(24, "AddPartitionsToTxn", 0, 3);
    pub const END_TXN: SupportedApi = supported(26, "EndTxn", 0, 5);
    pub const WRITE_TXN_MARKERS: SupportedApi = supported(27, "WriteTxnMarkers", 0, 1);
    pub const DESCRIBE_ACLS: SupportedApi = supported(29, "DescribeAcls", 1, 3);
    pub const CREATE_ACLS: SupportedApi = supported(30, "CreateAcls", 1, 3);
    pub const DELETE_ACLS: SupportedApi = supported(31, "DeleteAcls", 1, 3);
    pub const DESCRIBE_CONFIGS: SupportedApi = supported(32, "DescribeConfigs", 1, 4);
    pub const ALTER_REPLICA_LOG_DIRS: SupportedApi = supported(34, "AlterReplicaLogDirs", 1, 2);
    pub const DESCRIBE_LOG_DIRS: SupportedApi = supported(35, "DescribeLogDirs", 0, 5);
    pub const SASL_AUTHENTICATE: SupportedApi = supported(36, "SaslAuthenticate", 0, 2);
    pub const CREATE_PARTITIONS: SupportedApi = supported(37, "CreatePartitions", 0, 3);
    pub const DELETE_GROUPS: SupportedApi = supported(42, "DeleteGroups", 0, 2);
    /// ElectLeaders, in the versions that have a type of election.
    pub const ELECT_LEADERS: SupportedApi = supported(43, "ElectLeaders", 1, 2);
    pub const INCREMENTAL_ALTER_CONFIGS: SupportedApi = supported(44, "IncrementalAlterConfigs", 0, 1);
    pub const ALTER_PARTITION_REASSIGNMENTS: SupportedApi =
        supported(45, "AlterPartitionReassignments", 0, 1);
    pub const LIST_PARTITION_REASSIGNMENTS: SupportedApi = supported(46, "ListPartitionReassignments", 0, 0);
    pub const OFFSET_DELETE: SupportedApi = supported(47, "OffsetDelete", 0, 0);
    pub const DESCRIBE_CLIENT_QUOTAS: SupportedApi = supported(48, "DescribeClientQuotas", 0, 1);
    pub const ALTER_CLIENT_QUOTAS: SupportedApi = supported(49, "AlterClientQuotas", 0, 1);
    pub const DESCRIBE_USER_SCRAM_CREDENTIALS: SupportedApi =
        supported(50, "DescribeUserScramCredentials", 0, 0);
    pub const ALTER_USER_SCRAM_CREDENTIALS: SupportedApi = supported(51, "AlterUserScramCredentials", 0, 0);
    pub const DESCRIBE_QUORUM: SupportedApi = supported(55, "DescribeQuorum", 0, 2);
    pub const UPDATE_FEATURES: SupportedApi = supported(57, "UpdateFeatures", 1, 2);
    pub const DESCRIBE_CLUSTER: SupportedApi = supported(60, "DescribeCluster", 0, 2);
    pub const DESCRIBE_PRODUCERS: SupportedApi = supported(61, "DescribeProducers", 0, 0);
    pub const UNREGISTER_BROKER: SupportedApi = supported(64, "UnregisterBroker", 0, 0);
    pub const DESCRIBE_TRANSACTIONS: SupportedApi = supported(65, "DescribeTransactions", 0, 0);
    pub const LIST_TRANSACTIONS: SupportedApi = supported(66, "ListTransactions", 0, 2);
    pub const CONSUMER_GROUP_HEARTBEAT: SupportedApi = supported(68, "ConsumerGroupHeartbeat", 0, 1);
    /// ConsumerGroupHeartbeat, in the version of Apache Kafka 4.0.
    pub const CONSUMER_GROUP_HEARTBEAT_WITH_REGEX: SupportedApi =
        supported(68, "ConsumerGroupHeartbeat", 1, 1);
    pub const CONSUMER_GROUP_DESCRIBE: SupportedApi = supported(69, "ConsumerGroupDescribe", 0, 1);
    /// ListConfigResources, in the version that lists groups (KIP-1142).
    pub const LIST_CONFIG_RESOURCES: SupportedApi = supported(74, "ListConfigResources", 1, 1);
    pub const SHARE_GROUP_HEARTBEAT: SupportedApi = supported(76, "ShareGroupHeartbeat", 1, 1);
    pub const SHARE_GROUP_DESCRIBE: SupportedApi = supported(77, "ShareGroupDescribe", 1, 1);
    pub const STREAMS_GROUP_DESCRIBE: SupportedApi = supported(89, "StreamsGroupDescribe", 0, 1);
    pub const SHARE_FETCH: SupportedApi = supported(78, "ShareFetch", 1, 2);
    pub const SHARE_ACKNOWLEDGE: SupportedApi = supported(79, "ShareAcknowledge", 1, 2);
    pub const ADD_RAFT_VOTER: SupportedApi = supported(80, "AddRaftVoter", 0, 1);
    pub const REMOVE_RAFT_VOTER: SupportedApi = supported(81, "RemoveRaftVoter", 0, 0);
    pub const DESCRIBE_SHARE_GROUP_OFFSETS: SupportedApi = supported(90, "DescribeShareGroupOffsets", 0, 1);
    pub const ALTER_SHARE_GROUP_OFFSETS: SupportedApi = supported(91, "AlterShareGroupOffsets", 0, 0);
    pub const DELETE_SHARE_GROUP_OFFSETS: SupportedApi = supported(92, "DeleteShareGroupOffsets", 0, 0);
    pub const ALTER_MIRROR: SupportedApi = supported(21_000, "AlterMirror", 0, 0);
    pub const DESCRIBE_MIRRORS: SupportedApi = supported(21_001, "DescribeMirrors", 0, 0);
    pub const DESCRIBE_TOPIC_STORAGE: SupportedApi = supported(21_002, "DescribeTopicStorage", 0, 0);
    pub const READ_AUDIT_LOG: SupportedApi = supported(21_003, "ReadAuditLog", 0, 0);
    pub const ALTER_STORAGE: SupportedApi = supported(21_004, "AlterStorage", 0, 0);
    pub const FETCH_SCHEMAS: SupportedApi = supported(21_005, "FetchSchemas", 0, 0);
}

impl SupportedApi {
    /// Whether a version is flexible: uses compact strings and tagged fields.
    #[must_use]
    pub fn is_flexible(self, version: i16) -> bool {
        SCHEMAS.iter().any(|schema| schema.key == self.key && version >= schema.flexible_from)
    }

    /// Encodes a request as a frame, which begins with its length.
    ///
    /// # Errors
    /// The request has a value that this version can't express.
    pub fn frame(
        self,
        version: i16,
        correlation: i32,
        client_id: &str,
        request: &dyn Encode,
    ) -> Result<Vec<Bytes>, EncodeError> {
        let mut writer = Writer::new();
        writer.i32(0);
        writer.i16(self.key);
        writer.i16(version);
        writer.i32(correlation);
        writer.nullable_string(Some(client_id), false);
        if self.is_flexible(version) {
            writer.no_tagged_fields();
        }
        request.encode(&mut writer, version)?;
        Ok(writer.into_frame())
    }

    /// Decodes a response from its frame, without the frame's length.
    ///
    /// # Errors
    /// The response is malformed.
    pub fn decode<A: Decode>(self, version: i16, frame: Bytes) -> Result<A, DecodeError> {
        let mut reader = Reader::new(frame);
        reader.i32()?;
        // The header of an ApiVersions response never has tagged fields, because the client doesn't know the broker's
        // versions yet (KIP-511).
        if self.is_flexible(version) && self != api::API_VERSIONS {
            reader.skip_tagged_fields()?;
        }
        A::decode(&mut reader, version)
    }
}
