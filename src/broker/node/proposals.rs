//! Takes the proposals of the schema registry's listener to the first shard. Clients wait for them, so they wake the shard at
//! once, unlike the calls of operators. The listener limits how many wait.
#![expect(clippy::disallowed_types, reason = "the lock is held only to add to a list or to take it")]

use ringlog_peer::query::Done;
use ringlog_registry::{Proposal, Refusal};
use ringlog_rt::RtWorld;
use ringlog_shard::Shard;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Default)]
pub(crate) struct Proposals(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    waiting: Vec<(Proposal, Done<Result<(), Refusal>>)>,
    wake_shard: Option<Done<()>>,
}

impl Proposals {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, proposal: Proposal, done: Done<Result<(), Refusal>>) {
        let mut queue = self.lock();
        queue.waiting.push((proposal, done));
        let wake = queue.wake_shard.take();
        drop(queue);
        wake.into_iter().for_each(|wake| wake(()));
    }

    /// Runs until the shard ends.
    pub(crate) async fn serve(&self, shard: &Shard, world: &RtWorld) {
        loop {
            let sleep = |wake: Done<()>| {
                let mut queue = self.lock();
                if queue.waiting.is_empty() { queue.wake_shard = Some(wake) } else { wake(()) }
            };
            world.wait_for_answer(sleep).await;
            let waiting = std::mem::take(&mut self.lock().waiting);
            for (proposal, done) in waiting {
                let shard = shard.clone();
                world.spawn(async move { done(shard.propose_schemas(proposal).await) });
            }
        }
    }
}
