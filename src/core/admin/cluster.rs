//! The brokers of a cluster: their addresses, disks and features, and which of them is a coordinator.

use super::{CoordinatorType, Operation, Place, Recipient, Refusal, api, by_topic};
use ringlog_conf::address::join_host_port;
use ringlog_wire::generated::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use ringlog_wire::generated::describe_log_dirs_request::DescribableLogDirTopic;
use ringlog_wire::generated::describe_log_dirs_response::DescribeLogDirsResult;
use ringlog_wire::generated::update_features_request::FeatureUpdateKey;
use ringlog_wire::generated::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, AlterStorageRequest, AlterStorageResponse,
    ApiVersionsRequest, ApiVersionsResponse, DescribeClusterRequest, DescribeClusterResponse,
    DescribeLogDirsRequest, DescribeLogDirsResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    ReadAuditLogRequest, ReadAuditLogResponse, UnregisterBrokerRequest, UnregisterBrokerResponse,
    UpdateFeaturesRequest, UpdateFeaturesResponse,
};

/// The cluster's ID, its brokers, and the operations that the user may perform on the cluster. Fenced brokers need
/// version 2 of the API.
pub fn describe(include_fenced_brokers: bool) -> Operation<DescribeClusterResponse> {
    let request = DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        include_fenced_brokers,
        ..Default::default()
    };
    Operation::new(api::DESCRIBE_CLUSTER, Recipient::AnyBroker, request, |it, _| Ok(it))
}

/// The node ID and the HOST:PORT of the coordinator of a group or transactional ID.
pub fn find_coordinator(kind: CoordinatorType, name: &str) -> Operation<(i32, String)> {
    let request = FindCoordinatorRequest { key: name.into(), key_type: kind as i8, ..Default::default() };
    let (api, name) = (api::FIND_COORDINATOR, name.to_owned());
    Operation::new(api, Recipient::AnyBroker, request, move |it: FindCoordinatorResponse, reply| {
        reply.check(&name, it.error_code, it.error_message.as_ref())?;
        Ok((it.node_id, join_host_port(&it.host, it.port)))
    })
}

/// The log directories of a broker.
pub struct Disks(pub Vec<DescribeLogDirsResult>);

impl Disks {
    /// Whether the broker takes no new replicas (KIP-1066).
    #[must_use]
    pub fn are_all_cordoned(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|dir| dir.is_cordoned)
    }

    /// The topic, the partition and the size of each replica that is open.
    pub fn replicas(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        let topics = self.0.iter().flat_map(|dir| &dir.topics);
        topics.flat_map(|topic| {
            topic
                .partitions
                .iter()
                .filter(|it| !it.is_future_key && it.partition_size >= 0)
                .map(|it| (&*topic.name, it.partition_index, it.partition_size))
        })
    }

    /// The directory with the smallest free share, which is the first to fill up.
    pub fn fullest(&self) -> Option<&DescribeLogDirsResult> {
        let known = self.0.iter().filter(|dir| dir.total_bytes > 0);
        known
            .min_by_key(|dir| i128::from(dir.usable_bytes) * 1_000_000 / i128::from(dir.total_bytes))
            .or(self.0.first())
    }
}

/// A broker's disk space, and the sizes of these partitions or, with `None`, of all its partitions.
pub fn disks(broker: i32, places: Option<&[Place]>) -> Operation<Disks> {
    let topic = |(name, partitions): (&str, _)| DescribableLogDirTopic { topic: name.into(), partitions };
    let request =
        DescribeLogDirsRequest { topics: places.map(|it| by_topic(it).into_iter().map(topic).collect()) };
    Operation::new(
        api::DESCRIBE_LOG_DIRS,
        Recipient::Broker(broker),
        request,
        |it: DescribeLogDirsResponse, reply| {
            reply.check("its disks", it.error_code, None).map(|()| Disks(it.results))
        },
    )
}

