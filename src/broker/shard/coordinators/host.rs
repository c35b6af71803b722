//! Hosts the coordinators of one kind, which are pure state machines: loads their logs, feeds them requests and timers,
//! appends their records, and sends their replies.

use super::replay::{Loader, Replay};
use futures_lite::future::or;
use ringlog_base::notify::Notify;
use ringlog_base::{
    Call, CoordinatorEffects, CoordinatorEvent, ErrorCode, LeaderEpoch, Now, Offset, Order, PartitionIndex,
    ReplyTo, Semaphore, SortedMap, TopicPartition,
};
use ringlog_cluster::owner_shard;
use ringlog_io::{TimeSlice, take_turn};
use ringlog_shard_context::log_access::{Author, CoordinatorLog, LogPart, LogRecord};
use ringlog_shard_context::message::{Calls, ShardMessage};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::operation::{Caller, CallingPart};
use ringlog_shard_context::outbox::Outbox;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Timers that are due within this time of each other fire together.
const TIMER_SLACK: Duration = Duration::from_millis(1);

/// Pause before a log that couldn't be read is read again.
const LOAD_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time between two attempts to fire the timers of a coordinator whose log accepts no records.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The interface of a hosted coordinator. The coordinators of groups, transactions and share states implement it.
pub(super) trait CoordinatorMachine: Replay + Sized + 'static {
    type Op: 'static;
    type Reply: 'static;
    /// Events that only this kind of coordinator has.
    type Specific;
    /// What the coordinators of a shard have in common.
    type Common: Default;
    type Order;
    type Record;

    /// The topic whose partitions hold the coordinators' logs.
    const TOPIC: &'static str;
    /// What the coordinators manage, as a noun for log messages.
    const KEEPS: &'static str;

    fn key_and_value(record: Self::Record) -> LogRecord;

    /// Creates a coordinator that hasn't read its log yet.
    fn begin(node: &NodeContext, epoch: LeaderEpoch, record_bytes_max: usize) -> Self;

    /// Updates the settings. They may have changed while the log was read.
    fn update_settings(&mut self, _node: &NodeContext, _record_bytes_max: usize) {}

    /// Runs a step with the size limit that the log has now. A copy would miss changes of the topic's settings and of
    /// the broker's defaults.
    fn step_within(&mut self, _node: &NodeContext, _record_bytes_max: usize, step: impl FnOnce(&mut Self)) {
        step(self);
    }

    /// An event that the coordinator needs before its first request.
    fn initial_event(_node: &NodeContext, _common: &Self::Common) -> Option<Self::Specific> {
        None
    }

    fn loaded(&mut self, end: Offset, now: Now, effects: &mut Effects<Self>);

    fn step(&mut self, now: Now, event: Event<Self>, effects: &mut Effects<Self>);

    /// Reports that the records of the last step were appended, and that the log now ends at `end`.
    fn placed(&mut self, end: Offset, effects: &mut Effects<Self>);

    /// When the next `Tick` is due, in milliseconds of the monotonic clock.
    fn deadline_ms(&self) -> Option<u64> {
        None
    }

    /// Whether an operation appends no records, so that it can be answered while the log can't accept any.
    fn only_reads(op: &Self::Op) -> bool;

    /// The author of the records that an operation appends.
    fn author(_op: &Self::Op) -> Author {
        Author::Coordinator
    }

    /// Builds the message that returns replies to the calling part of the shard.
    fn replies(part: CallingPart, replies: Vec<(ReplyTo, Self::Reply)>) -> ShardMessage;

    fn failed(error: ErrorCode) -> Self::Reply;

    /// Executes an action that a coordinator has requested, such as writing transaction markers.
    fn carry_out(node: &NodeContext, coordinator: TopicPartition, order: Self::Order, out: &mut Outbox);
}

pub(super) type Event<M> =
    CoordinatorEvent<<M as CoordinatorMachine>::Op, <M as CoordinatorMachine>::Specific>;
pub(super) type Effects<M> = CoordinatorEffects<
    <M as CoordinatorMachine>::Record,
    <M as CoordinatorMachine>::Reply,
    <M as CoordinatorMachine>::Order,
>;

/// The coordinator of one partition.
enum Hosted<M> {
    /// The log is being read. Requests are rejected with a retriable error.
    Loading,
    Ready(Box<M>),
}

/// Maximum number of concurrent jobs on a shard that match subscription regexes against topics. Each job holds up to 2
/// MiB while it is paused.
const PATTERN_JOBS_MAX: usize = 8;

