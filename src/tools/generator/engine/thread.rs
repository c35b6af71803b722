//! One thread of a phase. It creates its clients, starts them at the same time as the other threads' clients, and ends
//! when all requests are answered.

use super::batch_pool::BatchPool;
use super::consumer::{LoadConsumer, PartitionPosition};
use super::context::ThreadContext;
use super::leaders::Leaders;
use super::phase_state::NEVER;
use super::producer::{LoadProducer, WaitFor, nanos};
use super::setup::connect_options;
use super::{PhasePlan, churn, transactions};
use crate::job::{Load, StartAt, StopAt};
use crate::measure::ThreadInterval;
use crate::verify::RecordLedger;
use futures_lite::future::or;
use ringlog_admin::retry::{is_coordinator_moving, is_retriable};
use ringlog_base::{Order, SortedMap};
use ringlog_client::{ClientError, connect_to_any, init_producer_id};
use ringlog_io::Runtime as _;
use ringlog_rt::RtWorld;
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

/// Runs this thread's clients for one phase, and returns the ledger of the records that they sent and received.
pub(super) async fn run(
    world: RtWorld,
    thread: u32,
    plan: Arc<PhasePlan>,
) -> Result<RecordLedger, ClientError> {
    let ctx = new_context(&world, &plan);
    let begun = create_clients(&ctx, thread, &plan).await;
    if begun.is_err() {
        plan.phase.thread_failed();
    }
    plan.phase.thread_ready(ctx.now());
    let (producers, consumers) = begun?;
    while plan.phase.start() == NEVER {
        world.sleep(Duration::from_millis(1)).await;
    }
    if plan.phase.has_failed() {
        return Ok(RecordLedger::default());
    }
    ctx.start.set(plan.phase.start());
    for producer in producers.iter().filter(|_| ctx.load.rate.is_open()) {
        let producer = Rc::clone(producer);
        ctx.spawn_pending(async move |_| produce_until_end(&producer).await);
    }
    if ctx.load.churn {
        churn::start(&ctx, thread);
    }
    if ctx.load.transact {
        transactions::start(&ctx, thread);
    }
    report_until_end(&ctx, &plan, &producers, &consumers).await;
    Ok(ctx.ledger.take())
}

fn new_context(world: &RtWorld, plan: &PhasePlan) -> Rc<ThreadContext> {
    let load = Rc::new(plan.load.clone());
    let target = &plan.target;
    let topic_indexes =
        target.topics.iter().zip(0..).map(|(name, nth)| (name.as_bytes().to_vec(), nth)).collect();
    Rc::new(ThreadContext {
        world: world.clone(),
        connect_options: connect_options(&load),
        phase: Arc::clone(&plan.phase),
        topics: target.topics.clone().into(),
        partitions: target.partitions.clone().into(),
        leaders: Leaders::new(&target.topology, &target.topics, &target.partitions),
        batch_pool: BatchPool::new(&load),
        measures: RefCell::default(),
        ledger: RefCell::default(),
        track_acks: plan.track_acks,
        track_receipts: plan.track_receipts,
        run: plan.run,
        topic_indexes,
        connecting: Cell::new(0),
        pending: Cell::new(0),
        closing: Cell::new(false),
        start: Cell::new(NEVER),
        load,
    })
}

type Clients = (Vec<Rc<LoadProducer>>, Vec<Rc<LoadConsumer>>);

