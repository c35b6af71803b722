//! Situations that random runs don't reach.

use super::workload::{GROUP, Writer, delete_before};
use super::{COLD, COMPACTED, Plan, Settings, Site, named, restore, run_site, watch};
use crate::broker::{ProcessEnd, SimNode};
use crate::client::{Client, SHARE_FETCH, SHARE_HEARTBEAT};
use crate::cluster::caller::{Caller, To};
use crate::cluster::router::Router;
use crate::cluster::{ClusterLayout, FaultPlan, health, reassignments};
use crate::exec::Exec;
use crate::workload::{SimPartition, topic_name};
use futures_lite::future::zip;
use ringlog_admin::partitions::{self, Isolation};
use ringlog_admin::settings::Resource;
use ringlog_admin::topics;
use ringlog_backup::read_blob;
use ringlog_base::SortedSet;
use ringlog_cluster::TierHead;
use ringlog_io::ObjectStore;
use ringlog_metrics::condition::Condition;
use ringlog_seeds::Seeds;
use ringlog_tier::{Manifest, names};
use ringlog_wire::generated::share_fetch_request::{FetchPartition, FetchTopic};
use ringlog_wire::generated::{
    ShareFetchRequest, ShareFetchResponse, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use std::rc::Rc;
use std::time::Duration;

pub(super) const PAIR: ClusterLayout =
    ClusterLayout { brokers: 2, coordinators: 1, factor: 2, min_isr: 1, fault_plan: FaultPlan::Usual };
pub(super) const SINGLE: ClusterLayout = ClusterLayout { brokers: 1, factor: 1, ..PAIR };

const UNTIERED: Settings = &[("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")];

pub(super) const PLACE: SimPartition = (0, 0);

/// Runs a scenario with one partition, whose first records are in the store.
pub(super) fn run(
    seed: u64,
    layout: ClusterLayout,
    settings: Settings,
    scenario: impl AsyncFnOnce(&Rc<Site>, Writer),
) {
    run_site(&Exec::new(seed), Plan { layout, interval_ms: 200, is_tight: true }, async |site| {
        site.create_topic(PLACE.0, 1, settings).await;
        let mut writer = Writer::start(&site, None).await;
        writer.write_some(&[PLACE], 4).await;
        site.until_saved(PLACE).await;
        scenario(&site, writer).await;
    });
}

fn topic(place: SimPartition) -> Resource {
    Resource::Topic(topic_name(place.0))
}

pub(super) fn leader(site: &Site) -> &Rc<SimNode> {
    site.leader(PLACE).expect("the partition has a leader").0
}

/// Waits until `look` finds something. `Site::until` polls too slowly for short-lived states.
async fn catch<T>(site: &Site, what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let deadline = site.exec.now() + health::RECOVERY_TIME_MAX;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(site.exec.now() < deadline, "it never happens that {what}");
        site.exec.sleep(Duration::from_millis(5)).await;
    }
}

async fn catch_head(site: &Site, what: &str, holds: fn(&TierHead) -> bool) -> TierHead {
    catch(site, what, async || site.leader(PLACE).and_then(|(_, it)| it.head).filter(holds)).await
}

/// Checks the logs at the leader, and then at its follower.
async fn check_both_replicas(site: &Site) {
    health::wait_until_healthy(&site.cluster).await;
    site.check_logs().await;
    leader(site).end(ProcessEnd::Stop).await;
    site.check_logs().await;
}

#[test]
fn switching_tiering_off_and_on_keeps_the_local_records() {
    Seeds::new(2, 20).run(|seed| {
        run(seed, PAIR, COLD, async |site, mut writer| {
            site.until_cold(PLACE).await;
            health::wait_until_healthy(&site.cluster).await;
            site.alter(topic(PLACE), &[("local.retention.ms", "-2")]).await;
            let local_start = site.ledger(PLACE).end_before(i64::MAX);
            site.bucket.set_fault_percent(10);
            writer.write_some(&[PLACE], 8).await;
            site.ledger(PLACE).deleted = local_start;
            site.alter(topic(PLACE), UNTIERED).await;
            // After a short pause, uploads of the old tier are still on their way.
            site.exec.sleep(2 * watch::PAUSE).await;
            if seed % 2 == 1 {
                writer.write_some(&[PLACE], 4).await;
                site.check_logs().await;
                assert_eq!(site.until_swept().await.objects, 0);
            }
            site.alter(topic(PLACE), &[("remote.storage.enable", "true"), COLD[0]]).await;
            writer.write_some(&[PLACE], 4).await;
            site.until_cold(PLACE).await;
            check_both_replicas(site).await;
        });
    });
}