/// The coordinators of one kind that are on this shard.
pub(super) struct CoordinatorHost<M: CoordinatorMachine> {
    node: Rc<NodeContext>,
    log: Rc<dyn CoordinatorLog>,
    state: RefCell<State<M>>,
    common: M::Common,
    timers_due: Notify,
    /// Limits the jobs that hold a compiled subscription regex.
    pattern_jobs: Rc<Semaphore>,
    /// Lets only one of the loading coordinators apply records in a turn of the shard.
    load_turns: Rc<Semaphore>,
}

struct State<M: CoordinatorMachine> {
    hosted: SortedMap<TopicPartition, Hosted<M>>,
    /// Calls that arrived before their partitions were opened.
    early: Vec<Calls<M::Op>>,
    effects: Effects<M>,
    /// Whether the broker is stopping.
    closing: bool,
}

/// The replies and requested actions that the state machines have produced.
struct CoordinatorOutput<M: CoordinatorMachine> {
    replies: SortedMap<Caller, Vec<(ReplyTo, M::Reply)>>,
    orders: Vec<(TopicPartition, M::Order)>,
}

impl<M: CoordinatorMachine> State<M> {
    fn ready(&mut self, key: TopicPartition) -> Option<&mut M> {
        match self.hosted.get_mut(&key)? {
            Hosted::Loading => None,
            Hosted::Ready(machine) => Some(machine),
        }
    }

    fn all_ready(&self) -> impl Iterator<Item = (TopicPartition, &M)> {
        self.hosted.iter().filter_map(|(key, hosted)| match hosted {
            Hosted::Loading => None,
            Hosted::Ready(machine) => Some((*key, &**machine)),
        })
    }

    /// The error for requests to a coordinator that isn't ready; `None` if it is ready.
    fn unavailable_error(&self, key: TopicPartition) -> Option<ErrorCode> {
        match self.hosted.get(&key) {
            None => Some(ErrorCode::NotCoordinator),
            Some(Hosted::Loading) => Some(ErrorCode::CoordinatorLoadInProgress),
            Some(Hosted::Ready(_)) => None,
        }
    }
}

impl<M: CoordinatorMachine> CoordinatorOutput<M> {
    fn new() -> Self {
        CoordinatorOutput { replies: SortedMap::new(), orders: Vec::new() }
    }

    fn reply(&mut self, reply_to: ReplyTo, reply: M::Reply) {
        self.replies.entry(Caller::of(reply_to)).or_default().push((reply_to, reply));
    }

    fn take(&mut self, key: TopicPartition, effects: &mut Effects<M>) {
        effects.replies.drain(..).for_each(|(reply_to, reply)| self.reply(reply_to, reply));
        self.orders.extend(effects.orders.drain(..).map(|order| (key, order)));
    }

    fn send(self, node: &NodeContext, out: &mut Outbox) {
        self.replies.into_iter().for_each(|(to, replies)| out.send(to.shard, M::replies(to.part, replies)));
        self.orders.into_iter().for_each(|(key, order)| M::carry_out(node, key, order, out));
    }
}

impl<M: CoordinatorMachine> CoordinatorHost<M> {
    pub(super) fn new(node: Rc<NodeContext>, log: Rc<dyn CoordinatorLog>) -> Rc<Self> {
        let effects = Effects::<M>::default();
        let state = State { hosted: SortedMap::new(), early: Vec::new(), effects, closing: false };
        Rc::new(CoordinatorHost {
            node,
            log,
            state: RefCell::new(state),
            common: M::Common::default(),
            timers_due: Notify::default(),
            pattern_jobs: Rc::new(Semaphore::new(PATTERN_JOBS_MAX)),
            load_turns: Rc::new(Semaphore::new(1)),
        })
    }

    pub(super) fn node(&self) -> &Rc<NodeContext> {
        &self.node
    }

    pub(super) fn common(&self) -> &M::Common {
        &self.common
    }

    /// Whether the topic exists, and all of its partitions that belong to this shard have a ready coordinator.
    pub(super) fn has_loaded_all(&self) -> bool {
        let (cluster, state) = (self.node.view().read(), self.state.borrow());
        let Some(topic) = cluster.topic(M::TOPIC) else { return false };
        let keys = (0..)
            .zip(&topic.partitions)
            .map(|(index, _)| TopicPartition { topic: topic.id, partition: PartitionIndex(index) });
        keys.filter(|key| owner_shard(*key, self.node.owners()) == self.node.shard_id())
            .all(|key| state.unavailable_error(key).is_none())
    }

    pub(super) fn pattern_jobs(&self) -> &Rc<Semaphore> {
        &self.pattern_jobs
    }

