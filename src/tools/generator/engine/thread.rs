//! One thread of a phase. It creates its clients, starts them at the same time as the other threads' clients, and ends
//! when all requests are answered.

use super::batch_pool::BatchPool;
use super::consumer::LoadConsumer;
use super::context::ThreadContext;
use super::leaders::Leaders;
use super::phase_state::NEVER;
use super::producer::{LoadProducer, WaitFor, nanos};
use super::setup::connect_options;
use super::subscriber::Subscriber;
use super::{PhasePlan, churn, transactions};
use crate::job::Load;
use crate::measure::ThreadInterval;
use crate::shape::{KeyDistribution, KeySampler, SentShapes};
use crate::verify::RecordLedger;
use futures_lite::future::or;
use ringlog_admin::retry::{is_coordinator_moving, is_retriable};
use ringlog_base::random::Random;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::{ClientError, connect_to_any, init_producer_id};
use ringlog_io::Runtime as _;
use ringlog_rt::{Latch, RtWorld};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a thread checks whether the phase is over.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Interval between two checks for overdue responses.
const OVERDUE_CHECK_INTERVAL_NS: u64 = 250_000_000;

/// How long to wait after the phase for outstanding responses, and for consumers to read all acknowledged records.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(30);

/// Attempts to get a producer ID, because the cluster may have just started.
const PRODUCER_ID_ATTEMPTS_MAX: u32 = 40;

/// On several machines, consumers stop when they have got nothing for this long after the phase.
const SILENCE_NS: u64 = 3_000_000_000;

/// How long groups may take to form, and how long their members may take to leave.
const FORMING_NS_MAX: u64 = 120_000_000_000;
const LEAVING_NS_MAX: u64 = 5_000_000_000;

/// The records that a thread has sent and received.
pub(super) type ThreadResults = (RecordLedger, SentShapes);

#[derive(Default)]
struct Clients {
    producers: Vec<Rc<LoadProducer>>,
    consumers: Vec<Rc<LoadConsumer>>,
    subscribers: Vec<Rc<Subscriber>>,
}

/// Runs this thread's clients for one phase.
pub(super) async fn run(
    world: RtWorld,
    thread: u32,
    plan: Arc<PhasePlan>,
) -> Result<ThreadResults, ClientError> {
    let ctx = new_context(&world, thread, &plan);
    let agreed_start =
        ctx.load.start_at.filter(|_| plan.number == 1).map(|at| at.saturating_sub(ctx.epoch_ns(0)));
    let created = create_clients(&ctx, agreed_start).await;
    if created.is_err() {
        plan.phase.thread_failed();
    }
    plan.phase.thread_ready(ctx.now(), agreed_start);
    let clients = created?;
    while ctx.now() < plan.phase.start() && !plan.phase.has_failed() && world.stop_requests() == 0 {
        let wait = if plan.phase.start() == NEVER {
            1_000_000
        } else {
            plan.phase.start().saturating_sub(ctx.now())
        };
        world.sleep(Duration::from_nanos(wait).min(POLL_INTERVAL)).await;
    }
    if plan.phase.has_failed() || ctx.now() < plan.phase.start() {
        return Ok(ThreadResults::default());
    }
    ctx.start.set(plan.phase.start());
    ctx.begun.set();
    for producer in clients.producers.iter().filter(|_| ctx.load.rate.is_open()) {
        let producer = Rc::clone(producer);
        ctx.spawn_pending(async move |_| produce_until_end(&producer).await);
    }
    if ctx.load.churn {
        churn::start(&ctx);
    }
    if ctx.load.transact {
        transactions::start(&ctx);
    }
    let mut interval = report_until_end(&ctx, &clients.producers).await;
    close(&ctx, &clients).await;
    interval.report(&ctx, ctx.now() - ctx.start.get());
    Ok((ctx.ledger.take(), ctx.batch_pool.take_shapes()))
}

