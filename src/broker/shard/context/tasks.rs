//! Requests of tasks to other parts, to other shards and, through `peers`, to other nodes.

use super::FIRST_SHARD;
use super::drop_here::DropHere;
use super::message::{
    FromAnswer, PeerError, PeerLane, ShardMessage, TaskAnswer, ToInterBroker, ToMetadata, ToPeers, ToTiering,
};
use super::node::NodeContext;
use super::operation::TASK_SETS_FROM;
use ringlog_base::job::{Job, RunningJob};
use ringlog_base::memory::{PoolKind, WorkMemory};
use ringlog_base::notify::OneShot;
use ringlog_base::{Call, NodeId, Origin, ShardId, SortedMap};
use ringlog_cluster::{Command, CommandError, CommandOutcome, TierCommand, registry_outcome};
use ringlog_io::resize_work_memory;
use ringlog_peer::{PeerReply, PeerRequest};
use ringlog_registry::{Proposal, Refusal, Step};
use ringlog_share::call::{ShareReply, ShareRequest};
use std::cell::{Cell, RefCell};

/// However small a broker is, it can hold a few hundred schemas.
const SCHEMAS_BYTES_MIN: usize = 1 << 20;

/// The answers that tasks of this shard wait for, by the number of the request.
#[derive(Default)]
pub struct PendingAnswers {
    last: Cell<u64>,
    waiting: RefCell<SortedMap<u64, OneShot<TaskAnswer>>>,
}

impl PendingAnswers {
    fn end(&self, number: u64, answer: TaskAnswer) {
        if let Some(waiting) = self.waiting.borrow_mut().remove(&number) {
            waiting.send(answer);
        }
    }
}

/// The answer to a message that was sent.
pub struct PendingAnswer(DropHere<OneShot<TaskAnswer>>);

impl PendingAnswer {
    pub async fn receive<T: FromAnswer>(self) -> T {
        T::from_answer(self.0.receive().await)
    }
}

impl NodeContext {
    /// A return address that this broker has never used before.
    pub fn unique_origin(&self) -> Origin {
        let last = &self.pending_answers().last;
        last.update(|last| last + 1);
        Origin { shard: self.shard_id(), set: TASK_SETS_FROM + last.get() }
    }

    /// A return address, and its first answer. The address takes memory until it gets an answer.
    pub fn expect_answer(&self) -> (Origin, OneShot<TaskAnswer>) {
        let (from, answer) = (self.unique_origin(), OneShot::default());
        self.pending_answers().waiting.borrow_mut().insert(from.set, answer.clone());
        (from, answer)
    }

    /// Sends a message with a return address, and waits for the answer (`Outbox::answer`).
    pub async fn ask<T, M>(&self, to: ShardId, message: impl FnOnce(Origin) -> M) -> T
    where
        T: FromAnswer,
        M: Into<ShardMessage>,
    {
        self.ask_now(to, |from| message(from).into()).receive().await
    }

    /// Like `ask`, but sends the message before the answer is awaited, so that messages keep their order.
    pub fn ask_now(&self, to: ShardId, message: impl FnOnce(Origin) -> ShardMessage) -> PendingAnswer {
        let (from, answer) = self.expect_answer();
        self.with_outbox(|out| out.send(to, message(from)));
        PendingAnswer(DropHere::new(answer))
    }

    /// Passes an answer to the task that waits for it.
    pub fn deliver_answer(&self, number: u64, answer: TaskAnswer) {
        self.pending_answers().end(number, answer);
    }

    /// Lets the active controller execute commands. Returns their outcomes once all shards of this node have applied
    /// them.
    pub async fn command(&self, commands: Vec<Command>) -> Vec<CommandOutcome> {
        self.ask(FIRST_SHARD, |from| ToMetadata::Propose { from, commands }).await
    }

    /// # Errors
    /// The command was refused, or its outcome is unknown.
    pub async fn tier_command(&self, command: TierCommand) -> Result<(), CommandError> {
        match self.command(vec![Command::Tier(command)]).await.pop() {
            Some(CommandOutcome::Refused(refusal)) => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Changes the schema registry. If the cluster has a backup, its new versions are there too when this returns.
    ///
    /// # Errors
    /// The proposal was refused, or its outcome is unknown.
    pub async fn propose_schemas(&self, proposal: Proposal) -> Result<(), Refusal> {
        self.view().read().check_registry().map_err(Refusal::Unavailable)?;
        if proposal == Proposal::default() && !self.conf().cluster.has_peers() {
            // A single broker has every change that it has answered.
            return Ok(());
        }
        let added = proposal.steps.iter().filter_map(|step| match step {
            Step::Add { subject, number, .. } => Some((subject.clone(), *number)),
            _ => None,
        });
        let versions = Vec::from_iter(added);
        let proposal = Proposal { memory_bytes_max: self.schemas_memory_bytes_max(), ..proposal };
        self.command(vec![Command::Schemas(proposal)]).await.into_iter().try_for_each(registry_outcome)?;
        if !versions.is_empty() && self.view().read().tier().status().is_owner {
            self.ask::<(), _>(FIRST_SHARD, |from| ToTiering::SaveSchemas { from, versions }).await;
        }
        Ok(())
    }

    /// The most memory that the schema registry may take. Every broker has all schemas, so the smallest decides.
    pub fn schemas_memory_bytes_max(&self) -> usize {
        let own = self.conf().memory.schemas_bytes_max.min(self.pool(PoolKind::Schemas).limit());
        let cluster = self.view().read();
        cluster
            .schema_limits()
            .values()
            .filter_map(|it| usize::try_from(*it).ok())
            .fold(own, usize::min)
            .max(SCHEMAS_BYTES_MIN)
    }

    pub fn work_memory(&self) -> WorkMemory {
        WorkMemory::new(self.pool(PoolKind::Work))
    }

    /// Runs a job on helper threads in several runs, until it is done or has used up its time. `may_continue` is called
    /// between two runs.
    pub async fn run_job(
        &self,
        job: Box<dyn Job>,
        mut may_continue: impl FnMut(&RunningJob) -> bool,
    ) -> RunningJob {
        let mut job = RunningJob::new(job);
        loop {
            let mut memory = self.work_memory();
            resize_work_memory(self.world(), &mut memory, job.round_bytes()).await;
            job = self.world().run_round(job).await;
            if job.lane().is_none() || !may_continue(&job) {
                return job;
            }
        }
    }

    /// Makes calls about share groups at the leaders of their partitions, on any broker. The replies are in order.
    pub async fn call_leaders(&self, calls: Vec<Call<ShareRequest>>) -> Vec<ShareReply> {
        if calls.is_empty() {
            return Vec::new();
        }
        self.ask(self.shard_id(), |from| ToInterBroker::Share { from, calls, is_forwarded: false }).await
    }

    /// Sends a request to another node and waits for the reply.
    ///
    /// # Errors
    /// There is no reply. After a connection broke, calls fail at once until the next attempt to connect. A caller that
    /// tries again should therefore pause first.
    pub async fn call(
        &self,
        to: NodeId,
        lane: PeerLane,
        request: PeerRequest,
    ) -> Result<PeerReply, PeerError> {
        let request = Box::new(request);
        self.ask(self.shard_id(), |from| ToPeers::Call { from, to, lane, request }).await
    }
}
