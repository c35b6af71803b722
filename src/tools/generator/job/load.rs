//! The parsed settings of one phase.

use super::settings::JobSettings;
use super::value::{PayloadSource, parse_machine, parse_moment, parse_payload};
use super::value::{parse_bytes, parse_count, parse_duration, parse_keys, parse_rate, parse_sizes};
use crate::arrival::Rate;
use crate::shape::{KeyDistribution, Payloads, SizeDistribution};
use crate::verify::STAMP_BYTES;
use ringlog_client::ClientSecurity;
use ringlog_rt::Stop;
use ringlog_wire::batch::Codec;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Requests that an idempotent producer may have in flight. Brokers remember this many batches to detect duplicates.
const IDEMPOTENT_IN_FLIGHT_MAX: usize = 5;

/// Default duration of a phase that is limited by records, bytes or the end of the log (see `is_bounded`).
const BOUNDED_TIME_MAX: Duration = Duration::from_hours(24);

/// Maximum number of producers, and of consumers, of all machines together.
const CLIENTS_MAX: u32 = 100_000_000;

/// Maximum size of all given payloads together.
const PAYLOAD_BYTES_MAX: u64 = 1 << 30;

/// The gate metrics that need verification to be turned on.
const VERIFIED: [&str; 4] = ["loss", "duplicates", "reordered", "corrupt"];

/// Which replicas must have a record before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// No replica: the broker sends no response.
    None,
    Leader,
    /// All in-sync replicas.
    All,
}

impl Acks {
    /// The value in a Produce request.
    #[must_use]
    pub const fn number(self) -> i16 {
        match self {
            Acks::None => 0,
            Acks::Leader => 1,
            Acks::All => -1,
        }
    }
}

/// How much of the data that is read gets checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// Batch headers are parsed.
    None,
    /// The CRC of each batch is checked.
    Crc,
    /// The stamp and checksum of each record are checked, too.
    Records,
}

/// Where to start reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartAt {
    /// Reading starts at the earliest offset.
    Beginning,
    /// Reading starts at the log end offset.
    End,
}

/// When to stop reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopAt {
    /// Reading stops when the duration is over.
    Time,
    /// Reading stops at the end offsets that the partitions had when it began.
    End,
}

/// Whether record values begin with a verification stamp (`verify::RecordStamp`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stamps {
    Every,
    /// No stamps: batches are prepared once and sent again and again.
    None,
}

/// How long the warm-up lasts, which is left out of the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Warmup {
    /// The warm-up has a fixed length.
    Fixed(Duration),
    /// The warm-up lasts until throughput and latency are steady, but at most this long.
    Auto(Duration),
}

/// One of the machines that share a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine {
    /// Counted from 0.
    pub index: u32,
    pub count: u32,
}

impl Machine {
    pub const ONLY: Machine = Machine { index: 0, count: 1 };

    /// Whether a client runs here. The machines take the clients in turn.
    #[must_use]
    pub fn has(self, client: u32) -> bool {
        client % self.count == self.index
    }
}

