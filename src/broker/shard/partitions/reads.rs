//! Reads for fetches. Batches in memory are returned at once; other batches are read from the disk in a task.

use super::disk_reads::UNRESERVED_BATCH_BYTES_MAX;
use super::reader::{Found, Plan, ReadError, Reader, Wanted};
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, Semaphore, TopicPartition, join_all};
use ringlog_io::{TimeSlice, take_turn};
use ringlog_log::damage::placeholder;
use ringlog_replica::call::{Deferral, ReadOp, ReadReply};
use ringlog_replica::{Awaited, ReplicaEvent, WaitingFetch};
use ringlog_shard_context::message::{FetchEvent, ReadBudget, Wake};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_context::rounds::detach_short;
use ringlog_shard_replicas::effects::{PendingEffects, fetch_event};
use ringlog_shard_replicas::{Needs, Partition, Replicas, Table};
use ringlog_storage::LogState;
use std::ops::Range;
use std::rc::Rc;

/// A consumer's fetch reads at most this many partitions from the disk, and gets the others with its next fetches. The
/// plans of the reads take memory that no pool counts.
const COLD_READS_MAX: usize = 256;

/// A consumer's fetch of more partitions is planned in time slices. Gathering the small batches of one partition from the
/// journal can take 10 µs.
const READS_IN_ONE_STEP_MAX: usize = 1024;

/// The number of reads after which the end of a time slice is checked.
const READS_BETWEEN_CHECKS: usize = 64;

/// A planned read: the reply without its records, and where to read the records.
struct Read {
    index: u32,
    key: TopicPartition,
    reply: ReadReply,
    plan: Option<Plan>,
    /// The bytes that the fetch has reserved for this read.
    max_bytes: usize,
    /// A larger first batch isn't read from the disk.
    first_batch_bytes_max: usize,
    is_consumer: bool,
}

impl Read {
    fn is_cold(&self) -> bool {
        self.plan.as_ref().is_some_and(Plan::needs_disk)
    }
}

/// A read that has succeeded. The fetch is woken when there are records beyond it, or when the read would fail.
struct Watch {
    key: TopicPartition,
    op: ReadOp,
    /// The offset at which the read ended.
    beyond: Offset,
}

/// The reads on this shard for one attempt (round) of a fetch.
pub(super) struct ReadRound {
    pub(super) fetch: WaitingFetch,
    pub(super) round: u32,
    pub(super) budget: ReadBudget,
}

/// The reads of a round that are planned so far, and what they have left of its budget.
struct RoundPlan<'a> {
    planner: LogPlanner<'a>,
    reads: Vec<Read>,
    watches: Vec<Watch>,
    /// No read has records yet, so the next batch may exceed the limits.
    is_first: bool,
    room: usize,
    /// The number of reads from the disk.
    cold: usize,
}

impl<'a> RoundPlan<'a> {
    fn new(reader: &'a Reader, budget: &ReadBudget, all: &'a [(u32, TopicPartition, ReadOp)]) -> Self {
        RoundPlan {
            planner: LogPlanner { reader, unannounced: all },
            reads: Vec::with_capacity(all.len()),
            watches: Vec::new(),
            is_first: !budget.without_records,
            room: if budget.without_records { 0 } else { budget.max_bytes },
            cold: 0,
        }
    }
}

pub(super) struct Reads {
    node: Rc<NodeContext>,
    replicas: Rc<Replicas>,
    reader: Rc<Reader>,
    /// The rounds that are planned in time slices. They take turns, so that together they take one slice at a time.
    large_rounds: Rc<Semaphore>,
}

impl Reads {
    pub(super) fn new(replicas: &Rc<Replicas>, reader: Rc<Reader>) -> Rc<Self> {
        Rc::new(Reads {
            node: replicas.node().clone(),
            replicas: replicas.clone(),
            reader,
            large_rounds: Rc::default(),
        })
    }

    /// Performs the reads of a fetch, in order. They share one budget.
    pub(super) fn read(
        self: &Rc<Self>,
        round: ReadRound,
        reads: Vec<(u32, TopicPartition, ReadOp)>,
        out: &mut Outbox,
    ) {
        if reads.len() > READS_IN_ONE_STEP_MAX && round.fetch.awaited == Awaited::Committed {
            return self.node.world().spawn(self.clone().read_in_slices(round, reads));
        }
        let mut plan = RoundPlan::new(&self.reader, &round.budget, &reads);
        // The fetch of a follower reports its progress, which may complete requests of producers.
        self.replicas
            .change(out, |table, pending| self.plan_reads(&round, &reads, &mut plan, table, pending));
        self.perform_round(round, plan, out);
    }

