//! Types that every layer shares: IDs and epochs, limits, error codes, time and timers, seeded randomness. This folder
//! imports no other.

mod call;
mod client_tls;
mod connection_limits;
mod coordinator;
pub mod digest;
pub mod error_code;
pub mod escape;
pub mod expiry;
mod human_duration;
pub mod ids;
mod internal_topics;
mod java_hash;
pub mod job;
mod join;
mod lease;
pub mod limits;
mod lookup;
pub mod memory;
pub mod notify;
mod now;
mod partitioner;
mod plural;
pub mod random;
pub mod shared_names;
mod shared_rate;
pub mod sorted;
mod source;
mod timers;
mod token_bucket;
mod transaction_guard;
mod wait_queue;
mod weighted;
mod work_queue;

pub use call::{Call, Origin, ReplyTo};
pub use client_tls::ClientTls;
pub use connection_limits::{AcceptLimits, ConnectionLimits};
pub use coordinator::{CoordinatorEffects, CoordinatorEvent};
pub use error_code::ErrorCode;
pub use human_duration::HumanDuration;
pub use ids::{
    BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionEpoch, PartitionIndex, ProducerEpoch, ProducerId,
    ShardId, TopicId, TopicPartition,
};
pub use internal_topics::is_internal_topic;
pub use java_hash::partition_for;
pub use join::join_all;
pub use lease::Lease;
pub use lookup::{LookupMap, Seen, TopicMap};
pub use now::Now;
pub use partitioner::partition_of;
pub use plural::plural;
pub use shared_rate::SharedRate;
pub use sorted::{Order, PartitionMap, SortedMap, SortedSet};
pub use source::Source;
pub use timers::Timers;
pub use token_bucket::TokenBucket;
pub use transaction_guard::TransactionGuard;
pub use wait_queue::{Permit, Semaphore, WaitQueue};
pub use weighted::weighted_chunks;
pub use work_queue::WorkQueue;
