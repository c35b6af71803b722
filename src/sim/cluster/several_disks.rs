//! Three brokers with three disks each. One disk at a time fails, hangs, crawls, fills or is missing, and takes only its own replicas.

use super::producer::Producer;
use super::{Cluster, ClusterLayout, FaultPlan, health, invariants, run_scenario};
use crate::broker::{ProcessEnd, SimNode};
use crate::client::PRODUCE;
use crate::disk::DiskFault;
use crate::history::PartitionHistory;
use crate::mounts::{Volume, mount_point};
use crate::moves::{begin_move, locate, wait_for_moves};
use crate::producer::request;
use crate::workload::{SimPartition, topic_name};
use futures_lite::future::zip;
use ringlog_base::{NodeId, SortedSet, TopicPartition, join_all};
use ringlog_cluster::{Command, PartitionEntry, Reassignment};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::dirs::DirState;
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::produce_response::ProduceResponse;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 0, factor: 3, min_isr: 2, fault_plan: FaultPlan::Usual };
const PARTITIONS: i32 = 6;
const DISKS: usize = 3;

struct Scene {
    cluster: Rc<Cluster>,
    /// The broker whose disk has the fault, and that disk's mount point.
    node: Rc<SimNode>,
    index: usize,
    /// The logs that the disk had before its fault.
    on_disk: SortedSet<TopicPartition>,
    /// The checks at the end use lower IDs.
    producer_id: Cell<u32>,
}

fn run(seeds: Seeds, layout: ClusterLayout, scenario: impl AsyncFn(&Scene)) {
    seeds.run(|seed| {
        run_scenario(seed, layout, async |cluster| {
            cluster.nodes.iter().for_each(|node| node.add_disks(DISKS as u64 - 1));
            cluster.nodes.iter().for_each(SimNode::launch);
            cluster.create_topic(0, PARTITIONS).await;
            cluster
                .histories
                .borrow_mut()
                .extend((0..PARTITIONS).map(|index| ((0, index), PartitionHistory::default())));
            health::wait_until_healthy(&cluster).await;
            cluster.exec.spawn(super::CLIENTS, invariants::check_until_end(cluster.clone()));
            let (node, index) =
                (cluster.nodes[seed as usize % 3].clone(), cluster.exec.below(DISKS as u64) as usize);
            let on_disk = node.disks()[index].partitions();
            assert!(
                (1..PARTITIONS as usize).contains(&on_disk.len()),
                "the replicas are spread over the disks"
            );
            let scene = Scene { cluster, node, index, on_disk, producer_id: Cell::new(10_000) };
            scene.write_all().await;
            scenario(&scene).await;
            health::wait_until_healthy(&scene.cluster).await;
            scene.write_all().await;
            scene.cluster.ending.set(true);
            scene.check_copies().await;
        });
    });
}

impl Scene {
    fn producer(&self, place: SimPartition) -> Producer {
        self.producer_id.update(|id| id + 1);
        Producer::new(self.cluster.clone(), self.producer_id.get(), place)
    }

    async fn write(&self, place: SimPartition) {
        self.producer(place).send_one().await;
    }

    /// Writes to all partitions at once. Returns the longest time that a write has taken.
    async fn write_all(&self) -> Duration {
        let begun = self.cluster.exec.now();
        join_all((0..PARTITIONS).map(|index| self.write((0, index)))).await;
        self.cluster.exec.now() - begun
    }

    /// The metadata of the partitions, as another broker has it.
    fn entries(&self) -> Vec<(TopicPartition, PartitionEntry)> {
        let other = self.others().next().expect("there are three");
        other.replicas().into_iter().filter_map(|it| Some((it.partition, it.entry?))).collect()
    }

    fn others(&self) -> impl Iterator<Item = &Rc<SimNode>> {
        self.cluster.nodes.iter().filter(|it| it.id() != self.node.id())
    }

    fn out_of_sync(&self) -> SortedSet<TopicPartition> {
        self.entries()
            .into_iter()
            .filter(|(_, it)| !it.isr.contains(&NodeId(self.node.id())))
            .map(|it| it.0)
            .collect()
    }

    /// Writes until exactly the disk's replicas have left the ISR. No write may take longer than `wait_max`.
    async fn write_until_isolated(&self, wait_max: Duration) {
        let is_isolated = async || {
            let wait = self.write_all().await;
            assert!(wait < wait_max, "a producer has waited for {wait:?}");
            self.out_of_sync() == self.on_disk
        };
        health::wait_until(&self.cluster, "exactly the replicas of the disk are out of sync", is_isolated)
            .await;
    }

