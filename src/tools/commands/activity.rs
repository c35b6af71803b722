//! What the shards of Ringlog brokers do, and for whom: the JSON of a broker's page `/activity`, which knows more than
//! the Kafka protocol. Any broker answers for the whole cluster.
//!
//! The page and its readers share these types. Fields that another version doesn't have get their defaults.

use clap::Args;
use ringlog_base::shared_names::SEVERAL_HOSTS;
use ringlog_rt::{PageLogin, get_page};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The path of the page.
pub const ACTIVITY_PAGE: &str = "/activity";

/// Time limit for the page. A broker waits 3 s for others that hang, and may have to measure for 2 s.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The port of `admin.listen`, unless it is configured.
const DEFAULT_PORT: u16 = 9644;

/// Distance between a node's port for clients and its port for operators, in a cluster that `ringlog cluster` has
/// started. The first node of a cluster at the default port gets the default port for operators.
pub const ADMIN_PORT_OFFSET: u16 = 552;

/// Which broker to ask.
#[derive(Clone, Debug, Default, Args)]
pub struct AdminFlags {
    /// The pages for operators of any Ringlog broker: HOST:PORT of its admin.listen, or the path of admin.sock in its
    /// data directory [default: port 9644 of the brokers of --bootstrap].
    #[arg(long, value_name = "ADDRESS")]
    pub admin: Option<String>,
}

/// The answers of all shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterActivity {
    /// The wall clock of the broker that was asked, before and after it asked the shards, in ms.
    pub asked_ms: i64,
    pub answered_ms: i64,
    pub shards: Vec<ShardActivity>,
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
    /// Processor time of the shard's thread, without waiting. 1 is all that there is.
    pub busy: f64,
    pub requests: f64,
    pub received_bytes: f64,
    pub sent_bytes: f64,
    /// The wall clock, in ms.
    pub wall_ms: i64,
    /// The last time that the clock jumped. Only the first shard knows it.
    pub clock_jump: Option<ClockJump>,
    /// The disk with the data directory. Only the first shard knows it.
    pub disk: Option<DiskSpace>,
    /// Partitions that refuse records, because there is no space or no file descriptor left.
    pub partitions_refusing: u64,
    /// Voters of the metadata quorum that don't answer, if there is no active controller.
    pub silent_voters: Vec<i32>,
    /// Brokers that run, but whose port for other nodes is closed.
    pub closed_ports: Vec<ClosedPort>,
    /// The busiest clients and topics.
    pub clients: Vec<ClientActivity>,
    pub topics: Vec<TopicActivity>,
    pub apis: Vec<ApiActivity>,
    pub stages: Vec<StageActivity>,
    pub groups: Vec<GroupActivity>,
    pub followers: Vec<FollowerActivity>,
    /// How often a file was found damaged or missing since the broker started.
    pub damage_found: u64,
    pub damaged_logs: Vec<DamagedLog>,
}

/// A log that is damaged or has lost records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DamagedLog {
    /// Such as `orders-3`.
    pub partition: String,
    /// It waits for a repair.
    pub is_damaged: bool,
    /// Of each range of lost records, the first offset and the one after the last.
    pub lost: Vec<(i64, i64)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClosedPort {
    pub broker: i32,
    /// The broker's `peer.advertised`.
    pub address: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockJump {
    /// Negative if the clock went back.
    pub ms: i64,
    pub seconds_ago: u64,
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
    /// The address of its newest connection.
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
    /// Measured requests.
    pub count: u64,
    pub mean_us: f64,
}

/// A consumer group that has rebalanced several times in the last minute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupActivity {
    pub group: String,
    pub rebalances: usize,
    /// The client that caused most of them. Empty if no member did.
    pub client_id: String,
    pub host: String,
    /// What it did last, such as "left".
    pub reason: String,
    /// How many it caused.
    pub caused: usize,
}

/// A broker that isn't in sync with leaders on this shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowerActivity {
    pub broker: i32,
    pub partitions: usize,
    pub records: u64,
}

