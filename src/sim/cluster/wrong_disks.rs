//! A broker starts with an older copy of a disk, or with an empty mount point. No log of it leads on a guess.

use super::caller::{Caller, Log};
use super::writer::{Producer, commit, committed};
use super::{Cluster, ClusterLayout, FaultPlan, health, run_scenario};
use crate::broker::{ProcessEnd, SimNode};
use crate::disk::ROOT;
use crate::mounts::{Volume, mount_point};
use crate::moves::{begin_move, wait_for_moves};
use crate::workload::topic_name;
use ringlog_admin::Place;
use ringlog_admin::partitions::{Isolation, LATEST};
use ringlog_cluster::Command;
use ringlog_io::FileSystem;
use ringlog_seeds::Seeds;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The voter isn't a broker, so the metadata outlasts whatever happens to the brokers.
const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 1, factor: 1, min_isr: 1, fault_plan: FaultPlan::Usual };

/// A cluster with one partition.
struct Scene {
    cluster: Rc<Cluster>,
    caller: Caller,
    producer: Producer,
    place: Place,
    /// A broker with a replica, and the mount point of the replica's disk.
    node: Rc<SimNode>,
    index: usize,
}

/// Each broker has `disks` disks.
fn run(seed: u64, layout: ClusterLayout, disks: u64, scenario: impl AsyncFn(&mut Scene)) {
    run_scenario(seed, layout, async |cluster| {
        cluster.nodes.iter().for_each(|node| node.add_disks(disks - 1));
        cluster.nodes.iter().for_each(SimNode::launch);
        cluster.create_topic(0, 1).await;
        health::wait_until_healthy(&cluster).await;
        let (mut caller, place) = (Caller::new(&cluster), (topic_name(0), 0));
        let mut producer = Producer::start(&mut caller, None).await;
        producer.write(&mut caller, &place).await;
        let node = cluster.nodes.iter().find(|node| !node.logs().is_empty()).expect("a replica").clone();
        let index = node.disks().iter().position(|disk| !disk.partitions().is_empty()).expect("a log");
        scenario(&mut Scene { cluster, caller, producer, place, node, index }).await;
    });
}

impl Scene {
    /// Returns the whole log.
    async fn write(&mut self, batches: usize) -> Log {
        for _ in 0..batches {
            self.producer.write(&mut self.caller, &self.place).await;
        }
        self.caller.read(&self.place, Isolation::ReadUncommitted).await
    }

    async fn sleep(&self, seconds: u64) {
        self.cluster.exec.sleep(Duration::from_secs(seconds)).await;
    }

    async fn copy_disk(&self) -> Rc<Volume> {
        self.sleep(1).await;
        self.node.volumes.borrow()[self.index].as_ref().expect("it is mounted").copy(&self.cluster.exec)
    }

    /// Restarts the broker with another disk, and returns the former one.
    async fn swap_disk(&self, volume: Rc<Volume>) -> Rc<Volume> {
        self.node
            .end(if self.cluster.exec.chance(50) { ProcessEnd::Kill } else { ProcessEnd::PowerCut })
            .await;
        let former = self.node.volumes.borrow_mut()[self.index].replace(volume);
        self.node.launch();
        health::wait_until(&self.cluster, "the broker serves", async || self.node.first_shard().is_some())
            .await;
        former.expect("it was mounted")
    }

    /// Waits longer than a leader waits for absent replicas.
    async fn assert_offline(&mut self) {
        for _ in 0..8 {
            self.sleep(3).await;
            self.caller.disconnect();
            let end = self.caller.try_offset(&self.place, LATEST, Isolation::ReadUncommitted).await;
            assert_eq!(end, None, "an incomplete log leads");
        }
    }
}

#[test]
fn an_older_copy_does_not_displace_a_log_that_has_moved() {
    Seeds::new(2, 12).run(|seed| {
        let layout =
            if seed % 2 == 0 { LAYOUT } else { ClusterLayout { brokers: 1, coordinators: 0, ..LAYOUT } };
        run(seed, layout, 2, async |scene| {
            let (exec, copy) = (scene.cluster.exec.clone(), scene.copy_disk().await);
            assert_eq!(
                begin_move(&exec, &scene.node, &scene.place, &mount_point(1 - scene.index)).await,
                Some(0)
            );
            wait_for_moves(&exec, &scene.node).await;
            let log = scene.write(5).await;
            scene.sleep(exec.below(2) * 7).await;
            scene.swap_disk(copy).await;
            assert_eq!(scene.write(0).await, log);
        });
    });
}

#[test]
fn an_older_copy_of_the_only_replica_waits_for_the_later_disk() {
    Seeds::new(2, 12).run(|seed| {
        run(seed, LAYOUT, 1 + seed % 2, async |scene| {
            let (copy, log) = (scene.copy_disk().await, scene.write(5).await);
            scene.sleep(7).await;
            let later = scene.swap_disk(copy).await;
            scene.assert_offline().await;
            scene.swap_disk(later).await;
            assert_eq!(scene.write(0).await, log);
        });
    });
}

