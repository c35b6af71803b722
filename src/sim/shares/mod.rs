//! A share group under faults, on one broker or on a cluster. `writer` fills a topic, `member` works on its records,
//! `admin` sets the group up and asks for its lag, and `history` checks the deliveries. `guest` lends the members to
//! another scenario.
//!
//! A run has one round, or two with altered offsets between them. In each round the clients work during the faults. Then
//! the group must show that it still accepts, redelivers and writes dead letters, and the members finish the remaining
//! records.

mod admin;
mod caller;
#[cfg(feature = "slow-tests")]
pub(crate) mod guest;
mod history;
mod member;
mod operator;
mod record;
mod tests;
mod writer;

pub(crate) use history::ShareCounts;

use crate::broker::SimNode;
use crate::exec::Exec;
use crate::workload::CLIENTS;
use caller::Caller;
use history::{History, Outcome};
use ringlog_base::TopicId;
use ringlog_conf::{ConfigLayers, ValueSource};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

pub(crate) const GROUP: &str = "queue";
/// The faults of a cluster know the topic by this name.
const TOPIC: &str = "topic-0";
const LETTERS: &str = "letters";

/// Time limit for each step after the faults.
const PATIENCE: Duration = Duration::from_secs(120);

/// What a seed has drawn for its share group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SharePlan {
    pub(crate) partitions: i32,
    /// The usual pause of a client, in microseconds.
    pace_us: u64,
    lock: Duration,
    deliveries_max: i16,
    keys: u64,
    /// Whether some batches are so long that the stored state has several chunks.
    has_long_batches: bool,
    /// Whether `writer` fills the topic, so that each value names its write.
    has_own_writers: bool,
    is_ordered: bool,
    has_delays: bool,
    has_letters: bool,
    /// Writers use transactions, and the group has `read_committed`.
    has_transactions: bool,
    is_compacted: bool,
    has_deletions: bool,
}

impl SharePlan {
    /// Draws a plan, and adds its settings to those of the brokers.
    pub(crate) fn draw(exec: &Exec, seed: u64, pace_us: u64, layers: &mut ConfigLayers) -> Self {
        let (has_long_batches, is_compacted) = (exec.chance(20), exec.chance(20));
        let plan = SharePlan {
            partitions: 1 + exec.below(3) as i32,
            pace_us,
            lock: exec.micros(20 * pace_us, 60 * pace_us).max(Duration::from_millis(100)),
            deliveries_max: [2, 3, 5, 100][exec.below(4) as usize],
            keys: if has_long_batches { 2000 } else { 4 << exec.below(5) << u8::from(is_compacted) },
            has_long_batches,
            has_own_writers: true,
            is_ordered: exec.chance(40),
            has_delays: exec.chance(30),
            // The smallest sample of seeds must have dead letters too.
            has_letters: seed % 5 < 3,
            has_transactions: exec.chance(30),
            is_compacted,
            has_deletions: !is_compacted && exec.chance(25),
        };
        let mut set = |key: &str, value: u64| {
            layers.set(key, &value.to_string(), ValueSource::Flag("the run".to_owned()));
        };
        set("group.share.record.lock.duration.ms", plan.lock.as_millis() as u64);
        set("group.share.min.record.lock.duration.ms", 100);
        set("group.share.delivery.count.limit", plan.deliveries_max.unsigned_abs().into());
        set(
            "group.share.partition.max.record.locks",
            if has_long_batches { 2000 } else { 2 << exec.below(8) },
        );
        set("group.share.session.timeout.ms", pace_us / 10);
        set("group.share.heartbeat.interval.ms", pace_us / 100);
        set("group.share.assignment.interval.ms", exec.below(pace_us / 500));
        tracing::info!(?plan, "a share group is planned");
        plan
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Records are written, and members misbehave.
    Faults,
    /// Members finish the remaining records.
    Draining,
    /// Members leave the group.
    Over,
}

/// The state that all clients of a share group's run have in common.
pub(crate) struct Queue {
    exec: Exec,
    plan: SharePlan,
    brokers: Vec<Rc<SimNode>>,
    factor: i16,
    topic: Cell<TopicId>,
    stage: Cell<Stage>,
    /// The numbers of running tasks that change the log, and of running members.
    writers: Rc<Cell<u32>>,
    members: Rc<Cell<u32>>,
    history: RefCell<History>,
    /// The counts that the group must exceed, while it has to show its work after the faults.
    to_exceed: Cell<Option<ShareCounts>>,
}

impl Queue {
    /// Creates the topic and the settings of the group.
    pub(crate) async fn create(
        exec: &Exec,
        plan: SharePlan,
        brokers: &[Rc<SimNode>],
        factor: i16,
    ) -> Rc<Self> {
        let queue = Queue::new(exec, plan, brokers, factor);
        admin::set_up(&mut Caller::new(&queue)).await;
        queue
    }

    fn new(exec: &Exec, plan: SharePlan, brokers: &[Rc<SimNode>], factor: i16) -> Rc<Self> {
        Rc::new(Queue {
            exec: exec.clone(),
            plan,
            brokers: brokers.to_vec(),
            factor,
            topic: Cell::new(TopicId::ZERO),
            stage: Cell::new(Stage::Faults),
            writers: Rc::default(),
            members: Rc::default(),
            history: RefCell::new(History::new(plan)),
            to_exceed: Cell::new(None),
        })
    }

