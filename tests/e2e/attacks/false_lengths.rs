//! False lengths: frames, arrays, strings and tagged fields that claim more bytes than there are, or a negative number.

use super::{attack, frame_with_header, send_frames};
use crate::broker::client::TestClient;
use ringlog_api::API_TABLE;
use ringlog_seeds::Seeds;
use ringlog_wire::generated::SCHEMAS;
use std::io::Write;

/// All supported versions of all APIs, and whether each is flexible.
fn versions() -> impl Iterator<Item = ((i16, i16), bool)> {
    API_TABLE.iter().flat_map(|api| {
        let schema = SCHEMAS.iter().find(|schema| schema.key == api.key).expect("the schemas have it");
        (api.served_min..=api.max).map(|version| ((api.key, version), version >= schema.flexible_from))
    })
}

/// Request bodies that contain a false length, after 0 to 23 bytes of filler.
fn bodies_with_false_length() -> Vec<Vec<u8>> {
    let claims: [&[u8]; 7] = [
        &[0x7f, 0xff, 0xff, 0xff],
        &[0xff, 0xff, 0xff, 0xff],
        &[0xff, 0xff, 0xff, 0xff, 0x0f],
        &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        &[0x80, 0x00, 0x00, 0x00],
        &[0xff, 0xfe],
        &[0x7f, 0xff],
    ];
    let mut bodies = Vec::new();
    for claim in claims {
        for honest in 0..24 {
            for filling in [0, 1, 0xff] {
                let mut body = vec![filling; honest];
                body.extend_from_slice(claim);
                bodies.push(body);
            }
        }
    }
    bodies
}

#[test]
fn no_request_gets_memory_for_a_claim() {
    attack("claims", |broker| {
        // The best known case: a body of 12 bytes in a Produce 8 request that claims an array of 2^31-1 topics, 19 GB
        // of them.
        let classic = [&[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 1][..], &[0x7f, 0xff, 0xff, 0xff][..]].concat();
        let frames = std::iter::repeat_n(frame_with_header((0, 8), false, &classic), 100);
        assert_eq!(send_frames(broker.address, frames), 100, "each ends its connection");
        // Each seed tests one subset of the bodies. The number of subsets is prime, so each subset has every kind of
        // body.
        const SLICES: usize = 29;
        Seeds::new(1, SLICES as u64).run(|seed| {
            let bodies = bodies_with_false_length().into_iter().skip(seed as usize % SLICES).step_by(SLICES);
            let bodies: Vec<_> = bodies.collect();
            let frames = versions().flat_map(|(api, flexible)| {
                bodies.iter().map(move |body| frame_with_header(api, flexible, body))
            });
            let closed = send_frames(broker.address, frames);
            eprintln!("claims: {closed} requests ended their connection");
            assert!(closed > bodies.len(), "most of them are rejected");
        });
    });
}

#[test]
fn a_frame_with_an_impossible_length_ends_its_connection_at_once() {
    attack("lengths", |broker| {
        for length in [i32::MAX, i32::MIN, -1, 104_857_601, 0x4745_5420] {
            for _ in 0..100 {
                let mut client = TestClient::connect(broker.address);
                client.stream.write_all(&length.to_be_bytes()).expect("four bytes");
                assert!(client.wait_until_closed(), "{length}");
            }
        }
    });
}

#[test]
fn a_frame_without_a_header_ends_its_connection() {
    attack("headers", |broker| {
        for length in 0..10_usize {
            let mut frame = i32::try_from(length).expect("small").to_be_bytes().to_vec();
            frame.resize(4 + length, 0);
            assert_eq!(send_frames(broker.address, [frame]), 1, "{length} bytes aren't a header");
        }
    });
}
