//! Runs the commands of `ringlog` for daily work against a real broker, and checks what users see.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "a proxy has sockets and threads")]

use crate::broker::client::TestClient;
use crate::broker::{BrokerProcess, Launch, TIMEOUT_MS, TestDir, wait_for};
use ringlog_base::{ErrorCode, Order};
use ringlog_wire::batch::{BatchBuilder, Codec, TRANSACTIONAL};
use ringlog_wire::generated::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use ringlog_wire::generated::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest, InitProducerIdResponse,
    ProduceResponse,
};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};

pub(crate) struct Cluster {
    pub(crate) broker: BrokerProcess,
    scratch: TestDir,
}

impl Cluster {
    pub(crate) fn start(name: &str) -> Self {
        Cluster::start_in(TestDir::new(name), &|launch| launch)
    }

    pub(crate) fn start_in(scratch: TestDir, adapt: &dyn Fn(Launch) -> Launch) -> Self {
        let launch = adapt(Launch::new(&scratch)).shards(2).set("group.initial.rebalance.delay.ms", 0);
        // Use a free admin port, because tests run several brokers at the same time.
        Cluster { broker: launch.set("admin.listen", "127.0.0.1:0").start(), scratch }
    }

    /// Stops the broker, and returns its folder for another start.
    pub(crate) fn stop(self) -> TestDir {
        self.broker.stop();
        self.scratch
    }

    /// Kills the broker, and returns its folder for another start.
    pub(crate) fn kill(self) -> TestDir {
        self.broker.kill();
        self.scratch
    }

    /// Runs a command with this standard input.
    pub(crate) fn run(&self, arguments: &str, input: &str) -> Output {
        let mut command = Command::new(crate::broker::binary());
        command.args(arguments.split(' ')).arg("--bootstrap").arg(self.broker.address.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the command starts");
        child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("it reads");
        child.wait_with_output().expect("it ends")
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn expect(&self, arguments: &str, input: &str) -> String {
        let ran = self.run(arguments, input);
        assert!(ran.status.success(), "{arguments}: {}", String::from_utf8_lossy(&ran.stderr));
        String::from_utf8(ran.stdout).expect("text")
    }

    /// Runs a command, and parses its JSON output.
    pub(crate) fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.expect(&format!("{arguments} --json"), "")).expect("valid JSON")
    }

    /// Runs a command that must fail, and returns its error output.
    pub(crate) fn refused(&self, arguments: &str) -> String {
        let ran = self.run(arguments, "");
        assert_eq!(ran.status.code(), Some(1), "{arguments}: {}", String::from_utf8_lossy(&ran.stdout));
        String::from_utf8(ran.stderr).expect("text")
    }
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.order();
    lines
}

#[test]
fn records_are_found_by_their_exact_key_and_header() {
    let cluster = Cluster::start("commands-filters");
    cluster.expect("topic create gps", "");
    cluster.expect("produce gps --separator : -H zone=a", "truck-70:1\ntruck-7:2\n");
    cluster.expect("produce gps --separator : -H zone=ab", "truck-7:3\n");
    let found = ["--key truck-7", "--key truck-7 -n 1", "-H zone=a", "--key truck-7 -H zone=ab"];
    assert_eq!(
        found.map(|it| cluster.expect(&format!("consume gps -e {it}"), "")),
        ["2\n3\n", "2\n", "1\n2\n", "3\n"]
    );
    assert_eq!(cluster.expect("consume gps --from earliest --stop-when-idle 2s", ""), "1\n2\n3\n");
}

/// A broker whose topic t has a batch for each of these days of January 2026, with the day as its value.
fn with_days(name: &str, days: &[i64]) -> Cluster {
    let cluster = Cluster::start(name);
    cluster.expect("topic create t --set retention.ms=-1", "");
    for day in days {
        let ms = 1_767_225_600_000 + (day - 1) * 86_400_000;
        cluster.expect(
            "produce t --input json",
            &json!({ "timestamp": ms, "value": day.to_string() }).to_string(),
        );
    }
    cluster
}

