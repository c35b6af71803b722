//! Questions of operators that a shard answers: the threads that serve operators' pages ask the shards for state that
//! only a shard knows.
//!
//! A shard answers at its tick, so questions cost it nothing between ticks. An answer takes until the next tick: up to
//! 5 ms on a busy shard, up to 100 ms on an idle one.

use ringlog_base::ShardId;
use std::cell::RefCell;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long `ShardInspector::ask_shards` waits for a shard's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of questions that a shard answers in one tick. Further questions wait for the next tick.
const TICK_QUESTIONS_MAX: usize = 4;

struct InspectionRequest {
    question: String,
    answer: Sender<String>,
}

/// Takes questions to the shards. Clones ask the same shards, and any thread may use them.
#[derive(Clone)]
pub struct ShardInspector(Arc<[OnceLock<Sender<InspectionRequest>>]>);

impl ShardInspector {
    /// Creates an inspector for a process with this many shards. Each answers as soon as it has registered.
    #[must_use]
    pub fn new(shards: u16) -> Self {
        ShardInspector((0..shards).map(|_| OnceLock::new()).collect())
    }

    /// Sends the question to every registered shard and returns the answers in shard order. A shard that doesn't answer
    /// in time is omitted.
    #[must_use]
    pub fn ask_shards(&self, question: &str) -> Vec<(ShardId, String)> {
        self.ask_each(|_| Some(question.to_owned()))
    }

    /// Like `ask_shards`, but `question` gives each shard its own question, or skips the shard.
    #[must_use]
    pub fn ask_each(&self, question: impl Fn(ShardId) -> Option<String>) -> Vec<(ShardId, String)> {
        let ask = |(shard, requests): (ShardId, &OnceLock<Sender<InspectionRequest>>)| {
            let (question, (answer, answered)) = (question(shard)?, channel());
            requests.get()?.send(InspectionRequest { question, answer }).ok()?;
            Some((shard, answered))
        };
        let pending: Vec<_> = (0..).map(ShardId).zip(&*self.0).filter_map(ask).collect();
        pending
            .into_iter()
            .filter_map(|(shard, answered)| Some((shard, answered.recv_timeout(ANSWER_TIMEOUT).ok()?)))
            .collect()
    }
}

type AnswerQuestion = Box<dyn Fn(&str) -> String>;

/// The state with which a shard answers operators' questions.
struct Answering {
    requests: Receiver<InspectionRequest>,
    answer: AnswerQuestion,
    on_tick: Box<dyn Fn()>,
}

/// The answering side of one shard.
#[derive(Default)]
pub(super) struct InspectionResponder(RefCell<Option<Answering>>);

impl InspectionResponder {
    /// Registers the shard with the inspector and answers questions with `answer` from now on.
    pub(super) fn start(
        &self,
        shard: ShardId,
        inspector: &ShardInspector,
        answer: impl Fn(&str) -> String + 'static,
        on_tick: impl Fn() + 'static,
    ) {
        let (sender, requests) = channel();
        let registered = inspector.0[usize::from(shard.0)].set(sender);
        assert!(registered.is_ok(), "a shard registers once");
        *self.0.borrow_mut() =
            Some(Answering { requests, answer: Box::new(answer), on_tick: Box::new(on_tick) });
    }

    /// Stops answering questions.
    pub(super) fn stop(&self) {
        self.0.borrow_mut().take();
    }

    /// Answers pending questions; called at every tick.
    pub(super) fn answer_pending(&self) {
        let responder = self.0.borrow();
        let Some(Answering { requests, answer, on_tick }) = &*responder else { return };
        for request in requests.try_iter().take(TICK_QUESTIONS_MAX) {
            // Sending fails if the inspector has stopped waiting.
            let _ = request.answer.send(answer(&request.question));
        }
        on_tick();
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test's shards are threads")]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn every_shard_answers_at_its_tick() {
        let inspector = ShardInspector::new(2);
        assert_eq!(inspector.ask_shards("who?"), []);
        let over = Arc::new(AtomicBool::new(false));
        let shards: Vec<_> = (0..2)
            .map(|shard| {
                let (inspector, over) = (inspector.clone(), Arc::clone(&over));
                std::thread::spawn(move || {
                    let responder = InspectionResponder::default();
                    let answer = move |question: &str| format!("{shard}: {question}");
                    responder.start(ShardId(shard), &inspector, answer, || ());
                    while !over.load(Ordering::Relaxed) {
                        responder.answer_pending();
                        std::thread::yield_now();
                    }
                })
            })
            .collect();
        let mut answers = Vec::new();
        while answers.len() < 2 {
            answers = inspector.ask_shards("who?");
        }
        assert_eq!(answers, [(ShardId(0), "0: who?".to_owned()), (ShardId(1), "1: who?".to_owned())]);
        over.store(true, Ordering::Relaxed);
        shards.into_iter().for_each(|shard| shard.join().unwrap());
        assert_eq!(inspector.ask_shards("who?"), [], "the shards have ended");
    }
}
