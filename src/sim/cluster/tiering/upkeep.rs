//! What a store keeps and costs over time.

use super::losses::{SWEEPS, blocks_in, write_blocks};
use super::scenarios::{PAIR, PLACE, SINGLE, leader, run};
use super::workload::{Writer, delete_before, read_whole};
use super::{COLD, COMPACTED, Plan, Site, named, restore, run_site};
use crate::broker::ProcessEnd;
use crate::cluster::caller::To;
use crate::exec::Exec;
use crate::workload::{SimPartition, topic_name};
use ringlog_admin::settings::Resource;
use ringlog_admin::topics;
use ringlog_backup::Place;
use ringlog_base::{Offset, SortedSet, TopicPartition};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::visit_records;
use std::time::Duration;

/// The offsets of a partition's records in any object.
fn stored(site: &Site, key: TopicPartition) -> SortedSet<Offset> {
    let mut offsets = SortedSet::new();
    for (_, block) in blocks_in(&site.bucket.objects()).iter().filter(|it| it.1.partition == key) {
        for (_, batch) in block.batches_from(0) {
            visit_records(batch, |it| _ = offsets.insert(it.offset)).expect("a batch can be read");
        }
    }
    offsets
}

#[test]
fn deleted_records_leave_the_objects_that_they_share_with_live_ones() {
    const OTHERS: [SimPartition; 4] = [(1, 0), (2, 0), (3, 0), (4, 0)];
    let [deleted, expired, trimmed, table] = OTHERS;
    Seeds::new(1, 10).run(|seed| {
        run(seed, SINGLE, COLD, async |site, mut writer| {
            let compacted = [COMPACTED, &[("max.compaction.lag.ms", "1000")]].concat();
            for place in OTHERS {
                site.create_topic(place.0, 1, if place == table { &compacted } else { &[] }).await;
            }
            // Blocks are merged, so some records are in two objects.
            let mut offsets = Vec::new();
            for _ in 0..20 {
                for place in [deleted, expired, table] {
                    writer.write(place).await;
                }
                offsets.push(writer.write(trimmed).await.1);
                write_blocks(site, &mut writer, 1).await;
            }
            site.until_swept().await;
            let gone = [deleted, expired]
                .map(|it| site.ledgers.borrow_mut().remove(&it).expect("it was created").key);
            assert!(gone.iter().all(|key| stored(site, *key).len() >= 40));
            site.exec.kill(site.tasks);
            site.caller().run(&To::Any, &topics::delete(&[topic_name(deleted.0)], 5000)).await;
            site.alter(Resource::Topic(topic_name(expired.0)), &[("retention.ms", "1")]).await;
            delete_before(site, trimmed, offsets[7]).await;
            site.exec.sleep(SWEEPS).await;
            assert_eq!(gone.map(|key| stored(site, key).len()), [0, 0]);
            for place in [trimmed, table] {
                let readable = read_whole(site, place).await.records;
                assert!(readable.len() < site.ledger(place).end_before(i64::MAX) as usize);
                assert_eq!(stored(site, site.ledger(place).key), readable.into_keys().collect(), "{place:?}");
            }
            site.until_swept().await;
            restore::replace(site, SINGLE, 1, 0).await;
        });
    });
}

#[test]
fn a_quiet_partition_rarely_uploads_its_many_producers_and_a_new_replica_knows_them_all() {
    const UPLOADS: usize = 140;
    Seeds::new(1, 4).run(|seed| {
        run(seed, SINGLE, COLD, async |site, _| {
            let mut writers = Vec::new();
            for _ in 0..300 {
                let mut writer = Writer::start(site, None).await;
                let last = writer.write(PLACE).await;
                writer.caller = site.caller();
                writers.push((writer, last));
            }
            site.until_cold(PLACE).await;
            let before = site.bucket.sent_data_bytes() - site.ledger(PLACE).sent_bytes;
            for (writer, last) in &mut writers[..UPLOADS] {
                *last = writer.write(PLACE).await;
                site.until_past("a block is uploaded", PLACE, |it| Some(it.head?.end())).await;
            }
            let bytes = (site.bucket.sent_data_bytes() - site.ledger(PLACE).sent_bytes - before) / UPLOADS;
            assert!(bytes < 4000, "an upload costs {bytes} bytes beside its records");
            site.until_swept().await;
            site.restart_without_logs(leader(site));
            let mut caller = site.caller();
            for (writer, (batch, offset)) in &writers {
                assert_eq!(writer.producer.deliver(&mut caller, &named(PLACE), batch).await, *offset);
            }
        });
    });
}

