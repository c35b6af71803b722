//! Damaged requests: truncated at every byte, mutated, and random bytes. Everything derives from one seed, which a
//! failure prints.

use super::{attack, frame_with_header, send_frames};
use crate::broker::client::{TestClient, fetch_request, one_record_batch, produce_request, request};
use crate::broker::size_from_env;
use ringlog_api::API_TABLE;
use ringlog_base::random::Random;
use ringlog_wire::generated::{Run, SCHEMAS, with_request};
use ringlog_wire::{Decode, Encode};
use std::io::Write;
use std::time::Instant;

/// Frames in one test run. If `RINGLOG_NOISE_SECONDS` is set, frames are sent for at least that long.
const FRAMES: usize = 6000;

/// Counts up from 0 until it has yielded `at_least` numbers and `RINGLOG_NOISE_SECONDS` have passed.
#[expect(clippy::disallowed_methods, reason = "the environment sets how long the test runs")]
fn numbers(at_least: usize) -> impl Iterator<Item = usize> {
    let (begun, seconds) = (Instant::now(), size_from_env("RINGLOG_NOISE_SECONDS", 0) as u64);
    (0..).take_while(move |nth| *nth < at_least || begun.elapsed().as_secs() < seconds)
}

/// Encodes the default request of an API (key and version).
struct DefaultRequest(i16, i16);

impl Run for DefaultRequest {
    type Out = Option<Vec<u8>>;

    fn run<M: Decode + Encode + Default + PartialEq + std::fmt::Debug>(self) -> Option<Vec<u8>> {
        let DefaultRequest(key, version) = self;
        let schema = SCHEMAS.iter().find(|schema| schema.key == key)?;
        (schema.min..=schema.max).contains(&version).then(|| request((key, version), 1, &M::default()))
    }
}

/// Valid requests: the default request of every API and version, and some Produce and Fetch requests with content.
fn valid_requests() -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for api in API_TABLE {
        for version in api.served_min..=api.max {
            all.extend(with_request(api.key, DefaultRequest(api.key, version)).flatten());
        }
    }
    for version in 3..=12 {
        all.push(request((0, version), 1, &produce_request("noise", 0, one_record_batch(b"value"), -1)));
    }
    for version in 4..=12 {
        all.push(request((1, version), 1, &fetch_request("noise", 0, 0, 1 << 20, 0)));
    }
    all
}

/// Changes a few bytes of a frame, truncates it or makes it longer. The length prefix stays correct.
fn mutated(random: &mut Random, frame: &[u8]) -> Vec<u8> {
    let mut content = frame[4..].to_vec();
    for _ in 0..=random.below(4) {
        let at = usize::try_from(random.below(content.len() as u64 + 1)).expect("small");
        match random.below(4) {
            0 => content.truncate(at.max(10)),
            1 => content.insert(at.min(content.len()), random.next_u64() as u8),
            2 => {
                let value = [0, 1, 0x7f, 0x80, 0xff][usize::try_from(random.below(5)).expect("small")];
                content.iter_mut().skip(at.max(8)).take(4).for_each(|byte| *byte = value);
            }
            _ => {
                if let Some(byte) = content.get_mut(at.max(4)) {
                    *byte = random.next_u64() as u8;
                }
            }
        }
    }
    let length = i32::try_from(content.len()).expect("small");
    [&length.to_be_bytes()[..], &content].concat()
}

#[test]
fn changed_requests_are_answered_or_end_their_connection() {
    let seed = size_from_env("RINGLOG_NOISE_SEED", 1) as u64;
    eprintln!("noise: seed {seed}");
    attack("mutations", |broker| {
        broker.client().create_topic("noise", 2, &[]);
        let (good, mut random) = (valid_requests(), Random::new(seed));
        ringlog_seeds::Seeds::new(1, 4).run(|_| {
            let frames = numbers(FRAMES / 4).map(|nth| mutated(&mut random, &good[nth % good.len()]));
            let closed = send_frames(broker.address, frames);
            eprintln!("mutations: {closed} requests ended their connection");
        });
    });
}

#[test]
fn noise_ends_its_connection() {
    let seed = size_from_env("RINGLOG_NOISE_SEED", 1) as u64;
    attack("noise", |broker| {
        let mut random = Random::stream(seed, 2);
        let frames = numbers(FRAMES / 4).map(|_| {
            let body: Vec<u8> = (0..random.below(200)).map(|_| random.next_u64() as u8).collect();
            let key = i16::try_from(random.below(80)).expect("small");
            frame_with_header(
                (key, i16::try_from(random.below(14)).expect("small")),
                random.chance(50),
                &body,
            )
        });
        send_frames(broker.address, frames);
        // These bytes lack a valid length prefix too: the broker waits for the rest, and the client disconnects.
        for _ in numbers(FRAMES / 20) {
            let mut client = TestClient::connect(broker.address);
            let bytes: Vec<u8> = (0..random.below(3000)).map(|_| random.next_u64() as u8).collect();
            let _ = client.stream.write_all(&bytes);
        }
    });
}

#[test]
fn a_request_cut_at_any_byte_is_waited_for_and_let_go() {
    attack("truncated", |broker| {
        broker.client().create_topic("noise", 1, &[]);
        let whole = request((0, 9), 1, &produce_request("noise", 0, one_record_batch(b"value"), -1));
        for end in numbers(whole.len()).map(|nth| nth % whole.len()) {
            let mut client = TestClient::connect(broker.address);
            client.stream.write_all(&whole[..end]).expect("a part of a frame");
        }
        // None of the truncated requests was appended.
        let fetched = broker.client().fetch("noise", 0, 0).expect("an answer");
        assert_eq!(fetched.high_watermark, 0);
    });
}
