//! The whole metadata as records and as bytes.

use super::ClusterState;
use crate::entry::Topic;
use crate::record::MetadataRecord;
use bytes::Bytes;
use ringlog_security::acl::AclFilter;
use ringlog_wire::{DecodeError, Reader, Writer};

impl ClusterState {
    /// The records that produce this state when applied to an empty cluster with the same ID.
    #[must_use]
    pub fn records(&self) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        // The version comes first, so that a build which is too old fails at this record.
        if (self.version, self.history) != Default::default() {
            records.extend([MetadataRecord::Version(self.version), MetadataRecord::History(self.history)]);
        }
        for (id, entry) in &self.brokers {
            records.push(MetadataRecord::Broker { id: *id, entry: entry.clone() });
        }
        for (id, stamps) in &self.dir_stamps {
            records.push(MetadataRecord::DirStamps { id: *id, stamps: stamps.clone() });
        }
        for topic in self.topics() {
            let Topic { name, id, configs, partitions } = topic.clone();
            records.push(MetadataRecord::Topic { id, name, configs });
            records
                .extend(partitions.into_iter().map(|entry| MetadataRecord::Partition { topic: id, entry }));
        }
        for (&partition, losses) in &self.losses {
            records.push(MetadataRecord::Losses { partition, losses: losses.clone() });
        }
        if !self.broker_configs.is_empty() {
            records.push(MetadataRecord::BrokerConfigs { configs: self.broker_configs.clone() });
        }
        for (id, configs) in &self.node_configs {
            records.push(MetadataRecord::NodeConfigs { id: *id, configs: configs.clone() });
        }
        for (&id, requests) in &self.storage_requests {
            records.push(MetadataRecord::StorageRequests { id, requests: requests.clone() });
        }
        for (group, configs) in &self.group_configs {
            records.push(MetadataRecord::GroupConfigs { group: group.clone(), configs: configs.clone() });
        }
        records.extend(self.authors.records());
        records.extend(
            self.replica_limits.iter().map(|(&id, &count)| MetadataRecord::ReplicasMax { id, count }),
        );
        records
            .extend(self.schema_limits.iter().map(|(&id, &bytes)| MetadataRecord::SchemasMax { id, bytes }));
        let declared = self.declared_users.clone().into_iter();
        records.extend(declared.map(|(id, users)| MetadataRecord::DeclaredUsers { id, users }));
        for (name, credentials) in &self.users {
            let record = |credential| MetadataRecord::UserCredential { name: name.clone(), credential };
            records.extend(credentials.values().map(|credential| record(credential.as_ref().clone())));
        }
        records.extend(self.delegation_tokens.values().cloned().map(MetadataRecord::Token));
        records.extend(self.quotas.changes().map(MetadataRecord::ClientQuotas));
        if !self.voters.is_empty() {
            records.push(MetadataRecord::Voters { voters: self.voters.clone() });
        }
        records.extend(self.acls.select(&AclFilter::default()).map(|acl| MetadataRecord::Acl { acl }));
        records.extend(self.mirrors().map(|mirror| MetadataRecord::Mirror(Box::new(mirror.clone()))));
        for (name, scope) in &self.mirror_scopes {
            records.push(self.scope_record(name, scope.clone()));
        }
        for (&topic, entry) in &self.mirrored {
            records.push(MetadataRecord::MirroredTopic { topic, entry: entry.clone() });
        }
        if !self.deleted_topics.is_empty() {
            records.push(MetadataRecord::DeletedTopics(self.deleted_topics().collect()));
        }
        for (&topic, &until_ms) in &self.frozen {
            records.push(MetadataRecord::Frozen { topic, until_ms: Some(until_ms) });
        }
        // The reversals come before the heads, which they would remove.
        for (&topic, entry) in &self.reversals {
            records.push(MetadataRecord::Reversal { topic, entry: entry.clone() });
        }
        records.extend(self.tier.records());
        records.extend(self.registry.edits().map(MetadataRecord::Schemas));
        records.push(MetadataRecord::ProducerIds { next: self.next_producer_id });
        records
    }

    /// Encodes the whole state, for a snapshot or another shard.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_records(&self.records())
    }

    /// Encodes the state for the object store. Mirrors and delegation tokens are left out, because they have secrets that
    /// a restore doesn't need.
    #[must_use]
    pub fn encode_for_backup(&self) -> Bytes {
        let mut records = self.records();
        records.retain(|it| {
            !matches!(
                it,
                MetadataRecord::Mirror(_)
                    | MetadataRecord::MirrorScope { .. }
                    | MetadataRecord::MirroredTopic { .. }
                    | MetadataRecord::Token(_)
            )
        });
        self.encode_records(&records)
    }

    fn encode_records(&self, records: &[MetadataRecord]) -> Bytes {
        let mut writer = Writer::new();
        writer.string(&self.cluster_id, true);
        writer.i64(self.applied.cast_signed());
        writer.array_len(Some(records.len()), true);
        for record in records {
            record.encode(&mut writer);
        }
        writer.into_pieces().concat().into()
    }

    /// Decodes what `encode` wrote.
    ///
    /// # Errors
    /// The bytes are not a state of a version that this build knows.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut state =
            ClusterState { cluster_id: reader.string(true)?.detached(), ..ClusterState::default() };
        let applied = reader.i64()?.cast_unsigned();
        let count = reader.array_len(true)?.ok_or(DecodeError::Length)?;
        for _ in 0..count {
            state.apply(&MetadataRecord::decode(&mut reader)?);
        }
        reader.finish()?;
        (state.applied, state.stamp_records.0) = (applied, 0);
        Ok(state)
    }
}
