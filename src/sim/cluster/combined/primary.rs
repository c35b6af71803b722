//! The cluster that takes the writes. Its clients work under faults, and then until each drawn feature has shown its effect.

use super::features::{Draw, Feature, Features};
use super::jobs::{Finished, Jobs, Positions};
use super::standby::Standby;
use super::{PLACES, quotas, refusals};
use crate::cluster::tiering::workload::{browse, delete_before, follow_end, produce};
use crate::cluster::tiering::{Site, named};
use crate::cluster::{faults, health, invariants, reassignments};
use futures_lite::future::{or, zip};
use ringlog_base::Offset;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// These features have their effect when the topic passes to the next cluster.
const HANDOVERS: [Feature; 3] = [Feature::Restore, Feature::Mirroring, Feature::Failover];

pub(super) struct Primary {
    pub(super) site: Rc<Site>,
    pub(super) draw: Draw,
    pub(super) jobs: Jobs,
    /// The ends of the partitions when the cluster got the topic.
    inherited: [Offset; 2],
    effects: RefCell<Features>,
}

/// The ends of the acknowledged records.
pub(super) fn ends(site: &Site) -> [Offset; 2] {
    PLACES.map(|place| site.ledger(place).end_before(i64::MAX))
}

/// Whether the store has records beyond some offsets, and has served a reader. A compacted topic is read from the disks.
pub(super) fn has_tiered(site: &Site, draw: &Draw, beyond: [Offset; 2]) -> bool {
    let saved = |place| Some(site.leader(place)?.1.head?.restorable_end);
    PLACES.into_iter().zip(beyond).all(|(place, offset)| saved(place) > Some(offset))
        && (site.work().cold_reads > 0 || draw.has(Feature::Compaction))
}

impl Primary {
    pub(super) fn first(site: Rc<Site>, draw: &Draw) -> Rc<Self> {
        Primary::new(site, draw, Finished::new())
    }

    fn new(site: Rc<Site>, draw: &Draw, finished: Finished) -> Rc<Self> {
        let (jobs, inherited) = (Jobs::new(&site, draw, finished), ends(&site));
        Rc::new(Primary { site, draw: draw.clone(), jobs, inherited, effects: RefCell::default() })
    }

    pub(super) fn effects(&self) -> Features {
        self.effects.borrow().clone()
    }

    fn note(&self, feature: Feature, has_effect: bool) {
        self.effects.borrow_mut().extend(has_effect.then_some(feature));
    }

    /// Runs the producers and the consumer group until the cluster's clients are told to end.
    pub(super) async fn write(self: Rc<Self>) {
        let writer = |id| produce(self.site.clone(), id, &PLACES);
        let others = async {
            if self.draw.has(Feature::Transactions) {
                zip(writer(Some("one")), writer(Some("other"))).await;
            } else {
                writer(None).await;
            }
        };
        zip(zip(writer(None), others), follow_end(self.site.clone(), PLACES[0])).await;
    }

    /// Most deletions are small, so that records are left for retention and for the store.
    async fn trim(self: Rc<Self>) {
        let (site, mut caller) = (&self.site, self.site.caller());
        while !site.cluster.ending.get() {
            let place = site.cluster.random_partitions(1)[0];
            let (start, end) = caller.range(&named(place)).await;
            let takes_all = place == PLACES[1] && site.exec.chance(15);
            let offset = if takes_all { end } else { end.min(start + 1 + site.exec.below(8) as i64) };
            if offset > start.max(site.ledger(place).deleted) {
                delete_before(site, place, offset).await;
                self.note(Feature::DeleteRecords, caller.range(&named(place)).await.0 == offset);
            }
            site.exec.sleep(site.exec.micros(0, 3_000_000)).await;
        }
    }