#[test]
fn the_late_upload_of_a_former_leader_does_not_count() {
    const DELAY: Duration = Duration::from_secs(5);
    Seeds::new(1, 6).run(|seed| {
        run(seed, PAIR, COLD, async |site, mut writer| {
            let (other, commit_at) = (3 - leader(site).id(), site.exec.now() + DELAY);
            zip(site.bucket.delay_manifest(DELAY), writer.write(PLACE)).await;
            let mut router = Router::new(site.cluster.clone());
            assert_eq!(reassignments::reassign(&mut router, PLACE, Some(vec![other])).await, Some(0));
            writer.write_some(&[PLACE], 3).await;
            site.until_cold(PLACE).await;
            assert!(site.exec.now() < commit_at, "the new leader's upload comes first");
            site.exec.sleep(DELAY).await;
            site.check_logs().await;
        });
    });
}

/// Lets the tier end within an aborted transaction, and then `lose` all that lies beyond it. The next leader has to go on
/// from the store. `prepare` comes before the writes.
async fn lose_tail(
    site: &Rc<Site>,
    mut writer: Writer,
    prepare: impl AsyncFnOnce(),
    lose: impl AsyncFnOnce(),
) {
    let mut aborting = Writer::start(site, Some("aborting")).await;
    let mut unlucky = Writer::start(site, Some("unlucky")).await;
    prepare().await;
    writer.write_some(&[PLACE], 6).await;
    aborting.write(PLACE).await;
    let (batch, offset) = writer.write(PLACE).await;
    // This open transaction keeps the marker out of the store. Its batch gets lost, so the ledger doesn't have it.
    unlucky.producer.write(&mut unlucky.caller, &named(PLACE)).await;
    aborting.producer.end_transaction(&mut aborting.caller, false).await;
    site.until_saved(PLACE).await;
    site.bucket.go_away(site.exec.micros(0, 5_000_000));
    site.bucket.set_fault_percent(5);
    lose().await;
    let again = writer.producer.deliver(&mut writer.caller, &named(PLACE), &batch).await;
    assert_eq!(again, offset, "the new leader knows the producers of the uploaded records");
    writer.write_some(&[PLACE], 1 + site.exec.below(8)).await;
}

#[test]
fn an_unclean_leader_continues_the_log_in_the_store() {
    Seeds::new(2, 400).run(|seed| {
        run(seed, PAIR, if seed % 2 == 0 { COLD } else { COMPACTED }, async |site, writer| {
            let old = leader(site);
            let new = &site.cluster.nodes[2 - old.id() as usize];
            let elect = async |caller: &mut Caller| {
                caller.attempt(&To::Any, &partitions::elect(&[named(PLACE)], true, 5000)).await;
                site.leader(PLACE).map(drop)
            };
            let lose = async || {
                old.end(ProcessEnd::Kill).await;
                new.launch();
                site.caller().until("the follower leads", elect).await;
            };
            lose_tail(site, writer, async || new.end(ProcessEnd::Stop).await, lose).await;
            old.launch();
            check_both_replicas(site).await;
            // Only a new record reveals a stuck transaction, because local retention also advances the last stable offset.
            Writer::start(site, None).await.write(PLACE).await;
            site.check_logs().await;
        });
    });
}

#[test]
fn the_only_replica_continues_the_log_in_the_store_on_a_new_disk() {
    Seeds::new(2, 20).run(|seed| {
        run(seed, SINGLE, if seed % 2 == 0 { COLD } else { COMPACTED }, async |site, writer| {
            lose_tail(site, writer, async || (), async || site.restart_without_logs(leader(site))).await;
            site.until_saved(PLACE).await;
            site.check_logs().await;
        });
    });
}