/// All settings of one phase. The table in `keys.rs` describes them.
#[derive(Clone, Debug)]
pub struct Load {
    pub bootstrap: Vec<String>,
    pub topic: String,
    pub topics: u32,
    pub per_topic: bool,
    pub partitions: i32,
    pub replication: i16,
    pub topic_config: Vec<(String, String)>,
    pub keep_topic: bool,
    pub client_id: String,
    pub request_timeout: Duration,
    pub rate: Rate,
    pub sizes: SizeDistribution,
    /// `None` for generated values.
    pub payloads: Option<Arc<Payloads>>,
    pub keys: KeyDistribution,
    pub key_bytes: usize,
    pub ratio: f64,
    pub codec: Codec,
    /// For all topics and machines together.
    pub producers: u32,
    pub batch_bytes: usize,
    pub linger: Duration,
    pub in_flight: usize,
    pub partitions_per_request: usize,
    pub request_max: usize,
    pub buffer_bytes: usize,
    pub acks: Acks,
    pub idempotent: bool,
    pub delivery_timeout: Duration,
    pub stamps: Stamps,
    /// For all topics, subscriptions and machines together.
    pub consumers: u32,
    /// The number of consumers that share a set of partitions.
    pub group_size: u32,
    pub subscriptions: u32,
    /// `None` for a commit after each fetch.
    pub commit: Option<Duration>,
    pub hold_back: u64,
    pub fetch_sessions: bool,
    pub from: StartAt,
    pub until: StopAt,
    pub fetch_bytes: i32,
    pub fetch_max: i32,
    pub fetch_min: i32,
    pub fetch_wait: Duration,
    pub check: Check,
    pub churn: bool,
    pub connections: u32,
    pub hold: Duration,
    pub ask: String,
    pub groups: u32,
    pub members: u32,
    pub transact: bool,
    pub transaction_batches: u32,
    pub abort_every: u32,
    pub duration: Duration,
    pub records: u64,
    pub bytes: u64,
    pub warmup: Warmup,
    pub interval: Duration,
    pub threads: u16,
    pub pin: bool,
    pub spin: Duration,
    pub seed: u64,
    pub machine: Machine,
    /// In nanoseconds since 1970.
    pub start_at: Option<u64>,
    pub verify: bool,
    pub gates: Vec<String>,
    pub junit: String,
    pub lag_max: Option<Duration>,
    pub allow_saturated: bool,
    pub pids: Vec<u32>,
    pub disk: String,
    pub metrics: Vec<String>,
    pub label: String,
    pub out: String,
    pub quiet: bool,
    /// The TLS and SASL settings of the client's properties. The caller reads them and sets this field.
    pub security: ClientSecurity,
    /// Stops the run; the caller keeps a clone and triggers it.
    pub stop: Stop,
}

/// Parses values that `JobSettings` has checked. Invalid values are already listed as problems, and get a default here.
struct Values<'a>(&'a JobSettings);

impl Values<'_> {
    fn text(&self, name: &str) -> String {
        self.0.value(name).trim().to_owned()
    }

    fn list(&self, name: &str) -> Vec<String> {
        let parts = self.0.value(name).split(',').map(str::trim).filter(|part| !part.is_empty());
        parts.map(str::to_owned).collect()
    }

    fn is(&self, name: &str) -> bool {
        self.0.value(name) == "true"
    }

    fn count(&self, name: &str) -> f64 {
        let value = self.0.value(name);
        let (sign, digits) = value.strip_prefix('-').map_or((1.0, value), |rest| (-1.0, rest));
        parse_count(digits).unwrap_or_default() * sign
    }

    fn bytes(&self, name: &str) -> u64 {
        parse_bytes(self.0.value(name)).unwrap_or_default()
    }

    fn time(&self, name: &str) -> Duration {
        parse_duration(self.0.value(name)).unwrap_or_default()
    }

    fn int(&self, name: &str) -> i32 {
        i32::try_from(self.bytes(name)).unwrap_or(i32::MAX)
    }
}