    async fn restart_with(&self, how: ProcessEnd, change: impl FnOnce(&mut Vec<Option<Rc<Volume>>>)) {
        self.node.end(how).await;
        change(&mut self.node.volumes.borrow_mut());
        self.node.launch();
        health::wait_until(&self.cluster, "the broker serves", async || self.node.first_shard().is_some())
            .await;
    }

    fn any_end(&self) -> ProcessEnd {
        [ProcessEnd::Stop, ProcessEnd::Kill, ProcessEnd::PowerCut][self.cluster.exec.below(3) as usize]
    }

    /// Checks that the broker has every acknowledged record, and each log once.
    async fn check_copies(&self) {
        health::check_histories(&self.cluster).await;
        // A follower serves only the records that it knows to be committed.
        health::wait_until_healthy(&self.cluster).await;
        wait_for_moves(&self.cluster.exec, &self.node).await;
        assert_eq!(self.node.logs().len(), self.node.replicas().len());
        health::check_own_copies(&self.cluster, &self.node).await;
    }
}

#[test]
fn a_failed_disk_takes_only_its_replicas_and_a_new_one_is_filled() {
    run(Seeds::new(1, 12), LAYOUT, async |scene| {
        scene.node.disks()[scene.index].inject_fault(scene.cluster.exec.below(10), DiskFault::Fails);
        scene.write_until_isolated(Duration::from_secs(6)).await;
        let new = Volume::new(&scene.cluster.exec, true);
        scene.restart_with(ProcessEnd::Kill, |volumes| volumes[scene.index] = Some(new)).await;
    });
}

#[test]
fn a_hung_disk_takes_only_its_replicas_until_it_works_again() {
    run(Seeds::new(1, 12), LAYOUT, async |scene| {
        let disk = scene.node.disks().swap_remove(scene.index);
        // An operator chooses the disk for the replica of a future topic.
        begin_move(&scene.cluster.exec, &scene.node, &(topic_name(2), 0), &mount_point(scene.index)).await;
        disk.inject_fault(0, DiskFault::Stalls);
        scene.write_until_isolated(Duration::from_secs(6)).await;
        // The leaders may have been quicker than the broker itself.
        let is_known = async || scene.node.log_dirs().all().iter().any(|it| it.state() == DirState::Hung);
        health::wait_until(&scene.cluster, "the broker notices the hang", is_known).await;
        // The metadata goes on, and new replicas avoid the disk.
        scene.cluster.create_topic(1, 3).await;
        let old = scene.on_disk.first().expect("the disk has a log").topic;
        let are_open =
            async || scene.node.replicas().iter().filter(|it| it.partition.topic != old).count() == 3;
        health::wait_until(&scene.cluster, "the new replicas are open", are_open).await;
        assert_eq!(disk.partitions(), scene.on_disk);
        // A replica that waits to be created on the disk is offline. The broker must not report that disk as lost, or `doctor`
        // would advise an unclean election.
        scene.cluster.create_topic(2, 1).await;
        let is_offline = async || scene.entries().iter().any(|(_, it)| !it.offline.is_empty());
        health::wait_until(&scene.cluster, "the replica on the hung disk is offline", is_offline).await;
        let conditions: Vec<_> = scene.node.shards().iter().flat_map(|it| it.conditions()).collect();
        assert!(!conditions.iter().any(|it| matches!(it, Condition::ReplicasOffline(_))), "{conditions:?}");
        disk.clear_fault();
    });
}

#[test]
fn a_disk_that_hangs_or_fails_during_a_start_takes_only_its_replicas() {
    run(Seeds::new(2, 40), LAYOUT, async |scene| {
        let (exec, disk) = (&scene.cluster.exec, scene.node.disks().swap_remove(scene.index));
        let fault = if exec.chance(50) { DiskFault::Stalls } else { DiskFault::Fails };
        scene.restart_with(scene.any_end(), |_| disk.inject_fault(exec.below(40), fault)).await;
        scene.write_until_isolated(Duration::from_secs(10)).await;
        scene.restart_with(ProcessEnd::Kill, |_| {}).await;
    });
}