#[test]
fn a_range_of_time_has_exactly_its_records_in_whatever_order_they_are() {
    let cluster = with_days("commands-times", &[1, 9, 1, 2, 4, 3, 1, 2]);
    for (flags, days) in [
        ("--from 2026-01-02 --to 2026-01-04", "2 3 2 "),
        ("--from 2026-01-02 --to 2026-01-04 -n 2", "2 3 "),
        ("--to 2026-01-02", "1 1 1 "),
        ("--from 4 --to 2026-01-04", "3 1 2 "),
        ("--from 2026-01-05 --to 2026-01-09", ""),
        ("--from 36500d --to 1s", "1 9 1 2 4 3 1 2 "),
        // Without a time at the end, a time is only the place to start.
        ("--from 2026-01-04 --to 4", "9 1 2 "),
    ] {
        assert_eq!(cluster.expect(&format!("consume t {flags}"), "").replace('\n', " "), days, "{flags}");
    }
}

#[test]
fn a_group_skips_no_record_and_fails_if_that_cuts_its_range_of_time_short() {
    let cluster = with_days("commands-group-times", &[1, 2, 4, 9, 5]);
    assert_eq!(cluster.expect("consume t -g g --from 2026-01-02 --to 2026-01-03", ""), "2\n");
    let cut_short = cluster.run("consume t -g g --from 2026-01-03 --to 2026-01-06", "");
    assert_eq!((cut_short.status.code(), &cut_short.stdout[..]), (Some(1), &b"4\n"[..]));
    let why = String::from_utf8_lossy(&cut_short.stderr);
    assert!(why.contains("stops at offset 3") && why.contains("offset 4 is within"), "{why}");
    assert_eq!(cluster.expect("consume t -g g --to 2026-01-06", ""), "");
    assert_eq!(cluster.expect("consume t -g g -e", ""), "9\n5\n");
}

#[test]
fn a_deletion_by_time_fails_if_a_record_dated_ahead_keeps_older_ones() {
    let cluster = with_days("commands-deletion-times", &[1, 2, 9, 3]);
    cluster.expect("topic delete-records t --before 2026-01-02", "");
    let why = cluster.refused("topic delete-records t --before 2026-01-05");
    assert!(why.contains("the first at offset 3, because the record at offset 2"), "{why}");
    assert_eq!(cluster.expect("consume t -e", ""), "9\n3\n");
    cluster.expect("topic delete-records t --before 2026-01-10", "");
    assert_eq!(cluster.expect("consume t -e", ""), "");
}

#[test]
fn the_lag_has_all_partitions_of_a_groups_topics_and_no_deleted_records() {
    let cluster = Cluster::start("commands-whole-lag");
    cluster.expect("topic create t", "");
    cluster.expect("produce t", "1\n2\n3\n4\n");
    cluster.expect("group reset g --topic t --to earliest", "");
    cluster.expect("topic delete-records t --before 3", "");
    assert!(
        cluster
            .expect("topic alter t --partitions 2 --dry-run", "")
            .contains("most keys get another partition")
    );
    cluster.expect("topic alter t --partitions 2", "");
    cluster.expect("produce t -p 1", "1\n2\n");
    assert_eq!(cluster.json("group lag g")["lag"], 3);
    assert_eq!(cluster.json("group list")["groups"][0]["lag"], 3);
    let page = cluster.expect(&format!("group lag g --admin {}", cluster.broker.admin_address()), "");
    assert!(page.contains("3 records behind"), "{page}");
}