impl Load {
    /// Parses all settings.
    ///
    /// # Errors
    /// All invalid values and all contradictions between settings.
    #[expect(clippy::too_many_lines, reason = "one line per key")]
    pub fn parse(settings: &JobSettings) -> Result<Load, Vec<String>> {
        let mut problems = settings.problems().to_vec();
        let values = Values(settings);
        let sizes = parse_sizes(values.0.value("size")).unwrap_or(SizeDistribution::Fixed(1024));
        let payloads =
            payloads(settings, &sizes).map_err(|why| problems.push(format!("payload: {why}"))).ok().flatten();
        let sizes = payloads.as_ref().and_then(|payloads| payloads.sizes()).unwrap_or(sizes);
        let topic_sets = if values.is("per-topic") { values.count("topics") } else { 1.0 };
        let (group_size, subscriptions) = (group_size(&values), values.count("subscriptions"));
        let (duration, verify) = (duration(&values), verify(&values));
        let rate = parse_rate(values.0.value("rate"), sizes.mean(), duration).unwrap_or_else(|why| {
            problems.push(format!("rate = {:?}: {why}", values.0.value("rate")));
            Rate::Max
        });
        let topic_config = pairs(&values.list("topic-config"), &mut problems);
        let pids = values.list("broker-pid").iter().filter_map(|text| pid(text, &mut problems)).collect();
        let warmup = warmup(settings, &rate);
        let load = Load {
            bootstrap: values.list("bootstrap"),
            topic: values.text("topic"),
            topics: values.count("topics") as u32,
            per_topic: values.is("per-topic"),
            partitions: values.count("partitions") as i32,
            replication: values.count("replication") as i16,
            topic_config,
            keep_topic: values.is("keep-topic"),
            client_id: values.text("client-id"),
            request_timeout: values.time("request-timeout"),
            keys: parse_keys(values.0.value("keys")).unwrap_or(KeyDistribution::None),
            key_bytes: values.bytes("key-bytes") as usize,
            ratio: values.count("ratio"),
            codec: codec(values.0.value("compression")),
            producers: (values.count("producers") * topic_sets) as u32,
            batch_bytes: values.bytes("batch") as usize,
            linger: values.time("linger"),
            in_flight: values.count("in-flight") as usize,
            partitions_per_request: per_request(&values, &rate),
            request_max: values.bytes("request-max") as usize,
            buffer_bytes: values.bytes("buffer") as usize,
            acks: acks(values.0.value("acks")),
            idempotent: idempotent(&values),
            delivery_timeout: values.time("delivery-timeout"),
            stamps: stamps(&values),
            consumers: (group_size * subscriptions.max(1.0) * topic_sets) as u32,
            group_size: group_size as u32,
            subscriptions: subscriptions as u32,
            commit: parse_duration(values.0.value("commit")).ok().filter(|interval| !interval.is_zero()),
            hold_back: values.bytes("hold-back"),
            fetch_sessions: values.is("fetch-sessions"),
            from: if values.0.value("from") == "end" { StartAt::End } else { StartAt::Beginning },
            until: if values.0.value("until") == "end" { StopAt::End } else { StopAt::Time },
            fetch_bytes: values.int("fetch-bytes"),
            fetch_max: values.int("fetch-max"),
            fetch_min: values.int("fetch-min"),
            fetch_wait: values.time("fetch-wait"),
            check: check(&values),
            churn: values.is("churn"),
            connections: values.count("connections") as u32,
            hold: values.time("hold"),
            ask: values.text("ask"),
            groups: values.count("groups") as u32,
            members: values.count("members") as u32,
            transact: values.is("transact"),
            transaction_batches: values.count("batches") as u32,
            abort_every: values.count("abort-every") as u32,
            records: values.count("records") as u64,
            bytes: values.bytes("bytes"),
            warmup,
            interval: values.time("interval").min(duration).max(Duration::from_millis(10)),
            threads: values.count("threads") as u16,
            pin: values.is("pin"),
            spin: values.time("spin"),
            seed: values.count("seed") as u64,
            machine: parse_machine(values.0.value("machine")).unwrap_or(Machine::ONLY),
            start_at: parse_moment(values.0.value("start-at")).unwrap_or_default(),
            gates: values.list("gate"),
            junit: values.text("junit"),
            lag_max: parse_duration(values.0.value("lag-max")).ok(),
            allow_saturated: values.is("allow-saturated"),
            pids,
            disk: values.text("disk"),
            metrics: values.list("broker-metrics"),
            label: values.text("label"),
            out: values.text("out"),
            quiet: values.is("quiet"),
            security: ClientSecurity::default(),
            stop: Stop::default(),
            rate,
            sizes,
            payloads: payloads.map(Arc::new),
            duration,
            verify,
        };
        problems.extend(load.contradictions());
        problems.extend(
            load.obstacles_to_sharing().into_iter().map(|why| format!("a run on several machines {why}")),
        );
        if problems.is_empty() { Ok(load) } else { Err(problems) }
    }