    /// Handles this broker becoming a partition's leader. If the partition holds the log of a coordinator of this kind,
    /// starts the coordinator.
    pub(super) fn begin(self: &Rc<Self>, key: TopicPartition, topic: &str, epoch: LeaderEpoch) {
        if topic == M::TOPIC {
            self.set_hosted(key, Some(Hosted::Loading));
            self.node.world().spawn(self.clone().load(key, epoch));
        }
    }

    fn set_hosted(&self, key: TopicPartition, hosted: Option<Hosted<M>>) {
        let mut state = self.state.borrow_mut();
        match hosted {
            Some(hosted) => drop(state.hosted.insert(key, hosted)),
            None => drop(state.hosted.remove(&key)),
        }
        self.log.set_marker_error(key, state.unavailable_error(key));
    }

    async fn load(self: Rc<Self>, key: TopicPartition, epoch: LeaderEpoch) {
        let mut loader = Loader::new(key, M::begin(&self.node, epoch, self.log.record_bytes_max(key)));
        let (mut from, mut reported) = (None, false);
        loop {
            let applied = match self.log.clone().read(key, epoch, from).await {
                LogPart::Batches(bytes) => {
                    let _turn = take_turn(&self.load_turns, self.node.world()).await;
                    loader.take(&bytes).ok_or_else(|| "a batch is damaged".to_owned())
                }
                LogPart::End(end) => return self.take_into_service(key, loader.finish(), end),
                LogPart::NotLeader => return,
                LogPart::Unreadable(error) => Err(error),
            };
            let error = match applied {
                Ok(next) => {
                    from = Some(next);
                    continue;
                }
                Err(error) => error,
            };
            if !std::mem::replace(&mut reported, true) {
                let keeps = M::KEEPS;
                let name = self.node.name_of(key);
                tracing::error!(partition = %name, error, "the log can't be read: its {keeps} are unavailable for now");
            }
            if self.state.borrow().closing {
                return;
            }
            self.node.world().sleep(LOAD_RETRY_PAUSE).await;
        }
    }

    fn take_into_service(&self, key: TopicPartition, mut machine: M, end: Offset) {
        let mut outcome = CoordinatorOutput::<M>::new();
        let placed;
        {
            let mut state = self.state.borrow_mut();
            let State { hosted, effects, closing, .. } = &mut *state;
            // This broker may have stopped leading the partition meanwhile.
            if !hosted.contains_key(&key) {
                return;
            }
            let now = self.node.agreed_now();
            if *closing {
                machine.step(now, Event::<M>::Close, effects);
            }
            machine.update_settings(&self.node, self.log.record_bytes_max(key));
            machine.loaded(end, now, effects);
            placed = self.perform(key, Author::Coordinator, &mut machine, effects);
            if let Some(event) = M::initial_event(&self.node, &self.common) {
                machine.step(now, Event::<M>::Specific(event), effects);
            }
            outcome.take(key, effects);
        }
        self.set_hosted(key, placed.then(|| Hosted::Ready(Box::new(machine))));
        self.timers_due.notify();
        self.node.with_outbox(|out| outcome.send(&self.node, out));
    }

    /// Handles calls, or defers them until their partitions are open.
    pub(super) fn handle_calls(&self, Calls { from, seen, calls }: Calls<M::Op>, out: &mut Outbox) {
        let behind = seen > self.node.view().replicas_applied();
        let (mut outcome, mut early) = (CoordinatorOutput::new(), Vec::new());
        for (index, call) in calls {
            if behind && !self.state.borrow().hosted.contains_key(&call.partition) {
                early.push((index, call));
                continue;
            }
            let (reply_to, Call { partition: key, op }) = (from.call(index), call);
            match self.admit(key, &op) {
                Err(error) => outcome.reply(reply_to, M::failed(error)),
                Ok(author) => {
                    let event = Event::<M>::Request { reply_to, op: Box::new(op) };
                    self.step(key, event, author, &mut outcome);
                }
            }
        }
        if !early.is_empty() {
            self.state.borrow_mut().early.push(Calls { from, seen, calls: early });
        }
        outcome.send(&self.node, out);
    }

    /// Checks whether an operation can be executed now. Returns the author of the records that it appends.
    fn admit(&self, key: TopicPartition, op: &M::Op) -> Result<Author, ErrorCode> {
        let error = match self.state.borrow().unavailable_error(key) {
            // A member whose heartbeats succeeded here wouldn't look for the coordinator that has taken over.
            None => {
                self.log.append_error(key).filter(|it| *it == ErrorCode::NotCoordinator || !M::only_reads(op))
            }
            error => error,
        };
        let author = M::author(op);
        error.map_or_else(|| self.log.check(key, author), Err).map(|()| author)
    }