#[test]
fn topics_are_created_changed_and_deleted() {
    let cluster = Cluster::start("commands-topics");
    assert_eq!(cluster.expect("topic list", ""), "no topics\n");
    let created = cluster.expect("topic create orders --partitions 3 --set retention.ms=1h", "");
    assert_eq!(created, "created     orders\npartitions  3\nreplicas    1\n");
    let again = cluster.refused("topic create orders");
    assert!(again.contains(&cluster.broker.address.to_string()), "{again}");
    assert!(again.contains("TOPIC_ALREADY_EXISTS") && again.contains("--if-not-exists"), "{again}");
    assert_eq!(cluster.expect("topic create orders --if-not-exists", ""), "exists  orders\n");

    cluster
        .expect("topic alter orders --partitions 4 --set max.message.bytes=2000000 --unset retention.ms", "");
    let topic = cluster.json("topic describe orders");
    assert_eq!(topic["partitions"].as_array().map(Vec::len), Some(4));
    assert_eq!(topic["settings"][0]["name"], "max.message.bytes");
    assert_eq!(topic["settings"].as_array().map(Vec::len), Some(1), "{topic}");
    assert!(cluster.refused("topic alter orders --partitions 2").contains("INVALID_PARTITIONS"));

    cluster.expect("config alter --topic orders --set cleanup.policy=compact", "");
    let settings = cluster.expect("config describe --topic orders", "");
    assert!(settings.lines().any(|line| line.starts_with("cleanup.policy") && line.contains("compact")));
    assert!(
        cluster.refused("config alter --topic orders --set cleanup.policy=no").contains("INVALID_CONFIG")
    );
    let all = cluster.json("config describe --broker 1 --all");
    assert!(all["settings"].as_array().is_some_and(|settings| settings.len() > 20), "{all}");

    assert_eq!(cluster.expect("topic delete orders", ""), "deleted  orders\n");
    assert!(cluster.refused("topic describe orders").contains("ringlog topic list"));
}

#[test]
fn records_come_back_as_they_were_written() {
    let cluster = Cluster::start("commands-records");
    cluster.expect("topic create t --partitions 3", "");
    let lines = "a=1\nb=2\nc=NULL\na=3\nNULL=4\n";
    cluster.expect("produce t --separator = --null NULL --header source=test", lines);
    let all = cluster.expect("consume t --stop-at-end --show key,headers", "");
    let expected = [
        "a\tsource=test\t1",
        "a\tsource=test\t3",
        "b\tsource=test\t2",
        "c\tsource=test\tnull",
        "null\tsource=test\t4",
    ];
    assert_eq!(sorted(&all), expected);
    let positions = |line: &str| all.lines().position(|other| other == line);
    assert!(positions(expected[0]) < positions(expected[1]), "records of a key stay in order");

    for (nth, codec) in ["none", "gzip", "snappy", "lz4", "zstd"].iter().enumerate() {
        let input = format!("{codec}-1\n{codec}-2\n");
        cluster.expect(
            &format!("produce t --partition 0 --compression {codec} --acks {}", ["all", "1"][nth % 2]),
            &input,
        );
        assert_eq!(cluster.expect("consume t --partition 0 --from -2 --stop-at-end", ""), input, "{codec}");
    }
    cluster.expect("produce t --partition 0 --acks 0", "unconfirmed\n");
    wait_for("the record is committed", || {
        (cluster.expect("consume t --partition 0 --from -1 -n 1", "") == "unconfirmed\n").then_some(())
    });

    let json = cluster.expect("consume t --stop-at-end --json --from 1h", "");
    let records: Vec<Value> = json.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(records.len(), 16);
    let tombstone = records.iter().find(|record| record["key"] == "c").expect("the tombstone");
    assert_eq!((&tombstone["value"], &tombstone["topic"]), (&Value::Null, &json!("t")));
    assert_eq!(tombstone["headers"], json!([{ "name": "source", "value": "test" }]));
    assert_eq!(cluster.expect("consume t --stop-at-end --from 2100-01-01T00:00:00Z", ""), "");

    let missing = cluster.run("produce t --separator =", "a=1\nno separator\na=2\n");
    assert!(String::from_utf8_lossy(&missing.stderr).contains("line 2 has no separator"));
    assert!(String::from_utf8_lossy(&missing.stdout).contains("RECORDS"), "the first line was written");
}

/// Records with everything that a copy could lose, as `consume --json` prints them.
const RECORDS: &str = concat!(
    r#"{"topic":"a","partition":1,"offset":0,"timestamp":1700000000000,"key":{"base64":"/wA="},"value":null,"#,
    r#""headers":[{"name":"h","value":null},{"name":"h","value":{"base64":"gA=="}}]}"#,
    "\n",
    r#"{"topic":"a","partition":1,"offset":1,"timestamp":5,"key":null,"value":"two\nlines","headers":[]}"#,
    "\n",
    r#"{"topic":"a","partition":1,"offset":2,"timestamp":1800000000,"key":"","value":"needle","headers":[]}"#,
    "\n",
);

