//! The JSON of a broker's page `/activity`: the load on each shard, and the clients and topics that cause it.
//!
//! The shards, the page and its readers share these types. Fields missing from another version's JSON get their
//! defaults.

use ringlog_base::shared_names::SEVERAL_HOSTS;
use ringlog_base::{SortedMap, SortedSet};
use serde::{Deserialize, Serialize};

/// The path of the page.
pub const ACTIVITY_PAGE: &str = "/activity";

/// The activity reports of all shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterActivity {
    pub shards: Vec<ShardActivity>,
    /// A shard or a broker hasn't answered, so sums over the shards are too low.
    pub is_partial: bool,
}

/// One shard of a broker. Rates are per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardActivity {
    pub cluster: String,
    pub broker: i32,
    pub shard: u16,
    /// The period for which the rates are averages.
    pub seconds: f64,
    /// The share of its time in which the shard's thread has worked, from 0 to 1.
    pub busy: f64,
    pub requests: f64,
    pub received_bytes: f64,
    pub sent_bytes: f64,
    /// The space on the disk with the data directory. Only the first shard reports it.
    pub disk: Option<DiskSpace>,
    /// The busiest clients and topics.
    pub clients: Vec<ClientActivity>,
    pub topics: Vec<TopicActivity>,
    pub apis: Vec<ApiActivity>,
    pub stages: Vec<StageActivity>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientActivity {
    pub client_id: String,
    /// The address of the client's newest connection.
    pub host: String,
    pub received_bytes: f64,
    pub sent_bytes: f64,
    pub requests: f64,
    pub produce_requests: f64,
    pub produced_records: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicActivity {
    pub topic: String,
    pub produced_bytes: f64,
    pub produced_records: f64,
    pub fetched_bytes: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApiActivity {
    pub api: String,
    pub requests: f64,
    pub errors: f64,
}

/// The time that requests spend in a stage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StageActivity {
    pub api: String,
    pub stage: String,
    /// The number of requests that were measured.
    pub count: u64,
    pub mean_us: f64,
}

impl ClientActivity {
    #[must_use]
    pub fn bytes(&self) -> f64 {
        self.received_bytes + self.sent_bytes
    }

    fn add(&mut self, other: &ClientActivity) {
        if self.host != other.host {
            self.host = SEVERAL_HOSTS.to_owned();
        }
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.requests += other.requests;
        self.produce_requests += other.produce_requests;
        self.produced_records += other.produced_records;
    }
}

impl TopicActivity {
    fn add(&mut self, other: &TopicActivity) {
        self.produced_bytes += other.produced_bytes;
        self.produced_records += other.produced_records;
        self.fetched_bytes += other.fetched_bytes;
    }
}

impl ApiActivity {
    fn add(&mut self, other: &ApiActivity) {
        self.requests += other.requests;
        self.errors += other.errors;
    }
}

/// Adds up the entries with the same name. Returns them in the order of their names.
fn merge<'a, T: Clone + 'a>(
    entries: impl Iterator<Item = &'a T>,
    name: impl Fn(&'a T) -> &'a str,
    add: impl Fn(&mut T, &T),
) -> Vec<T> {
    let mut sums: SortedMap<&str, T> = SortedMap::new();
    for entry in entries {
        sums.entry(name(entry)).and_modify(|sum| add(sum, entry)).or_insert_with(|| entry.clone());
    }
    sums.into_values().collect()
}

impl ClusterActivity {
    /// The node IDs of the brokers that have answered.
    #[must_use]
    pub fn brokers(&self) -> SortedSet<i32> {
        self.shards.iter().map(|shard| shard.broker).collect()
    }

    /// The activity per client, summed over all shards. One client may use several shards.
    #[must_use]
    pub fn clients(&self) -> Vec<ClientActivity> {
        let clients = self.shards.iter().flat_map(|shard| &shard.clients);
        merge(clients, |client| &client.client_id, ClientActivity::add)
    }

    /// The activity per topic, summed over all shards.
    #[must_use]
    pub fn topics(&self) -> Vec<TopicActivity> {
        let topics = self.shards.iter().flat_map(|shard| &shard.topics);
        merge(topics, |topic| &topic.topic, TopicActivity::add)
    }

    /// The activity per API, summed over all shards.
    #[must_use]
    pub fn apis(&self) -> Vec<ApiActivity> {
        let apis = self.shards.iter().flat_map(|shard| &shard.apis);
        merge(apis, |api| &api.api, ApiActivity::add)
    }

    /// The load of a broker's busiest shard, from 0 to 1.
    #[must_use]
    pub fn busiest(&self, broker: i32) -> f64 {
        let shards = self.shards.iter().filter(|shard| shard.broker == broker);
        shards.map(|shard| shard.busy).fold(0.0, f64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_uses_several_shards_counts_once() {
        let client = |requests| ClientActivity {
            client_id: "app".to_owned(),
            requests,
            received_bytes: 10.0,
            ..ClientActivity::default()
        };
        let shard = |broker, busy, requests| ShardActivity {
            broker,
            busy,
            clients: vec![client(requests)],
            ..ShardActivity::default()
        };
        let shards = vec![shard(1, 0.2, 3.0), shard(1, 0.7, 4.0), shard(2, 0.1, 5.0)];
        let activity = ClusterActivity { shards, is_partial: false };
        let clients = activity.clients();
        assert_eq!((clients.len(), clients[0].requests, clients[0].bytes()), (1, 12.0, 30.0));
        assert_eq!((activity.busiest(1), activity.brokers()), (0.7, SortedSet::from([1, 2])));
    }
}