/// Creates this thread's clients and connects them.
async fn create_clients(
    ctx: &Rc<ThreadContext>,
    thread: u32,
    plan: &PhasePlan,
) -> Result<Clients, ClientError> {
    let threads = u32::from(ctx.load.threads);
    let mine = |count: u32| (thread..count).step_by(threads as usize);
    let limit = record_limit(&ctx.load);
    let streams = if ctx.load.transact { 0 } else { ctx.load.producers };
    let producers: Vec<Rc<LoadProducer>> = mine(streams)
        .map(|id| {
            let first = |part| plan.next_sequences.get(&(part, id)).copied().unwrap_or(0);
            Rc::new(LoadProducer::new(ctx, id, limit.map(|limit| limit.share_of(id)), first))
        })
        .collect();
    if limit.is_some() {
        ctx.phase.add_producers(u32::try_from(producers.len()).unwrap_or(0));
    }
    if ctx.load.idempotent && !producers.is_empty() {
        init_producer_ids(ctx, &producers).await?;
    }
    let consumers: Vec<Rc<LoadConsumer>> =
        mine(ctx.load.consumers).filter_map(|id| new_consumer(ctx, id, plan)).collect();
    spawn_leader_refresh(ctx, &producers, &consumers);
    connect_producers(ctx, &producers).await?;
    if ctx.load.until == StopAt::End {
        ctx.phase.add_consumers(u32::try_from(consumers.len()).unwrap_or(0));
    }
    consumers.iter().for_each(LoadConsumer::start_fetching);
    Ok((producers, consumers))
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
    let mut brokers: Vec<i32> = (0..ctx.partitions.len()).map(|part| ctx.leaders.of(part)).collect();
    brokers.order();
    brokers.dedup();
    let senders: Vec<_> = producers
        .iter()
        .flat_map(|producer| brokers.iter().filter(|id| **id >= 0).map(|id| producer.sender(*id)))
        .collect();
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

fn new_consumer(ctx: &Rc<ThreadContext>, id: u32, plan: &PhasePlan) -> Option<Rc<LoadConsumer>> {
    let (target, consumers) = (&plan.target, ctx.load.consumers as usize);
    let position = |part: usize| {
        let (first, next) = (plan.start_offsets[part], target.end_offsets[part]);
        let offset = if ctx.load.from == StartAt::End { next } else { first };
        PartitionPosition { part, offset, start_offset: first, end_offset: next }
    };
    let positions: Vec<PartitionPosition> =
        (0..ctx.partitions.len()).filter(|part| part % consumers == id as usize).map(position).collect();
    (!positions.is_empty()).then(|| LoadConsumer::new(ctx, positions))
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

/// Reports every interval, and ends the thread's share once the phase is over and all requests are answered.
async fn report_until_end(
    ctx: &Rc<ThreadContext>,
    plan: &PhasePlan,
    producers: &[Rc<LoadProducer>],
    consumers: &[Rc<LoadConsumer>],
) {
    let start = ctx.start.get();
    let mut interval = CurrentInterval { number: 0, begin: 0, cpu: ctx.world.cpu() };
    let step = nanos(ctx.load.interval);
    let (mut give_up, mut drained, mut next_overdue_check) = (NEVER, false, 0);
    // Consumers with nothing to read are reported as done only now, after all threads have registered their consumers.
    let unread = |consumer: &&Rc<LoadConsumer>| ctx.load.until == StopAt::End && consumer.has_read_to_end();
    consumers.iter().filter(unread).for_each(|_| ctx.phase.consumer_done(ctx.now().max(start)));
    loop {
        let now = ctx.now();
        if now >= next_overdue_check {
            next_overdue_check = now + OVERDUE_CHECK_INTERVAL_NS;
            for sender in producers.iter().flat_map(|producer| producer.senders()) {
                sender.close_if_overdue(now, ctx.load.request_timeout);
            }
        }
        if ctx.world.stop_requests() > 0 {
            ctx.phase.end_by(now);
        }
        let end = ctx.end();
        let boundary =
            (start + (interval.number as u64 + 1) * step).min(if give_up == NEVER { end } else { NEVER });
        if now >= boundary {
            interval.report(ctx, plan, boundary.saturating_sub(start));
            if boundary == end {
                give_up = end.saturating_add(nanos(DRAIN_TIME_MAX));
            }
        }
        if give_up != NEVER {
            if ctx.pending.get() == 0 && !std::mem::replace(&mut drained, true) {
                ctx.phase.thread_drained();
            }
            let reads_all = ctx.load.produces() && ctx.load.until == StopAt::Time;
            let has_read = || !reads_all || consumers.iter().all(|consumer| consumer.has_read_all_acked());
            let hurry = ctx.world.stop_requests() > 1;
            if ctx.phase.is_drained() && has_read() || now > give_up || hurry {
                break;
            }
        }
        ctx.world.sleep(POLL_INTERVAL.min(Duration::from_nanos(boundary.saturating_sub(now)))).await;
    }
    ctx.closing.set(true);
    for producer in producers {
        producer.give_up_waiting();
        producer.senders().iter().for_each(|sender| sender.wake.set());
    }
    ctx.world.sleep(Duration::from_millis(5)).await;
    interval.report(ctx, plan, ctx.now() - start);
}

/// The current interval of one thread.
struct CurrentInterval {
    number: usize,
    begin: u64,
    cpu: Duration,
}

impl CurrentInterval {
    fn report(&mut self, ctx: &ThreadContext, plan: &PhasePlan, end: u64) {
        let mut measures = ctx.measures.take();
        let cpu = ctx.world.cpu();
        measures.cpu_ns = nanos(cpu.saturating_sub(self.cpu));
        // An interval must not end before it begins. Another thread may set the phase's end to a time that this thread
        // has already reported.
        let end = end.max(self.begin);
        let interval = ThreadInterval { number: self.number, span: (self.begin, end), measures };
        // Can't fail: the conductor outlives the threads.
        let _ = plan.reports.send(interval);
        (self.number, self.begin, self.cpu) = (self.number + 1, end, cpu);
    }
}

/// The sequence number with which the verification stamps continue in a new phase, by partition and producer.
pub(super) type NextSequences = SortedMap<(usize, u32), u64>;