    /// Handles calls that arrived before their partitions were opened.
    pub(super) fn handle_early_calls(&self, out: &mut Outbox) {
        let early = std::mem::take(&mut self.state.borrow_mut().early);
        early.into_iter().for_each(|calls| self.handle_calls(calls, out));
    }

    fn step(&self, key: TopicPartition, event: Event<M>, author: Author, outcome: &mut CoordinatorOutput<M>) {
        self.change(key, |machine, now, effects| machine.step(now, event, effects), author, outcome);
    }

    /// Advances a partition's coordinator by calling a function on it instead of feeding it an event, if the
    /// coordinator is on this shard.
    pub(super) fn step_by(
        &self,
        key: TopicPartition,
        step: impl FnOnce(&mut M, Now, &mut Effects<M>),
        out: &mut Outbox,
    ) {
        let mut outcome = CoordinatorOutput::new();
        self.change(key, step, Author::Coordinator, &mut outcome);
        outcome.send(&self.node, out);
    }

    fn change(
        &self,
        key: TopicPartition,
        step: impl FnOnce(&mut M, Now, &mut Effects<M>),
        author: Author,
        outcome: &mut CoordinatorOutput<M>,
    ) {
        let mut state = self.state.borrow_mut();
        let State { hosted, effects, .. } = &mut *state;
        let Some(Hosted::Ready(machine)) = hosted.get_mut(&key) else { return };
        let deadline = machine.deadline_ms();
        machine.step_within(&self.node, self.log.record_bytes_max(key), |it| {
            step(it, self.node.agreed_now(), effects)
        });
        let placed = self.perform(key, author, machine, effects);
        if machine.deadline_ms() < deadline || deadline.is_none() {
            self.timers_due.notify();
        }
        outcome.take(key, effects);
        drop(state);
        if !placed {
            self.set_hosted(key, None);
        }
    }

    /// Appends the records of a step. Returns false if the log rejected them. The coordinator is then ahead of its log,
    /// and must be removed.
    fn perform(
        &self,
        key: TopicPartition,
        author: Author,
        machine: &mut M,
        effects: &mut Effects<M>,
    ) -> bool {
        if effects.records.is_empty() {
            return true;
        }
        let records: Vec<LogRecord> = effects.records.drain(..).map(M::key_and_value).collect();
        match self.log.append(key, &records, author) {
            Ok(end) => {
                machine.placed(end, effects);
                true
            }
            Err(error) => {
                let keeps = M::KEEPS;
                let name = self.node.name_of(key);
                tracing::error!(partition = %name, %error, "the log accepts no records: its {keeps} are unavailable");
                machine.step(self.node.now(), Event::<M>::Resign(ErrorCode::NotCoordinator), effects);
                false
            }
        }
    }

    /// Feeds each event to its partition's coordinator, if that coordinator is on this shard.
    fn step_each(&self, events: impl IntoIterator<Item = (TopicPartition, Event<M>)>, out: &mut Outbox) {
        let mut outcome = CoordinatorOutput::new();
        for (key, event) in events {
            self.step(key, event, Author::Coordinator, &mut outcome);
        }
        outcome.send(&self.node, out);
    }

    pub(super) fn step_one(&self, key: TopicPartition, event: Event<M>, out: &mut Outbox) {
        self.step_each([(key, event)], out);
    }

    /// Feeds the same event to all coordinators.
    pub(super) fn step_all(&self, event: &M::Specific, out: &mut Outbox)
    where
        M::Specific: Clone,
    {
        let keys = self.keys();
        self.step_each(keys.into_iter().map(|key| (key, Event::<M>::Specific(event.clone()))), out);
    }

    /// The error for requests while a coordinator's log can't accept records.
    pub(super) fn append_error(&self, key: TopicPartition) -> Option<ErrorCode> {
        self.log.append_error(key)
    }

    pub(super) fn keys(&self) -> Vec<TopicPartition> {
        self.state.borrow().hosted.keys().copied().collect()
    }

    /// Changes a coordinator without an event, if it is ready.
    pub(super) fn with_ready(&self, key: TopicPartition, change: impl FnOnce(&mut M)) {
        if let Some(machine) = self.state.borrow_mut().ready(key) {
            change(machine);
        }
    }

    /// Reads the state of all coordinators that are ready.
    pub(super) fn for_each_ready(&self, mut read: impl FnMut(&M)) {
        self.state.borrow().all_ready().for_each(|(_, machine)| read(machine));
    }

