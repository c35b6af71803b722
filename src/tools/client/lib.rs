//! A small Kafka client: finds the cluster, creates topics, and uses the newest API versions that it has in common with
//! a broker.
//!
//! | file | duty |
//! |---|---|
//! | `versions` | choice of the API version for a broker |
//! | `connection` | one connection with typed calls |
//! | `login` | authentication of a connection |
//! | `security_settings`, `jaas` | settings for TLS and SASL, as files for Apache Kafka's tools have them |
//! | `cluster` | brokers, topics and leaders, from Metadata |
//! | `admin` | creating and deleting topics, offsets, producer IDs, information about a cluster |
//! | `produce` | produce requests without allocation per record, and their responses |
//! | `fetch` | fetch requests |
//! | `share`, `delivery` | a member of a share group, and the records that it acquires |
//! | `error` | errors, with the broker's address |

mod admin;
mod cluster;
mod connection;
mod delivery;
mod error;
mod fetch;
mod jaas;
mod login;
mod produce;
mod security_settings;
mod share;
mod versions;

pub use admin::{
    ClusterInfo, OffsetSpec, PartitionOffsets, connect_to_coordinator, create_topic, delete_topic,
    describe_cluster, find_coordinator, init_producer_id, list_offsets, new_topic,
};
pub use cluster::{PartitionKey, TopicInfo, Topology, connect_to_any, request_metadata};
pub use connection::{BrokerConnection, ConnectOptions, ConnectionParts};
pub use delivery::{Acknowledged, Acknowledgement, Delivery};
pub use error::{ClientError, code_name, is_retriable};
pub use fetch::{FetchLimits, PartitionToFetch, fetch_request};
pub use produce::{ProduceEncoder, ProduceResult, decode_produce_response};
pub use ringlog_admin::{CoordinatorType, SupportedApi, api};
pub use ringlog_base::partition_of;
pub use security_settings::{ClientSecurity, schema_registry};
pub use share::ShareMember;
pub use versions::BrokerVersions;
