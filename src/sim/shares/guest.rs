//! The members of the share group in another scenario, which creates and fills the topic, and knows which records are due.

use super::caller::Caller;
use super::{Queue, SharePlan, Stage, member};
use crate::broker::SimNode;
use crate::exec::Exec;
use ringlog_base::{Offset, TopicId};
use std::rc::Rc;
use std::time::Duration;

const LOCK_MS: u64 = 2000;

/// No record runs out of deliveries, so only a member can finish one.
const DELIVERIES_MAX: i16 = 100;

/// The settings that the members expect of the brokers.
pub(crate) const BROKER_SETTINGS: [(&str, u64); 5] = [
    ("group.share.record.lock.duration.ms", LOCK_MS),
    ("group.share.min.record.lock.duration.ms", LOCK_MS),
    ("group.share.delivery.count.limit", DELIVERIES_MAX as u64),
    ("group.share.session.timeout.ms", 8000),
    ("group.share.heartbeat.interval.ms", 800),
];

#[derive(Clone, Copy)]
pub(crate) struct GuestPlan {
    pub(crate) topic: TopicId,
    pub(crate) partitions: i32,
    pub(crate) is_ordered: bool,
    pub(crate) is_compacted: bool,
}

pub(crate) struct Members(Rc<Queue>);

impl Members {
    pub(crate) fn new(exec: &Exec, brokers: &[Rc<SimNode>], factor: i16, plan: GuestPlan) -> Self {
        let GuestPlan { topic, partitions, is_ordered, is_compacted } = plan;
        let plan = SharePlan {
            partitions,
            pace_us: 80_000,
            lock: Duration::from_millis(LOCK_MS),
            deliveries_max: DELIVERIES_MAX,
            is_ordered,
            is_compacted,
            ..SharePlan::default()
        };
        let queue = Queue::new(exec, plan, brokers, factor);
        queue.topic.set(topic);
        Members(queue)
    }

    /// Starts members that misbehave.
    pub(crate) fn start(&self) {
        (0..2).for_each(|_| self.0.spawn(&self.0.members, member::work(Caller::new(&self.0))));
    }

    /// Lets the members accept all further records.
    pub(crate) fn drain(&self) {
        self.0.stage.set(Stage::Draining);
    }

    pub(crate) async fn stop(&self) {
        self.0.stage.set(Stage::Over);
        self.0.wait_for(&self.0.members, "members").await;
    }

    pub(crate) fn have_accepted(&self) -> bool {
        self.0.counts().accepted > 0
    }

    /// Visits each delivered record with its key, and says whether a member has finished it.
    pub(crate) fn visit(&self, mut visit: impl FnMut((i32, Offset), Option<&[u8]>, bool)) {
        self.0
            .history
            .borrow()
            .outcomes()
            .for_each(|(place, key, is_finished)| visit(place, key, is_finished));
    }

    /// Checks the order by key of a group without lag. The records below each partition's start may have been deleted.
    pub(crate) fn check_order(&self, starts: &[Offset]) {
        let mut history = self.0.history.borrow_mut();
        (0..).zip(starts).for_each(|(partition, start)| history.note_deletion(partition, *start));
        if self.0.plan.is_ordered {
            history.check_at_end();
        }
    }
}