/// Begins to move a broker's replicas of these partitions to one of its log directories.
pub fn move_to_dir(broker: i32, path: &str, places: &[Place]) -> Operation<()> {
    let topic = |(name, partitions): (&str, _)| AlterReplicaLogDirTopic { name: name.into(), partitions };
    let dir =
        AlterReplicaLogDir { path: path.into(), topics: by_topic(places).into_iter().map(topic).collect() };
    let (request, path) = (AlterReplicaLogDirsRequest { dirs: vec![dir] }, path.to_owned());
    Operation::new(
        api::ALTER_REPLICA_LOG_DIRS,
        Recipient::Broker(broker),
        request,
        move |it: AlterReplicaLogDirsResponse, reply| {
            let mut results =
                it.results.iter().flat_map(|topic| topic.partitions.iter().map(|it| (&topic.topic_name, it)));
            results.try_for_each(|(topic, it)| {
                reply.check(
                    &format!("the move of {topic}-{} to {path}", it.partition_index),
                    it.error_code,
                    None,
                )
            })
        },
    )
}

/// A page of a broker's audit log, and the cursor of the next page if there is one.
pub fn read_audit_log(broker: i32, cursor: &str, since_ms: i64) -> Operation<(bytes::Bytes, Option<String>)> {
    let request = ReadAuditLogRequest { cursor: cursor.into(), since_ms };
    Operation::new(
        api::READ_AUDIT_LOG,
        Recipient::Broker(broker),
        request,
        |it: ReadAuditLogResponse, reply| {
            reply.check("its audit log", it.error_code, it.error_message.as_ref())?;
            Ok((it.lines, it.next.map(|next| next.to_string())))
        },
    )
}

/// Has a broker erase its deleted records, if the number is new. `None` withdraws the request.
pub fn erase(broker: i32, request: Option<u64>) -> Operation<()> {
    alter_storage(broker, false, request.as_slice())
}

/// Gives up the losses that a broker has reported with these tokens.
pub fn give_up(broker: i32, tokens: &[u64]) -> Operation<()> {
    alter_storage(broker, true, tokens)
}

fn alter_storage(broker: i32, gives_up: bool, ids: &[u64]) -> Operation<()> {
    let request = AlterStorageRequest { gives_up, ids: ids.iter().map(|it| it.cast_signed()).collect() };
    Operation::new(
        api::ALTER_STORAGE,
        Recipient::Broker(broker),
        request,
        |it: AlterStorageResponse, reply| {
            reply.check("its storage", it.error_code, it.error_message.as_ref())
        },
    )
}

/// Removes the registration of a broker.
pub fn unregister(broker_id: i32) -> Operation<()> {
    let (api, request) = (api::UNREGISTER_BROKER, UnregisterBrokerRequest { broker_id });
    Operation::new(api, Recipient::Controller, request, move |it: UnregisterBrokerResponse, reply| {
        reply.check(&format!("broker {broker_id}"), it.error_code, it.error_message.as_ref())
    })
}

/// The APIs and features of a broker.
pub fn versions(broker: i32) -> Operation<ApiVersionsResponse> {
    let request = ApiVersionsRequest {
        client_software_name: "ringlog".into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
        ..Default::default()
    };
    Operation::new(api::API_VERSIONS, Recipient::Broker(broker), request, |it, _| Ok(it))
}

/// Raises the level of a feature. Returns the refusal if the active controller rejects the level.
pub fn raise_feature(name: &'static str, level: i16, validate_only: bool) -> Operation<Option<Refusal>> {
    let update = FeatureUpdateKey { feature: name.into(), max_version_level: level, ..Default::default() };
    let request =
        UpdateFeaturesRequest { feature_updates: vec![update], validate_only, ..Default::default() };
    Operation::new(
        api::UPDATE_FEATURES,
        Recipient::Controller,
        request,
        move |it: UpdateFeaturesResponse, reply| {
            let results = it.results.iter().map(|it| (it.error_code, &it.error_message));
            let mut all = std::iter::once((it.error_code, &it.error_message)).chain(results);
            Ok(all.find_map(|(code, message)| reply.check(name, code, message.as_ref()).err()))
        },
    )
}
