//! Attacks with very many connections, and with very slow connections.

use super::attack;
use crate::broker::client::TestClient;
use crate::broker::{BrokerProcess, WAIT_MAX, size_from_env, wait_for};
use socket2::{Domain, Socket, Type};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};

/// Connections from one source address. The kernel has more ports than this for outgoing connections.
const CONNECTIONS_PER_ADDRESS: usize = 5000;

/// Connects from one of the many loopback addresses.
fn connect_from(nth: usize, to: SocketAddr) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    let last = u8::try_from(2 + nth / CONNECTIONS_PER_ADDRESS).expect("few addresses");
    socket.bind(&SocketAddr::from((Ipv4Addr::new(127, 0, 0, last), 0)).into())?;
    socket.connect_timeout(&to.into(), WAIT_MAX)?;
    socket.set_read_timeout(Some(WAIT_MAX))?;
    Ok(socket)
}

fn open_connections(broker: &BrokerProcess, count: usize, first: &[u8]) -> Vec<Socket> {
    let mut crowd = Vec::new();
    for nth in 0..count {
        let mut socket = connect_from(nth, broker.address).expect("a connection");
        socket.write_all(first).expect("a few bytes");
        crowd.push(socket);
    }
    crowd
}

#[test]
fn ten_thousand_connections_that_send_one_byte_hold_little() {
    let count = size_from_env("RINGLOG_CROWD", 10_000);
    attack("crowd", |broker| {
        let mut crowd = open_connections(broker, count, &[0]);
        wait_for("the broker to have all connections", || (broker.descriptors() > count).then_some(()));
        eprintln!("crowd: {} descriptors, {:.1} MiB", broker.descriptors(), broker.rss() as f64 / 1048576.0);
        // Each connection can still complete its request.
        let ask = [0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 9, 0xff, 0xff];
        crowd[count / 2].write_all(&ask).expect("the rest of a request");
        let mut answer = [0; 8];
        crowd[count / 2].read_exact(&mut answer).expect("an answer");
        assert_eq!(answer[4..], [0, 0, 0, 9]);
        drop(crowd);
        wait_for("the broker to let them go", || (broker.descriptors() < 200).then_some(()));
    });
}

#[test]
fn more_connections_than_descriptors_leave_files_alone() {
    use crate::broker::healthy::HealthyClient;
    use crate::broker::{TestDir, measure_growth};
    let scratch = TestDir::new("few-descriptors");
    let launch = super::small_broker(&scratch).wrapped(&["prlimit", "--nofile=400:400"]);
    let mut broker = launch.start();
    broker.client().create_topic("rolling", 1, &[("segment.bytes", "1048576")]);
    let healthy = HealthyClient::start(&broker);
    let mut client = broker.client();
    let (growth, crowd) = measure_growth(&broker, || {
        let crowd: Vec<_> = (0..600).filter_map(|nth| connect_from(nth, broker.address).ok()).collect();
        // Meanwhile new segments are created, and each needs a file descriptor.
        let value = vec![1; 500_000];
        for _ in 0..40 {
            let (error, _) = client
                .produce("rolling", 0, crate::broker::client::one_record_batch(&value))
                .expect("an answer");
            assert_eq!(error, ringlog_base::ErrorCode::None, "{}", broker.launch.output());
        }
        crowd
    });
    healthy.finish("few descriptors");
    broker.assert_alive();
    assert!(growth < super::GROWTH_BYTES_MAX, "{growth}");
    drop(crowd);
    wait_for("room for a new client", || TestClient::try_connect(broker.address).ok()?.metadata(&[]).ok());
    broker.stop();
}

#[test]
fn slow_clients_hold_little() {
    attack("slowloris", |broker| {
        let count = size_from_env("RINGLOG_SLOW", 1000);
        // The length prefix of the largest frame, followed by a trickle of its bytes.
        let length = 104_857_600_i32.to_be_bytes();
        let mut crowd = open_connections(broker, count, &length);
        for _ in 0..20 {
            for socket in &mut crowd {
                let _ = socket.write_all(&[0; 512]);
            }
        }
        broker.client().metadata(&["slow"]).expect("an answer");
    });
}
