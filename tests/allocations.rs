//! Counts the allocations of an in-process broker while a client produces and fetches. The broker must not allocate per
//! record, and must stay within the limits below per request.
#![expect(unsafe_code, reason = "a global allocator is unsafe to implement; this one only forwards")]
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a test starts a broker and looks for a free port"
)]

#[expect(dead_code, reason = "this test uses only a part of the module")]
#[path = "e2e/broker/mod.rs"]
mod broker;

use broker::client::TestClient;
use broker::{TestDir, wait_for};
use bytes::Bytes;
use clap::Parser;
use ringlog_base::ErrorCode;
use ringlog_cli::Cli;
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the allocations of all threads except those of clients.
struct BrokerAllocationCounter;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

std::thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

// SAFETY: every call is forwarded to `System` unchanged; counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for BrokerAllocationCounter {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if !IS_CLIENT.get() {
            ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        }
        // SAFETY: the caller upholds the contract of `alloc`, which is the same for `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `dealloc`, which is the same for `System`.
        unsafe { System.dealloc(pointer, layout) };
    }
}

#[global_allocator]
static ALLOCATOR: BrokerAllocationCounter = BrokerAllocationCounter;

/// The number of measured requests, and the number of warm-up requests before them.
const REQUESTS: usize = 800;
const WARM_UP: usize = 100;

/// Limits for the allocations of one request that is alone in its group commit; `docs/guide/performance.md` explains
/// them.
const PER_PRODUCE: u64 = 40;
const PER_FETCH: u64 = 50;

/// Starts a broker on a thread of this process. It runs until the process ends.
fn start(scratch: &TestDir) -> SocketAddr {
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = free.local_addr().expect("it has an address");
    drop(free);
    let args = ["ringlog", "start", "--shards", "1", "--set", "memory.bytes=268435456"].map(str::to_owned);
    let data_dir = scratch.0.join("data").display().to_string();
    let more = ["--data-dir".to_owned(), data_dir, "--listen".to_owned(), address.to_string()];
    let cli = Cli::parse_from(args.into_iter().chain(more));
    std::thread::spawn(move || ringlog_cli::run(&cli));
    address
}

fn batch(records: usize) -> Bytes {
    let now = broker::client::now_ms();
    let builder = BatchBuilder::new(Codec::None, now);
    (0..records).fold(builder, |builder, _| builder.record(now, None, Some(&[7; 100]))).build()
}

/// The allocations during a call of `request` for each of the two topics, as the first decile of many calls. Timers and the
/// journal's background work allocate too, for many requests in a row. So the topics take turns, and meet the same background.
fn per_request(mut request: impl FnMut(usize)) -> [u64; 2] {
    let mut count = |topic| {
        let before = ALLOCATIONS.load(Ordering::Relaxed);
        request(topic);
        ALLOCATIONS.load(Ordering::Relaxed) - before
    };
    let mut rounds = [(); WARM_UP + REQUESTS].map(|()| [0, 1].map(&mut count));
    [0, 1].map(|topic| rounds[WARM_UP..].select_nth_unstable_by_key(REQUESTS / 10, |it| it[topic]).1[topic])
}

#[test]
fn requests_allocate_what_is_accounted_for_and_records_nothing() {
    IS_CLIENT.set(true);
    let scratch = TestDir::new("allocations");
    let address = start(&scratch);
    let mut client = wait_for("the broker", || TestClient::try_connect(address).ok());
    let (topics, batches) = (["one", "many"], [batch(1), batch(100)]);
    topics.iter().for_each(|topic| client.create_topic(topic, 1, &[]));
    let [one, many] = per_request(|nth| {
        let (error, _) = client.produce(topics[nth], 0, batches[nth].clone()).expect("an answer");
        assert_eq!(error, ErrorCode::None);
    });
    let [fetch_one, fetch_many] = per_request(|nth| {
        let fetched = client.fetch_at_most(topics[nth], 0, 0, 64 << 10).expect("an answer");
        assert!(!fetched.records.is_empty());
    });
    println!("produce: {one} and {many}, fetch: {fetch_one} and {fetch_many} allocations per request");
    assert!(many < one + 3, "100 records take {many} allocations, one takes {one}");
    assert!(one < PER_PRODUCE, "{one} allocations for each produce");
    // The batches of the second topic hold a hundred times as many records.
    assert!(fetch_many < fetch_one + 3, "{fetch_many} for many records, {fetch_one} for few");
    assert!(fetch_one < PER_FETCH, "{fetch_one} allocations for each fetch");
}