impl ClientActivity {
    pub(crate) fn bytes(&self) -> f64 {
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
    let mut sums: BTreeMap<&str, T> = BTreeMap::new();
    for entry in entries {
        sums.entry(name(entry)).and_modify(|sum| add(sum, entry)).or_insert_with(|| entry.clone());
    }
    sums.into_values().collect()
}

impl ClusterActivity {
    /// Requests the page from one of these brokers, each named by HOST:PORT of its `admin.listen` or by the path of its
    /// `admin.sock`. With `cluster`, a broker of another cluster doesn't count.
    ///
    /// # Errors
    /// Why none has answered, for the user.
    pub(crate) fn request(
        brokers: &[String],
        login: &PageLogin,
        cluster: Option<&str>,
    ) -> Result<ClusterActivity, String> {
        let mut problems = Vec::new();
        for broker in brokers {
            let text =
                get_page(broker, ACTIVITY_PAGE, login, PAGE_TIMEOUT).map_err(|error| error.to_string());
            let activity = text.and_then(|text| {
                serde_json::from_str::<ClusterActivity>(&text).map_err(|_| "no Ringlog broker".to_owned())
            });
            let is_other = |it: &&ShardActivity| cluster.is_some_and(|cluster| it.cluster != cluster);
            match activity {
                Ok(activity) if activity.shards.iter().find(is_other).is_some() => {
                    problems.push(format!("{broker} belongs to another cluster"));
                }
                Ok(activity) if activity.shards.is_empty() => {
                    problems.push(format!("{broker}: the broker is starting or too busy to answer"));
                }
                Ok(activity) => return Ok(activity),
                Err(problem) => problems.push(format!("{broker}: {problem}")),
            }
        }
        Err(problems.join("; "))
    }

    /// The node IDs of the brokers that have answered.
    pub(crate) fn brokers(&self) -> BTreeSet<i32> {
        self.shards.iter().map(|shard| shard.broker).collect()
    }

    /// The clients of all shards. The same client may use several.
    pub(crate) fn clients(&self) -> Vec<ClientActivity> {
        let clients = self.shards.iter().flat_map(|shard| &shard.clients);
        merge(clients, |client| &client.client_id, ClientActivity::add)
    }

    /// The topics of all shards.
    pub(crate) fn topics(&self) -> Vec<TopicActivity> {
        let topics = self.shards.iter().flat_map(|shard| &shard.topics);
        merge(topics, |topic| &topic.topic, TopicActivity::add)
    }

    /// The APIs of all shards.
    pub(crate) fn apis(&self) -> Vec<ApiActivity> {
        let apis = self.shards.iter().flat_map(|shard| &shard.apis);
        merge(apis, |api| &api.api, ApiActivity::add)
    }

    /// The busiest shard of a broker, from 0 to 1.
    pub(crate) fn busiest(&self, broker: i32) -> f64 {
        let shards = self.shards.iter().filter(|shard| shard.broker == broker);
        shards.map(|shard| shard.busy).fold(0.0, f64::max)
    }
}

/// Where the pages for operators of these brokers may be, if the user doesn't say it.
pub(crate) fn likely_addresses(bootstrap: &[String]) -> Vec<String> {
    let mut found = Vec::new();
    for broker in bootstrap {
        let (host, port) = broker.rsplit_once(':').unwrap_or((broker, ""));
        let of_cluster = port.parse::<u16>().ok().and_then(|port| port.checked_add(ADMIN_PORT_OFFSET));
        for port in of_cluster.into_iter().chain([DEFAULT_PORT]) {
            let address = format!("{host}:{port}");
            if !found.contains(&address) {
                found.push(address);
            }
        }
    }
    found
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
        let activity = ClusterActivity { shards, ..ClusterActivity::default() };
        let clients = activity.clients();
        assert_eq!((clients.len(), clients[0].requests, clients[0].bytes()), (1, 12.0, 30.0));
        assert_eq!((activity.busiest(1), activity.brokers()), (0.7, BTreeSet::from([1, 2])));
    }

    #[test]
    fn operators_ports_are_guessed_from_those_of_clients() {
        assert_eq!(likely_addresses(&["h:9092".to_owned()]), ["h:9644"]);
        let several = ["a:19092".to_owned(), "[::1]:9092".to_owned()];
        assert_eq!(likely_addresses(&several), ["a:19644", "a:9644", "[::1]:9644"]);
    }

    #[test]
    fn a_page_of_another_version_can_be_read() {
        let text = r#"{"shards": [{"broker": 7, "novelty": []}]}"#;
        let activity: ClusterActivity = serde_json::from_str(text).expect("unknown fields don't matter");
        assert_eq!((activity.shards[0].broker, activity.shards[0].clients.len()), (7, 0));
    }
}
