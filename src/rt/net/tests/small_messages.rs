//! Tests of small messages, which are sent and received through io_uring.

use super::{IDLE, Server, assert_echoed, echo, frame};
use crate::ring::Ring;
use crate::ring_access::{backend_from_environment, check_ring_access};
use crate::thread_waker::ThreadWaker;
use bytes::Bytes;
use ringlog_conf::IoBackend;
use ringlog_io::NetError;
use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

/// A frame of this length gets a response that no socket has room for.
const FLOOD_REQUEST_BYTES: usize = 13;
const FLOOD_BYTES: usize = 40 << 20;

/// Responds in one piece, as the broker does to a Produce request.
pub(super) fn echo_in_one_piece(request: Bytes) -> Vec<Bytes> {
    match request.len() {
        FLOOD_REQUEST_BYTES => vec![vec![7; FLOOD_BYTES].into()],
        _ => vec![echo(request).concat().into()],
    }
}

/// Whether the shards of these tests have multishot receives.
pub(super) fn can_receive() -> bool {
    backend_from_environment().unwrap() != IoBackend::Epoll
        && check_ring_access().is_ok()
        && Ring::on_uring(false, ThreadWaker::new().unwrap().into()).unwrap().can_receive()
}

fn start(name: &str) -> Server {
    Server::start_with(name, IDLE, echo_in_one_piece, |_| {})
}

/// Sends enough small frames to start a multishot receive. Each frame is sent after the response to the previous frame.
fn converse(client: &mut TcpStream) {
    for seed in 0..20 {
        client.write_all(&frame(100, seed)).unwrap();
        assert_echoed(client, &frame(100, seed));
    }
}

#[test]
fn a_connection_changes_between_small_and_large_frames() {
    let server = start("net-small-and-large");
    let mut client = server.connect();
    let sizes = [2043, 2044, 2045, 4092, 20_000, 700_000];
    for size in sizes {
        converse(&mut client);
        let frames = [frame(size, 1), frame(50, 2), frame(size, 3)].concat();
        let mut sender = client.try_clone().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| sender.write_all(&frames).unwrap());
            assert_echoed(&mut client, &frames);
        });
    }
    let by_ring = server.end()[0].ring_receives_total;
    assert_eq!(by_ring >= 10 * sizes.len() as u64, can_receive(), "{by_ring}");
}

#[test]
fn an_end_right_behind_the_last_frame_is_noticed() {
    let server = start("net-small-end");
    for seed in 0..200 {
        let mut client = server.connect();
        converse(&mut client);
        client.write_all(&frame(100, seed)).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        assert_echoed(&mut client, &frame(100, seed));
        assert_eq!(server.next_end(), NetError::Closed);
    }
    assert_eq!(server.end()[0].connections_open, 0);
}

#[test]
fn a_connection_that_holds_all_buffers_loses_nothing_and_stops_no_other() {
    let server = start("net-small-hoard");
    let (mut hoarder, mut other) = (server.connect(), server.connect());
    converse(&mut hoarder);
    hoarder.write_all(&frame(FLOOD_REQUEST_BYTES, 0)).unwrap();
    // The server is blocked sending its response, so each of these frames holds a pool buffer until the pool is empty.
    let unread: Vec<_> = (0..400).map(|seed| frame(100, seed)).collect();
    for frame in &unread {
        hoarder.write_all(frame).unwrap();
        other.write_all(frame).unwrap();
        assert_echoed(&mut other, frame);
    }
    assert_echoed(&mut hoarder, &vec![7; FLOOD_BYTES]);
    assert_echoed(&mut hoarder, &unread.concat());
    converse(&mut hoarder);
}

#[test]
fn small_responses_wait_for_a_full_socket() {
    let server = start("net-small-full");
    let mut client = server.connect();
    let frames = (0..8000).flat_map(|seed| frame(3001, seed)).collect::<Vec<_>>();
    let mut sender = client.try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| sender.write_all(&frames).unwrap());
        std::thread::sleep(Duration::from_millis(300));
        assert_echoed(&mut client, &frames);
    });
}