/// The other tests have short intervals, in which no log becomes quiet, and whose surveys make up for any missed event.
#[test]
fn a_quiet_log_is_uploaded_freed_renewed_and_expired() {
    Seeds::new(1, 4).run(|seed| {
        let plan = Plan { layout: PAIR, interval_ms: 30_000, is_tight: true };
        run_site(&Exec::new(seed), plan, async |site| {
            site.create_topic(PLACE.0, 1, COLD).await;
            let mut writer = Writer::start(&site, None).await;
            writer.write(PLACE).await;
            site.until_saved(PLACE).await;
            writer.write(PLACE).await;
            let key = site.ledger(PLACE).key;
            let end = site.ledger(PLACE).end_before(i64::MAX);
            let head = || site.leader(PLACE).and_then(|(_, it)| it.head).expect("the leader has a head");
            site.until("the records are uploaded", || head().end() == end).await;
            let uploaded_ms = head().complete_ms;
            let freed = || {
                let replicas = site.cluster.nodes.iter().flat_map(|node| node.replicas());
                replicas.filter(|it| it.partition == key && it.start == end).count()
            };
            site.until("both replicas free their disks", || freed() == 2).await;
            assert_eq!(
                head().complete_ms,
                uploaded_ms,
                "the snapshot frees the disks, not the next interval"
            );
            site.until("the head is renewed", || head().complete_ms > uploaded_ms).await;
            site.exec.kill(site.tasks);
            site.alter(Resource::Topic(topic_name(PLACE.0)), &[("retention.ms", "1")]).await;
            site.until("the records expire", || head().start == end).await;
        });
    });
}

#[test]
fn steady_writes_cause_no_snapshots_between_the_uploads() {
    Seeds::new(1, 10).run(|seed| {
        run_site(
            &Exec::new(seed),
            Plan { layout: PAIR, interval_ms: 60_000, is_tight: true },
            async |site| {
                site.create_topic(PLACE.0, 1, &[]).await;
                let (mut writer, mut epochs) = (Writer::start(&site, None).await, Vec::new());
                for _ in 0..2 {
                    for _ in 0..30 {
                        writer.write(PLACE).await;
                        site.exec.sleep(Duration::from_secs(2)).await;
                    }
                    let place = Place::read(&site.bucket.direct()).await.expect("the client has no faults");
                    epochs.push(*place.snapshots.last().expect("the metadata is saved"));
                }
                assert!((1..=4).contains(&(epochs[1] - epochs[0])), "the epochs of a minute: {epochs:?}");
            },
        );
    });
}

#[test]
fn a_sweep_leaves_a_spare_snapshot_if_no_further_one_can_be_saved() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, SINGLE, COLD, async |site, _| {
            let place = async || Place::read(&site.bucket.direct()).await.expect("the client has no faults");
            let [broker, coordinator] = [0, 1].map(|nth| &site.cluster.nodes[nth]);
            broker.end(ProcessEnd::Stop).await;
            site.until("no call is late", || site.bucket.is_settled()).await;
            let before = place().await.kept;
            broker.launch();
            // The first snapshot after a start is kept, and the first sweep judges by it.
            while place().await.kept == before {
                site.exec.sleep(Duration::from_millis(5)).await;
            }
            coordinator.end_now(ProcessEnd::Kill);
            site.exec.sleep(SWEEPS).await;
            assert!(place().await.snapshots.len() > 1);
        });
    });
}

#[test]
fn records_expire_in_the_store_only_by_the_retention_of_all_replicas() {
    Seeds::new(2, 8).run(|seed| {
        run(seed, PAIR, COLD, async |site, mut writer| {
            let short = [(["log.retention.ms", "log.retention.bytes"][seed as usize % 2], "1")];
            let start = || site.leader(PLACE).and_then(|(_, it)| it.head).map(|it| it.start);
            site.alter(Resource::Broker(Some(leader(site).id())), &short).await;
            write_blocks(site, &mut writer, 4).await;
            site.until_cold(PLACE).await;
            assert_eq!(start(), Some(0));
            site.exec.kill(site.tasks);
            // The leader restarts, and its follower doesn't answer.
            let (leader, network) = (leader(site), &site.cluster.network);
            let follower = site.cluster.nodes.iter().find(|it| it.id() != leader.id()).unwrap();
            follower.end(ProcessEnd::Stop).await;
            leader.end(ProcessEnd::Stop).await;
            network.cut(follower.host(), leader.host());
            follower.launch();
            leader.launch();
            site.exec.sleep(Duration::from_secs(40)).await;
            assert_eq!(start(), Some(0));
            network.repair_all();
            site.alter(Resource::Broker(None), &short).await;
            site.until("the records expire", || start() > Some(0)).await;
        });
    });
}
