//! A standby copies the topic under faults, while it is read, tiered and moved itself. Then it takes the topic over.

use super::features::Feature;
use super::jobs::{self, Positions};
use super::primary::{Primary, ends, has_tiered};
use super::{PLACES, TOPIC, lose_all_disks, quotas, refusals};
use crate::cluster::caller::{Caller, Log};
use crate::cluster::mirrors::moves::{promotion, take_over};
use crate::cluster::mirrors::{MIRROR, Pair};
use crate::cluster::tiering::workload::{GROUP, browse, read_whole};
use crate::cluster::tiering::{Site, named, restore};
use crate::cluster::writer::committed;
use crate::cluster::{faults, health, invariants, reassignments};
use crate::workload::{SimPartition, topic_name};
use ringlog_admin::mirrors::Action;
use ringlog_backup::restore::Options;
use ringlog_base::Offset;
use std::rc::Rc;

pub(super) struct Standby {
    site: Rc<Site>,
    pair: Rc<Pair>,
}

async fn group_offset(site: &Site) -> Option<Offset> {
    committed(&mut site.caller(), GROUP).await.get(&named(PLACES[0])).map(|it| it.0)
}

/// Ends the clients of a cluster, and returns the share group's last positions.
async fn quiesce(source: &Primary) -> Positions {
    source.site.cluster.finish().await;
    source.jobs.stop().await;
    source.jobs.check_positions().await
}

/// Returns the cluster that takes the writes from then on.
pub(super) async fn move_topic(source: &Rc<Primary>) -> Rc<Primary> {
    let (site, cluster) = (source.site.launch_standby(), &source.site.cluster);
    let standby = Standby { pair: Pair::new(cluster.clone(), site.cluster.clone()), site };
    source.work(Some(&standby)).await;
    let positions = source.jobs.check_positions().await;
    standby.check_caught_up(source, &positions).await;
    cluster.ending.set(false);
    cluster.spawn(source.clone().write());
    source.until_last_jobs_are_written().await;
    if source.draw.has(Feature::Failover) {
        standby.fail_over(source).await;
        source.hand_over(standby.site, &[Feature::Mirroring, Feature::Failover], &positions).await
    } else if source.draw.has(Feature::Restore) && cluster.exec.chance(50) {
        // Both clusters are lost, and only the standby's store is left.
        let positions = quiesce(source).await;
        standby.check_caught_up(source, &positions).await;
        source.site.cut_power();
        let restored = Box::pin(lose_all_disks(&standby.site, &source.draw)).await;
        source.hand_over(restored, &[Feature::Mirroring, Feature::Restore], &positions).await
    } else {
        let positions = standby.promote(source).await;
        source.hand_over(standby.site, &[Feature::Mirroring], &positions).await
    }
}

impl Standby {
    pub(super) async fn begin(&self, source: &Primary) {
        let (site, draw) = (&self.site, &source.draw);
        if draw.has(Feature::Quotas) {
            quotas::limit_clients(site).await;
            quotas::limit_mirror(&source.site, true).await;
        }
        self.pair.create_mirror().await;
        if draw.deletes() {
            // The source doesn't wait for the copy.
            let mut request = Action::Update.request(MIRROR);
            request.rules.skip_deleted = Some(topic_name(TOPIC).into());
            self.pair.alter(request).await;
        }
        site.caller().topic(&topic_name(TOPIC)).await;
        site.bucket.set_fault_percent(site.exec.below(6));
        site.exec.spawn(site.tasks, invariants::check_until_end(site.cluster.clone()));
        site.cluster.spawn(browse(site.clone()));
        if draw.has(Feature::Moves) {
            site.cluster.spawn(reassignments::run(site.cluster.clone()));
        }
    }

    pub(super) async fn inject_fault(&self) {
        self.pair.inject_fault().await;
        if self.site.exec.chance(10) {
            self.site.bucket.go_away(self.site.exec.micros(0, 4_000_000));
        }
    }

    /// Ends the faults. The source's producers go on meanwhile.
    pub(super) async fn recover(&self, source: &Primary) {
        faults::stop(&self.site.cluster);
        if source.draw.has(Feature::Quotas) {
            quotas::limit_mirror(&source.site, false).await;
        }
        if source.draw.has(Feature::Tiering) {
            self.site
                .until("the standby tiers its copy", || has_tiered(&self.site, &source.draw, [0; 2]))
                .await;
        }
    }