/// The broker leads the busy partition in some runs, and follows it in the others.
#[test]
fn a_busy_disk_holds_up_only_its_own_partitions() {
    const FLUSH_TIME: Duration = Duration::from_millis(300);
    run(Seeds::new(2, 40), LAYOUT, async |scene| {
        let (cluster, disk) = (&scene.cluster, scene.node.disks().swap_remove(scene.index));
        begin_move(&cluster.exec, &scene.node, &(topic_name(1), 0), &mount_point(scene.index)).await;
        cluster.create_topic_with(1, 1, 1 << 30).await;
        health::wait_until_healthy(cluster).await;
        let (mut others, mut rounds) = (Vec::from_iter(0..PARTITIONS), Vec::new());
        others.retain(|index| scene.on_disk.iter().all(|key| key.partition.0 != *index));
        for _ in 0..9 {
            // A change of the metadata is written to every disk, so the IDs are taken while all are fast.
            rounds.push(join_all(others.iter().map(|index| scene.producer((0, *index)).with_id())).await);
        }
        disk.slow_down_flushes(FLUSH_TIME);
        let (value, is_over) = (vec![0; 100_000], Cell::new(false));
        let bulk = request(
            (1, 0),
            &BatchBuilder::new(Codec::None, 1_767_225_600_000)
                .record(1_767_225_600_000, None, Some(&value))
                .build(),
            1,
        );
        let flood = async |_| {
            let client =
                super::router::Router::new(cluster.clone()).leader((1, 0)).await.expect("it has one");
            for _ in (0..30).take_while(|_| !is_over.get()) {
                client.call::<ProduceResponse>(PRODUCE, &bulk).await;
            }
        };
        let time_others = async {
            cluster.exec.sleep(2 * FLUSH_TIME).await;
            let mut waits = Vec::new();
            for producers in rounds {
                cluster.exec.sleep(FLUSH_TIME / 4).await;
                let begun = cluster.exec.now();
                join_all(producers.into_iter().map(Producer::send_one)).await;
                waits.push(cluster.exec.now() - begun);
            }
            is_over.set(true);
            waits
        };
        let (waits, _) = zip(time_others, join_all((0..8).map(flood))).await;
        assert!(waits.iter().all(|wait| *wait < FLUSH_TIME / 2), "{waits:?}");
        disk.slow_down_flushes(Duration::ZERO);
    });
}

#[test]
fn a_full_disk_takes_only_its_replicas_and_can_be_drained() {
    run(Seeds::new(1, 8), LAYOUT, async |scene| {
        let (exec, disk) = (&scene.cluster.exec, scene.node.disks().swap_remove(scene.index));
        disk.leave_free(Some(0));
        exec.sleep(Duration::from_millis(1100)).await;
        while scene.out_of_sync().is_empty() {
            assert!(scene.write_all().await < Duration::from_secs(6));
        }
        scene.write_until_isolated(Duration::from_secs(6)).await;
        // The broker crashes, because the simulator expects every stop to be clean, and a full disk prevents that.
        scene
            .restart_with(if exec.chance(50) { ProcessEnd::Kill } else { ProcessEnd::PowerCut }, |_| {})
            .await;
        let logs = locate(exec, &scene.node).await.expect("the broker serves");
        for log in logs.iter().filter(|it| it.dir == mount_point(scene.index)) {
            assert_eq!(
                begin_move(exec, &scene.node, &log.place, &mount_point((scene.index + 1) % DISKS)).await,
                Some(0)
            );
        }
    });
}

#[test]
fn an_empty_mount_point_stays_offline_until_its_disk_returns() {
    run(Seeds::new(1, 12), LAYOUT, async |scene| {
        let mut away = None;
        scene.restart_with(scene.any_end(), |volumes| away = volumes[scene.index].take()).await;
        scene.write_until_isolated(Duration::from_secs(10)).await;
        assert!(scene.node.log_dirs().is_any_offline() && scene.node.logs().is_disjoint(&scene.on_disk));
        // The disk returns at the mount point of another.
        scene
            .restart_with(scene.any_end(), |volumes| {
                volumes[scene.index] = away;
                volumes.swap(scene.index, (scene.index + 1) % DISKS);
            })
            .await;
    });
}

#[test]
fn a_disk_that_returns_after_its_replicas_were_copied_again_has_no_say() {
    run(Seeds::new(1, 12), LAYOUT, async |scene| {
        let mut away = None;
        scene.restart_with(scene.any_end(), |volumes| away = volumes.remove(scene.index)).await;
        health::wait_until_healthy(&scene.cluster).await;
        scene.write_all().await;
        scene.restart_with(scene.any_end(), |volumes| volumes.insert(0, away)).await;
    });
}