    /// Runs the rounds. `faults` returns when the brokers have recovered. Returns what has happened during the faults.
    pub(crate) async fn run(self: &Rc<Self>, faults: impl AsyncFn()) -> ShareCounts {
        let mut caller = Caller::new(self);
        if self.plan.has_letters && self.exec.chance(80) {
            let (mut caller, late) = (Caller::new(self), self.exec.micros(0, 100 * self.plan.pace_us));
            self.spawn(&self.writers, async move {
                caller.queue.exec.sleep(late).await;
                let refuses = caller.queue.exec.chance(40);
                admin::create_letters(&mut caller, refuses).await;
            });
        }
        let mut counts = ShareCounts::default();
        if self.exec.chance(30) {
            // Half of the alterations meet a state with unfinished records.
            self.round(&mut caller, &faults, self.exec.chance(50), &mut counts).await;
            admin::alter_offsets(&mut caller).await;
        }
        self.round(&mut caller, &faults, true, &mut counts).await;
        counts
    }

    /// Adds what happens during the faults to `counts`.
    async fn round(
        self: &Rc<Self>,
        caller: &mut Caller,
        faults: &impl AsyncFn(),
        drains: bool,
        counts: &mut ShareCounts,
    ) {
        let before = self.counts();
        self.stage.set(Stage::Faults);
        for number in 0..1 + self.exec.below(2) {
            self.spawn(&self.writers, writer::write(Caller::new(self), number));
        }
        if self.plan.has_deletions {
            self.spawn(&self.writers, admin::delete_records(Caller::new(self)));
        }
        if self.exec.chance(20) {
            self.spawn(&self.writers, admin::pause_and_resume(Caller::new(self)));
        }
        for _ in 0..1 + self.exec.below(4) {
            self.spawn(&self.members, member::work(Caller::new(self)));
        }
        faults().await;
        tracing::info!(at = ?self.exec.now(), "the share group is drained");
        self.stage.set(Stage::Draining);
        counts.accepted += self.counts().accepted - before.accepted;
        counts.redelivered += self.counts().redelivered - before.redelivered;
        self.wait_for(&self.writers, "writers").await;
        if self.plan.has_letters {
            admin::open_letters(caller).await;
        }
        admin::read_letters(caller).await;
        counts.letters += self.counts().letters - before.letters;
        if drains {
            self.show_work(caller).await;
            admin::wait_until_drained(caller).await;
        }
        self.stage.set(Stage::Over);
        self.wait_for(&self.members, "members").await;
        admin::read_letters(caller).await;
        if drains {
            self.history.borrow().check_at_end();
        }
    }

    fn counts(&self) -> ShareCounts {
        self.history.borrow().counts
    }

    /// Writes records until the group has done each kind of its work once more.
    async fn show_work(self: &Rc<Self>, caller: &mut Caller) {
        let until = self.exec.now() + PATIENCE;
        self.to_exceed.set(Some(self.counts()));
        while let Some(outcome) = self.lacking_outcome() {
            assert!(
                self.exec.now() < until,
                "{outcome:?} has no effect after the faults: {:?}",
                self.counts()
            );
            writer::write_batch(Caller::new(self)).await;
            self.pause(10).await;
            admin::read_letters(caller).await;
        }
        self.to_exceed.set(None);
    }

    /// The acknowledgement that leads to the work which the group has yet to show.
    fn lacking_outcome(&self) -> Option<Outcome> {
        let (before, now) = (self.to_exceed.get()?, self.counts());
        let lacking = [
            (now.redelivered == before.redelivered, Outcome::Release),
            (now.letters == before.letters && self.plan.has_letters, Outcome::Reject),
            (now.accepted == before.accepted, Outcome::Accept),
        ];
        lacking.into_iter().find_map(|(is_lacking, outcome)| is_lacking.then_some(outcome))
    }

    fn spawn(&self, running: &Rc<Cell<u32>>, task: impl Future<Output = ()> + 'static) {
        let running = running.clone();
        running.update(|count| count + 1);
        self.exec.spawn(CLIENTS, async move {
            task.await;
            running.update(|count| count - 1);
        });
    }

    async fn wait_for(&self, running: &Cell<u32>, who: &str) {
        let until = self.exec.now() + PATIENCE;
        while running.get() > 0 {
            assert!(self.exec.now() < until, "{} {who} don't end", running.get());
            self.pause(2).await;
        }
    }

    /// Sleeps for up to so many usual pauses.
    async fn pause(&self, most: u64) {
        self.exec.sleep(self.exec.micros(0, most * self.plan.pace_us)).await;
    }

    /// A chance that exists only during the faults.
    fn misbehaves(&self, percent: u64) -> bool {
        self.stage.get() == Stage::Faults && self.exec.chance(percent)
    }

    fn random_partition(&self) -> i32 {
        self.exec.below(self.plan.partitions.unsigned_abs().into()) as i32
    }
}
