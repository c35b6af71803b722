//! `ringlog produce` and `consume` with more records than one request carries.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "a proxy has sockets and threads")]

use crate::broker::{TestDir, wait_for};
use crate::commands::{Cluster, read_frame};
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Numbered lines of 10 kB.
fn lines(count: usize) -> String {
    (0..count).map(|number| format!("{number}={}\n", "x".repeat(10_000))).collect()
}

/// The keys in a topic, by partition and then by offset.
fn keys(cluster: &Cluster, partitions: usize) -> Vec<Vec<usize>> {
    let mut keys = vec![Vec::new(); partitions];
    for line in cluster.expect(r"consume t --stop-at-end --format %p:%k\n", "").lines() {
        let (partition, key) = line.split_once(':').expect("two fields");
        keys[partition.parse::<usize>().expect("a number")].push(key.parse().expect("a number"));
    }
    keys
}

/// Forwards a connection. Of the Produce requests of all connections, every seventh one reaches the broker as the last one
/// of its connection, whose responses are then lost.
fn forward_and_cut(mut client: TcpStream, broker: SocketAddr, requests: &AtomicUsize) -> io::Result<()> {
    let mut broker = TcpStream::connect(broker)?;
    let (mut from, mut to) = (broker.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || io::copy(&mut from, &mut to));
    loop {
        let request = read_frame(&mut client)?;
        if request[4..6] == [0, 0] && requests.fetch_add(1, Ordering::Relaxed) % 7 == 6 {
            client.shutdown(Shutdown::Both)?;
            return broker.write_all(&request);
        }
        broker.write_all(&request)?;
    }
}

#[test]
fn lost_responses_neither_repeat_nor_reorder_records() {
    // The broker advertises the proxy, which has the broker's port on another address.
    let advertise = |launch: crate::broker::Launch| launch.arg("--advertise").arg("127.0.0.98:0");
    let cluster = Cluster::start_in(TestDir::new("pipelines-lost"), &advertise);
    let (broker, requests) = (cluster.broker.address, Arc::new(AtomicUsize::new(0)));
    let (proxy, counted) =
        (TcpListener::bind(("127.0.0.98", broker.port())).expect("a free port"), requests.clone());
    std::thread::spawn(move || {
        for client in proxy.incoming().flatten() {
            let counted = counted.clone();
            std::thread::spawn(move || forward_and_cut(client, broker, &counted));
        }
    });
    cluster.expect("topic create t --partitions 1", "");
    let report = cluster.expect("produce t --separator =", &lines(1000));
    assert_eq!(Vec::from_iter(report.split_whitespace().skip(6)), ["0", "1000", "0", "999"]);
    assert_eq!(keys(&cluster, 1), [Vec::from_iter(0..1000)]);
    assert!(requests.load(Ordering::Relaxed) > 14, "connections were cut");
}

#[test]
fn batches_are_cut_to_the_size_that_a_topic_takes() {
    for acks in ["all", "1"] {
        let cluster = Cluster::start(&format!("pipelines-cut-{acks}"));
        cluster.expect("topic create t --partitions 2 --set max.message.bytes=15000", "");
        let ran = cluster.run(&format!("produce t --separator = --acks {acks}"), &(lines(60) + "no key\n"));
        assert!(String::from_utf8_lossy(&ran.stderr).contains("line 61 has no separator"), "{ran:?}");
        let keys = keys(&cluster, 2);
        assert_eq!(keys.concat().len(), 60);
        assert!(keys.iter().all(|keys| keys.is_sorted_by(|one, next| one < next)), "{keys:?}");
    }
}

#[test]
fn a_line_is_sent_without_waiting_for_the_next() {
    let cluster = Cluster::start("pipelines-typed");
    cluster.expect("topic create t --partitions 1", "");
    let mut command = Command::new(crate::broker::binary());
    command.args(["produce", "t", "--separator", "=", "--bootstrap"]).arg(cluster.broker.address.to_string());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("the command starts");
    let mut input = child.stdin.take().expect("a pipe");
    for (typed, expected) in [("1=a\n2=", &[1][..]), ("b\n", &[1, 2])] {
        input.write_all(typed.as_bytes()).expect("it reads");
        wait_for("the record", || (keys(&cluster, 1) == [expected]).then_some(()));
    }
    drop(input);
    assert!(child.wait().expect("it ends").success());
}

#[test]
fn a_group_commits_what_was_printed_and_not_what_was_fetched_ahead() {
    let cluster = Cluster::start("pipelines-ahead");
    cluster.expect("topic create t --partitions 1", "");
    cluster.expect("produce t --separator =", &lines(600));
    let consume =
        |end| cluster.expect(&format!(r"consume t --group g --from earliest {end} --format %k\n"), "");
    let printed = consume("-n 250") + &consume("--stop-at-end");
    assert_eq!(printed, String::from_iter((0..600).map(|key| format!("{key}\n"))));
}