/// Checks that a cluster gives a reason, and from then on leaves the store alone and keeps its records on its disks.
pub(super) async fn check_locked_out(site: &Rc<Site>, reason: &str) {
    let has_reason = |it: &Condition| matches!(it, Condition::StoreFails { why, .. } if why.contains(reason));
    let shard = || site.cluster.nodes[0].first_shard();
    site.until(reason, || shard().is_some_and(|it| it.conditions().iter().any(has_reason))).await;
    let changes = site.bucket.changes();
    let (_, offset) = Writer::start(site, None).await.write(PLACE).await;
    // A sweep would have begun to delete by then.
    site.exec.sleep(Duration::from_secs(13)).await;
    assert_eq!(site.bucket.changes(), changes);
    assert!(site.leader(PLACE).is_some_and(|(_, it)| it.start <= offset));
}

#[test]
fn a_second_cluster_leaves_the_place_alone() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, SINGLE, COLD, async |site, mut writer| {
            let second = site.launch_another(SINGLE);
            second.create_topic(PLACE.0, 1, COLD).await;
            check_locked_out(&second, "belongs to another cluster").await;
            assert_eq!(second.bucket.changes(), 0);
            writer.write(PLACE).await;
            site.until_cold(PLACE).await;
            site.check_logs().await;
            second.check_logs().await;
        });
    });
}

#[test]
fn a_cluster_that_returns_after_a_restore_leaves_the_place_alone() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, SINGLE, COLD, async |old, _| {
            let new = restore::replace(old, SINGLE, 1, 0).await;
            old.cluster.nodes.iter().for_each(SimNode::launch);
            check_locked_out(old, "has taken it over").await;
            new.until_swept().await;
            new.check_logs().await;
        });
    });
}

#[test]
fn a_compacted_log_is_rewritten_in_several_rounds() {
    let settings = [COMPACTED, &[("delete.retention.ms", "1000")]].concat();
    Seeds::new(1, 20).run(|seed| {
        run(seed, PAIR, &settings, async |site, mut writer| {
            // The last values of the keys fill about two rounds.
            writer.producer.padding = 100_000;
            // Each compaction causes a rewrite, but only a log with many replaced values shrinks much.
            writer.write_some(&[PLACE], 10).await;
            let bytes = || site.leader(PLACE).and_then(|(_, it)| it.head).map(|it| it.all.bytes as usize);
            let deadline = site.exec.now() + health::RECOVERY_TIME_MAX;
            let earlier = site.work().rewrites;
            while site.work().rewrites == earlier {
                assert!(site.exec.now() < deadline, "no rewrite begins");
                writer.write_some(&[PLACE], 1).await;
            }
            site.bucket.set_fault_percent(5);
            if seed % 2 == 1 {
                let node = leader(site);
                node.end_now(ProcessEnd::Kill);
                node.launch();
            }
            writer.producer.padding = 0;
            writer.write_some(&[PLACE], 2).await;
            // The other runs are restored from whatever the store has by now.
            if seed % 4 < 2 {
                let sent_bytes = site.ledger(PLACE).sent_bytes;
                site.until("the copy shrinks", || bytes().is_some_and(|it| it < sent_bytes * 3 / 4)).await;
                site.until_saved(PLACE).await;
            }
            check_both_replicas(&*restore::replace(site, PAIR, 1, 0).await).await;
        });
    });
}

async fn manifest(site: &Site) -> Option<Manifest> {
    let at = site.leader(PLACE)?.1.head?.manifest?;
    read_blob(&site.bucket.direct(), at, Manifest::decode).await.ok()
}

/// If the rewrite weren't repeated, compacted values would stay in the store until the next write.
#[test]
fn the_next_leader_of_a_quiet_log_repeats_an_unfinished_rewrite() {
    let settings = [COMPACTED, &[("min.compaction.lag.ms", "3600000")]].concat();
    Seeds::new(2, 20).run(|seed| {
        run(seed, PAIR, &settings, async |site, mut writer| {
            // The log needs several upload rounds. Compaction removes too little of it to trigger `needs_rewrite`.
            writer.producer.padding = 100_000;
            writer.write_some(&[PLACE], 8).await;
            site.until_saved(PLACE).await;
            let until = async |what: &str, holds: fn(&Manifest) -> bool| {
                catch(site, what, async || manifest(site).await.filter(holds)).await
            };
            let interrupt = async {
                until("a rewrite begins", |it| it.rewrite.is_some()).await;
                let node = leader(site);
                node.end_now(ProcessEnd::Kill);
                node.launch();
            };
            zip(interrupt, site.alter(topic(PLACE), &[("min.compaction.lag.ms", "0")])).await;
            until("a rewrite ends", |it| it.rewrite.is_none() && it.copy.compacted_below > 0).await;
        });
    });
}

