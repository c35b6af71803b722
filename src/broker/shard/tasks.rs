//! Requests of tasks to other parts, to other shards and, through `peers`, to other nodes.

use super::message::{PeerError, PeerLane, ShardMessage, TaskAnswer, ToMetadata, ToPeers};
use super::node::NodeContext;
use super::{BrokerRuntime, FIRST_SHARD};
use ringlog_base::job::{Job, RunningJob};
use ringlog_base::notify::OneShot;
use ringlog_base::{NodeId, Origin, ShardId};
use ringlog_cluster::{Command, CommandOutcome};
use ringlog_io::World;
use ringlog_peer::{PeerReply, PeerRequest};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// The answers that tasks of this shard wait for, by the number of the request.
#[derive(Default)]
pub(super) struct PendingAnswers {
    last: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, OneShot<TaskAnswer>>>,
}

impl PendingAnswers {
    fn begin(&self) -> (u64, OneShot<TaskAnswer>) {
        let (number, answer) = (self.last.get() + 1, OneShot::default());
        self.last.set(number);
        self.waiting.borrow_mut().insert(number, answer.clone());
        (number, answer)
    }

    fn end(&self, number: u64, answer: TaskAnswer) {
        if let Some(waiting) = self.waiting.borrow_mut().remove(&number) {
            waiting.send(answer);
        }
    }
}

impl<B: BrokerRuntime> NodeContext<B> {
    /// Sends a message with a return address, and waits for the answer (`Outbox::answer`).
    pub(super) async fn ask<T, M>(&self, to: ShardId, message: impl FnOnce(Origin) -> M) -> T
    where
        T: TryFrom<TaskAnswer, Error = TaskAnswer>,
        M: Into<ShardMessage>,
    {
        let (number, answer) = self.pending_answers().begin();
        let mut out = self.outbox();
        out.send(to, message(Origin { shard: self.shard_id(), set: number }));
        self.route(out);
        answer.receive().await.try_into().expect("an answer has the type that its request expects")
    }

    /// Passes an answer to the task that waits for it.
    pub(super) fn deliver_answer(&self, number: u64, answer: TaskAnswer) {
        self.pending_answers().end(number, answer);
    }

    /// Lets the active controller execute commands. Returns their outcomes once all shards of this node have applied
    /// them.
    pub(super) async fn command(&self, commands: Vec<Command>) -> Vec<CommandOutcome> {
        self.ask(FIRST_SHARD, |from| ToMetadata::Propose { from, commands }).await
    }

    /// Runs a job on helper threads in several runs, until it is done or has used up its time. `may_continue` is called
    /// between two runs.
    pub(super) async fn run_job(
        &self,
        job: Box<dyn Job>,
        mut may_continue: impl FnMut(&RunningJob) -> bool,
    ) -> RunningJob {
        let mut job = RunningJob::new(job);
        loop {
            job = self.world().run_round(job).await;
            if job.lane().is_none() || !may_continue(&job) {
                return job;
            }
        }
    }

    /// Sends a request to another node and waits for the reply.
    ///
    /// # Errors
    /// There is no reply. After a connection broke, calls fail at once until the next attempt to connect. A caller that
    /// tries again should therefore pause first.
    pub(super) async fn call(
        &self,
        to: NodeId,
        lane: PeerLane,
        request: PeerRequest,
    ) -> Result<PeerReply, PeerError> {
        let request = Box::new(request);
        self.ask(self.shard_id(), |from| ToPeers::Call { from, to, lane, request }).await
    }
}