#[test]
fn records_are_copied_without_loss_and_are_found_in_the_files_after_a_kill() {
    let cluster = Cluster::start("commands-copies");
    cluster.expect("topic create a -p 2 --set retention.ms=-1", "");
    cluster.expect("topic create b -p 1", "");
    cluster.expect("produce a --input json --keep-partitions", RECORDS);
    cluster.expect("produce b", "x\ny\nz\n");
    assert_eq!(cluster.expect("consume a --stop-at-end --json", ""), RECORDS);
    let both = cluster.expect(r"consume a b --from 1 --to 2 --format %t-%p@%o:%S\n", "");
    assert_eq!(sorted(&both), ["a-1@1:9", "b-0@1:1"]);
    let member = r"consume a b --group g --to latest --format %t\n";
    assert_eq!(cluster.expect(member, "").lines().count(), 6);
    assert_eq!(cluster.expect(member, ""), "", "the offsets of both topics are committed");

    let data = cluster.scratch.0.join("data");
    let log = |arguments: &str| {
        let mut command = Command::new(crate::broker::binary());
        let ran = command.arg("log").args(arguments.split(' ')).arg("--data-dir").arg(&data).output();
        let ran = ran.expect("the command starts");
        (ran.status.success(), String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned())
    };
    assert!(matches!(log("list"), (false, text) if text.contains("stop it first")));
    cluster.broker.kill();
    assert_eq!(log("dump a --json"), (true, RECORDS.to_owned()));
    assert!(matches!(log("verify"), (true, _)), "{:?}", log("verify"));
}

#[test]
fn a_context_names_the_cluster_for_the_protocol_and_for_pages() {
    let cluster = Cluster::start("commands-contexts");
    let run = |arguments: &str, variables: &[(&str, &str)]| {
        let mut command = Command::new(crate::broker::binary());
        command.args(arguments.split(' ')).env("XDG_CONFIG_HOME", &cluster.scratch.0);
        let ran = command.envs(variables.iter().copied()).output().expect("the command starts");
        String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned()
    };
    let (address, admin) = (cluster.broker.address.to_string(), cluster.broker.admin_address());
    assert_eq!(run("topic list", &[("RINGLOG_BOOTSTRAP", &address)]), "no topics\n");
    run(&format!("context add here -b {address} --admin {admin}"), &[]);
    run("context use here", &[]);
    assert_eq!(run("topic list", &[]), "no topics\n");
    assert!(run("topic list", &[("RINGLOG_CONTEXT", "other")]).contains("no context other, only here"));
    // These commands check the broker's identity with a timeout of two seconds, which may expire on a busy machine.
    wait_for("the metrics", || run("metrics", &[]).contains("ringlog_build_info").then_some(()));
    let why = format!("group why g -b {address} --admin {admin}");
    wait_for("the page of a group", || run(&why, &[]).contains("about a group g").then_some(()));
}

#[test]
fn a_consumer_ends_when_nobody_reads_its_output() {
    let cluster = Cluster::start("commands-closed-output");
    cluster.expect("topic create t --partitions 1", "");
    cluster.expect("produce t", "1\n");
    let mut command = Command::new(crate::broker::binary());
    command
        .args(["consume", "t", "--from", "earliest", "--bootstrap"])
        .arg(cluster.broker.address.to_string());
    let mut child = command.stdout(Stdio::piped()).spawn().expect("the command starts");
    let mut output = BufReader::new(child.stdout.take().expect("a pipe"));
    let mut line = String::new();
    output.read_line(&mut line).expect("a record");
    assert_eq!(line, "1\n");
    drop(output);
    let status = wait_for("the end of the command", || child.try_wait().expect("its status"));
    assert!(status.success(), "{status}");
}

/// The next frame, with its length.
pub(crate) fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = length.to_vec();
    stream.take(u32::from_be_bytes(length).into()).read_to_end(&mut frame)?;
    Ok(frame)
}