    /// Settings that contradict each other.
    fn contradictions(&self) -> Vec<String> {
        let mut found = Vec::new();
        if self.bootstrap.is_empty() {
            found.push("bootstrap is empty: name a broker as HOST:PORT".to_owned());
        }
        if self.stamps == Stamps::Every
            && self.sizes.smallest() < STAMP_BYTES
            && (self.produces() || self.churn)
        {
            found.push(format!(
                "size: values below {STAMP_BYTES} bytes have no room for the stamp; choose larger ones, or stamps=none"
            ));
        }
        if self.stamps == Stamps::None && (self.verify || self.check == Check::Records && self.consumers > 0)
        {
            found.push(
                "stamps=none leaves nothing to verify: drop stamps, verify or check=records".to_owned(),
            );
        }
        if self.idempotent && self.in_flight > IDEMPOTENT_IN_FLIGHT_MAX {
            found.push(format!(
                "in-flight = {}: an idempotent producer may have at most {IDEMPOTENT_IN_FLIGHT_MAX}; \
                 lower it, or set idempotence=false",
                self.in_flight
            ));
        }
        if self.idempotent && self.acks != Acks::All {
            found.push("idempotence=true needs acks=all".to_owned());
        }
        if self.verify && self.acks == Acks::None {
            found.push("verify needs acknowledgements, and acks=0 has none".to_owned());
        }
        if self.sizes.largest() > 100 * 1024 * 1024 {
            found.push("size: values above 100 MiB don't fit any request".to_owned());
        }
        if self.key_bytes < 16 && self.keys.count() > 1 << (4 * self.key_bytes) {
            found.push(format!(
                "key-bytes = {}: too few hexadecimal digits for {} keys",
                self.key_bytes,
                self.keys.count()
            ));
        }
        if self.producers.max(self.consumers) > CLIENTS_MAX {
            found.push(format!("a run can have at most {CLIENTS_MAX} producers, and as many consumers"));
        }
        if self.hold_back > 0 && !self.reads_what_it_sends() {
            found.push("hold-back needs producers, and consumers with until=time".to_owned());
        }
        found
    }

    fn obstacles_to_sharing(&self) -> Vec<&'static str> {
        let has_own_end =
            self.until == StopAt::End || self.hold_back > 0 || self.records > 0 || self.bytes > 0;
        let has_clients = self.churn || self.producers.saturating_add(self.consumers) >= self.machine.count;
        let obstacles = [
            (self.start_at.is_none(), "needs start-at"),
            (self.topic.is_empty() && !self.churn, "needs topic"),
            (self.out.is_empty(), "needs out, for the file that `merge` reads"),
            (has_own_end, "ends by its duration: drop records, bytes, hold-back and until=end"),
            (!has_clients, "needs a producer or a consumer for each machine"),
        ];
        obstacles.into_iter().filter(|it| it.0 && self.machine.count > 1).map(|it| it.1).collect()
    }

    /// The number of sets of topics that have clients of their own.
    #[must_use]
    pub fn topic_sets(&self) -> u32 {
        if self.per_topic { self.topics } else { 1 }
    }

    /// The indexes of the topics of a producer or a group.
    #[must_use]
    pub fn topics_of(&self, client: u32) -> Range<usize> {
        let topic = (client % self.topics) as usize;
        if self.per_topic { topic..topic + 1 } else { 0..self.topics as usize }
    }

    /// How often each record is read.
    #[must_use]
    pub fn readers(&self) -> u32 {
        if self.consumes() { self.subscriptions.max(1) } else { 0 }
    }

    /// Whether the consumers must get all records of the producers before the phase ends.
    #[must_use]
    pub fn reads_what_it_sends(&self) -> bool {
        self.produces() && self.consumes() && self.until == StopAt::Time
    }

    #[must_use]
    pub fn measures_e2e(&self) -> bool {
        self.reads_what_it_sends() && self.check == Check::Records
    }

    /// Whether this phase sends records.
    #[must_use]
    pub fn produces(&self) -> bool {
        self.producers > 0
    }

    /// Whether this phase reads records.
    #[must_use]
    pub fn consumes(&self) -> bool {
        self.consumers > 0
    }
}

/// A subscription has one consumer unless more are asked for.
fn group_size(values: &Values) -> f64 {
    values.count("consumers").max(values.count("subscriptions").min(1.0))
}