fn new_context(world: &RtWorld, thread: u32, plan: &Arc<PhasePlan>) -> Rc<ThreadContext> {
    let load = Rc::new(plan.load.clone());
    let target = &plan.target;
    let topic_indexes =
        target.topics.iter().zip(0..).map(|(name, nth)| (name.as_bytes().to_vec(), nth)).collect();
    let (threads, machine) = (u32::from(load.threads), load.machine);
    let stream = thread * machine.count + machine.index;
    let open_each = if load.keys == KeyDistribution::None {
        1
    } else {
        target.partitions.len() / load.topic_sets() as usize
    };
    let open_batches = load.producers.div_ceil(threads * machine.count) as usize * open_each;
    Rc::new(ThreadContext {
        thread,
        plan: Arc::clone(plan),
        world: world.clone(),
        connect_options: connect_options(&load),
        phase: Arc::clone(&plan.phase),
        topics: target.topics.clone().into(),
        partitions: target.partitions.clone().into(),
        leaders: Leaders::new(&target.topology, &target.topics, &target.partitions),
        batch_pool: BatchPool::new(&load, stream, open_batches),
        measures: RefCell::default(),
        ledger: RefCell::default(),
        unreceived: RefCell::default(),
        last_receipt: Cell::new(0),
        attempts: RefCell::default(),
        keys: RefCell::new((
            KeySampler::new(load.keys),
            Random::stream(load.seed, 0x7478_0000 + u64::from(stream)),
        )),
        topic_indexes,
        connecting: Cell::new(0),
        pending: Cell::new(0),
        closing: Cell::new(false),
        start: Cell::new(NEVER),
        begun: Latch::default(),
        load,
    })
}

/// Creates this thread's clients and connects them.
async fn create_clients(ctx: &Rc<ThreadContext>, agreed_start: Option<u64>) -> Result<Clients, ClientError> {
    let (load, limit, mut clients) = (&ctx.load, record_limit(&ctx.load), Clients::default());
    for id in ctx.own_clients(if load.transact { 0 } else { load.producers }, 0) {
        let first = |part| ctx.plan.next_sequences.get(&(part, id)).copied().unwrap_or(0);
        clients.producers.push(Rc::new(LoadProducer::new(
            ctx,
            id,
            limit.map(|limit| limit.share_of(id)),
            first,
        )));
    }
    if limit.is_some() {
        ctx.phase.add_producers(clients.producers.len() as u32);
    }
    if load.idempotent && !clients.producers.is_empty() {
        init_producer_ids(ctx, &clients.producers).await?;
    }
    for id in ctx.own_clients(load.consumers, load.producers) {
        let (group, member) = (id / load.group_size, (id % load.group_size) as usize);
        let (consumer, topics) =
            (LoadConsumer::new(ctx, (group / load.topic_sets()) as usize), load.topics_of(group));
        if load.subscriptions > 0 {
            clients.subscribers.push(Subscriber::start(
                Rc::clone(&consumer),
                ctx.plan.group_name(group),
                topics,
            ));
        } else {
            consumer.assign(
                &mut ctx
                    .parts_of(&topics)
                    .skip(member)
                    .step_by(load.group_size as usize)
                    .map(|part| (part, None)),
            );
        }
        clients.consumers.push(consumer);
    }
    spawn_leader_refresh(ctx, &clients.producers, &clients.consumers);
    connect_producers(ctx, &clients.producers).await?;
    let until = agreed_start.unwrap_or(ctx.now() + FORMING_NS_MAX);
    for subscriber in &clients.subscribers {
        subscriber.await_group(until).await?;
    }
    if agreed_start.is_some_and(|start| ctx.now() > start) {
        let why = "start-at had passed when the clients were ready; choose a later time".to_owned();
        return Err(ClientError::Missing { what: "time", why });
    }
    Ok(clients)
}

/// A phase's record limit, divided among its producers.
#[derive(Clone, Copy)]
struct RecordLimit {
    records: u64,
    producers: u64,
}