/// Proxies a connection to the broker. The proxy puts COORDINATOR_LOAD_IN_PROGRESS into the first three responses to
/// ListGroups and ListTransactions, and closes the connection when the client sends OffsetFetch.
fn forward_as_loading(mut client: TcpStream, broker: SocketAddr) -> io::Result<()> {
    let (mut broker, mut refusals) = (TcpStream::connect(broker)?, 0);
    loop {
        let request = read_frame(&mut client)?;
        if request[4..6] == [0, 9] {
            return Ok(());
        }
        broker.write_all(&request)?;
        let mut response = read_frame(&mut broker)?;
        if matches!(request[4..6], [0, 16 | 66]) && refusals < 3 {
            // The code follows the length, the correlation ID, the tagged fields and the throttle time.
            response[13..15].copy_from_slice(&ErrorCode::CoordinatorLoadInProgress.code().to_be_bytes());
            refusals += 1;
        }
        client.write_all(&response)?;
    }
}

#[test]
fn lists_wait_for_coordinators_that_are_loading() {
    let scratch = TestDir::new("commands-loading");
    // The broker advertises the proxy, which has the broker's port on another address.
    let launch = Launch::new(&scratch).shards(1).arg("--advertise").arg("127.0.0.99:0");
    let cluster = Cluster { broker: launch.set("admin.listen", "127.0.0.1:0").start(), scratch };
    let broker = cluster.broker.address;
    let proxy = TcpListener::bind(("127.0.0.99", broker.port())).expect("the port is free");
    std::thread::spawn(move || {
        for client in proxy.incoming().flatten() {
            std::thread::spawn(move || forward_as_loading(client, broker));
        }
    });
    assert_eq!(cluster.json("group list")["groups"], json!([]));
    assert_eq!(cluster.json("txn list")["transactions"], json!([]));
    cluster.broker.client().create_topic("data", 20, &[]);
    crate::compaction::find(&mut cluster.broker.client());
    crate::compaction::commit(&mut cluster.broker.client(), 0);
    let ran = cluster.run("group list", "");
    let is_listed = String::from_utf8_lossy(&ran.stdout).contains("Empty");
    assert!(is_listed && !ran.status.success(), "a group is listed even if its offsets are unknown: {ran:?}");
}

#[test]
fn groups_continue_where_they_are_told_to() {
    let cluster = Cluster::start("commands-groups");
    cluster.expect("topic create t --partitions 3", "");
    for partition in 0..2 {
        cluster.expect(&format!("produce t --partition {partition}"), "1\n2\n3\n");
    }
    let read = "consume t --group g --stop-at-end --from earliest";
    assert_eq!(sorted(&cluster.expect(read, "")), ["1", "1", "2", "2", "3", "3"]);
    assert_eq!(cluster.expect(read, ""), "", "the offsets are committed");
    cluster.expect("produce t --partition 1", "4\n");
    let lag = cluster.json("group lag g");
    assert_eq!((&lag["lag"], &lag["offsets"][1]["committed"]), (&json!(1), &json!(3)), "{lag}");
    assert_eq!(lag["offsets"][2]["committed"], 0, "also where the group has read nothing yet");
    let group = cluster.expect("group list", "");
    assert!(group.lines().any(|line| line.starts_with("g ") && line.contains("Empty")), "{group}");

    let planned = cluster.expect("group reset g --to earliest --dry-run", "");
    assert!(planned.starts_with("would change  group g\n"), "{planned}");
    assert_eq!(cluster.json("group describe g")["offsets"][0]["committed"], 3, "nothing has changed");
    cluster.expect("group reset g --to -2 --topic t:0", "");
    assert_eq!(sorted(&cluster.expect(read, "")), ["2", "3", "4"]);
    assert_eq!(cluster.expect("group delete g g", ""), "deleted  g\n");
    assert!(cluster.refused("group delete g --dry-run").contains("GROUP_ID_NOT_FOUND"));
    assert!(cluster.refused("group describe g").contains("GROUP_ID_NOT_FOUND"));

    // With a data directory, the command reads the broker's admin page.
    cluster.expect("consume t --group h --stop-at-end", "");
    let mut command = Command::new(crate::broker::binary());
    command.args(["group", "lag", "h", "--data-dir"]).arg(cluster.scratch.0.join("data"));
    let page = command.output().expect("the command starts");
    assert!(String::from_utf8_lossy(&page.stdout).contains("drained in"), "{page:?}");
}