/// Reads or creates the given payloads.
#[expect(clippy::disallowed_methods, reason = "the file is read before a run, by no shard")]
fn payloads(settings: &JobSettings, sizes: &SizeDistribution) -> Result<Option<Payloads>, String> {
    let read = |path: &str| match std::fs::metadata(path) {
        Ok(it) if !it.is_file() || it.len() > PAYLOAD_BYTES_MAX => {
            Err(format!("{path} must be a file of at most 1 GiB"))
        }
        _ => std::fs::read(path).map_err(|error| format!("{path}: {error}")),
    };
    let payloads = match (parse_payload(settings.value("payload"))?, sizes) {
        (PayloadSource::Generated, _) => return Ok(None),
        _ if settings.is_set("ratio") => return Err("ratio applies only to generated values".to_owned()),
        (PayloadSource::File(path), _) => Payloads::single(read(path)?),
        (PayloadSource::Lines(path), _) => Payloads::lines(&ringlog_conf::text::decode(&read(path)?)),
        (PayloadSource::Pool { count, random_share }, &SizeDistribution::Fixed(size))
            if count.saturating_mul(size.max(16)) as u64 <= PAYLOAD_BYTES_MAX =>
        {
            let seed = Values(settings).count("seed") as u64;
            Payloads::pool(count, size, random_share, &mut ringlog_base::random::Random::new(seed))
        }
        (PayloadSource::Pool { .. }, _) => return Err("a pool needs one size, and at most 1 GiB".to_owned()),
    };
    match payloads.sizes() {
        None => Err("there are no values".to_owned()),
        Some(own) if settings.is_set("size") && own != *sizes => Err(format!(
            "its values have {:.0} bytes on average, but size is {}",
            own.mean(),
            settings.value("size")
        )),
        Some(_) => Ok(Some(payloads)),
    }
}

fn pairs(list: &[String], problems: &mut Vec<String>) -> Vec<(String, String)> {
    let mut found: Vec<(String, String)> = Vec::new();
    for item in list {
        match (item.split_once('='), found.last_mut()) {
            (Some((key, value)), _) => found.push((key.trim().to_owned(), value.trim().to_owned())),
            // The list was split within `cleanup.policy=compact,delete`.
            (None, Some((key, value))) if key == "cleanup.policy" => *value = format!("{value},{item}"),
            (None, _) => problems.push(format!("topic-config = {item:?}: write KEY=VALUE")),
        }
    }
    found
}

fn pid(text: &str, problems: &mut Vec<String>) -> Option<u32> {
    let number = text.parse().ok();
    if number.is_none() {
        problems.push(format!("broker-pid = {text:?}: must be a process ID"));
    }
    number
}

/// Chooses the warm-up. Unless a time is given, only phases that can become steady get a warm-up. A ramp never becomes
/// steady, and a phase with a limit on records or bytes may end too soon.
fn warmup(settings: &JobSettings, rate: &Rate) -> Warmup {
    let values = Values(settings);
    match parse_duration(settings.value("warmup")) {
        Ok(fixed) => Warmup::Fixed(fixed),
        Err(_) if matches!(rate, Rate::Ramp { .. }) => Warmup::Fixed(Duration::ZERO),
        Err(_) if is_bounded(&values) => Warmup::Fixed(Duration::ZERO),
        // Each machine would find another end.
        Err(_) if parse_machine(settings.value("machine")) != Ok(Machine::ONLY) => {
            Warmup::Fixed(values.time("warmup-max"))
        }
        Err(_) => Warmup::Auto(values.time("warmup-max")),
    }
}

/// Whether a limit other than the duration can end the phase: records, bytes, or the end of the log.
fn is_bounded(values: &Values) -> bool {
    values.count("records") > 0.0 || values.bytes("bytes") > 0 || values.0.value("until") == "end"
}

/// Returns the phase's duration. The default is long if the phase has another limit, so that the limit is reached.
fn duration(values: &Values) -> Duration {
    if is_bounded(values) && !values.0.is_set("duration") {
        BOUNDED_TIME_MAX
    } else {
        values.time("duration")
    }
}

/// Whether verification is on, either explicitly or because a gate needs it.
fn verify(values: &Values) -> bool {
    let needs = |gate: &String| VERIFIED.iter().any(|name| gate.contains(name));
    values.is("verify") || values.list("gate").iter().any(needs)
}

fn acks(word: &str) -> Acks {
    match word {
        "0" => Acks::None,
        "1" => Acks::Leader,
        _ => Acks::All,
    }
}

fn codec(word: &str) -> Codec {
    match word {
        "gzip" => Codec::Gzip,
        "snappy" => Codec::Snappy,
        "lz4" => Codec::Lz4,
        "zstd" => Codec::Zstd,
        _ => Codec::None,
    }
}