    async fn read_in_slices(self: Rc<Self>, round: ReadRound, reads: Vec<(u32, TopicPartition, ReadOp)>) {
        let world = self.node.world();
        let _turn = take_turn(&self.large_rounds, world).await;
        let slice = TimeSlice::begin(world);
        let mut plan = RoundPlan::new(&self.reader, &round.budget, &reads);
        for some in reads.chunks(READS_BETWEEN_CHECKS) {
            self.node.with_outbox(|out| {
                self.replicas
                    .change(out, |table, pending| self.plan_reads(&round, some, &mut plan, table, pending));
            });
            slice.yield_if_over(world).await;
        }
        self.node.with_outbox(|out| self.perform_round(round, plan, out));
    }

    /// Sends the replies at once if all records are cached, and otherwise after the reads from the disk.
    fn perform_round(self: &Rc<Self>, round: ReadRound, plan: RoundPlan<'_>, out: &mut Outbox) {
        let RoundPlan { mut reads, watches, .. } = plan;
        if reads.iter().any(Read::is_cold) {
            // A consumer may wait long for the disk. As slices, short records would keep whole blocks of the log in memory.
            for read in reads.iter_mut().filter(|read| read.is_consumer) {
                self.take_from_memory(read);
                detach_short(&mut read.reply.records);
            }
            let this = self.clone();
            self.node.world().spawn(async move {
                match round.fetch.awaited {
                    Awaited::Committed => this.perform_reads_in_turn(&mut reads).await,
                    // Followers don't wait for consumers. Their windows limit their memory.
                    Awaited::Appended => this.perform_reads(&mut reads).await,
                }
                this.node.with_outbox(|out| this.end_reads(&round, reads, &watches, out));
            });
        } else {
            reads.iter_mut().for_each(|read| self.take_from_memory(read));
            self.end_reads(&round, reads, &watches, out);
        }
    }

    /// Adds reads to the plan: the replies, where to read the records, and where the reads end.
    fn plan_reads(
        &self,
        round: &ReadRound,
        reads: &[(u32, TopicPartition, ReadOp)],
        RoundPlan { planner, reads: planned, watches, is_first, room, cold }: &mut RoundPlan<'_>,
        table: &mut Table,
        pending: &mut PendingEffects,
    ) {
        let now_ms = self.node.world().wall_ms();
        for &(index, key, mut op) in reads {
            op.first_whole = *is_first;
            op.max_bytes = op.max_bytes.min(*room);
            let mut is_repeated = false;
            let Planned { mut reply, plan, bytes, end } = loop {
                let partition = match table.find(&self.node, key, Needs::Replica) {
                    Ok(partition) => partition,
                    Err(error) => break Planned::failed(error),
                };
                if !is_repeated && let Some(event) = partition.replica().comparison_event(&op, now_ms) {
                    partition.step_for_follower(event, pending);
                }
                if let Some(read) = plan_read(planner, partition, &op, now_ms, pending) {
                    break read;
                }
                planner.announce(table);
                is_repeated = true;
            };
            *is_first &= bytes == 0;
            *room = room.saturating_sub(bytes);
            *cold += usize::from(op.follower.is_none() && plan.as_ref().is_some_and(Plan::needs_disk));
            if *cold == COLD_READS_MAX && *room > 0 {
                (*room, reply.is_size_limited) = (0, true);
            }
            if reply.error.is_ok() {
                watches.push(Watch { key, op, beyond: end.max(op.offset) });
            }
            let first_batch_bytes_max = match (op.follower, round.budget.large_batch) {
                (Some(_), _) => usize::MAX,
                (None, Some((partition, bytes))) if partition == key => bytes,
                (None, _) => UNRESERVED_BATCH_BYTES_MAX,
            };
            let (max_bytes, is_consumer) = (op.max_bytes, op.follower.is_none());
            planned.push(Read { index, key, reply, plan, max_bytes, first_batch_bytes_max, is_consumer });
        }
    }

