//! Passes queries and calls from the threads that serve operators to the shards.
//!
//! A shard polls its queues only at its periodic tick, so operators cost it nothing between ticks. A new entry brings
//! the tick forward, so an answer takes up to 5 ms. Each thread waits for its results, which bounds the queues.

use crate::audit::Audit;
use crate::proposals::Proposals;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use ringlog_audit::Entry;
use ringlog_base::{NodeId, ShardId};
use ringlog_cluster::ClusterState;
use ringlog_conf::HttpListener;
use ringlog_peer::OperatorRequest;
use ringlog_peer::query::{
    Answer, Done, EncodedAnswer, NodeHandle, OperatorProof, OperatorRefusal, Query, RegistryHandle,
};
use ringlog_registry::{Proposal, Refusal};
use ringlog_rt::{RtWorld, TickTrigger};
use ringlog_security::Principal;
use ringlog_security::acl::Sight;
use ringlog_shard::Shard;
use std::net::IpAddr;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Entries that a shard takes from each of its queues in one tick.
const TICK_ENTRIES_MAX: usize = 4;

/// How long a thread waits for a shard's answer.
const SHARD_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a thread waits for the other brokers. The shard gives up on a broker after 3 s.
const BROKERS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a thread waits for a login or a response. Creating a topic may take long on a busy cluster.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Work for the first shard that has to wait for something, and so runs as a task.
enum Call {
    AskOtherBrokers {
        query: Query,
        result: Sender<Vec<EncodedAnswer>>,
    },
    LogIn {
        at: HttpListener,
        proof: OperatorProof,
        address: IpAddr,
        result: Sender<Result<(Principal, Sight), OperatorRefusal>>,
    },
    Relay {
        to: Option<NodeId>,
        request: OperatorRequest,
        result: Sender<Bytes>,
    },
}

/// A queue to a shard. It is unset until the shard has started.
type Queue<T> = OnceLock<(Sender<T>, TickTrigger)>;

/// The queues to the shards of this process. Calls have a separate queue, so that logins can't delay health checks.
pub(crate) struct Handle {
    queries: Vec<Queue<(Query, Sender<Answer>)>>,
    calls: Queue<Call>,
    metadata: ArcSwapOption<ClusterState>,
    proposals: Proposals,
    audit: Option<Arc<Audit>>,
}

impl Handle {
    pub(crate) fn new(shards: u16, audit: Option<Arc<Audit>>) -> Self {
        let queries = (0..shards).map(|_| Queue::new()).collect();
        Handle {
            queries,
            calls: Queue::new(),
            metadata: ArcSwapOption::empty(),
            proposals: Proposals::default(),
            audit,
        }
    }

    /// Makes the first shard publish the metadata from now on.
    pub(crate) fn publish_metadata(self: &Arc<Self>, shard: &Shard) {
        let this = self.clone();
        shard.observe_metadata(Box::new(move |state| this.metadata.store(Some(state))));
    }

    /// Runs on the first shard, until that ends.
    pub(crate) async fn serve_proposals(self: Arc<Self>, shard: Shard, world: RtWorld) {
        self.proposals.serve(&shard, &world).await;
    }

    /// Makes a shard serve its queues from now on, and call `on_tick` before that.
    pub(crate) fn register(
        &self,
        shard: Shard,
        world: &RtWorld,
        answer: impl Fn(&Query) -> Answer + 'static,
        on_tick: impl Fn() + 'static,
    ) {
        let answer_queries = self.open_queries(world.shard(), world.tick_trigger(), answer);
        let (calls, spawning) =
            (shard.is_first().then(|| open(&self.calls, world.tick_trigger())), world.clone());
        let memory = shard.memory_report();
        world.on_tick(move || {
            on_tick();
            memory.update();
            answer_queries();
            for call in calls.iter().flat_map(|take| take()) {
                spawning.spawn(perform(shard.clone(), call));
            }
        });
    }

    /// Opens a shard's queue of queries. Returns the function that answers the waiting queries.
    fn open_queries<F: Fn(&Query) -> Answer>(
        &self,
        shard: ShardId,
        trigger: TickTrigger,
        answer: F,
    ) -> impl Fn() + use<F> {
        let queries = open(&self.queries[usize::from(shard.0)], trigger);
        move || {
            for (query, result) in queries() {
                // Sending fails if the thread has stopped waiting.
                let _ = result.send(answer(&query));
            }
        }
    }
}

/// Opens a queue. Returns the function that takes the entries for one tick.
fn open<T>(queue: &Queue<T>, trigger: TickTrigger) -> impl Fn() -> Vec<T> + use<T> {
    let (sender, entries) = channel();
    assert!(queue.set((sender, trigger.clone())).is_ok(), "a shard registers once");
    move || {
        let taken: Vec<T> = entries.try_iter().take(TICK_ENTRIES_MAX).collect();
        if taken.len() == TICK_ENTRIES_MAX {
            trigger.pull();
        }
        taken
    }
}

