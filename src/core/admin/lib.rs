//! The administration of any cluster that speaks the Kafka protocol, for the commands, the console and the client.
//!
//! Each function returns an `Operation`: a request, the broker that should get it, and how to read the response. This
//! package does no I/O. The caller's transport sends the request, and so decides about connections, identity and time
//! limits.
//!
//! | file | duty |
//! |---|---|
//! | `operation` | requests, their recipients, and refusals |
//! | `routing`, `retry` | takes a request to its recipient, over the caller's transport; which errors are transient |
//! | `topology` | brokers, topics and leaders, from Metadata |
//! | `apis` | the APIs and their versions; the headers of frames |
//! | `cluster`, `quorum` | brokers, their disks and coordinators; the voters of the metadata quorum |
//! | `topics`, `settings` | topics; the settings of topics, groups and brokers |
//! | `contents`, `retention`, `units` | how much a deletion or a change of settings destroys, in words |
//! | `partitions`, `moves` | offsets, records and leaders of partitions; reassignments of their replicas |
//! | `consumer` | reads records until they have arrived or are proven absent, over the caller's connections |
//! | `aborted` | which fetched batches belong to aborted transactions |
//! | `groups`, `shares` | groups and their committed offsets; the start offsets of share groups |
//! | `lag` | the lag of committed offsets, as Ringlog's leaders count it |
//! | `lock` | lets one client at a time change the offsets of a group |
//! | `mirrors` | copies of other clusters |
//! | `transactions` | transactions, and the producers that have one open |
//! | `acls`, `quotas`, `users` | what clients may do, how much they may use, and their credentials |

use ringlog_base::SortedMap;

mod aborted;
pub mod acls;
mod apis;
pub mod cluster;
pub mod consumer;
pub mod contents;
pub mod groups;
pub mod lag;
pub mod lock;
pub mod mirrors;
pub mod moves;
mod operation;
pub mod partitions;
pub mod quorum;
pub mod quotas;
pub mod retention;
pub mod retry;
pub mod routing;
pub mod schemas;
pub mod settings;
pub mod shares;
pub mod streams;
pub mod topics;
pub mod topology;
pub mod transactions;
pub mod units;
pub mod users;

pub use aborted::AbortedTransactions;
pub use apis::{SupportedApi, api};
pub use operation::{CoordinatorType, Failure, Operation, Outcome, Recipient, Refusal, Reply, Request};

/// A topic's name and the number of a partition.
pub type Place = (String, i32);

/// The name of a partition, such as `orders-3`.
#[must_use]
pub fn place_text((topic, partition): &Place) -> String {
    format!("{topic}-{partition}")
}

/// Groups partitions by their topics, as requests list them.
#[must_use]
pub fn by_topic(places: &[Place]) -> SortedMap<&str, Vec<i32>> {
    per_topic(places.iter().map(|place| (place, place.1)))
}

/// Groups the entries of a request by the topics of their partitions.
fn per_topic<'a, T>(entries: impl Iterator<Item = (&'a Place, T)>) -> SortedMap<&'a str, Vec<T>> {
    let mut topics: SortedMap<&str, Vec<T>> = SortedMap::new();
    for ((topic, _), entry) in entries {
        topics.entry(topic).or_default().push(entry);
    }
    topics
}
