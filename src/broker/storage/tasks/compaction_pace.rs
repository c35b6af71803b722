//! The pauses of a compaction run. It takes what the disk has to spare, and more if its producers would otherwise outrun it.

use super::compaction::Compactor;
use futures_lite::future::or;
use ringlog_log::compact::{Arrears, CompactionPlan};
use ringlog_log::scheduler::{Background, Step, WINDOW};
use std::time::Duration;

/// Shorter pauses are added up until they reach this length.
const PAUSE_MIN: Duration = Duration::from_millis(2);

pub(super) struct CompactionPace<'a> {
    task: &'a Compactor,
    arrears: Arrears,
    /// The pauses that are due for `log.cleaner.io.max.bytes.per.second`, and for the other users of the disk.
    for_limit: Duration,
    for_others: Duration,
    step_began: Duration,
}

impl<'a> CompactionPace<'a> {
    pub(super) fn new(task: &'a Compactor, plan: &CompactionPlan) -> Self {
        let arrears = Arrears::new(plan, task.journal.backlog.dirtied_bytes());
        CompactionPace {
            task,
            arrears,
            for_limit: Duration::ZERO,
            for_others: Duration::ZERO,
            step_began: task.dir.world.mono(),
        }
    }

    /// Restarts the step's clock. Call this after a wait, so that the wait doesn't count as work.
    pub(super) fn begin_step(&mut self) {
        self.step_began = self.task.dir.world.mono();
    }

    /// Yields to other tasks. With `may_pause`, also sleeps for any pause that is due.
    pub(super) async fn end_step(&mut self, step: Step, may_pause: bool) {
        let (world, arrears) = (&self.task.dir.world, &mut self.arrears);
        // Only the shards that are compacting divide the rate. A fixed part would let one busy log grow without a bound.
        let shards = self.task.dir.log_dir().sum(|it| it.compactions.get());
        let own_rate = (self.task.dir.conf.cleaner_bytes_per_second / shards.max(1)).max(1);
        let bytes = (step.read + step.written) as u64;
        self.for_limit += Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / own_rate);
        self.for_others += self.task.disk.pause_after(
            Background::Compaction,
            step.disk_bytes(),
            step.operations(),
            self.step_began,
        );
        arrears.note_step(step);
        let mut is_behind = || arrears.is_behind(self.task.journal.backlog.dirtied_bytes());
        if is_behind() {
            self.for_others = Duration::ZERO;
        }
        if may_pause && self.for_limit.max(self.for_others) >= PAUSE_MIN {
            let for_limit = std::mem::take(&mut self.for_limit);
            let rest = std::mem::take(&mut self.for_others).saturating_sub(for_limit).min(WINDOW);
            world.sleep(for_limit).await;
            or(self.task.dir.signals.flushed.until(is_behind), world.sleep(rest)).await;
        } else {
            world.yield_now().await;
        }
        self.begin_step();
    }
}