/// Queues a query or call, and returns the channel for its result. If the shard hasn't started or has ended, the entry
/// is dropped, which closes that channel at once.
fn begin<T, R>(queue: &Queue<T>, entry: impl FnOnce(Sender<R>) -> T) -> Receiver<R> {
    let (result, pending) = channel();
    if let Some((shard, trigger)) = queue.get() {
        let _ = shard.send(entry(result));
        trigger.pull();
    }
    pending
}

/// Sending the result fails if the thread has stopped waiting.
async fn perform(shard: Shard, call: Call) {
    match call {
        Call::AskOtherBrokers { query, result } => drop(result.send(shard.ask_other_brokers(&query).await)),
        Call::LogIn { at, proof, address, result } => {
            drop(result.send(shard.log_in(at, &proof, &address.to_string()).await))
        }
        Call::Relay { to, request, result } => drop(result.send(shard.relay(to, request).await)),
    }
}

impl NodeHandle for Handle {
    fn ask_each(&self, query_for: &dyn Fn(ShardId) -> Option<Query>) -> Vec<(ShardId, Answer)> {
        let ask = |(shard, queue)| {
            let query = query_for(shard)?;
            Some((shard, begin(queue, |result| (query, result))))
        };
        // All shards are asked before the first answer is awaited.
        let pending: Vec<_> = (0..).map(ShardId).zip(&self.queries).filter_map(ask).collect();
        let wait = |answer: &Receiver<Answer>| answer.recv_timeout(SHARD_TIMEOUT).unwrap_or(Answer::NotYet);
        pending.iter().map(|(shard, answer)| (*shard, wait(answer))).collect()
    }

    fn ask_other_brokers(&self, query: &Query) -> Vec<Answer> {
        let pending = begin(&self.calls, |result| Call::AskOtherBrokers { query: query.clone(), result });
        match pending.recv_timeout(BROKERS_TIMEOUT) {
            Ok(answers) => answers.iter().map(EncodedAnswer::decode).collect(),
            Err(_) => vec![Answer::NotYet],
        }
    }

    fn log_in(
        &self,
        at: HttpListener,
        proof: OperatorProof,
        address: IpAddr,
    ) -> Result<(Principal, Sight), OperatorRefusal> {
        let pending = begin(&self.calls, |result| Call::LogIn { at, proof, address, result });
        pending.recv_timeout(CALL_TIMEOUT).unwrap_or(Err(OperatorRefusal::Unavailable))
    }

    fn relay(&self, requests: Vec<(Option<NodeId>, OperatorRequest)>) -> Vec<Option<Bytes>> {
        let send = |(to, request)| begin(&self.calls, |result| Call::Relay { to, request, result });
        // All requests are sent before the first response is awaited.
        let pending: Vec<_> = requests.into_iter().map(send).collect();
        pending
            .iter()
            .map(|it| it.recv_timeout(CALL_TIMEOUT).ok().filter(|frame| !frame.is_empty()))
            .collect()
    }

    fn metadata(&self) -> Option<Arc<ClusterState>> {
        self.metadata.load_full()
    }
}

impl RegistryHandle for Handle {
    fn propose(&self, proposal: Proposal, done: Done<Result<(), Refusal>>) {
        self.proposals.add(proposal, done);
    }

    fn announce(&self, entry: Entry) -> Option<u64> {
        self.audit.as_ref().map(|audit| audit.announce(vec![entry]))
    }

    fn audit(&self, entry: Option<Entry>, announced: Option<u64>) -> bool {
        self.audit.as_ref().is_some_and(|audit| audit.write(Vec::from_iter(entry), announced))
    }

    fn when_audited(&self, done: Done<()>) {
        match &self.audit {
            Some(audit) => audit.when_written(done),
            None => done(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn every_shard_answers_at_its_tick() {
        let handle = Handle::new(2, None);
        let ask = || (&handle as &dyn NodeHandle).ask(&Query::Apis);
        let answer = |shard| Answer::Rebalances { now_ms: i64::from(shard), list: Vec::new() };
        assert_eq!(ask(), [Answer::NotYet, Answer::NotYet], "the shards haven't started");
        assert_eq!(handle.ask_other_brokers(&Query::Apis), [Answer::NotYet]);
        let over = &AtomicBool::new(false);
        let answers = std::thread::scope(|threads| {
            for shard in 0..2u16 {
                let tick =
                    handle.open_queries(ShardId(shard), TickTrigger::default(), move |_| answer(shard));
                threads.spawn(move || {
                    while !over.load(Ordering::Relaxed) {
                        tick();
                        std::thread::yield_now();
                    }
                });
            }
            let answers = std::iter::repeat_with(ask).take(10).find(|all| !all.contains(&Answer::NotYet));
            over.store(true, Ordering::Relaxed);
            answers
        });
        assert_eq!(answers, Some(vec![answer(0), answer(1)]));
        assert_eq!(ask(), [Answer::NotYet, Answer::NotYet], "the shards have ended");
    }
}