    /// Afterwards the clusters are healthy, and only the share group goes on.
    pub(super) async fn work(self: &Rc<Self>, standby: Option<&Standby>) {
        let (site, cluster) = (&self.site, &self.site.cluster);
        tracing::info!(at = ?site.exec.now(), "a primary begins its work");
        cluster.faults_over.set(false);
        cluster.ending.set(false);
        site.bucket.set_fault_percent(site.exec.below(6));
        if self.draw.has(Feature::SeveralDisks) {
            cluster.limit_moves(4096 << site.exec.below(10)).await;
        }
        cluster.spawn(self.clone().write());
        cluster.spawn(browse(site.clone()));
        self.jobs.start();
        if let Some(standby) = standby {
            // The mirror meets a backlog.
            site.exec.sleep(site.exec.micros(0, 4_000_000)).await;
            standby.begin(self).await;
        }
        if self.draw.has(Feature::DeleteRecords) {
            cluster.spawn(self.clone().trim());
        }
        let moves = async {
            if self.draw.has(Feature::Moves) {
                // This ends when a new replica of the first partition is in sync.
                reassignments::run(cluster.clone()).await;
                self.note(Feature::Moves, ends(site)[0] > 0);
            }
        };
        let disturb = async {
            zip(self.inject_faults(standby), moves).await;
        };
        or(disturb, invariants::check_until_end(cluster.clone())).await;
        self.until_effects().await;
        cluster.finish().await;
        site.check_logs().await;
        refusals::check_primary(site, &self.draw).await;
    }

    async fn inject_faults(&self, standby: Option<&Standby>) {
        let Site { cluster, exec, bucket, .. } = &*self.site;
        for _ in 0..(2 + exec.below(4)) << u8::from(standby.is_some()) {
            match standby {
                Some(standby) => standby.inject_fault().await,
                None => faults::inject(cluster).await,
            }
            if exec.chance(10) {
                bucket.go_away(exec.micros(0, 4_000_000));
            }
        }
        faults::stop(cluster);
        if let Some(standby) = standby {
            standby.recover(self).await;
        }
        health::wait_until_healthy(cluster).await;
    }

    async fn until_effects(&self) {
        let (site, mut caller) = (&self.site, self.site.caller());
        let until = site.exec.now() + health::RECOVERY_TIME_MAX;
        loop {
            self.note(Feature::Transactions, site.work().aborts > 0);
            self.note(Feature::Compaction, site.work().gaps > 0);
            self.note(Feature::SeveralDisks, site.work().disk_moves > 0);
            self.note(Feature::Tiering, has_tiered(site, &self.draw, self.inherited));
            self.note(Feature::ShareGroups, self.jobs.have_progressed());
            self.note(Feature::Quotas, quotas::has_throttled(site));
            for (place, inherited) in PLACES.into_iter().zip(self.inherited) {
                let start = caller.range(&named(place)).await.0;
                self.note(Feature::Retention, start > site.ledger(place).deleted.max(inherited));
            }
            let mut lacking = self.draw.features.clone();
            lacking.retain(|it| !HANDOVERS.contains(it) && !self.effects.borrow().contains(it));
            // Compaction merges old segments with new ones, so a busy log may never expire.
            if lacking.len() == 1
                && lacking.contains(&Feature::Retention)
                && self.draw.has(Feature::Compaction)
            {
                site.cluster.ending.set(true);
            }
            if lacking.is_empty() {
                break;
            }
            assert!(site.exec.now() < until, "{lacking:?} have no effect after the faults");
            site.exec.sleep(Duration::from_millis(500)).await;
        }
    }

    /// Waits for new records in all partitions, which the share group may leave to the next cluster.
    pub(super) async fn until_last_jobs_are_written(&self) {
        if self.draw.leaves_jobs {
            self.jobs.stop().await;
        }
        for (place, end) in PLACES.into_iter().zip(ends(&self.site)) {
            let has_more = || self.site.ledger(place).live().last().is_some_and(|(at, _)| *at >= end);
            self.site.until("more records are written", has_more).await;
        }
    }

    /// Passes the work to a cluster whose logs have been checked. Its share group must have got as far as `positions`.
    pub(super) async fn hand_over(&self, site: Rc<Site>, by: &[Feature], positions: &Positions) -> Rc<Self> {
        let next = Primary::new(site, &self.draw, self.jobs.finished());
        next.jobs.check_inheritance(positions).await;
        // The consumer group may have been ahead of the records that are left.
        next.site.ledger(PLACES[0]).commits.clear();
        let has_passed_records = next.inherited.iter().zip(self.inherited).all(|(now, before)| *now > before);
        for feature in by {
            self.note(*feature, has_passed_records);
            next.note(*feature, has_passed_records);
        }
        next
    }

    pub(super) async fn check_at_end(&self) {
        if self.draw.has(Feature::Quotas) {
            quotas::check_rate(&self.site).await;
        }
        self.jobs.drain().await;
        if self.draw.has(Feature::Tiering) {
            self.site.until_swept().await;
        }
        self.site.check_logs().await;
    }
}