/// A producer with a transactional ID.
pub(crate) struct Transaction {
    client: TestClient,
    id: &'static str,
    producer: (i64, i16),
    sequence: i32,
}

impl Transaction {
    pub(crate) fn new(cluster: &Cluster, id: &'static str) -> Self {
        let mut client = cluster.broker.client();
        let find = FindCoordinatorRequest { key: id.into(), key_type: 1, ..Default::default() };
        wait_for("the coordinator", || {
            let found: FindCoordinatorResponse = client.call((10, 3), &find).expect("a response");
            (found.error_code == 0).then_some(())
        });
        let init = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let producer = wait_for("a producer ID", || {
            let made: InitProducerIdResponse = client.call((22, 4), &init).expect("a response");
            (made.error_code == 0).then_some((made.producer_id, made.producer_epoch))
        });
        Transaction { client, id, producer, sequence: 0 }
    }

    fn write(&mut self, value: &str) {
        self.write_to("t", value);
    }

    pub(crate) fn write_to(&mut self, name: &str, value: &str) {
        let (producer_id, producer_epoch) = self.producer;
        let topic = AddPartitionsToTxnTopic { name: name.into(), partitions: vec![0] };
        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.into(),
            v3_and_below_producer_id: producer_id,
            v3_and_below_producer_epoch: producer_epoch,
            v3_and_below_topics: vec![topic],
            ..Default::default()
        };
        wait_for("the partition in the transaction", || {
            let added: AddPartitionsToTxnResponse = self.client.call((24, 3), &add).expect("a response");
            let code = added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code;
            (code == 0).then_some(())
        });
        let now = crate::broker::client::now_ms();
        let batch = BatchBuilder::new(Codec::Zstd, now)
            .producer(producer_id, producer_epoch, self.sequence)
            .attributes(TRANSACTIONAL)
            .record(now, None, Some(value.as_bytes()))
            .build();
        self.sequence += 1;
        let mut request = crate::broker::client::produce_request(name, 0, batch, -1);
        request.transactional_id = Some(self.id.into());
        let written: ProduceResponse =
            self.client.call(crate::broker::client::PRODUCE, &request).expect("a response");
        assert_eq!(written.responses[0].partition_responses[0].error_code, 0, "{value}");
    }

    pub(crate) fn end(&mut self, committed: bool) -> ErrorCode {
        let (producer_id, producer_epoch) = self.producer;
        let end = EndTxnRequest { transactional_id: self.id.into(), producer_id, producer_epoch, committed };
        let ended: EndTxnResponse = self.client.call((26, 3), &end).expect("a response");
        crate::broker::client::error_code(ended.error_code)
    }
}

#[test]
fn transactions_are_shown_and_aborted() {
    let cluster = Cluster::start("commands-transactions");
    cluster.expect("topic create t --partitions 1", "");
    let mut transaction = Transaction::new(&cluster, "mover");
    transaction.write("committed");
    assert_eq!(transaction.end(true), ErrorCode::None);
    transaction.write("aborted");
    assert_eq!(transaction.end(false), ErrorCode::None);
    transaction.write("open");

    let uncommitted = "consume t --from earliest -n 3";
    assert_eq!(cluster.expect(uncommitted, ""), "committed\naborted\nopen\n");
    let committed = "consume t --stop-at-end --read-committed";
    assert_eq!(cluster.expect(committed, ""), "committed\n");
    assert_eq!(cluster.json("txn list")["transactions"][0]["state"], "Ongoing");
    let shown = cluster.json("txn describe mover");
    assert_eq!((&shown["state"], &shown["partitions"][0]["topic"]), (&json!("Ongoing"), &json!("t")));
    assert_eq!(cluster.expect("txn hanging --idle 0s", ""), "no hanging transactions\n");

    let planned = cluster.expect("txn abort mover --dry-run", "");
    assert!(planned.contains("what it has written to 1 partition"), "{planned}");
    assert_eq!(cluster.json("txn list")["transactions"][0]["state"], "Ongoing");
    assert!(cluster.expect("txn abort mover", "").starts_with("fenced        mover\n"));
    assert_ne!(transaction.end(true), ErrorCode::None, "the producer is fenced");
    cluster.expect("produce t", "after\n");
    assert_eq!(cluster.expect(committed, ""), "committed\nafter\n");
    assert!(cluster.refused("txn abort other").contains("TRANSACTIONAL_ID_NOT_FOUND"));

    // Abort a hanging transaction: the partition's leader writes the marker without a coordinator.
    let mut stuck = Transaction::new(&cluster, "stuck");
    stuck.write("stuck");
    cluster.expect("produce t", "behind\n");
    assert_eq!(cluster.expect(committed, ""), "committed\nafter\n");
    let hidden = cluster.run("consume t --read-committed --to 2999-01-01", "").stderr;
    assert!(
        String::from_utf8_lossy(&hidden).contains("t-0: an open transaction hides the records from offset")
    );
    let offsets = cluster.expect("consume t --from -2 --stop-at-end --show offset", "");
    let (start, _) = offsets.split_once('\t').expect("the offset of the open record");
    assert!(cluster.refused("txn abort --topic t --partition 0 --start-offset 0").contains("txn hanging"));
    cluster.expect(&format!("txn abort --topic t --partition 0 --start-offset {start}"), "");
    assert_eq!(cluster.expect(committed, ""), "committed\nafter\nbehind\n");
}