#[test]
fn a_compacted_log_is_uploaded_again_if_the_store_loses_its_index() {
    Seeds::new(2, 20).run(|seed| {
        run(seed, PAIR, COMPACTED, async |site, mut writer| {
            // The new copy takes several rounds.
            writer.producer.padding = 100_000;
            writer.write_some(&[PLACE], 30).await;
            writer.producer.padding = 0;
            site.until_saved(PLACE).await;
            site.until_swept().await;
            // The watchers would object to the loss.
            site.exec.kill(site.tasks);
            let lost = site.leader(PLACE).and_then(|(_, it)| it.head?.manifest).expect("the log is uploaded");
            site.bucket.delete(vec![names::object(lost.object)]).await.expect("the store has no faults");
            catch_head(site, "a new copy begins", TierHead::has_gap).await;
            site.bucket.set_fault_percent(5);
            if seed % 2 == 1 {
                let node = leader(site);
                node.end_now(ProcessEnd::Kill);
                node.launch();
            }
            writer.write(PLACE).await;
            site.until_saved(PLACE).await;
            site.until_swept().await;
            restore::replace(site, PAIR, 1, 0).await;
        });
    });
}

/// Replicas compact independently, so the first leader may upload a value whose tombstone the second has removed.
#[test]
fn a_first_copy_by_two_leaders_is_complete_only_after_a_rewrite() {
    let settings = [COMPACTED, &[("min.compaction.lag.ms", "3600000")]].concat();
    Seeds::new(1, 10).run(|seed| {
        run(seed, PAIR, &settings, async |site, mut writer| {
            site.alter(topic(PLACE), UNTIERED).await;
            // The first copy takes several rounds.
            writer.producer.padding = 100_000;
            writer.write_some(&[PLACE], 20).await;
            health::wait_until_healthy(&site.cluster).await;
            let interrupt = async {
                let head = catch_head(site, "the copy begins", |it| it.manifest.is_some()).await;
                leader(site).end_now(ProcessEnd::Kill);
                head
            };
            let enable = site.alter(topic(PLACE), &[("remote.storage.enable", "true")]);
            let (begun, ()) = zip(interrupt, enable).await;
            assert_eq!(begun.complete_ms, 0);
            let oldest_block = async |head: TierHead| {
                let at = head.manifest.expect("the store has records");
                let manifest = read_blob(&site.bucket.direct(), at, Manifest::decode).await;
                manifest.expect("the manifest is sound").index.entries()[0].location
            };
            let of_first_leader = oldest_block(begun).await;
            let complete = catch_head(site, "the copy is complete", |it| it.complete_ms > 0).await;
            assert_ne!(oldest_block(complete).await, of_first_leader);
        });
    });
}

async fn check_lookups(site: &Site, place: SimPartition) {
    let (records, mut caller) = (site.ledger(place).committed(), site.caller());
    for &(_, timestamp) in records.iter().step_by(40) {
        let first = records.iter().find(|it| it.1 >= timestamp).map(|it| it.0);
        assert_eq!(caller.try_offset(&named(place), timestamp, Isolation::ReadCommitted).await, first);
    }
}