    /// Performs a consumer's reads when those of other consumers leave enough memory. A fetch of many partitions takes
    /// a turn for every few of them, so that other consumers don't wait for all its reads.
    async fn perform_reads_in_turn(&self, reads: &mut [Read]) {
        let at_once = self.node.conf().fetch_disk_reads;
        for some in reads.chunks_mut(at_once) {
            let cold: Vec<_> = some.iter().filter(|read| read.is_cold()).map(|read| read.key).collect();
            if self.reader.in_turn(&cold, self.perform_reads(some)).await.is_err() {
                for read in some.iter_mut().filter(|read| read.is_cold()) {
                    read.reply.deferral = Some(Deferral::Disk);
                }
            }
            let reserved: usize = some.iter().map(|read| read.max_bytes).sum();
            // An oversized first batch is outside all memory limits until the response is built, so the fetch ends here.
            if !cold.is_empty() && some.iter().map(|read| read.reply.bytes()).sum::<usize>() > reserved {
                break;
            }
        }
    }

    /// Reads the batches that aren't cached from disk, several partitions at a time.
    async fn perform_reads(&self, reads: &mut [Read]) {
        let at_once = self.node.conf().fetch_disk_reads;
        for some in reads.chunks_mut(at_once) {
            join_all(some.iter_mut().map(|read| self.perform_read(read))).await;
        }
    }

    async fn perform_read(&self, read: &mut Read) {
        self.take_from_memory(read);
        let Some(plan) = read.plan.take() else { return };
        match self.reader.run(read.key, plan, read.first_batch_bytes_max).await {
            Ok(found) => self.take_found(read, found),
            Err(error) => read.reply = ReadReply::failed(error.code()),
        }
        detach_short(&mut read.reply.records);
    }

    fn take_from_memory(&self, read: &mut Read) {
        if let Some(found) = read.plan.take_if(|plan| !plan.needs_disk()).and_then(Plan::into_found) {
            self.take_found(read, found);
        }
    }

    fn take_found(&self, read: &mut Read, found: Found) {
        match found {
            Found::Batches(records) => read.reply.records = records,
            Found::TooLarge(bytes) => read.reply.unread_batch_bytes = bytes,
            // A batch without records takes a consumer past the gap. A follower would append that batch to its log.
            Found::Absent(gap) if read.is_consumer => {
                let epoch =
                    self.replicas.with(read.key, |it| it.replica().log().epochs().epoch_at(gap.end - 1));
                read.reply.records =
                    vec![placeholder(gap, epoch.flatten().unwrap_or(LeaderEpoch(-1))).into()];
            }
            Found::Absent(_) => {}
        }
    }

    /// Sends the replies of a read attempt. Registers the fetch to be woken by new records in the same step, so that no
    /// append in between is missed.
    fn end_reads(&self, round: &ReadRound, reads: Vec<Read>, watches: &[Watch], out: &mut Outbox) {
        let ReadRound { fetch, round, budget } = *round;
        let replies: Vec<_> = reads.into_iter().map(|read| (read.index, read.reply)).collect();
        let wakes = match budget.wake {
            Wake::Never => false,
            Wake::IfBelow(min_bytes) => {
                let bytes: usize = replies.iter().map(|(_, reply)| reply.bytes()).sum();
                bytes < min_bytes && replies.iter().all(|(_, reply)| reply.error.is_ok())
            }
            Wake::Always => true,
        };
        out.send(fetch.shard, fetch_event(fetch, FetchEvent::Read { round, replies }));
        if wakes {
            let (is_consumer, mut would_fail) = (fetch.awaited == Awaited::Committed, false);
            self.replicas.change(out, |table, pending| {
                for Watch { key, op, beyond } in watches {
                    let partition = table.get_mut(*key);
                    // The partition may have been deleted or moved since this read was planned.
                    would_fail |= is_consumer
                        && partition.as_ref().is_none_or(|it| {
                            it.state() == LogState::Offline || it.replica().read_bounds(op).is_err()
                        });
                    let Some(partition) = partition else { continue };
                    partition.step(ReplicaEvent::FetchAnswered { fetch }, pending);
                    partition.step(ReplicaEvent::FetchWaiting { fetch, beyond: *beyond }, pending);
                }
            });
            if would_fail {
                out.send(fetch.shard, fetch_event(fetch, FetchEvent::MoreRecords));
            }
        }
    }

    /// Stops waking a fetch that has its response. Each partition comes with the bytes that a consumer gets from it.
    pub(super) fn unwatch(
        &self,
        fetch: WaitingFetch,
        partitions: &[(TopicPartition, usize)],
        out: &mut Outbox,
    ) {
        self.replicas.change(out, |table, pending| {
            for &(key, bytes) in partitions {
                let Some(partition) = table.get_mut(key) else { continue };
                partition.step(ReplicaEvent::FetchAnswered { fetch }, pending);
                partition.count_fetched(bytes);
            }
        });
    }
}

