//! A well-behaved client that keeps working during attacks: it writes a record and reads it back, again and again.
#![expect(
    clippy::disallowed_methods,
    reason = "the client has a thread of its own and measures how long its requests take"
)]

use super::BrokerProcess;
use super::client::{TestClient, one_record_batch};
use ringlog_base::{ErrorCode, Order};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const TOPIC: &str = "healthy";

/// A client that runs on a thread of its own.
pub(crate) struct HealthyClient {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<Duration>>>,
}

impl HealthyClient {
    /// Creates the client's topic and starts the client.
    pub(crate) fn start(broker: &BrokerProcess) -> Self {
        broker.client().create_topic(TOPIC, 2, &[]);
        let stop = Arc::new(AtomicBool::new(false));
        let (seen, address) = (stop.clone(), broker.address);
        let thread = std::thread::spawn(move || run_client(address, &seen));
        HealthyClient { stop, thread: Some(thread) }
    }

    /// Stops the client, checks that all its requests were answered, and reports their latency. The latency isn't
    /// asserted, because machines that run tests are often busy.
    pub(crate) fn finish(mut self, what: &str) {
        self.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().expect("finished once");
        let mut took = thread.join().expect("the healthy client was served to the end");
        assert!(!took.is_empty(), "{what}: the healthy client was served at least once");
        took.order();
        let at = |part: f64| took[((took.len() - 1) as f64 * part) as usize];
        eprintln!(
            "{what}: a healthy client made {} round trips, p50 {:?}, p99 {:?}, longest {:?}",
            took.len(),
            at(0.5),
            at(0.99),
            at(1.0)
        );
    }
}

impl Drop for HealthyClient {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn run_client(address: SocketAddr, stop: &AtomicBool) -> Vec<Duration> {
    let mut client = TestClient::connect(address);
    let mut took = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let begun = Instant::now();
        let partition = i32::from(took.len() % 2 == 1);
        let (error, offset) =
            client.produce(TOPIC, partition, one_record_batch(b"healthy")).expect("an answer");
        assert_eq!(error, ErrorCode::None, "a produce of the healthy client");
        let fetched = client.fetch(TOPIC, partition, offset).expect("an answer");
        assert!(fetched.error == ErrorCode::None && !fetched.records.is_empty(), "{fetched:?}");
        took.push(begun.elapsed());
        std::thread::sleep(Duration::from_millis(10));
    }
    took
}