#[test]
fn an_older_copy_waits_for_the_other_replicas_without_a_limit() {
    Seeds::new(2, 12).run(|seed| {
        run(seed, ClusterLayout { factor: 3, ..LAYOUT }, 1 + seed % 2, async |scene| {
            let (copy, log) = (scene.copy_disk().await, scene.write(5).await);
            let mut others = scene.cluster.nodes[..3].to_vec();
            others.retain(|it| it.id() != scene.node.id());
            for other in &others {
                other.end(ProcessEnd::Stop).await;
            }
            scene.sleep(1).await;
            scene.swap_disk(copy).await;
            scene.assert_offline().await;
            others.iter().for_each(SimNode::launch);
            assert_eq!(scene.write(0).await, log);
        });
    });
}

#[test]
fn an_empty_mount_point_waits_for_the_only_disk() {
    Seeds::new(1, 12).run(|seed| {
        run(seed, LAYOUT, 1, async |scene| {
            let log = scene.write(5).await;
            let disk = scene.swap_disk(Volume::new(&scene.cluster.exec, false)).await;
            scene.assert_offline().await;
            scene.swap_disk(disk).await;
            assert_eq!(scene.write(0).await, log);
        });
    });
}

#[test]
fn a_group_skips_no_record_after_an_unclean_election() {
    Seeds::new(1, 12).run(|seed| {
        run(seed, LAYOUT, 1, async |scene| {
            let (kept, copy) = (scene.write(0).await.end, scene.copy_disk().await);

            let end = scene.write(5).await.end;
            for (group, offset) in [("ahead", end), ("behind", 1)] {
                commit(&mut scene.caller, group, &scene.place, offset).await;
            }
            scene.sleep(7).await;
            scene.swap_disk(copy).await;
            scene.sleep(3).await;
            let shard = scene.node.first_shard().expect("it serves");
            shard.command(Command::ElectLeaders { partitions: None, unclean: true }).await;
            scene.producer = Producer::start(&mut scene.caller, None).await;
            let end = scene.write(20).await.end;
            commit(&mut scene.caller, "later", &scene.place, end).await;
            for restarts in [false, true] {
                for node in scene.cluster.nodes.iter().filter(|_| restarts) {
                    node.end(ProcessEnd::Kill).await;
                    node.launch();
                }
                for (group, offset) in [("ahead", kept), ("behind", 1), ("later", end)] {
                    assert_eq!(committed(&mut scene.caller, group).await[&scene.place].0, offset, "{group}");
                }
            }
        });
    });
}

#[test]
fn an_unclean_election_keeps_the_longest_log_that_runs() {
    Seeds::new(3, 12).run(|seed| {
        run(seed, ClusterLayout { factor: 3, ..LAYOUT }, 1, async |scene| {
            let mut brokers = scene.cluster.nodes[..3].to_vec();
            brokers.rotate_left(seed as usize % 3);
            let mut logs = Vec::new();
            for broker in &brokers {
                logs.push(scene.write(3).await);
                broker.end(ProcessEnd::Kill).await;
                scene.sleep(15).await;
            }
            brokers[..2].iter().for_each(SimNode::launch);
            scene.sleep(15).await;
            let shard = brokers[0].first_shard().expect("it serves");
            shard.command(Command::ElectLeaders { partitions: None, unclean: true }).await;
            assert_eq!(scene.write(0).await, logs[1]);
        });
    });
}

#[test]
fn a_lost_log_takes_no_group_back_if_another_replica_has_its_records() {
    Seeds::new(2, 12).run(|seed| {
        run(seed, ClusterLayout { factor: 3, ..LAYOUT }, 1, async |scene| {
            let (cluster, node) = (scene.cluster.clone(), scene.node.clone());
            let folder = Path::new(ROOT).join(format!("log/{}", node.logs().first().expect("a log")));
            let end = scene.write(5).await.end;
            commit(&mut scene.caller, "group", &scene.place, end).await;
            // The broker that stops last is the only one in sync.
            let brokers = cluster.nodes.iter().filter(|it| it.id() != node.id() && it.id() <= LAYOUT.brokers);
            for broker in brokers.clone().chain([&node]) {
                broker.end(ProcessEnd::Stop).await;
            }
            node.disk().remove_dir(&folder).await.expect("the folder exists");
            brokers.chain([&node]).for_each(SimNode::launch);
            health::wait_until_healthy(&cluster).await;
            assert_eq!(scene.write(0).await.end, end);
            assert_eq!(committed(&mut scene.caller, "group").await[&scene.place].0, end);
        });
    });
}