/// The plan of one read.
struct Planned {
    /// The reply, still without its records.
    reply: ReadReply,
    /// `None` if there are no records to return.
    plan: Option<Plan>,
    /// The approximate size of the records.
    bytes: usize,
    /// The offset at which the readable part of the log ended.
    end: Offset,
}

impl Planned {
    fn failed(error: ErrorCode) -> Self {
        Planned::nothing(ReadReply::failed(error), -1)
    }

    fn nothing(reply: ReadReply, end: Offset) -> Self {
        Planned { reply, plan: None, bytes: 0, end }
    }
}

/// Plans the reads of one fetch in their logs.
struct LogPlanner<'a> {
    reader: &'a Reader,
    /// All reads of the fetch, until one of them has needed the disk.
    unannounced: &'a [(u32, TopicPartition, ReadOp)],
}

impl LogPlanner<'_> {
    fn plan(&self, partition: &Partition, offsets: Range<Offset>, op: &ReadOp) -> Result<Plan, ReadError> {
        let ReadOp { max_bytes, first_whole, read_committed, .. } = *op;
        self.reader.plan(partition, &Wanted { offsets, max_bytes, first_whole, read_committed })
    }

    /// The logs of a fetch share their reads of the journal. So the first read from the disk
    /// announces all others, also those for which this fetch will have no room.
    fn must_announce(&self, plan: &Plan) -> bool {
        (plan.needs_disk() || plan.is_shortened) && self.unannounced.len() > 1
    }

    /// Leaves out the partitions that have nothing to return, because sweeps would wait for their cursors.
    fn announce(&mut self, table: &mut Table) {
        let all = std::mem::take(&mut self.unannounced).iter();
        let unthrottled = all.filter(|(.., op)| op.follower.is_none() || op.max_bytes > 0);
        let mut readable = unthrottled.filter_map(|(_, key, op)| {
            let partition = table.get_mut(*key).filter(|it| it.state() != LogState::Offline)?;
            let bounds = partition.replica().read_bounds(op).ok()?;
            (bounds.from < bounds.upto).then_some((*key, bounds.from, op.max_bytes))
        });
        self.reader.expect_reads(&mut readable);
    }
}

/// Plans one read. The position that a follower reports counts only if its log hasn't diverged from the leader's log.
/// Returns `None`, and leaves the partition unchanged, if the reads of the fetch have to be announced first.
fn plan_read(
    planner: &LogPlanner<'_>,
    partition: &mut Partition,
    op: &ReadOp,
    now_ms: i64,
    pending: &mut PendingEffects,
) -> Option<Planned> {
    let bounds = match partition.replica().read_bounds(op) {
        Ok(bounds) => bounds,
        Err(reply) => return Some(Planned::nothing(reply, -1)),
    };
    // A limit of 0 bytes means that the follower is throttled. It then doesn't get a first batch either.
    let whole = op.first_whole && op.follower.is_none();
    let has_records = bounds.from < bounds.upto;
    let plan = (has_records && (op.max_bytes > 0 || whole))
        .then(|| planner.plan(partition, bounds.from..bounds.upto, op));
    let (plan, deferral) = match plan.transpose() {
        Ok(Some(plan)) if planner.must_announce(&plan) => return None,
        Ok(plan) => (plan, None),
        Err(ReadError::Downloading) => (None, Some(Deferral::Download)),
        Err(error) => return Some(Planned::failed(error.code())),
    };
    if let Some(mut read) = op.follower {
        // Where a read from the disk ends is known only afterwards.
        read.sent = plan.as_ref().filter(|plan| !plan.needs_disk()).map_or(bounds.from, |plan| plan.next);
        partition.step_for_follower(ReplicaEvent::ReplicaFetch { read, offset: op.offset, now_ms }, pending);
    }
    let mut reply = ReadReply { deferral, ..partition.replica().log().read_reply(op.read_committed) };
    // Consumers wait for the high watermark, even if they can only read up to the last stable offset.
    let end = if op.follower.is_some() { bounds.upto } else { reply.high_watermark };
    let Some(plan) = plan else {
        reply.is_size_limited = op.follower.is_some() && has_records;
        return Some(Planned::nothing(reply, end));
    };
    let bytes = plan.bytes;
    reply.takes_turns = plan.is_shortened;
    reply.is_size_limited =
        plan.next < bounds.upto || reply.takes_turns || op.follower.is_some() && plan.needs_disk();
    if op.read_committed {
        reply.aborted = Some(plan.aborted.iter().map(|it| (it.producer.0, it.first_offset)).collect());
    }
    Some(Planned { reply, plan: Some(plan), bytes, end })
}
