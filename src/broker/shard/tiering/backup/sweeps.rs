//! When the store is swept.

use crate::objects::TierContext;
use ringlog_backup::{Effort, Erasure, Sweep};
use ringlog_metrics::condition::StoreWork;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// A dead object stays for at least this many intervals, so that a tool that copies the store finds what it has listed.
const DELAY_INTERVALS: u32 = 8;
/// Sweeps make this many reads in an interval, on average. So a large store is swept less often.
const READS_PER_INTERVAL: u32 = 600;
const DELAY_MAX: Duration = Duration::from_hours(24);
/// What a sweep spends on erasures that aren't due yet: about 50 small objects, or 4 large ones.
const EARLY_ERASURE_READS: u64 = 1000;

#[derive(Default)]
pub(super) struct Sweeps {
    is_running: Cell<bool>,
    /// The reads of the last sweep.
    reads: Cell<u32>,
    erasure: Cell<Erasure>,
}

impl Sweeps {
    /// Sweeps by a snapshot that was just saved, unless an earlier sweep hasn't ended.
    pub(super) fn offer(self: &Rc<Self>, node: &Rc<TierContext>, sweep: Sweep) {
        if !self.is_running.replace(true) {
            node.world().spawn(self.clone().sweep_later(node.clone(), sweep));
        }
    }

    async fn sweep_later(self: Rc<Self>, node: Rc<TierContext>, sweep: Sweep) {
        let (world, conf) = (node.world(), &node.conf().remote);
        let for_reads = (conf.upload_interval / READS_PER_INTERVAL * self.reads.get()).min(DELAY_MAX);
        world.sleep(for_reads.min(conf.erase_step() / 2).max(DELAY_INTERVALS * conf.upload_interval)).await;
        // A sweep deletes all snapshots before its own. So its own must not be the newest, or no spare would be left.
        let saved_epoch = || node.view().read().tier().status().saved_epoch;
        while saved_epoch() <= sweep.epoch() {
            world.sleep(conf.upload_interval).await;
        }
        let period_ms = u64::try_from(conf.erase_step().as_millis()).unwrap_or(u64::MAX);
        let (effort, mut erasure) =
            (Effort { now_ms: world.wall_ms(), period_ms, reads: EARLY_ERASURE_READS }, self.erasure.get());
        // Another broker's sweep may have deleted the manifests of this snapshot.
        let outcome = sweep.run(node.objects(), world.random(), &mut erasure, effort).await;
        node.note_store_work(
            StoreWork::Sweep,
            outcome.as_ref().err().filter(|_| node.objects().is_on_duty()).map(ToString::to_string),
        );
        self.erasure.set(erasure);
        self.reads.set(outcome.unwrap_or(0));
        self.is_running.set(false);
    }
}
