//! Translates a workload and a driver file into a job.

use ringlog_base::SortedMap;
use ringlog_client::ClientSecurity;
use ringlog_conf::parse_properties;
use ringlog_generator::job::client_settings;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::path::Path;

/// Workloads ask for this rate when they mean "as fast as possible".
const UNLIMITED_RATE: u64 = 10_000_000;

/// Maximum size of a driver file with a password.
const PRIVATE_BYTES_MAX: u64 = 1 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Workload {
    name: Option<String>,
    topics: u64,
    partitions_per_topic: u64,
    key_distributor: Option<KeyDistributor>,
    message_size: u64,
    #[serde(default)]
    use_randomized_payloads: bool,
    #[serde(default)]
    random_bytes_ratio: f64,
    #[serde(default)]
    randomized_payload_pool_size: u64,
    payload_file: Option<String>,
    #[serde(default)]
    subscriptions_per_topic: u64,
    producers_per_topic: u64,
    #[serde(default)]
    consumer_per_subscription: u64,
    #[serde(default)]
    producer_rate: u64,
    #[serde(default, rename = "consumerBacklogSizeGB")]
    consumer_backlog_size_gb: u64,
    backlog_drain_ratio: Option<f64>,
    test_duration_minutes: u64,
    warmup_duration_minutes: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum KeyDistributor {
    NoKey,
    KeyRoundRobin,
    RandomNano,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Driver {
    name: Option<String>,
    driver_class: String,
    replication_factor: Option<i16>,
    topic_config: Option<String>,
    common_config: Option<String>,
    producer_config: Option<String>,
    consumer_config: Option<String>,
    /// Redpanda's files have this key. Each run here has topics of its own, so there is nothing to reset.
    #[serde(rename = "reset")]
    _reset: Option<bool>,
}

/// A workload and a driver file, as a job.
#[derive(Default)]
pub struct Translation {
    pub name: String,
    pub driver: String,
    /// The keys and values of a job file.
    pub settings: SortedMap<&'static str, String>,
    pub security: ClientSecurity,
    /// Where the job differs from the files.
    pub notes: Vec<String>,
}

#[must_use]
pub fn is_workload(path: &str) -> bool {
    Path::new(path)
        .extension()
        .is_some_and(|it| it.eq_ignore_ascii_case("yaml") || it.eq_ignore_ascii_case("yml"))
}

/// # Errors
/// A file is unreadable, or has a key or a value that no job can follow. The message names it.
pub fn translate(workload_path: &str, driver_path: Option<&str>) -> Result<Translation, String> {
    let mut job = Translation { driver: "Kafka".to_owned(), ..Translation::default() };
    job.add_workload(read(workload_path)?, workload_path).map_err(|why| format!("{workload_path}: {why}"))?;
    if let Some(path) = driver_path {
        job.add_driver(read(path)?, path).map_err(|why| format!("{path}: {why}"))?;
    }
    Ok(job)
}

fn read<T: DeserializeOwned>(path: &str) -> Result<T, String> {
    let text = ringlog_rt::read_text(path).map_err(|error| format!("{path}: {error}"))?;
    serde_norway::from_str(&text).map_err(|error| format!("{path}: {error}"))
}

impl Translation {
    fn add_workload(&mut self, it: Workload, path: &str) -> Result<(), String> {
        if it.backlog_drain_ratio.is_some_and(|ratio| ratio < 1.0) {
            return Err(
                "backlogDrainRatio below 1 isn't supported: a backlog is always drained whole".to_owned()
            );
        }
        let payload = match (it.use_randomized_payloads, &it.payload_file) {
            (true, _) => format!("pool {} {}", it.randomized_payload_pool_size, it.random_bytes_ratio),
            (false, Some(file)) => format!("file {}", find_payload(file, path)),
            (false, None) => return Err("payloadFile or useRandomizedPayloads is needed".to_owned()),
        };
        let is_limited = (1..UNLIMITED_RATE).contains(&it.producer_rate);
        if !is_limited {
            self.notes
                .push(format!("producerRate {} stands for the highest rate (--rate max)", it.producer_rate));
        }
        let keys = match it.key_distributor {
            None | Some(KeyDistributor::NoKey) => "none",
            Some(KeyDistributor::KeyRoundRobin) => "cycle 10k",
            Some(KeyDistributor::RandomNano) => "uniform 10k",
        };
        let consumes = u64::from(it.subscriptions_per_topic > 0 && it.consumer_per_subscription > 0);
        self.settings.extend([
            ("topics", it.topics.to_string()),
            ("per-topic", "true".to_owned()),
            ("partitions", it.partitions_per_topic.to_string()),
            ("size", it.message_size.to_string()),
            ("payload", payload),
            ("keys", keys.to_owned()),
            ("key-bytes", "10".to_owned()),
            ("producers", it.producers_per_topic.to_string()),
            ("subscriptions", (it.subscriptions_per_topic * consumes).to_string()),
            ("consumers", (it.consumer_per_subscription * consumes).to_string()),
            ("commit", "fetch".to_owned()),
            ("rate", if is_limited { it.producer_rate.to_string() } else { "max".to_owned() }),
            ("hold-back", format!("{}GiB", it.consumer_backlog_size_gb)),
            ("warmup", format!("{}m", it.warmup_duration_minutes.unwrap_or(1))),
            ("duration", format!("{}m", it.test_duration_minutes)),
        ]);
        self.name =
            it.name.unwrap_or_else(|| Path::new(path).file_stem().unwrap_or_default().display().to_string());
        Ok(())
    }

    fn add_driver(&mut self, it: Driver, path: &str) -> Result<(), String> {
        if !["KafkaBenchmarkDriver", "RedpandaBenchmarkDriver"]
            .iter()
            .any(|name| it.driver_class.ends_with(name))
        {
            return Err(format!("driverClass {} isn't the driver for Kafka", it.driver_class));
        }
        let parse = |text: &Option<String>| parse_properties(text.as_deref().unwrap_or_default().as_bytes());
        let mut client = parse(&it.common_config)?;
        client.extend(parse(&it.consumer_config)?);
        client.extend(parse(&it.producer_config)?);
        if client.get("enable.auto.commit").is_some_and(|it| it.trim().eq_ignore_ascii_case("true")) {
            self.settings.remove("commit");
        }
        let (settings, unused) = client_settings(&client);
        self.settings.extend(settings);
        self.notes.extend(unused.iter().map(|name| format!("{path}: {name} has no effect")));
        self.settings.extend(client.remove("bootstrap.servers").map(|list| ("bootstrap", list)));
        self.settings.extend(it.replication_factor.map(|count| ("replication", count.to_string())));
        let topic =
            Vec::from_iter(parse(&it.topic_config)?.into_iter().map(|(key, value)| format!("{key}={value}")));
        self.settings.insert("topic-config", topic.join(","));
        client.retain(|key, _| ClientSecurity::covers(key));
        self.security = ClientSecurity::new(None, &client)?;
        if self.security.login.is_some() {
            ringlog_rt::read_private_file(Path::new(path), PRIVATE_BYTES_MAX)?;
        }
        self.driver = it.name.unwrap_or_else(|| self.driver.clone());
        Ok(())
    }
}

/// A workload names its payload from the root of its repository, which is the working directory or a folder above the workload.
fn find_payload(file: &str, workload_path: &str) -> String {
    let workload = std::path::absolute(workload_path).unwrap_or_default();
    let mut places = [Path::new("")].into_iter().chain(workload.ancestors()).map(|folder| folder.join(file));
    places.find(|place| place.is_file()).map_or_else(|| file.to_owned(), |place| place.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_generator::job::{Acks, JobSettings, Load};

    const WORKLOAD: &str = "name: orders\ntopics: 3\npartitionsPerTopic: 2\nmessageSize: 200\nuseRandomizedPayloads: true\n\
        randomBytesRatio: 0.25\nrandomizedPayloadPoolSize: 7\nsubscriptionsPerTopic: 2\nconsumerPerSubscription: 5\n\
        producersPerTopic: 4\nproducerRate: 900\nkeyDistributor: \"KEY_ROUND_ROBIN\"\ntestDurationMinutes: 2\n";
    const DRIVER: &str = "name: mine\ndriverClass: x.KafkaBenchmarkDriver\nreplicationFactor: 2\ntopicConfig: |\n  \
        retention.ms=5\ncommonConfig: |\n  bootstrap.servers=h:1\nproducerConfig: |\n  acks=1\n  retries=1\n";

    fn translated(workload: &str, driver: &str) -> Result<Translation, String> {
        let mut job = Translation::default();
        job.add_workload(serde_norway::from_str(workload).map_err(|error| error.to_string())?, "w.yaml")?;
        job.add_driver(serde_norway::from_str(driver).map_err(|error| error.to_string())?, "d.yaml")?;
        Ok(job)
    }

    #[test]
    fn the_numbers_of_a_workload_are_for_each_topic() {
        let (job, mut settings) = (translated(WORKLOAD, DRIVER).unwrap(), JobSettings::default());
        job.settings.iter().for_each(|(key, value)| settings.set(key, value, "test"));
        let load = Load::parse(&settings).unwrap();
        assert_eq!((load.producers, load.consumers, load.readers(), load.keys.count()), (12, 30, 2, 10_000));
        assert_eq!(
            (load.acks, load.replication, load.commit, load.duration.as_secs()),
            (Acks::Leader, 2, None, 120)
        );
        assert_eq!((load.rate.mean(load.duration), load.sizes.mean()), (Some(900.0), 200.0));
        assert_eq!([job.name, job.driver, load.bootstrap.concat()], ["orders", "mine", "h:1"]);
        assert_eq!(job.notes, ["d.yaml: retries has no effect"]);
    }

    #[test]
    fn what_no_job_can_follow_is_refused_by_name() {
        for (from, to, name) in [
            ("name: orders", "producerRat: 5", "producerRat"),
            ("name: orders", "backlogDrainRatio: 0.5", "backlogDrainRatio"),
            ("KEY_ROUND_ROBIN", "ZIPF", "keyDistributor"),
            ("x.Kafka", "x.Pulsar", "driverClass"),
        ] {
            let problem = translated(&WORKLOAD.replace(from, to), &DRIVER.replace(from, to)).err().unwrap();
            assert!(problem.contains(name), "{problem}");
        }
    }
}