#[test]
fn a_cluster_tells_how_it_is() {
    let cluster = Cluster::start("commands-cluster");
    cluster.expect("topic create t --partitions 2", "");
    let health = cluster.json("cluster health");
    assert_eq!((&health["healthy"], &health["brokers"]), (&json!(true), &json!(1)), "{health}");
    let brokers = cluster.json("cluster brokers");
    let address = cluster.broker.address.to_string();
    assert_eq!(
        (&brokers["brokers"][0]["address"], &brokers["brokers"][0]["leads"]),
        (&json!(address), &json!(2))
    );
    cluster.expect("produce t", "1\n");
    let disks = cluster.json(&format!("cluster disks --admin {}", cluster.broker.admin_address()));
    for part in ["record_bytes", "other_bytes", "free_bytes"] {
        assert!(disks["disks"][0][part].as_i64().is_some_and(|bytes| bytes > 0), "{disks}");
    }
    assert_eq!(cluster.json("cluster quorum")["nodes"][0]["role"], "leader");
    assert!(cluster.refused("cluster drain 9").contains("broker 9 doesn't run and has no replicas"));
    assert!(cluster.refused("topic create u --set retention.ms=1d --set retention.ms=2d").contains("twice"));
    let warning = cluster.refused("cluster maintenance on 1");
    assert!(warning.contains("broker 1 still leads 2 partitions"), "{warning}");
    assert_eq!(cluster.json("cluster health")["in_maintenance"], json!([1]));
    cluster.expect("cluster maintenance off 1", "");

    let page = |arguments: &[&str]| {
        let ran = Command::new(crate::broker::binary()).args(arguments).output().expect("it starts");
        String::from_utf8(ran.stdout).expect("text")
    };
    for shell in ["bash", "zsh", "fish"] {
        assert!(page(&["completion", shell]).contains("stop-at-end"), "{shell}");
    }
    let manual = page(&["man", "topic", "create"]);
    assert!(manual.contains("ringlog\\-topic\\-create") && manual.contains("if\\-not\\-exists"), "{manual}");
}

#[test]
fn the_doctor_finds_what_is_wrong_and_says_what_to_do() {
    let cluster = Cluster::start("commands-doctor");
    // The machine may be busy, and its disk may be slow or nearly full. Neither is this cluster's fault.
    let findings = || {
        let ran = cluster.run(&format!("doctor --json --admin {}", cluster.broker.admin_address()), "");
        let found: Value = serde_json::from_slice(&ran.stdout).expect("valid JSON");
        let mut found = found["findings"].as_array().expect("a list").clone();
        found.retain(|finding| !finding["problem"].as_str().is_some_and(|text| text.starts_with("The disk")));
        found.retain(|finding| finding["kind"] != "stalls");
        (found, ran.status.code())
    };
    cluster.expect("topic create t", "");
    cluster.expect("topic alter t --set min.insync.replicas=2 --set max.message.bytes=100", "");
    cluster.expect("produce t", "4\n");
    assert_eq!(findings().0, [Value::Null; 0], "one replica is enough, whatever min.insync.replicas is");

    assert!(!cluster.run("produce t", &"x".repeat(200)).status.success());
    // The broker reuses its findings for a second.
    let (found, status) = wait_for("a finding", || Some(findings()).filter(|(found, _)| !found.is_empty()));
    assert!(found.len() == 1 && status != Some(0), "{found:?}");
    assert_eq!((&found[0]["level"], &found[0]["kind"]), (&json!("warning"), &json!("client_rejected")));
    assert!(found[0]["advice"].as_str().is_some_and(|text| text.contains("alter t --set max.message.bytes")));
}

