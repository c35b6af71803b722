//! Opens connections at a given rate, in an open loop. Each sends the configured requests, stays open for a while and
//! closes.

use super::context::ThreadContext;
use super::groups;
use crate::arrival::{Rate, Schedule};
use crate::engine::producer::nanos;
use crate::verify::RecordStamp;
use ringlog_client::{
    BrokerConnection, ClientError, ProduceEncoder, api, decode_produce_response, request_metadata,
};
use ringlog_io::Runtime as _;
use ringlog_wire::batch::BatchHeaderFields;
use std::rc::Rc;
use std::time::Duration;

/// Maximum number of open connections of one thread.
const CONNECTIONS_MAX: u32 = 10_000;

/// Starts this thread's share of the churn.
pub(super) fn start(ctx: &Rc<ThreadContext>) {
    ctx.spawn_pending(async move |ctx| open_connections(ctx).await);
    ctx.own_clients(ctx.load.groups, 0).for_each(|group| groups::start(ctx, group));
}

async fn open_connections(ctx: &Rc<ThreadContext>) {
    let (rate, machine) = (Rate::Fixed(f64::from(ctx.load.connections)), ctx.load.machine);
    let thread = ctx.thread * machine.count + machine.index;
    let mut schedule =
        Schedule::new(&rate, thread, u32::from(ctx.load.threads) * machine.count, ctx.load.seed);
    let mut nth = u64::from(thread);
    loop {
        let (now, due) = (ctx.now(), ctx.start.get() + schedule.due());
        if due >= ctx.end() || ctx.closing.get() {
            let start = ctx.start.get();
            let mut count = |due, count| ctx.count_unfinished(start + due, count);
            return schedule.take_until(ctx.end().saturating_sub(start), u64::MAX, &mut count);
        }
        if due > now {
            ctx.world.sleep(Duration::from_nanos(due - now).min(Duration::from_millis(10))).await;
            continue;
        }
        if ctx.connecting.get() >= CONNECTIONS_MAX {
            ctx.world.sleep(Duration::from_millis(1)).await;
            continue;
        }
        schedule.advance();
        nth += 1;
        let (client, place) = (Rc::clone(ctx), nth);
        ctx.connecting.set(ctx.connecting.get() + 1);
        ctx.pending.set(ctx.pending.get() + 1);
        ctx.measures.borrow_mut().lag.saturating_record(now - due);
        ctx.world.spawn(async move { run_connection(&client, due, place).await });
    }
}

/// Opens one connection, sends its requests, holds it and closes it.
async fn run_connection(ctx: &Rc<ThreadContext>, due: u64, nth: u64) {
    let began = ctx.now();
    let brokers = &ctx.load.bootstrap;
    let broker = &brokers[usize::try_from(nth).unwrap_or(0) % brokers.len()];
    let asked = async {
        let mut connection =
            BrokerConnection::open(&ctx.world.shared(), broker, &ctx.connect_options).await?;
        if ctx.load.ask != "versions" {
            request_metadata(&mut connection, &ctx.topics).await?;
        }
        if ctx.load.ask == "produce" {
            produce_one(ctx, &mut connection, nth).await?;
        }
        Ok::<_, ClientError>(connection)
    };
    let answer = ctx.attempt((due, nth), asked).await.inspect_err(|error| ctx.count_error(error));
    if answer.is_ok() {
        let (now, mut measures) = (ctx.now(), ctx.measures.borrow_mut());
        measures.counts.churned += 1;
        measures.service.saturating_record(now - began);
        measures.ack.saturating_record(now - due);
    }
    ctx.pending.set(ctx.pending.get() - 1);
    if let Ok(mut connection) = answer {
        if !ctx.load.hold.is_zero() {
            ctx.world.sleep(ctx.load.hold).await;
        }
        connection.close();
    }
    ctx.connecting.set(ctx.connecting.get() - 1);
}

/// Sends one record to a partition that this connection's broker leads, or to any partition if the broker leads no
/// partition.
async fn produce_one(
    ctx: &ThreadContext,
    connection: &mut BrokerConnection,
    nth: u64,
) -> Result<(), ClientError> {
    let count = ctx.partitions.len();
    let turn = usize::try_from(nth).unwrap_or(0);
    let leads =
        |part: &usize| ctx.leaders.address(ctx.leaders.of(*part)).as_deref() == Some(connection.broker());
    let Some(part) =
        (0..count).map(|step| (turn + step) % count).find(leads).or((count > 0).then_some(turn % count))
    else {
        return Ok(());
    };
    let (topic, partition) = ctx.partitions[part];
    let now = ctx.now();
    let mut open = ctx.open_batch(now);
    let stamp =
        RecordStamp { run: ctx.plan.run, producer: u32::MAX, sequence: nth, due_ns: ctx.epoch_ns(now) };
    ctx.batch_pool.push(&mut open, &super::batch_pool::NewRecord { stamp, key: ctx.draw_key(), due: None });
    let timestamp = ctx.timestamp(now);
    let batch = ctx.batch_pool.seal(
        open,
        part,
        nth,
        &BatchHeaderFields { timestamp, producer: (-1, -1, -1), transactional: false },
    );
    let version = connection.versions().pick(api::PRODUCE, connection.broker())?;
    let timeout = i32::try_from(nanos(ctx.load.request_timeout) / 1_000_000).unwrap_or(i32::MAX);
    let mut encoder = ProduceEncoder::new(version, &ctx.load.client_id, -1, timeout, &ctx.topics);
    let mut pieces = Vec::new();
    encoder.write(1, [(topic, partition, batch.pieces())].into_iter(), &mut pieces);
    let frame = connection.exchange_frame(api::PRODUCE, &mut pieces).await?;
    let mut code = -1;
    let walked = decode_produce_response(frame.get(4..).unwrap_or_default(), version, |_, answer| {
        code = answer.error_code
    });
    ctx.batch_pool.recycle(batch);
    match (walked, code) {
        (Ok(_), 0) => Ok(()),
        (Ok(_), code) => Err(connection.refused(api::PRODUCE, "a record", code, None)),
        (Err(_), _) => {
            Err(ClientError::Malformed { broker: connection.broker().to_owned(), api: api::PRODUCE.name })
        }
    }
}