    /// Checks that the standby of a quiet source gets all records and positions, and that its store gets the records.
    async fn check_caught_up(&self, source: &Primary, positions: &Positions) {
        let site = &self.site;
        site.cluster.finish().await;
        health::wait_until_healthy(&site.cluster).await;
        for place in PLACES {
            self.pair.wait_until_copied(&named(place)).await;
        }
        site.check_logs().await;
        refusals::check_standby(site).await;
        let offset = group_offset(&source.site).await;
        let has_followed = async |_: &mut Caller| (group_offset(site).await == offset).then_some(());
        site.caller().until("the consumer group's offset follows", has_followed).await;
        jobs::until_followed(site, positions).await;
        if source.draw.has(Feature::Restore) {
            for place in PLACES {
                site.until_saved(place).await;
            }
            let objects = site.bucket.objects().clone();
            let restored = restore::prepare(site, site.bucket.another(objects), Options::default()).await;
            restore::check_store(site, &restored).await;
        }
    }

    /// Returns the share group's last positions at the source.
    async fn promote(&self, source: &Primary) -> Positions {
        let (positions, offset) = (quiesce(source).await, group_offset(&source.site).await);
        take_over(&self.pair, promotion(5000), "promoted").await;
        source.site.cut_power();
        health::wait_until_healthy(&self.site.cluster).await;
        self.site.check_logs().await;
        assert_eq!(group_offset(&self.site).await, offset, "the consumer group's offset");
        positions
    }

    /// The source's clients go on for a while after the standby has lost the source.
    async fn fail_over(&self, source: &Primary) {
        let (site, copied) = (&self.site, ends(&source.site));
        for (place, end) in PLACES.into_iter().zip(copied) {
            let has_jobs = || site.leader(place).is_some_and(|(_, it)| it.high_watermark >= end);
            site.until("the last jobs are copied", has_jobs).await;
        }
        // The mirror then has read the groups while these jobs were waiting.
        let has_followed = async |_: &mut Caller| (group_offset(site).await >= Some(copied[0])).then_some(());
        site.caller().until("the groups are copied again", has_followed).await;
        site.exec.sleep(site.exec.micros(0, 2_000_000)).await;
        self.pair.lines().iter().for_each(|(from, to)| site.cluster.network.cut(*from, *to));
        let least = group_offset(site).await;
        site.exec.sleep(site.exec.micros(0, 1_000_000)).await;
        quiesce(source).await;
        let partitions = source.site.caller().topic(&topic_name(TOPIC)).await.partitions;
        let source_epoch = partitions.iter().map(|it| it.leader_epoch).max().expect("a partition");
        source.site.cut_power();
        take_over(&self.pair, Action::Failover.request(MIRROR), "failed-over").await;
        health::wait_until_healthy(&site.cluster).await;
        for (place, copied) in PLACES.into_iter().zip(copied) {
            let log = read_whole(site, place).await;
            let end = self.cut_ledger(place, &log, source_epoch);
            assert!(end >= copied, "{place:?} ends at {end}, but {copied} records were copied");
            site.ledger(place).check_whole(&log);
        }
        let (offset, end) = (group_offset(site).await, site.caller().range(&named(PLACES[0])).await.1);
        assert!(
            (least..=Some(end)).contains(&offset),
            "the consumer group is at {offset:?}, not in {least:?}..={end}"
        );
    }

    /// Cuts a ledger where the markers of the failover begin, and aborts their transactions. Returns that offset.
    fn cut_ledger(&self, place: SimPartition, log: &Log, source_epoch: i32) -> Offset {
        let first_own = log.records.iter().find(|(_, it)| it.leader_epoch > source_epoch);
        let end = first_own.map_or(log.end, |(at, _)| *at);
        let mut ledger = self.site.ledger(place);
        *ledger = ledger.clone().cut_at(end, log.records.is_empty());
        for (_, marker) in log.records.range(end..) {
            let previous =
                log.records.range(..end).rfind(|(_, it)| it.is_marker && it.producer == marker.producer);
            ledger.abort(marker.producer, previous.map_or(log.start, |(at, _)| *at));
        }
        end
    }
}
