//! Clients that hang up while their requests wait.

use crate::broker::client::{FETCH, PRODUCE, TestClient, fetch_request, one_record_batch, produce_request};
use crate::broker::{Launch, TestDir, wait_for};
use ringlog_wire::generated::join_group_request::JoinGroupRequestProtocol;
use ringlog_wire::generated::{
    FetchResponse, FindCoordinatorRequest, FindCoordinatorResponse, JoinGroupRequest,
};
use std::io::Write;
use std::net::Shutdown;

const HOUR_MS: i32 = 3_600_000;

fn fetch_for_an_hour(client: &mut TestClient) {
    client.send(FETCH, &fetch_request("idle", 0, 0, 1 << 20, HOUR_MS)).expect("the request is sent");
}

/// Sends a JoinGroup request that stays pending, because the group's first rebalance is delayed for an hour.
fn join_for_an_hour(client: &mut TestClient) {
    let request = JoinGroupRequest {
        group_id: "group".into(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: HOUR_MS,
        protocol_type: "test".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), ..Default::default() }],
        ..Default::default()
    };
    client.send((11, 3), &request).expect("the request is sent");
}

#[test]
fn requests_end_with_their_connection_and_records_sent_before_are_appended() {
    let scratch = TestDir::new("hang-ups");
    let launch = Launch::new(&scratch).shards(1).set("group.initial.rebalance.delay.ms", HOUR_MS);
    let broker = launch.set("offsets.topic.num.partitions", 1).set("memory.bytes", 64 << 20).start();
    let mut admin = broker.client();
    ["idle", "written"].into_iter().for_each(|topic| admin.create_topic(topic, 1, &[]));
    admin.produce("written", 0, one_record_batch(b"first")).expect("an answer");
    wait_for("the coordinator", || {
        let request = FindCoordinatorRequest { key: "group".into(), ..Default::default() };
        let response: FindCoordinatorResponse = admin.call((10, 1), &request).expect("an answer");
        (response.error_code == 0).then_some(())
    });
    // The broker closes the connection a second after a hang-up. On a busy machine, the response may take longer.
    wait_for("a response to a client that has closed its sending direction", || {
        let mut half_closed = broker.client();
        fetch_for_an_hour(&mut half_closed);
        half_closed.stream.shutdown(Shutdown::Write).expect("the socket is open");
        half_closed.receive::<FetchResponse>(FETCH).ok()
    });

    for wait in [fetch_for_an_hour, join_for_an_hour] {
        wait(&mut broker.client());
        let mut client = broker.client();
        wait(&mut client);
        wait(&mut client);
        for _ in 0..3 {
            client
                .send(PRODUCE, &produce_request("written", 0, one_record_batch(b"v"), 0))
                .expect("it is sent");
        }
    }
    // This client's close is queued behind bytes that the broker doesn't read, because its receive buffer is full.
    let mut blocked = broker.client();
    fetch_for_an_hour(&mut blocked);
    blocked.stream.set_nonblocking(true).expect("a socket option");
    while blocked.stream.write(&[0xff; 4096]).is_ok() {}
    drop(blocked);

    wait_for("the records", || (admin.list_offset("written", 0, -1).ok()?.1 == 7).then_some(()));
    let socket = scratch.0.join("data/admin.sock");
    wait_for("the end of all connections but one", || {
        let metrics = ringlog_rt::get_page_unix(&socket, "/metrics").ok()?;
        metrics.contains("ringlog_connections_open{shard=\"0\"} 1\n").then_some(())
    });
}
