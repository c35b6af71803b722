//! A small Kafka client: finds the cluster, creates topics, and uses the newest API versions that it has in common with
//! a broker. Its connections are those of `ringlog-connection`, on the real runtime.
//!
//! | file | duty |
//! |---|---|
//! | `security_settings` | settings for TLS and SASL, as files for Apache Kafka's tools have them |
//! | `cluster` | the client of a whole cluster: the transport for the routing of `ringlog-admin` |
//! | `admin` | creating and deleting topics, offsets, producer IDs, information about a cluster |
//! | `produce` | produce requests without allocation per record, and their responses |
//! | `outbox` | the order of a producer's batches, with several requests in flight and with retries |
//! | `fetch` | fetch requests and their sessions |
//! | `share`, `delivery` | a member of a share group, and the records that it acquires |

mod admin;
mod cluster;
mod delivery;
mod fetch;
mod outbox;
mod produce;
mod security_settings;
mod share;

pub use admin::{
    ClusterInfo, create_topic, delete_topic, describe_cluster, init_producer_id, request_metadata,
    start_offsets,
};
pub use cluster::ClusterClient;
pub use delivery::{Acknowledged, Acknowledgement, Delivery};
pub use fetch::{FetchLimits, FetchRequests};
pub use outbox::{Outbox, Written};
pub use produce::{ProduceEncoder, ProduceResult, decode_produce_response};
pub use ringlog_admin::{CoordinatorType, SupportedApi, api};
pub use ringlog_base::partition_of;
pub use ringlog_connection::{BrokerPool, BrokerVersions, ClientError, code_name, connect_to_any};
pub use security_settings::{ClientSecurity, bootstrap_servers, read_properties, schema_registry};
pub use share::ShareMember;

pub use ringlog_connection::{BrokerConnection, ConnectOptions, ConnectionParts};

/// Identifies a partition by its topic's index in the caller's list of topics, and by its partition number.
pub type PartitionKey = (u32, i32);