/// Apache Kafka lets the broker lead with empty logs, and the other replicas then delete their records.
#[test]
fn the_last_replica_in_sync_does_not_lead_without_its_disk() {
    run(Seeds::new(1, 12), ClusterLayout { min_isr: 1, coordinators: 1, ..LAYOUT }, async |scene| {
        let (exec, me) = (&scene.cluster.exec, NodeId(scene.node.id()));
        let others: Vec<_> = scene.others().filter(|it| it.id() <= LAYOUT.brokers).collect();
        for other in &others {
            other.end(ProcessEnd::Stop).await;
        }
        scene.write_all().await;
        let mut away = None;
        scene.restart_with(scene.any_end(), |volumes| away = volumes.remove(scene.index)).await;
        others.iter().for_each(|other| other.launch());
        exec.sleep(Duration::from_secs(20)).await;
        for (key, entry) in scene.entries() {
            assert_eq!(entry.has_leader(), !scene.on_disk.contains(&key), "{key}: {entry:?}");
            assert_eq!(entry.offline.contains(&me), scene.on_disk.contains(&key), "{key}: {entry:?}");
        }
        scene.restart_with(scene.any_end(), |volumes| volumes.push(away)).await;
    });
}

#[test]
fn a_single_voter_keeps_the_metadata_without_any_one_disk() {
    Seeds::new(3, 18).run(|seed| {
        run_scenario(seed, ClusterLayout { brokers: 1, factor: 1, min_isr: 1, ..LAYOUT }, async |cluster| {
            let (node, index) = (&cluster.nodes[0], seed as usize % DISKS);
            node.add_disks(DISKS as u64 - 1);
            node.start().await;
            cluster.create_topic(0, 1).await;
            // One disk misses a change, and is back when another one is gone.
            node.disks()[(index + 1) % DISKS].inject_fault(0, DiskFault::Fails);
            cluster.create_topic(1, 1).await;
            node.end_now(ProcessEnd::PowerCut);
            node.volumes.borrow_mut()[index] = None;
            node.start().await;
            let client = super::router::Router::new(cluster.clone()).any().expect("the broker serves");
            for topic in [0, 1] {
                assert!(
                    super::router::describe(&client, topic).await.is_some(),
                    "{} is gone",
                    topic_name(topic)
                );
            }
        });
    });
}

#[test]
fn a_disk_fails_during_a_move() {
    run(Seeds::new(1, 60), LAYOUT, async |scene| {
        let (exec, node) = (&scene.cluster.exec, &scene.node);
        let logs = locate(exec, node).await.expect("the broker serves");
        let log = logs.iter().find(|it| it.dir == mount_point(scene.index)).expect("the disk has a log");
        let to = (scene.index + 1) % DISKS;
        let failing = if exec.chance(50) { scene.index } else { to };
        node.disks()[failing].inject_fault(exec.below(25), DiskFault::Fails);
        begin_move(exec, node, &log.place, &mount_point(to)).await;
        for _ in 0..5 {
            scene.write_all().await;
        }
        let new = exec.chance(50).then(|| Volume::new(exec, true));
        scene
            .restart_with(ProcessEnd::PowerCut, |volumes| volumes[failing] = new.or(volumes[failing].take()))
            .await;
    });
}

#[test]
fn a_deposed_leader_truncates_its_log_during_a_move_that_is_slow_or_hangs() {
    run(Seeds::new(1, 12), LAYOUT, async |scene| {
        let (cluster, node) = (&scene.cluster, &scene.node);
        // A broker that has registered late leads nothing.
        let Some((key, _)) = scene.entries().into_iter().find(|(_, it)| it.leader == NodeId(node.id()))
        else {
            return;
        };
        let (place, logs) =
            ((0, key.partition.0), locate(&cluster.exec, node).await.expect("the broker serves"));
        let log = logs.iter().find(|it| it.place.1 == place.1).expect("it has every partition");
        let to = usize::from(log.dir == mount_point(0));
        let target = mount_point(to);
        cluster.limit_moves(1).await;
        cluster.exec.sleep(Duration::from_secs(1)).await;
        assert_eq!(begin_move(&cluster.exec, node, &log.place, &target).await, Some(0));
        if cluster.exec.chance(50) {
            cluster.exec.sleep(Duration::from_secs(1)).await;
            node.disks()[to].inject_fault(0, DiskFault::Stalls);
            cluster.limit_moves(1 << 40).await;
        }
        for other in scene.others() {
            cluster.network.cut(node.host(), other.host());
            cluster.network.cut(other.host(), node.host());
        }
        assert_ne!(Producer::new(cluster.clone(), 9_000, place).send_to(node).await, 0);
        scene.write(place).await;
        let is_in_sync = async || !scene.out_of_sync().contains(&key);
        health::wait_until(cluster, "the replica has left the ISR", async || !is_in_sync().await).await;
        cluster.network.repair_all();
        health::wait_until(cluster, "the replica is in sync again", is_in_sync).await;
        assert!(locate(&cluster.exec, node).await.expect("the broker serves").iter().any(|it| it.is_future));
        node.clear_disk_fault();
        cluster.limit_moves(1 << 40).await;
        assert!(
            wait_for_moves(&cluster.exec, node)
                .await
                .iter()
                .any(|it| it.place == log.place && it.dir == target)
        );
    });
}