    /// Tells the coordinators about the new high watermarks of their logs.
    pub(super) fn committed(&self, partitions: &[(TopicPartition, Offset)], out: &mut Outbox) {
        self.step_each(partitions.iter().map(|&(key, upto)| (key, Event::<M>::Durable { upto })), out);
    }

    /// Tells the coordinators that appends to these logs can't be written for now.
    pub(super) fn stalled(&self, partitions: &[TopicPartition], out: &mut Outbox) {
        self.step_each(partitions.iter().map(|&key| (key, Event::<M>::Stalled)), out);
    }

    /// Removes the coordinators of partitions that this broker doesn't lead any more. Waiting requests get an error.
    pub(super) fn resign(&self, partitions: &[TopicPartition], out: &mut Outbox) {
        let here = |key: &&TopicPartition| self.state.borrow().hosted.contains_key(key);
        let keys: Vec<TopicPartition> = partitions.iter().filter(here).copied().collect();
        self.step_each(keys.iter().map(|&key| (key, Event::<M>::Resign(ErrorCode::NotCoordinator))), out);
        keys.into_iter().for_each(|key| self.set_hosted(key, None));
    }

    /// The broker is stopping. Ends requests that wait for other clients, and stops the timers.
    pub(super) fn close(&self, out: &mut Outbox) {
        self.state.borrow_mut().closing = true;
        self.step_each(self.keys().into_iter().map(|key| (key, Event::<M>::Close)), out);
    }

    /// Fires the coordinators' timers until the broker stops. A timer may append records, and an append after the last
    /// flush would make the shutdown unclean.
    pub(super) async fn timer_task(self: Rc<Self>) {
        while !self.state.borrow().closing {
            let (ticked, wait) = self.node.with_outbox(|out| self.tick(out));
            match wait {
                _ if ticked => self.node.world().yield_now().await,
                None => self.timers_due.notified().await,
                Some(wait) => or(self.node.world().sleep(wait), self.timers_due.notified()).await,
            }
        }
    }

    /// Fires the timers that are due. Returns whether any timer fired, and the time until the next timer.
    fn tick(&self, out: &mut Outbox) -> (bool, Option<Duration>) {
        let mut timers: Vec<(TopicPartition, u64)> = {
            let state = self.state.borrow();
            state.all_ready().filter_map(|(key, machine)| Some((key, machine.deadline_ms()?))).collect()
        };
        // The longest overdue come first, because the slice may end before the others.
        timers.order_by_key(|(_, at_ms)| *at_ms);
        let accepts = |key| self.log.append_error(key).is_none();
        let (due, wait) = due_timers(&timers, self.node.now().mono_ms, accepts);
        let ticked = !due.is_empty();
        let slice = TimeSlice::begin(self.node.world());
        let in_time = due.into_iter().take_while(|_| !slice.is_over(self.node.world()));
        self.step_each(in_time.map(|key| (key, Event::<M>::Tick)), out);
        (ticked, wait)
    }
}

/// The coordinators whose timers fire now, and the time until the next timer. A timer may append records, so it waits
/// while its log accepts no appends, for example on a full disk.
fn due_timers(
    timers: &[(TopicPartition, u64)],
    now_ms: u64,
    accepts: impl Fn(TopicPartition) -> bool,
) -> (Vec<TopicPartition>, Option<Duration>) {
    let (mut due, mut wait): (Vec<TopicPartition>, Option<Duration>) = (Vec::new(), None);
    for &(key, at) in timers {
        let until = if at > now_ms {
            Duration::from_millis(at - now_ms).max(TIMER_SLACK)
        } else if accepts(key) {
            due.push(key);
            continue;
        } else {
            RETRY_PAUSE
        };
        wait = Some(wait.map_or(until, |wait| wait.min(until)));
    }
    (due, wait)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    fn key(partition: i32) -> TopicPartition {
        TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(partition) }
    }

    #[test]
    fn timers_append_nothing_while_the_log_accepts_no_records() {
        let timers = [(key(0), 100), (key(1), 90), (key(2), 5000)];
        let full = |_| false;
        assert_eq!(due_timers(&timers, 100, full), (vec![], Some(RETRY_PAUSE)), "they are tried again soon");
        let only_one = |partition| partition == key(1);
        assert_eq!(due_timers(&timers, 100, only_one), (vec![key(1)], Some(RETRY_PAUSE)));
        let (all, wait) = due_timers(&timers, 100, |_| true);
        assert_eq!((all, wait), (vec![key(0), key(1)], Some(Duration::from_millis(4900))));
        assert_eq!(due_timers(&[], 100, full), (vec![], None));
    }
}
