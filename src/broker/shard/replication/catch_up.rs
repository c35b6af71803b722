//! Fetches for replicas that lack committed records.
//!
//! These fetches have a connection of their own, so that no producer waits behind them. Their size follows the network
//! and the memory (`window`), and doesn't depend on the number of partitions. A replica that has reached the leader's
//! high watermark returns to its regular fetch task (`fetcher`), and joins the ISR from there.

use super::Replication;
use super::fetcher::{CALL_PAUSE, Positions, is_behind, pause_after};
use super::lanes::FetchLane;
use super::leaders::{CATCH_UP_TASKS, Distance, Leader};
use super::throttle::{Throttle, ThrottledSide};
use super::window::{Transfer, Window};
use crate::BrokerRuntime;
use crate::message::PeerLane;
use futures_lite::future::{or, zip};
use ringlog_base::TopicPartition;
use ringlog_io::World;
use ringlog_peer::{PeerReply, PeerRequest, ReplicaFetchReply};
use std::rc::Rc;
use std::time::Duration;

/// How long a fetch waits at a leader whose throttle allows no records.
const WAIT: Duration = Duration::from_millis(50);

/// A throttled task rechecks the rate after this time, because an operator may have raised it.
const THROTTLE_PAUSE_MAX: Duration = Duration::from_millis(500);

/// A response whose records aren't appended yet.
struct Arrived {
    /// The partitions of the request, in its order.
    keys: Vec<TopicPartition>,
    positions: Positions,
    reply: ReplicaFetchReply,
}

impl<B: BrokerRuntime> Replication<B> {
    /// Fetches partitions of the backlog until the broker stops. One response is flushed while the next is on its way.
    pub(super) async fn catch_up_task(self: Rc<Self>, leader: Rc<Leader>, task: usize) {
        let mut arrived = None;
        while !self.node.is_draining() {
            // `zip` polls `store` first, so the previous response is already appended when the next fetch begins.
            ((), arrived) = zip(self.store(&leader, arrived), self.fetch_backlog(&leader, task)).await;
        }
    }

    /// Waits until partitions can be fetched, and takes them from the backlog.
    async fn take_backlog(&self, leader: &Leader, task: usize) -> (Vec<TopicPartition>, Option<Throttle<B>>) {
        let (world, due) = (self.node.world(), &leader.catch_up_due[task]);
        loop {
            if leader.backlog.borrow().is_empty() {
                // Reset the window, because network conditions may differ when a replica next falls behind.
                leader.catch_up_window.replace(Window::for_catch_up());
                due.notified().await;
                continue;
            }
            if task > 0 && leader.catch_up_window.borrow().is_overdrawn() {
                due.notified().await;
                continue;
            }
            let throttle = self.throttle(ThrottledSide::Follower, self.node.id());
            let wait = |key| throttle.as_ref()?.wait(key);
            let taken = leader.backlog.borrow_mut().take(world.mono(), wait);
            match taken {
                Ok(keys) => return (keys, throttle),
                Err(None) => due.notified().await,
                Err(Some(wait)) => {
                    if throttle.is_some_and(|throttle| throttle.is_exceeded()) {
                        leader.note_progress(world.mono());
                    }
                    or(world.sleep(wait.min(THROTTLE_PAUSE_MAX)), due.notified()).await;
                }
            }
        }
    }

    async fn fetch_backlog(&self, leader: &Leader, task: usize) -> Option<Arrived> {
        let world = self.node.world();
        let (mut keys, throttle) = self.take_backlog(leader, task).await;
        let mut positions = self.positions_of(leader, keys.clone()).await;
        positions.retain(|key, _| self.distance(leader, *key) == Some(Distance::Behind));
        // These partitions have changed their leader, are in sync by now, or can't append at the moment.
        for key in keys.extract_if(.., |key| !positions.contains_key(key)) {
            self.leave_backlog(leader, key, Distance::Unknown);
        }
        if keys.is_empty() {
            return None;
        }
        let window = leader.catch_up_window.borrow().bytes(self.catch_up_limits());
        let allowed = throttle.and_then(|throttle| throttle.fetch_bytes_max(&keys)).unwrap_or(usize::MAX);
        let lane = FetchLane::number_for_catch_up(task);
        let in_order = keys.iter().map(|key| &positions[key]);
        let mut request = self.request(in_order, lane, (window / CATCH_UP_TASKS).min(allowed), WAIT);
        request.min_bytes = 1;
        let (asked, began) = (usize::try_from(request.max_bytes).unwrap_or(0), world.mono());
        match self.node.call(leader.id, PeerLane::CatchUp, PeerRequest::Fetch(request)).await {
            Ok(PeerReply::Fetch(reply)) => {
                let transit = (world.mono() - began).saturating_sub(reply.service_time.unwrap_or_default());
                let (bytes, is_cut_short) = (reply.bytes(), reply.left_out.is_some());
                let transfer = Transfer { window, asked, bytes, is_cut_short, transit };
                leader.catch_up_window.borrow_mut().observe(transfer);
                self.count_throttled(&reply);
                Some(Arrived { keys, positions, reply })
            }
            other => {
                leader.note_problem(other.err().map_or_else(String::new, |error| error.to_string()));
                leader.catch_up_window.replace(Window::for_catch_up());
                world.sleep(CALL_PAUSE).await;
                let keys: Vec<_> = keys.into_iter().map(|key| (key, 0)).collect();
                leader.backlog.borrow_mut().put_back(&keys, false);
                None
            }
        }
    }

    /// Appends the records of a response. Partitions that are still behind can be fetched again at once. Partitions
    /// that have caught up return to their regular fetch task only when the records are durable, because its next fetch
    /// reports them as durable.
    async fn store(&self, leader: &Leader, arrived: Option<Arrived>) {
        let Some(Arrived { keys, positions, reply }) = arrived else { return };
        let now = self.node.world().mono();
        let (mut behind, mut near) = (Vec::new(), Vec::new());
        for key in keys {
            match reply.partitions.iter().find(|data| data.partition == key) {
                Some(data) if !data.error.is_ok() || data.diverging.is_some() => {
                    leader.backlog.borrow_mut().pause(key, now + pause_after(data.error));
                    behind.push((key, 0));
                }
                Some(data) if is_behind(&positions[&key], data) => behind.push((key, data.bytes())),
                _ => near.push(key),
            }
        }
        let is_refused = reply.bytes() == 0;
        if is_refused && near.is_empty() {
            leader.note_problem("the leader sends no records; its throttle may be very low".to_owned());
        }
        leader.backlog.borrow_mut().put_back(&behind, is_refused);
        leader.wake_catch_up();
        let copied = self.copy(leader, &positions, reply).await;
        let now = self.node.world().mono();
        if !copied.partitions.is_empty() {
            leader.note_progress(now);
        }
        for (key, error) in &copied.failed {
            leader.backlog.borrow_mut().pause(*key, now + pause_after(*error));
        }
        for key in near {
            if copied.failed.iter().any(|(failed, _)| *failed == key) {
                leader.backlog.borrow_mut().put_back(&[(key, 0)], true);
            } else {
                self.leave_backlog(leader, key, Distance::Near);
            }
        }
        leader.wake_catch_up();
    }

    /// Moves a partition from the catch-up backlog back to its regular fetch task.
    fn leave_backlog(&self, leader: &Leader, key: TopicPartition, distance: Distance) {
        leader.backlog.borrow_mut().remove(key);
        if self.distance(leader, key) == Some(Distance::Behind) {
            self.set_distance(leader, key, distance);
            self.wake_lane_of(leader, key);
        }
    }
}
