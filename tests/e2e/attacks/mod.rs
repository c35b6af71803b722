//! Attacks on a broker. During each of them memory must stay bounded, the process must survive, and a healthy client
//! must be served.

mod decompression_bombs;
mod false_lengths;
mod hang_ups;
mod many_connections;
mod memory_hoarding;
mod noise;
mod oversized_requests;
mod unread_responses;

use crate::broker::client::{TestClient, request};
use crate::broker::healthy::HealthyClient;
use crate::broker::{BrokerProcess, Launch, TestDir, measure_growth};
use ringlog_wire::generated::ApiVersionsRequest;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum growth of the broker's resident memory during an attack, in bytes.
const GROWTH_BYTES_MAX: usize = 64 << 20;

/// Shards of the attacked brokers.
const SHARDS: usize = 2;

/// Configures a broker with a small memory budget, so that memory growth caused by an attack stands out.
fn small_broker(scratch: &TestDir) -> Launch {
    Launch::new(scratch).shards(SHARDS).set("memory.bytes", 64 << 20)
}

/// Runs an attack on a new broker, with a healthy client beside it.
fn attack(name: &str, run: impl FnOnce(&BrokerProcess)) {
    attack_with(name, 0, run);
}

/// Runs an attack whose requests are so long that each shard may hold `frame_bytes` while it receives one.
fn attack_with(name: &str, frame_bytes: usize, run: impl FnOnce(&BrokerProcess)) {
    let scratch = TestDir::new(name);
    let broker = small_broker(&scratch).start();
    attack_on(name, broker, GROWTH_BYTES_MAX + SHARDS * frame_bytes, run);
}

/// Runs an attack on a broker that is already running.
fn attack_on(name: &str, mut broker: BrokerProcess, growth_max: usize, run: impl FnOnce(&BrokerProcess)) {
    let healthy = HealthyClient::start(&broker);
    let (growth, ()) = measure_growth(&broker, || run(&broker));
    broker.assert_alive();
    healthy.finish(name);
    eprintln!("{name}: memory grew by {:.1} MiB at most", growth as f64 / (1 << 20) as f64);
    let output = broker.launch.output();
    assert!(!output.contains("panicked"), "{output}");
    eprintln!("{name}: {} log lines", output.lines().count());
    assert!(growth < growth_max, "{name}: memory grew by {growth} bytes");
    broker.stop();
}

/// How long to wait for a response. A mutated request may ask the broker to wait for minutes, which is allowed.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Sends whole frames one after the other, each followed by an ApiVersions request, which every broker answers. Returns
/// how many of the frames made the broker close the connection.
fn send_frames(address: SocketAddr, frames: impl IntoIterator<Item = Vec<u8>>) -> usize {
    let ask = request((18, 0), i32::MAX, &ApiVersionsRequest::default());
    let mut closed = 0;
    let mut client: Option<TestClient> = None;
    for mut frame in frames {
        let connection = client.get_or_insert_with(|| {
            let client = TestClient::connect(address);
            client.stream.set_read_timeout(Some(RESPONSE_WAIT_MAX)).expect("a timeout above zero");
            client
        });
        frame.extend_from_slice(&ask);
        let alive = connection.stream.write_all(&frame).and_then(|()| receive_until_api_versions(connection));
        if alive.is_err() {
            closed += 1;
            client = None;
        }
    }
    closed
}

/// Reads responses up to that of the ApiVersions request, whose correlation ID is `i32::MAX`.
fn receive_until_api_versions(client: &mut TestClient) -> io::Result<()> {
    loop {
        let frame = client.frame()?;
        if frame.starts_with(&i32::MAX.to_be_bytes()) {
            return Ok(());
        }
    }
}

/// A frame with a request header for this API key and version, followed by `body`. In flexible versions the header has
/// an empty list of tagged fields.
fn frame_with_header(api: (i16, i16), flexible: bool, body: &[u8]) -> Vec<u8> {
    let (key, version) = api;
    let mut frame = Vec::new();
    frame.extend_from_slice(&[0; 4]);
    frame.extend_from_slice(&key.to_be_bytes());
    frame.extend_from_slice(&version.to_be_bytes());
    frame.extend_from_slice(&7_i32.to_be_bytes());
    frame.extend_from_slice(&(-1_i16).to_be_bytes());
    if flexible {
        frame.push(0);
    }
    frame.extend_from_slice(body);
    let length = i32::try_from(frame.len() - 4).expect("frames of tests are small");
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame
}