fn idempotent(values: &Values) -> bool {
    match values.0.value("idempotence") {
        "auto" => {
            let few = values.count("in-flight") as usize <= IDEMPOTENT_IN_FLIGHT_MAX;
            values.0.value("acks") == "all" && few
        }
        word => word == "true",
    }
}

fn per_request(values: &Values, rate: &Rate) -> usize {
    match values.count("partitions-per-request") as usize {
        0 if rate.is_open() || values.0.value("keys") != "none" => usize::MAX,
        0 => 1,
        some => some,
    }
}

fn stamps(values: &Values) -> Stamps {
    let read = verify(values) || group_size(values) > 0.0;
    let is_prepared = values.0.value("compression") != "none" || values.0.value("payload") != "generated";
    match values.0.value("stamps") {
        "none" => Stamps::None,
        "auto" if is_prepared && !read => Stamps::None,
        _ => Stamps::Every,
    }
}

fn check(values: &Values) -> Check {
    let produces = values.count("producers") > 0.0;
    match values.0.value("check") {
        "none" => Check::None,
        "crc" => Check::Crc,
        "auto" if !(verify(values) || produces && stamps(values) == Stamps::Every) => Check::None,
        _ => Check::Records,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<Load, String> {
        let mut settings = JobSettings::default();
        settings.add_toml(&text.parse().unwrap(), "test");
        Load::parse(&settings).map_err(|problems| problems.join("\n"))
    }

    #[test]
    fn defaults_are_those_of_kafkas_client() {
        let load = load("").unwrap();
        assert_eq!((load.in_flight, load.batch_bytes, load.acks), (5, 16 * 1024, Acks::All));
        assert!(load.idempotent && load.rate == Rate::Max);
        assert_eq!(load.partitions_per_request, 1);
    }

    #[test]
    fn what_depends_on_other_keys_follows_them() {
        assert!(!load("in-flight = 100").unwrap().idempotent);
        assert_eq!(load("rate = 5000").unwrap().partitions_per_request, usize::MAX);
        assert_eq!(load("compression = \"lz4\"").unwrap().stamps, Stamps::None);
        assert_eq!(load("compression = \"lz4\"\nconsumers = 1").unwrap().stamps, Stamps::Every);
        assert_eq!(load("consumers = 1").unwrap().check, Check::Records);
        assert_eq!(load("consumers = 1\nproducers = 0").unwrap().check, Check::None);
        assert_eq!(load("rate = \"ramp 1k..2k\"").unwrap().warmup, Warmup::Fixed(Duration::ZERO));
    }

    #[test]
    fn clients_are_counted_for_each_topic_and_subscription() {
        let each =
            load("topics = 5\nper-topic = true\nproducers = 2\nconsumers = 3\nsubscriptions = 4").unwrap();
        assert_eq!((each.producers, each.consumers, each.readers(), each.topics_of(7)), (10, 60, 4, 2..3));
        let all =
            load("topics = 5\nsubscriptions = 2\ntopic-config = \"cleanup.policy=compact,delete\"").unwrap();
        assert_eq!((all.producers, all.consumers, all.topics_of(7)), (1, 2, 0..5));
        assert_eq!(all.topic_config, [("cleanup.policy".to_owned(), "compact,delete".to_owned())]);
    }

    #[test]
    fn a_load_that_cant_be_sent_as_asked_is_refused() {
        for (text, part) in [
            ("keys = \"uniform 1k\"\nkey-bytes = 2", "too few"),
            ("payload = \"file /no/such/file\"", "/no/such/file"),
            ("payload = \"pool 1G 50%\"", "at most 1 GiB"),
            ("machine = \"1/2\"", "needs start-at"),
            ("hold-back = \"1GB\"", "needs producers"),
        ] {
            assert!(load(text).unwrap_err().contains(part), "{text}");
        }
    }

    #[test]
    fn contradictions_are_reported_all_at_once() {
        let problems =
            load("size = 10\nidempotence = true\nin-flight = 9\nacks = 0\nverify = true").unwrap_err();
        for part in ["28 bytes", "at most 5", "needs acks=all", "acks=0"] {
            assert!(problems.contains(part), "{problems}");
        }
    }
}