#[test]
fn many_blocks_are_merged_or_get_pages_and_go_with_their_topic() {
    // Blocks are merged only while the disk has them.
    const MERGED: SimPartition = (1, 0);
    Seeds::new(1, 6).run(|seed| {
        run(seed, SINGLE, COLD, async |site, mut writer| {
            site.create_topic(MERGED.0, 1, &[]).await;
            // The upload after the 160th block writes the first page, and the watcher needs a moment to see it.
            for round in 0..162 {
                writer.write(PLACE).await;
                if round < 40 {
                    writer.write(MERGED).await;
                }
                site.until_past("a block is uploaded", PLACE, |it| Some(it.head?.end())).await;
            }
            assert!(site.work().pages > 0 && site.work().merges > 0, "{:?}", site.work());
            site.alter(topic(MERGED), COLD).await;
            site.until_cold(MERGED).await;
            site.until_swept().await;
            check_lookups(site, PLACE).await;
            check_lookups(site, MERGED).await;
            site.check_logs().await;
            // The new start lies within the page.
            let start = site.ledger(PLACE).end_before(i64::MAX) / 3;
            delete_before(site, PLACE, start).await;
            writer.write(PLACE).await;
            site.until_cold(PLACE).await;
            check_lookups(site, PLACE).await;
            site.check_logs().await;
            site.caller().run(&To::Any, &topics::delete(&[PLACE.0, MERGED.0].map(topic_name), 5000)).await;
            assert_eq!(site.until_swept().await.objects, 0);
        });
    });
}

/// Joins the share group, and returns the first fetch of a session.
pub(super) async fn join_share_group(site: &Site, client: &Client) -> ShareFetchRequest {
    let settings = [("share.auto.offset.reset", "earliest"), ("share.isolation.level", "read_committed")];
    site.alter(Resource::Group(GROUP.to_owned()), &settings).await;
    let join = ShareGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: "member".into(),
        subscribed_topic_names: Some(vec![topic_name(PLACE.0).into()]),
        ..Default::default()
    };
    let attempt = async |caller: &mut Caller| {
        caller.connection(&To::Group(GROUP)).await?;
        let answer: ShareGroupHeartbeatResponse = client.call(SHARE_HEARTBEAT, &join).await?;
        answer.assignment.filter(|it| !it.topic_partitions.is_empty())
    };
    site.caller().until("the member has the partition", attempt).await;
    let topic_id = site.ledger(PLACE).key.topic;
    ShareFetchRequest {
        group_id: Some(join.group_id),
        member_id: Some(join.member_id),
        max_wait_ms: 500,
        min_bytes: 1,
        max_records: 20,
        batch_size: 20,
        topics: vec![FetchTopic { topic_id, partitions: vec![FetchPartition::default()] }],
        ..Default::default()
    }
}

#[test]
fn a_share_group_gets_the_committed_records_of_the_store() {
    Seeds::new(1, 10).run(|seed| {
        run(seed, SINGLE, COLD, async |site, mut writer| {
            let mut transactional = Writer::start(site, Some("one")).await;
            for _ in 0..5 {
                transactional.write_some(&[PLACE], 2).await;
                writer.write(PLACE).await;
            }
            site.until_cold(PLACE).await;
            let client = Client::for_cluster(&site.exec, leader(site).connect().expect("it serves"));
            let (mut request, mut acquired) = (join_share_group(site, &client).await, SortedSet::new());
            site.bucket.go_away(Duration::from_secs(2));
            let wanted: SortedSet<_> = site.ledger(PLACE).committed().iter().map(|it| it.0).collect();
            let fetch = async |_: &mut Caller| {
                let answer: ShareFetchResponse = client.call(SHARE_FETCH, &request).await?;
                request.share_session_epoch += 1;
                for data in answer.responses.iter().flat_map(|it| &it.partitions) {
                    acquired
                        .extend(data.acquired_records.iter().flat_map(|it| it.first_offset..=it.last_offset));
                }
                (acquired.last() >= wanted.last()).then_some(())
            };
            site.caller().until("the last record is acquired", fetch).await;
            assert_eq!(acquired, wanted);
        });
    });
}

#[test]
fn the_only_replica_repairs_its_log_from_the_store() {
    Seeds::new(1, 10).run(|seed| {
        run(seed, SINGLE, &[], async |site, mut writer| {
            writer.write_some(&[PLACE], 12).await;
            site.until_saved(PLACE).await;
            let node = leader(site);
            node.end(ProcessEnd::Stop).await;
            let repair = node.damage_segment();
            site.bucket.go_away(site.exec.micros(0, 5_000_000));
            node.launch();
            site.check_logs().await;
            site.until("the segment is repaired", || repair.is_done()).await;
            site.check_logs().await;
        });
    });
}