impl RecordLimit {
    fn share_of(self, producer: u32) -> u64 {
        self.records / self.producers + u64::from(u64::from(producer) < self.records % self.producers)
    }
}

fn record_limit(load: &Load) -> Option<RecordLimit> {
    let by_bytes = (load.bytes > 0).then(|| (load.bytes as f64 / load.sizes.mean().max(1.0)).ceil() as u64);
    let by_count = (load.records > 0).then_some(load.records);
    let records = by_bytes.into_iter().chain(by_count).min()?;
    Some(RecordLimit { records, producers: u64::from(load.producers.max(1)) })
}

async fn init_producer_ids(ctx: &ThreadContext, producers: &[Rc<LoadProducer>]) -> Result<(), ClientError> {
    let mut connection =
        connect_to_any(&ctx.world.shared(), &ctx.connect_options, &ctx.load.bootstrap).await?;
    for producer in producers {
        let mut attempts = 0;
        loop {
            match init_producer_id(&mut connection, None).await {
                Ok(id) => {
                    producer.producer_id.set(id);
                    break;
                }
                Err(ClientError::Refused { code, .. })
                    if attempts < PRODUCER_ID_ATTEMPTS_MAX
                        && (is_retriable(code) || is_coordinator_moving(code)) =>
                {
                    attempts += 1;
                    ctx.world.sleep(Duration::from_millis(250)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Starts the task that refreshes the leaders.
fn spawn_leader_refresh(
    ctx: &Rc<ThreadContext>,
    producers: &[Rc<LoadProducer>],
    consumers: &[Rc<LoadConsumer>],
) {
    let (ctx, producers, consumers) = (Rc::clone(ctx), producers.to_vec(), consumers.to_vec());
    let world = ctx.world.clone();
    world.spawn(async move {
        let changed = || {
            producers.iter().for_each(LoadProducer::reroute);
            consumers.iter().for_each(LoadConsumer::start_fetching);
        };
        Leaders::run(&ctx, changed).await;
    });
}

/// Connects every producer to every broker that leads a partition, before the phase begins.
async fn connect_producers(
    ctx: &Rc<ThreadContext>,
    producers: &[Rc<LoadProducer>],
) -> Result<(), ClientError> {
    let mut senders = Vec::new();
    for producer in producers {
        let brokers: SortedSet<i32> =
            ctx.parts_of(&producer.topics).map(|part| ctx.leaders.of(part)).collect();
        senders.extend(brokers.into_iter().filter(|id| *id >= 0).map(|id| producer.sender(id)));
    }
    for sender in &senders {
        while !sender.has_tried_to_connect.get() {
            ctx.world.sleep(Duration::from_millis(1)).await;
        }
        if let Some(error) = sender.error.take() {
            return Err(error);
        }
    }
    Ok(())
}

/// Produces records as they become due, until the phase ends.
async fn produce_until_end(producer: &Rc<LoadProducer>) {
    let ctx = &producer.ctx;
    loop {
        let now = ctx.now();
        match producer.add_due_records(now) {
            WaitFor::Nothing => return,
            WaitFor::Time(at) if at <= now => ctx.world.yield_now().await,
            // The phase may be ended early, so don't sleep too long.
            WaitFor::Time(at) => ctx.world.sleep(Duration::from_nanos(at - now).min(POLL_INTERVAL)).await,
            WaitFor::BufferSpace => or(producer.buffer_space.wait(), ctx.world.sleep(POLL_INTERVAL)).await,
        }
        if ctx.closing.get() {
            return;
        }
    }
}

/// Reports every interval, until the phase is over and all records are acknowledged and read. Returns the last interval.
async fn report_until_end(ctx: &ThreadContext, producers: &[Rc<LoadProducer>]) -> CurrentInterval {
    let start = ctx.start.get();
    let mut interval = CurrentInterval { number: 0, begin: 0, cpu: ctx.world.cpu() };
    let step = nanos(ctx.load.interval);
    let (mut give_up, mut drained, mut next_overdue_check) = (NEVER, false, 0);
    loop {
        let now = ctx.now();
        if now >= next_overdue_check {
            next_overdue_check = now + OVERDUE_CHECK_INTERVAL_NS;
            for sender in producers.iter().flat_map(|producer| producer.senders()) {
                sender.close_if_overdue(now, ctx.load.request_timeout);
            }
            forget_read(ctx);
        }
        if ctx.world.stop_requests() > 0 {
            ctx.phase.end_by(now);
        }
        let end = ctx.end();
        let boundary =
            (start + (interval.number as u64 + 1) * step).min(if give_up == NEVER { end } else { NEVER });
        if now >= boundary {
            interval.report(ctx, boundary.saturating_sub(start));
            if boundary == end {
                give_up = end.saturating_add(nanos(DRAIN_TIME_MAX));
            }
        }
        if give_up != NEVER {
            forget_read(ctx);
            let awaits_others = ctx.load.machine.count > 1
                && ctx.load.reads_what_it_sends()
                && now < end.max(ctx.last_receipt.get()) + SILENCE_NS;
            let is_done = ctx.pending.get() == 0 && ctx.unreceived.borrow().is_empty() && !awaits_others;
            if is_done && !std::mem::replace(&mut drained, true) {
                ctx.phase.thread_drained();
            }
            if ctx.phase.is_drained() || now > give_up || ctx.world.stop_requests() > 1 {
                return interval;
            }
        }
        ctx.world.sleep(POLL_INTERVAL.min(Duration::from_nanos(boundary.saturating_sub(now)))).await;
    }
}

fn forget_read(ctx: &ThreadContext) {
    let by_all = |part| ctx.phase.read_upto().map(|read_upto| read_upto(part)).min().unwrap_or(0);
    ctx.unreceived.borrow_mut().forget_read(&by_all);
}

/// Stops the clients, and counts all that they haven't finished.
async fn close(ctx: &ThreadContext, clients: &Clients) {
    ctx.closing.set(true);
    clients.producers.iter().for_each(LoadProducer::give_up_all);
    ctx.attempts.take().into_iter().for_each(|(due, _)| ctx.count_unfinished(due, 1));
    for read_upto in ctx.phase.read_upto() {
        ctx.unreceived.borrow().beyond(&read_upto).for_each(|(due, count)| ctx.count_unreceived(due, count));
    }
    for consumer in &clients.consumers {
        consumer.count_overdue();
        consumer.has_moved.set();
    }
    let until = ctx.now() + LEAVING_NS_MAX;
    ctx.world.sleep(Duration::from_millis(5)).await;
    while clients.subscribers.iter().any(|it| !it.has_left()) && ctx.now() < until {
        ctx.world.sleep(POLL_INTERVAL).await;
    }
}

/// The current interval of one thread.
struct CurrentInterval {
    number: usize,
    begin: u64,
    cpu: Duration,
}

impl CurrentInterval {
    fn report(&mut self, ctx: &ThreadContext, end: u64) {
        let mut measures = ctx.measures.take();
        let cpu = ctx.world.cpu();
        measures.cpu_ns = nanos(cpu.saturating_sub(self.cpu));
        // An interval must not end before it begins. Another thread may set the phase's end to a time that this thread
        // has already reported.
        let end = end.max(self.begin);
        let interval = ThreadInterval { number: self.number, span: (self.begin, end), measures };
        // Can't fail: the conductor outlives the threads.
        let _ = ctx.plan.reports.send(Some(interval));
        (self.number, self.begin, self.cpu) = (self.number + 1, end, cpu);
    }
}

/// The sequence number with which the verification stamps continue in a new phase, by partition and producer.
pub(super) type NextSequences = SortedMap<(usize, u32), u64>;
