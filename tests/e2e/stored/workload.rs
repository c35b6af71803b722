//! What a sample has, and what clients do with it after it was opened. `finish` has to work with all earlier samples.

use crate::broker::client::now_ms;
use crate::broker::{TestDir, wait_for};
use crate::commands::{Cluster, Transaction};
use ringlog_base::ErrorCode;
use ringlog_rt::write_private_file;
use std::ops::Range;

const TIERED: &str = "--set remote.storage.enable=true";
const PASSWORD: &str = "open-sesame";
const EARLIEST_LOCAL: i64 = -4;

/// Fills a new broker. A clean stop then sorts these records into segment files.
pub(super) fn begin(cluster: &Cluster, source: TestDir, source_port: u16) {
    let password = source.0.join("password");
    write_private_file(&password, PASSWORD.as_bytes()).expect("the file can be written");
    for command in [
        "topic create plain --partitions 4 --set max.message.bytes=2000000",
        &format!("topic create cold --partitions 1 {TIERED} --set local.retention.ms=1"),
        &format!("topic create paid --partitions 1 {TIERED}"),
        &format!(
            "topic create table --partitions 1 {TIERED} --set cleanup.policy=compact --set segment.ms=100 \
             --set min.cleanable.dirty.ratio=0.01"
        ),
        "topic create open --partitions 1",
        "topic create both --partitions 1",
        "topic create jobs --partitions 1",
        "topic create gone --partitions 1",
        &format!("user add alice --password-file {}", password.display()),
        "acl add --user alice --consumer --topic plain --group-prefix re",
        "acl add --user alice --deny --operation read --topic paid --host 127.0.0.9",
        "quota set --user alice producer_byte_rate=10MB",
        "config alter --all-brokers --set message.max.bytes=1500000",
        "config alter --group workers --set share.auto.offset.reset=earliest --set share.delay=header",
    ] {
        cluster.expect(command, "");
    }
    cluster.expect("produce gone", "deleted\n");
    cluster.expect("topic delete gone", "");
    cluster.expect(&format!("produce jobs --header deliver-at={}", now_ms() + 86_400_000), "later\n");
    cluster.expect("produce jobs", &lines("job", 0..6));
    round(cluster, 0);
    cluster.expect("topic delete-records plain:1 --before 2", "");
    Transaction::new(cluster, "unfinished").write_to("open", "never committed");
    cluster.expect("produce open", "behind\n");
    let source = Cluster::start_in(source, &|mut launch| {
        launch.args[3] = format!("127.0.0.1:{source_port}");
        launch.set("log.retention.ms", -1)
    });
    mirror(cluster, &source);
}

/// Adds records that a kill leaves in the journal.
pub(super) fn go_on(cluster: &Cluster) {
    round(cluster, 1);
}

fn round(cluster: &Cluster, nth: usize) {
    for (partition, codec) in ["gzip", "snappy", "lz4", "zstd"].into_iter().enumerate() {
        let produce =
            format!("produce plain -p {partition} --compression {codec} --separator : -H round={nth}");
        cluster.expect(&produce, &lines(codec, 0..4));
    }
    cluster.expect("produce cold --separator :", &lines("cold", 4 * nth..4 * nth + 4));

    let mut transaction = Transaction::new(cluster, "billing");
    for (value, commits) in [("first", true), ("aborted", false), ("second", true)] {
        transaction.write_to("paid", &format!("{value} {nth}"));
        assert_eq!(transaction.end(commits), ErrorCode::None);
    }

    let rows = lines("old", 0..6 - 2 * nth) + &lines("new", 1..3) + &format!("{}:NULL\n", 5 - 2 * nth);
    cluster.expect("produce table --separator : --null NULL", &rows);
    wait_for("the table is compacted", || {
        cluster.expect("produce table --separator :", "last:\n");
        (!cluster.expect("consume table --from earliest -e", "").contains("old 1")).then_some(())
    });

    cluster.expect("consume cold --group readers --from earliest -n 3", "");
    cluster.expect("consume jobs --share workers -n 2", "");
    let (mut client, end) = (cluster.broker.client(), 4 * (nth as i64 + 1));
    wait_for("the disk is freed", || {
        (client.list_offset("cold", 0, EARLIEST_LOCAL).ok()?.1 == end).then_some(())
    });
}

/// Leaves a paused mirror, with a promoted topic, a copied one, a group, and a topic that it had to leave out.
fn mirror(cluster: &Cluster, source: &Cluster) {
    for topic in ["copied", "promoted", "both"] {
        source.expect(&format!("topic create {topic} --partitions 1"), "");
        source.expect(&format!("produce {topic} --separator :"), &lines(topic, 0..3));
    }
    source.expect("consume copied --group copiers --from earliest -n 2", "");
    cluster.run(&format!("mirror create m --source {} --exclude-topics both", source.broker.address), "");
    wait_for("the copy", || {
        let offsets = cluster.run("group describe copiers", "").stdout;
        let records = cluster.run("consume copied promoted --from earliest -e", "").stdout;
        let [offsets, records] = [offsets, records].map(|it| String::from_utf8(it).expect("text"));
        (offsets.contains("copied") && records.lines().count() == 6).then_some(())
    });
    cluster.expect("mirror promote m --topic promoted --quiet 10ms --timeout 4m", "");
    cluster.run("mirror alter m --exclude-topics none", "");
    wait_for("the omission", || {
        String::from_utf8_lossy(&cluster.run("mirror status m", "").stdout).contains("both").then_some(())
    });
    cluster.expect("mirror pause m", "");
}

/// Goes on where the clients of a sample have stopped.
pub(super) fn finish(cluster: &Cluster) {
    // A new producer with the ID aborts the transaction, if its timeout hasn't.
    let mut successor = Transaction::new(cluster, "unfinished");
    successor.write_to("open", "committed");
    assert_eq!(successor.end(true), ErrorCode::None);
    assert_eq!(
        cluster.expect("consume open --from earliest --read-committed -n 2", ""),
        "behind\ncommitted\n"
    );

    let waiting =
        cluster.json("group describe workers")["offsets"][0]["lag"].as_u64().expect("a lag") as usize;
    let jobs = cluster.expect(&format!("consume jobs --share workers -n {}", waiting - 1), "");
    let done = 7 - waiting;
    assert!((0..done).all(|nth| !jobs.contains(&format!("job {nth}"))), "accepted jobs came again: {jobs}");

    cluster.expect("produce promoted", "ours\n");
    assert!(!cluster.run("produce copied", "ours\n").status.success());
}

pub(super) fn log_in(cluster: &Cluster) {
    let login = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=SCRAM-SHA-256 -X sasl.username=alice";
    let topics = cluster.json(&format!("topic list {login} -X sasl.password={PASSWORD}"));
    assert_eq!(
        Vec::from_iter(topics["topics"].as_array().expect("a list").iter().map(|it| &it["topic"])),
        ["plain"]
    );
}

fn lines(name: &str, numbers: Range<usize>) -> String {
    numbers.map(|nth| format!("{nth}:{name} {nth}\n")).collect()
}