#[test]
fn findings_can_be_silenced_for_one_run_or_for_everybody() {
    let cluster = Cluster::start("commands-silence");
    let level = |flags: &str| {
        let ran =
            cluster.run(&format!("doctor --json --admin {}{flags}", cluster.broker.admin_address()), "");
        let found: Value = serde_json::from_slice(&ran.stdout).expect("valid JSON");
        let rejected = found["findings"].as_array()?.iter().find(|it| it["kind"] == "client_rejected")?;
        rejected["level"].as_str().map(str::to_owned)
    };
    cluster.expect("topic create t --set max.message.bytes=100", "");
    assert!(!cluster.run("produce t", &"x".repeat(200)).status.success());
    assert_eq!(wait_for("a finding", || level(" --silence client_rejected:other")), "warning");
    assert_eq!(level(" --silence clock,client_rejected:t").as_deref(), Some("note"));
    assert_eq!(cluster.run("doctor --silence nonsense", "").status.code(), Some(2));
    cluster.expect("config alter --all-brokers --set doctor.silence=client_rejected", "");
    wait_for("the setting silences the finding", || level("").filter(|level| level == "note"));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads the file that a command has written")]
fn a_bundle_has_what_a_maintainer_needs_and_no_secret() {
    const SECRET: &str = "hush-4711";
    let scratch = TestDir::new("commands-bundle");
    let launch = Launch::new(&scratch)
        .set("admin.listen", "127.0.0.1:0")
        .set("delegation.token.secret.key", SECRET)
        .set("ssl.keystore.password", SECRET)
        .set(
            "org.apache.kafka.sasl.oauthbearer.allowed.urls",
            format!("https://me:{SECRET}@keys/a?token={SECRET}"),
        );
    let mut cluster = Cluster { broker: launch.start(), scratch };
    cluster.expect("topic create orders", "");
    cluster.expect("produce orders", &format!("{SECRET}\n"));
    cluster.expect("consume orders --group billing --from earliest -n 1", "");
    cluster.broker.kill();
    cluster.broker = launch.start();

    let file = cluster.scratch.0.join("bundle.json");
    let command = format!("doctor --admin {} --bundle {}", cluster.broker.admin_address(), file.display());
    // On a busy machine, doctor may give up on the broker's pages.
    let text = wait_for("a bundle with the broker's pages", || {
        let _ = std::fs::remove_file(&file);
        cluster.run(&command, "");
        let text = std::fs::read_to_string(&file).expect("the bundle exists");
        assert!(!text.contains(SECRET), "{text}");
        text.contains("ringlog_findings").then_some(text)
    });
    let bundle: Value = serde_json::from_str(&text).expect("valid JSON");
    // Doctor reports only a broker's most severe past event. On a busy machine, stalls outrank a single crash.
    let findings = bundle["findings"].to_string();
    assert!(findings.contains("after a crash") || findings.contains(r#""kind":"stalls""#), "{findings}");
    for (part, words) in [
        ("conditions", "RestartedUnclean"),
        ("brokers", "delegation.token.secret.key"),
        ("brokers", "https://(hidden)@keys/a?(hidden)"),
        ("brokers", "ringlog_findings"),
        ("topics", "orders"),
        ("groups", "billing"),
    ] {
        assert!(bundle[part].to_string().contains(words), "{part} lacks {words}: {}", bundle[part]);
    }
    assert!(cluster.refused(&command).contains("exists"), "a bundle replaces no file");
}
