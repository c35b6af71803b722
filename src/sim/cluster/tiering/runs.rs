//! Random runs. Nodes, the network and the store fail while replicas move. Then a disk is replaced, and at last all are lost.

use super::links::set_access;
use super::workload::{browse, follow_end, produce, trim};
use super::{COLD, COMPACTED, Plan, Site, Work, restore, run_site};
use crate::cluster::{ClusterLayout, faults, health, invariants, reassignments};
use crate::exec::Exec;
use crate::objects::Access;
use crate::workload::SimPartition;
use crate::world::wall_ms;
use futures_lite::future::zip;
use ringlog_seeds::Seeds;
use std::rc::Rc;

/// One partition keeps all its records. The others lose some to DeleteRecords, compaction and `retention.bytes`.
const KEPT: SimPartition = (0, 0);
const TRIMMED: SimPartition = (0, 1);
const TABLE: SimPartition = (1, 0);
const SIZED: SimPartition = (2, 0);

fn run(seed: u64) -> Work {
    let exec = Exec::new(seed);
    let layout = ClusterLayout::draw(&exec);
    let plan = Plan { layout, interval_ms: 400 << exec.below(3), is_tight: exec.chance(50) };
    run_site(&exec, plan, async |site| {
        let fault_percent = 2 + exec.below(8);
        site.bucket.set_fault_percent(fault_percent);
        create_topics(&site).await;
        exec.spawn(site.tasks, invariants::check_until_end(site.cluster.clone()));
        work_under_faults(&site).await;
        let quiet_ms = wall_ms(&exec);
        site.check_logs().await;
        site.until_swept().await;
        // The cluster ends in the middle of its work, so that transactions and the group's offset span the tier's end.
        site.cluster.ending.set(false);
        site.bucket.set_fault_percent(fault_percent);
        exec.spawn(site.tasks, write(site.clone()));
        exec.sleep(exec.micros(1_000_000, 5_000_000)).await;
        let layout = ClusterLayout { brokers: 3, coordinators: 0, ..layout };
        restore::replace(&site, layout, quiet_ms, exec.below(3)).await;
        site.work()
    })
}

pub(super) async fn create_topics(site: &Site) {
    site.create_topic(KEPT.0, 2, COLD).await;
    site.create_topic(TABLE.0, 1, COMPACTED).await;
    site.create_topic(SIZED.0, 1, &[("retention.bytes", "6000"), ("local.retention.bytes", "3000")]).await;
}

/// Two producers have transactions, because only then can the last stable offset lie within one.
async fn write(site: Rc<Site>) {
    let [one, other] =
        ["one", "other"].map(|id| produce(site.clone(), Some(id), &[KEPT, KEPT, TRIMMED, TABLE]));
    let plain = produce(site.clone(), None, &[KEPT, TRIMMED, TABLE, SIZED, SIZED, SIZED]);
    zip(zip(one, other), zip(plain, follow_end(site, KEPT))).await;
}

pub(super) async fn work_under_faults(site: &Rc<Site>) {
    let (cluster, exec) = (&site.cluster, &site.exec);
    cluster.spawn(write(site.clone()));
    cluster.spawn(trim(site.clone(), TRIMMED));
    (0..2).for_each(|_| cluster.spawn(browse(site.clone())));
    // The other runs have their faults while the cluster claims the place.
    if exec.chance(75) {
        site.until("records leave a disk", || site.work().local_deletions > 0).await;
    }
    let inject = async {
        for _ in 0..3 + exec.below(8) {
            faults::inject(cluster).await;
            site.bucket.set_bandwidth(exec.chance(20).then(|| 20_000 << exec.below(4)));
            let access = [Access::Nothing, Access::Read, Access::Write].get(exec.below(12) as usize).copied();
            set_access(&faults::random_node(cluster), access.unwrap_or_default());
            if exec.chance(15) {
                site.bucket.go_away(exec.micros(0, 6_000_000));
            }
        }
        faults::stop(cluster);
        site.bucket.set_bandwidth(None);
        cluster.nodes.iter().for_each(|node| set_access(node, Access::default()));
    };
    zip(inject, reassignments::run(cluster.clone())).await;
    site.until("aborted records are read from the store", || site.work().cold_aborts > 0).await;
    replace_disk(site).await;
    let has_expired = || site.leader(SIZED).and_then(|(_, it)| it.head).is_some_and(|it| it.start > 0);
    site.until("records expire", || has_expired() && site.work().local_deletions > 0).await;
    cluster.finish().await;
    health::wait_until_healthy(cluster).await;
}

/// Takes all logs from a leader. No other node may fail meanwhile, because it could have the last copy of a record.
async fn replace_disk(site: &Site) {
    let is_in_sync = |it: ringlog_cluster::PartitionEntry| it.isr.len() == it.replicas.len();
    let replicas = || site.cluster.nodes.iter().flat_map(|node| node.replicas());
    let is_safe = || replicas().filter_map(|it| it.entry).all(is_in_sync) && site.leader(KEPT).is_some();
    site.until("all replicas are in sync", is_safe).await;
    let (node, _) = site.leader(KEPT).expect("it was just found");
    site.restart_without_logs(node);
    let key = site.ledger(KEPT).key;
    let has_begun = || node.replicas().iter().any(|it| it.partition == key && it.start > 0);
    site.until("the new replica goes on from the tier", has_begun).await;
}

#[test]
fn tiered_records_survive_all_faults_and_the_loss_of_all_disks() {
    let runs = Seeds::new(1, 60).run(run);
    runs.assert_mean_above(30.0, "cold reads", |run| run.cold_reads);
    runs.assert_mean_above(10.0, "cold reads of aborted records", |run| run.cold_aborts);
    runs.assert_mean_above(0.5, "cold reads that fail", |run| run.failed_reads);
    runs.assert_mean_above(2.0, "replicas that begin at the tier's end", |run| run.bootstraps);
    runs.assert_mean_above(20.0, "deletions from disks", |run| run.local_deletions);
}
