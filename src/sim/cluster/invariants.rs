//! Repeatedly checks invariants I1, I2 and I9 of `docs/internals/kafka-behaviour.md` while a cluster runs: the leader
//! and every electable replica have all acknowledged records, and a leader epoch has at most one leader. Many
//! violations would heal before a consumer could notice them.

use super::{Cluster, FaultPlan};
use ringlog_base::{LeaderEpoch, NodeId, Offset, SortedMap, TopicPartition};
use ringlog_cluster::{Cut, PartitionEntry};
use std::rc::Rc;

/// What was observed of the replicas in a run.
#[derive(Debug, Default)]
struct Observations {
    /// The node that led, by partition and leader epoch.
    leaders: SortedMap<(TopicPartition, LeaderEpoch), i32>,
    /// The highest high watermark that any leader has reported, and the highest leader epoch among these reports.
    committed: SortedMap<TopicPartition, (Offset, LeaderEpoch)>,
    /// How far each replica whose node is serving has stored its log: on the disk, or with `durability = replicated` in
    /// memory. The ends of the other replicas are unknown.
    stored: SortedMap<(TopicPartition, i32), Offset>,
    /// The latest metadata of each partition that any node has.
    entries: SortedMap<TopicPartition, PartitionEntry>,
    /// The last leader epoch before the latest reversal of each partition.
    reversed: SortedMap<TopicPartition, LeaderEpoch>,
}

/// Checks the invariants at random intervals until the run ends.
pub(super) async fn check_until_end(cluster: Rc<Cluster>) {
    let mut observations = Observations::default();
    loop {
        observations.check(&cluster);
        // Check less often once the producers have stopped: offsets then hardly change, so a violation stays visible
        // longer.
        let pause_max_us = if cluster.ending.get() { 50_000 } else { 8_000 };
        cluster.exec.sleep(cluster.exec.micros(0, pause_max_us)).await;
    }
}

fn is_replicated(cluster: &Cluster) -> bool {
    cluster.layout.fault_plan == FaultPlan::Replicated
}

impl Observations {
    fn check(&mut self, cluster: &Cluster) {
        let mut leading = Vec::new();
        self.stored.clear();
        for node in &cluster.nodes {
            for facts in node.replicas() {
                let stored = if is_replicated(cluster) { facts.end } else { facts.durable };
                self.stored.insert((facts.partition, node.id()), stored);
                self.update_metadata(cluster, facts.partition, facts.entry.clone());
                facts.cut.into_iter().for_each(|cut| self.note_cut(facts.partition, cut));
                if let Some(epoch) = facts.leads {
                    leading.push((node.id(), epoch, facts));
                }
            }
        }
        leading.retain(|(_, epoch, facts)| self.reversed.get(&facts.partition) < Some(epoch));
        for (node, epoch, facts) in &leading {
            let key = facts.partition;
            let first = *self.leaders.entry((key, *epoch)).or_insert(*node);
            assert_eq!(first, *node, "{key} has two leaders in {epoch:?}");
            let (committed, since) = *self.committed.entry(key).or_insert((0, *epoch));
            assert!(
                *epoch < since || facts.end >= committed,
                "{key}: node {node} leads in {epoch:?} and has {}, but {committed} is committed",
                facts.end
            );
            // A mirror's log may begin anew at a later offset, which commits no record.
            if facts.high_watermark > committed.max(facts.start) {
                self.committed.insert(key, (facts.high_watermark, (*epoch).max(since)));
            }
        }
        for (_, _, facts) in &leading {
            self.check_replicas(cluster, facts.partition);
        }
    }

    /// A reversal gives up the committed records from its cut on, and no others.
    fn note_cut(&mut self, key: TopicPartition, cut: Cut) {
        if self.reversed.get(&key) < Some(&cut.epoch) {
            self.reversed.insert(key, cut.epoch);
            self.committed.get_mut(&key).into_iter().for_each(|(end, _)| *end = cut.offset.min(*end));
        }
    }

    fn update_metadata(&mut self, cluster: &Cluster, key: TopicPartition, entry: Option<PartitionEntry>) {
        let Some(entry) = entry else { return };
        let before = self.entries.get(&key).map(|before| before.partition_epoch);
        if before.is_none_or(|before| before < entry.partition_epoch) {
            if let Some(was) =
                self.entries.get(&key).filter(|was| was.partition_epoch.0 + 1 == entry.partition_epoch.0)
            {
                let is_deleted = |id: &NodeId| was.isr.contains(id) && !entry.replicas.contains(id);
                let is_safe =
                    entry.isr.len() as u64 >= cluster.layout.min_isr || !was.removing.iter().any(is_deleted);
                assert!(
                    is_safe,
                    "{key}: a reassignment deletes a replica that is needed: {was:?}, then {entry:?}"
                );
            }
            self.entries.insert(key, entry);
        }
    }

    /// Checks that all in-sync replicas, and at least `min.insync.replicas` replicas, have all committed records.
    fn check_replicas(&self, cluster: &Cluster, key: TopicPartition) {
        let (committed, _) = self.committed[&key];
        if committed == 0 {
            return;
        }
        let entry = &self.entries[&key];
        let lacks = |id: &&NodeId| self.stored.get(&(key, id.0)).is_some_and(|stored| *stored < committed);
        // With `durability = replicated`, a crash may have taken the records from one replica.
        let needed =
            usize::try_from(cluster.layout.min_isr).expect("small") - usize::from(is_replicated(cluster));
        let lacking = entry.replicas.iter().filter(lacks).count();
        assert!(
            entry.replicas.len() - lacking >= needed,
            "{key}: {committed} is committed, {needed} replicas must have it, but {lacking} of {:?} don't",
            entry.replicas
        );
        let behind = entry.isr.iter().find(lacks);
        assert!(behind.is_none(), "{key}: {committed} is committed, but {behind:?} is in sync and lacks it");
    }
}
