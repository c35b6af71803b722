//! Tests of messages between shards.

use crate::testing::{NEVER, Scratch, WAIT_MAX};
use crate::{RtConf, RtMesh, RtWorld, run};
use ringlog_base::ShardId;
use ringlog_base::limits::MESH_OUTBOX_MAX;
use ringlog_io::{Mesh as _, Runtime as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A ping-pong between executors that sleep while they wait. With `Latency::Matters` on stock executors this hangs
/// within seconds. It must not hang here, not even with more shards than processors. No tick makes up for a
/// lost wake-up, so that message would wait until its timer fires.
#[test]
fn a_long_ping_pong_never_hangs() {
    const ROUND_TRIPS: u32 = 10_000;
    for shards in [2, 4] {
        let scratch = Scratch::new(&format!("mesh-ping-pong-{shards}"));
        let main = |shard: ShardId, world: RtWorld, mesh: RtMesh<u32>| async move {
            let (peer, mut inbox) = (ShardId(shard.0 ^ 1), Vec::new());
            if shard.0.is_multiple_of(2) {
                mesh.send(peer, 0).unwrap();
            }
            loop {
                let hang = async {
                    world.sleep(WAIT_MAX).await;
                    panic!("a wake-up was lost");
                };
                futures_lite::future::or(hang, mesh.receive(&mut inbox)).await;
                let count = inbox.pop().unwrap();
                assert!(inbox.is_empty(), "one message is under way at a time");
                if count < ROUND_TRIPS {
                    mesh.send(peer, count + 1).unwrap();
                }
                if count + 1 >= ROUND_TRIPS {
                    break;
                }
            }
        };
        run(&RtConf { idle_tick: NEVER, ..scratch.conf(shards) }, main).unwrap();
    }
}

#[test]
fn messages_arrive_in_order_and_once() {
    const COUNT: u32 = 20_000;
    let scratch = Scratch::new("mesh-order");
    let main = |shard: ShardId, world: RtWorld, mesh: RtMesh<(u16, u32)>| async move {
        let sender = mesh.clone();
        let others = world.clone();
        world.spawn(async move {
            for number in 0..COUNT {
                for to in 0..sender.shards() {
                    let mut message = (shard.0, number);
                    while let Err(refused) = sender.send(ShardId(to), message) {
                        message = refused;
                        others.sleep(Duration::from_micros(100)).await;
                    }
                }
                if number % 100 == 0 {
                    others.yield_now().await;
                }
            }
        });
        let mut next = vec![0; usize::from(mesh.shards())];
        let mut inbox = Vec::new();
        while next.iter().any(|&count| count < COUNT) {
            mesh.receive(&mut inbox).await;
            assert!(!inbox.is_empty() && inbox.len() <= super::RECEIVE_MAX);
            for (from, number) in inbox.drain(..) {
                assert_eq!(number, next[usize::from(from)], "from {from} to {shard}");
                next[usize::from(from)] += 1;
            }
        }
        assert_eq!(mesh.shard_id(), shard);
    };
    run(&scratch.conf(3), main).unwrap();
}

#[test]
fn a_full_outbox_gives_the_message_back() {
    static MAY_RECEIVE: AtomicBool = AtomicBool::new(false);
    let scratch = Scratch::new("mesh-full");
    let main = |shard: ShardId, world: RtWorld, mesh: RtMesh<usize>| async move {
        let mut inbox = Vec::new();
        if shard.0 == 0 {
            for number in 0..MESH_OUTBOX_MAX {
                mesh.send(ShardId(1), number).unwrap();
                mesh.send(ShardId(0), number).unwrap();
            }
            assert_eq!(mesh.send(ShardId(1), 7), Err(7));
            assert_eq!(mesh.send(ShardId(0), 7), Err(7));
            world.sleep(Duration::from_millis(20)).await;
            assert_eq!(mesh.send(ShardId(1), 7), Err(7), "delivered, but not received");
            MAY_RECEIVE.store(true, Ordering::Relaxed);
            mesh.receive(&mut inbox).await;
            mesh.send(ShardId(0), 8).unwrap();
            while mesh.send(ShardId(1), usize::MAX).is_err() {
                world.sleep(Duration::from_millis(1)).await;
            }
        } else {
            while !MAY_RECEIVE.load(Ordering::Relaxed) {
                world.sleep(Duration::from_millis(1)).await;
            }
            while inbox.last() != Some(&usize::MAX) {
                mesh.receive(&mut inbox).await;
                inbox.drain(..inbox.len() - 1);
            }
        }
    };
    run(&scratch.conf(2), main).unwrap();
}
