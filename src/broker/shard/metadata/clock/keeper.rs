//! Reads this node's clocks and those of other nodes, and publishes and stores the verdict.

use super::file;
use super::judge::ClockJudge;
use futures_lite::future::or;
use ringlog_base::notify::Notify;
use ringlog_base::{HumanDuration, NodeId, Now, join_all};
use ringlog_metrics::condition::Condition;
use ringlog_peer::{PeerReply, PeerRequest};
use ringlog_shard_context::message::PeerLane;
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::{DataDir, EveryDir};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// The other nodes are asked after this time, and in every tick while this node's clock is in doubt.
const ASK_INTERVAL: Duration = Duration::from_secs(60);
const ASKED_MAX: usize = 4;
/// Half of the clocks' tolerance, so that a quick restart after a crash looks like no jump.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// A shorter delay of expiry isn't reported, because most restarts of a lone broker cause one.
const REPORTED_MIN_MS: i64 = 1_800_000;

/// Only the first shard has one.
pub(crate) struct ClockKeeper {
    node: Rc<NodeContext>,
    judge: RefCell<ClockJudge>,
    changed: Notify,
    /// Whether the log has said that expiry is delayed.
    is_reported: Cell<bool>,
}

impl ClockKeeper {
    /// Publishes a first verdict. This must be complete before a log is opened.
    pub(crate) async fn start(node: &Rc<NodeContext>, dirs: &Rc<[DataDir]>) -> Rc<Self> {
        let dirs = EveryDir::new(node.world(), dirs);
        let stored = file::read(node, &dirs).await;
        let is_alone = node.conf().cluster.voters.iter().all(|voter| voter.id == node.id());
        let judge = RefCell::new(ClockJudge::new(node.now(), stored, is_alone));
        node.clock().publish(judge.borrow().verdict());
        let (changed, is_reported) = Default::default();
        let keeper = Rc::new(ClockKeeper { node: node.clone(), judge, changed, is_reported });
        node.world().spawn(keeper.clone().watch_task());
        node.world().spawn(keeper.clone().save_task(dirs));
        keeper
    }

    pub(crate) fn condition(&self) -> Option<Condition> {
        let by_ms = self.judge.borrow().unconfirmed_ms().unsigned_abs();
        self.is_reported.get().then_some(Condition::ExpiryDelayed { by_ms })
    }

    async fn watch_task(self: Rc<Self>) {
        let (node, mut asked) = (&self.node, (Vec::new(), Duration::ZERO));
        while !node.is_draining() {
            // A node that serves has a quorum, so it has had the chance of an answer.
            let (others, may_report) = (self.others(), node.has_started());
            self.observe();
            let is_due = others != asked.0 || node.world().mono() >= asked.1 + ASK_INTERVAL;
            if !others.is_empty() && (is_due || !self.judge.borrow().is_settled()) {
                node.within(TICK, async { drop(join_all(others.iter().map(|id| self.ask(*id))).await) })
                    .await;
                asked = (others, node.world().mono());
                self.observe();
            }
            if may_report {
                self.report();
            }
            node.world().next_period(TICK).await;
        }
    }

    /// The nodes to ask: brokers that run, and then voters.
    fn others(&self) -> Vec<NodeId> {
        let (view, me) = (self.node.view(), self.node.id());
        let mut others: Vec<_> =
            view.read().brokers().filter(|(_, it)| !it.fenced).map(|(id, _)| id).collect();
        let mut voters = view.voters(self.node.conf());
        voters.retain(|id| !others.contains(id));
        others.append(&mut voters);
        others.retain(|id| *id != me && self.node.conf().cluster.has_peers());
        others.truncate(ASKED_MAX);
        others
    }

    async fn ask(&self, id: NodeId) {
        let reply = self.node.call(id, PeerLane::Operators, PeerRequest::Backup { hands_over: false }).await;
        if let Ok(PeerReply::Backup { wall_ms, .. }) = reply {
            self.judge.borrow_mut().take_reading(id, Now { wall_ms, ..self.node.now() });
        }
    }

    fn observe(&self) {
        let mut judge = self.judge.borrow_mut();
        let before = judge.verdict().clone();
        judge.observe(self.node.now());
        let verdict = judge.verdict();
        if *verdict != before {
            self.node.clock().publish(verdict);
        }
        if (verdict.offset_ms, verdict.jumps.len()) != (before.offset_ms, before.jumps.len()) {
            self.changed.notify();
        }
    }

    fn report(&self) {
        let ms = self.judge.borrow().unconfirmed_ms();
        let by = HumanDuration(Duration::from_millis(ms.unsigned_abs()));
        match (self.is_reported.replace(ms >= REPORTED_MIN_MS), ms >= REPORTED_MIN_MS) {
            (false, true) => tracing::warn!(
                %by,
                "the clock has moved ahead, and no second clock confirms that: expiry by the new time is suspended"
            ),
            (true, false) => tracing::info!("expiry follows the clock again"),
            _ => {}
        }
    }

    async fn save_task(self: Rc<Self>, dirs: EveryDir) {
        while !self.node.is_draining() {
            let verdict = self.judge.borrow().verdict().clone();
            // The logs report a disk that is full or broken.
            _ = file::write(&dirs, &verdict, self.node.now().mono_ms.cast_signed()).await;
            or(self.node.world().sleep(SAVE_INTERVAL), self.changed.notified()).await;
        }
    }
}