#[test]
fn a_disk_that_was_late_has_the_metadata_when_the_other_one_is_lost() {
    Seeds::new(2, 12).run(|seed| {
        run_scenario(seed, ClusterLayout { brokers: 1, factor: 1, min_isr: 1, ..LAYOUT }, async |cluster| {
            let (exec, node, late) = (&cluster.exec, &cluster.nodes[0], seed as usize % 2);
            node.add_disks(1);
            node.start().await;
            cluster.create_topic(0, 2).await;
            // The second hang ends within `CATCH_UP_PAUSE` of the first, so no rewrite of the metadata log can repair the late disk.
            for (topics, millis) in [(1..3, 10_000), (3..5, 100)] {
                node.disks()[late].inject_fault(0, DiskFault::Stalls);
                for topic in topics {
                    cluster.create_topic(topic, 2).await;
                }
                exec.sleep(Duration::from_millis(millis)).await;
                node.clear_disk_fault();
                exec.sleep(Duration::from_millis(500)).await;
            }
            let lost = node.disks()[1 - late].partitions();
            node.end_now(ProcessEnd::PowerCut);
            node.volumes.borrow_mut()[1 - late] = None;
            node.start().await;
            let client = super::router::Router::new(cluster.clone()).any().expect("the broker serves");
            assert!(super::router::describe(&client, 4).await.is_some(), "the last topic is gone");
            assert!(node.logs().is_disjoint(&lost), "a log of the missing disk was created anew");
        });
    });
}

/// Each disk in turn is the only one, so the first can't know of the logs and the metadata on the second.
#[test]
fn a_disk_that_was_away_does_not_vouch_for_one_that_is_missing_now() {
    run(Seeds::new(2, 12), LAYOUT, async |scene| {
        let (mut away, mut others) = (None, Vec::new());
        scene.restart_with(scene.any_end(), |volumes| away = volumes[scene.index].take()).await;
        scene.cluster.create_topic(1, 3).await;
        let is_filled = async || scene.node.logs().len() + scene.on_disk.len() == PARTITIONS as usize + 3;
        health::wait_until(&scene.cluster, "the new replicas have logs", is_filled).await;
        scene
            .restart_with(scene.any_end(), |volumes| {
                others = std::mem::replace(volumes, vec![away, None, None])
            })
            .await;
        assert_eq!(scene.node.logs(), scene.on_disk, "a log of a missing disk was created anew");
        let bring_back = |volumes: &mut Vec<Option<_>>| {
            others[scene.index] = volumes[0].take();
            *volumes = others;
        };
        scene.restart_with(scene.any_end(), bring_back).await;
    });
}

#[test]
fn a_replica_that_leaves_and_returns_gets_no_second_log_beside_a_missing_disk() {
    run(Seeds::new(1, 12), LAYOUT, async |scene| {
        let (exec, me, mut away) = (&scene.cluster.exec, NodeId(scene.node.id()), None);
        let key = *scene.on_disk.first().expect("the disk has a log");
        let reassign = async |replicas: Vec<NodeId>| {
            let moves = vec![Reassignment {
                topic: topic_name(0).as_str().into(),
                partition: key.partition,
                replicas: Some(replicas),
            }];
            let shard = scene.others().find_map(|it| it.first_shard()).expect("the others run");
            shard.command(Command::Reassign { moves, factor_may_change: true }).await;
            exec.sleep(Duration::from_secs(5)).await;
        };
        let replicas = || scene.entries().into_iter().find(|it| it.0 == key).expect("it exists").1.replicas;
        scene.restart_with(scene.any_end(), |volumes| away = volumes[scene.index].take()).await;
        health::wait_until(&scene.cluster, "the replica leaves", async || {
            reassign(scene.others().map(|it| NodeId(it.id())).collect()).await;
            !replicas().contains(&me)
        })
        .await;
        if exec.chance(50) {
            scene.restart_with(scene.any_end(), |_| {}).await;
        }
        health::wait_until(&scene.cluster, "the replica returns", async || {
            reassign(scene.cluster.nodes.iter().map(|it| NodeId(it.id())).collect()).await;
            replicas().contains(&me)
        })
        .await;
        assert!(!scene.node.logs().contains(&key));
        scene.restart_with(scene.any_end(), |volumes| volumes[scene.index] = away).await;
    });
}
