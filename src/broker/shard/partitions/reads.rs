//! Reads for fetches. Cached batches are returned at once; other batches are read from the disk in a task.

use super::disk_reads::{DiskReads, UNRESERVED_BATCH_BYTES_MAX, unreserved_bytes};
use super::effects::{PendingEffects, fetch_event};
use super::partition::Partition;
use super::replicas::{Needs, Replicas, Table};
use super::tier::{Missing, RemoteRead, RemoteReads};
use crate::BrokerRuntime;
use crate::message::{FetchEvent, ReadBudget, Wake};
use crate::node::NodeContext;
use crate::outbox::Outbox;
use crate::rounds::detach_short;
use ringlog_base::memory::PoolKind;
use ringlog_base::notify::Line;
use ringlog_base::{ErrorCode, Offset, TopicPartition, join_all};
use ringlog_io::{TimeSlice, World, take_turn};
use ringlog_replica::call::{ReadOp, ReadReply};
use ringlog_replica::{Awaited, ReplicaEvent, WaitingFetch};
use ringlog_storage::{LogState, LogStore, ReadOutcome, ReadPlan, StorageError};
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
    plan: Option<ReadPlan>,
    /// The bytes that the fetch has reserved for this read.
    max_bytes: usize,
    /// A larger first batch isn't read from the disk.
    first_batch_bytes_max: usize,
}

impl Read {
    fn is_cold(&self) -> bool {
        self.plan.as_ref().is_some_and(ReadPlan::is_cold)
    }

    /// Takes a copy of short cached records. As slices they would keep whole blocks of the log in memory while the
    /// fetch waits for the disk.
    fn detach_cached(&mut self) {
        if let Some(plan) = self.plan.take_if(|plan| !plan.is_cold()) {
            self.reply.records = plan.into_cached();
            detach_short(&mut self.reply.records);
        }
    }

    /// The reply with the records if they are cached, and its position in the fetch.
    fn into_cached(mut self) -> (u32, ReadReply) {
        if let Some(plan) = self.plan {
            self.reply.records = plan.into_cached();
        }
        (self.index, self.reply)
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
struct RoundPlan<'a, W: World> {
    planner: LogPlanner<'a, W>,
    reads: Vec<Read>,
    watches: Vec<Watch>,
    /// No read has records yet, so the next batch may exceed the limits.
    is_first: bool,
    room: usize,
    /// The number of reads from the disk.
    cold: usize,
}

impl<'a, W: World> RoundPlan<'a, W> {
    fn new(store: &'a LogStore<W>, budget: &ReadBudget, all: &'a [(u32, TopicPartition, ReadOp)]) -> Self {
        RoundPlan {
            planner: LogPlanner { store, unannounced: all },
            reads: Vec::with_capacity(all.len()),
            watches: Vec::new(),
            is_first: !budget.without_records,
            room: if budget.without_records { 0 } else { budget.max_bytes },
            cold: 0,
        }
    }
}

pub(super) struct Reads<B: BrokerRuntime> {
    node: Rc<NodeContext<B>>,
    replicas: Rc<Replicas<B>>,
    disk_reads: DiskReads,
    remote: Rc<RemoteReads<B>>,
    /// The rounds that are planned in time slices. They take turns, so that together they take one slice at a time.
    large_rounds: Rc<Line>,
}

impl<B: BrokerRuntime> Reads<B> {
    pub(super) fn new(replicas: &Rc<Replicas<B>>, remote: Rc<RemoteReads<B>>) -> Rc<Self> {
        let disk_reads = DiskReads::new(replicas.node().pool(PoolKind::Work).clone());
        Rc::new(Reads {
            node: replicas.node().clone(),
            replicas: replicas.clone(),
            disk_reads,
            remote,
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
        let mut plan = RoundPlan::new(self.replicas.store(), &round.budget, &reads);
        // The fetch of a follower reports its progress, which may complete requests of producers.
        self.replicas
            .change(out, |table, pending| self.plan_reads(&round, &reads, &mut plan, table, pending));
        self.perform_round(round, plan, out);
    }

    async fn read_in_slices(self: Rc<Self>, round: ReadRound, reads: Vec<(u32, TopicPartition, ReadOp)>) {
        let world = self.node.world();
        let _turn = take_turn(&self.large_rounds, world).await;
        let slice = TimeSlice::begin(world);
        let mut plan = RoundPlan::new(self.replicas.store(), &round.budget, &reads);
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
    fn perform_round(self: &Rc<Self>, round: ReadRound, plan: RoundPlan<'_, B::World>, out: &mut Outbox) {
        let RoundPlan { mut reads, watches, .. } = plan;
        if reads.iter().any(Read::is_cold) {
            // Only a consumer may wait long, in the queue for the disk.
            if round.fetch.awaited == Awaited::Committed {
                reads.iter_mut().for_each(Read::detach_cached);
            }
            let this = self.clone();
            self.node.world().spawn(async move {
                let replies = match round.fetch.awaited {
                    Awaited::Committed => this.perform_reads_in_turn(reads).await,
                    // Followers don't wait for consumers. Their windows limit their memory.
                    Awaited::Appended => this.perform_reads(reads).await,
                };
                this.node.with_outbox(|out| this.end_reads(&round, replies, &watches, out));
            });
        } else {
            let replies = reads.into_iter().map(Read::into_cached).collect();
            self.end_reads(&round, replies, &watches, out);
        }
    }

    /// Adds reads to the plan: the replies, where to read the records, and where the reads end.
    fn plan_reads(
        &self,
        round: &ReadRound,
        reads: &[(u32, TopicPartition, ReadOp)],
        RoundPlan { planner, reads: planned, watches, is_first, room, cold }: &mut RoundPlan<'_, B::World>,
        table: &mut Table,
        pending: &mut PendingEffects,
    ) {
        let now_ms = self.node.world().wall_ms();
        for &(index, key, mut op) in reads {
            op.first_whole = *is_first;
            op.max_bytes = op.max_bytes.min(*room);
            let Planned { mut reply, plan, bytes, end } = match table.find(&self.node, key, Needs::Replica) {
                Ok(partition) => plan_read(planner, &self.remote, partition, &op, now_ms, pending),
                Err(error) => Planned::failed(error),
            };
            *is_first &= bytes == 0;
            *room = room.saturating_sub(bytes);
            *cold += usize::from(op.follower.is_none() && plan.as_ref().is_some_and(ReadPlan::is_cold));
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
            planned.push(Read { index, key, reply, plan, max_bytes: op.max_bytes, first_batch_bytes_max });
        }
    }

    /// Performs a consumer's reads when those of other consumers leave enough memory. A fetch of many partitions takes
    /// a turn for every few of them, so that other consumers don't wait for all its reads.
    async fn perform_reads_in_turn(&self, reads: Vec<Read>) -> Vec<(u32, ReadReply)> {
        let (mut replies, mut reads) = (Vec::with_capacity(reads.len()), reads.into_iter());
        while reads.len() > 0 {
            let some: Vec<_> = reads.by_ref().take(self.node.conf().fetch_disk_reads).collect();
            let cold = || some.iter().filter(|read| read.is_cold());
            let batch_bytes = cold().next().and_then(|first| {
                self.replicas.with(first.key, |it| it.replica().log().rules().max_message_bytes)
            });
            let bytes = unreserved_bytes(cold().count(), batch_bytes.unwrap_or_default());
            if bytes == 0 || !self.disk_reads.begin(bytes).await {
                replies.extend(some.into_iter().map(Read::into_cached));
                continue;
            }
            let reserved: usize = some.iter().map(|read| read.max_bytes).sum();
            let done = self.perform_reads(some).await;
            self.disk_reads.end(bytes);
            let read: usize = done.iter().flat_map(|(_, reply)| &reply.records).map(|it| it.len()).sum();
            replies.extend(done);
            // An oversized first batch is outside all memory limits until the response is built, so the fetch ends here.
            if read > reserved {
                break;
            }
        }
        replies.extend(reads.map(Read::into_cached));
        replies
    }

    /// Reads the batches that aren't cached from disk, several partitions at a time.
    async fn perform_reads(&self, reads: Vec<Read>) -> Vec<(u32, ReadReply)> {
        let mut replies = Vec::with_capacity(reads.len());
        let mut reads = reads.into_iter();
        while reads.len() > 0 {
            let some = reads.by_ref().take(self.node.conf().fetch_disk_reads);
            replies.extend(join_all(some.map(|read| self.perform_read(read))).await);
        }
        replies
    }

    async fn perform_read(&self, read: Read) -> (u32, ReadReply) {
        let Read { index, key, mut reply, plan, first_batch_bytes_max, .. } = read;
        if let Some(plan) = plan {
            let is_cold = plan.is_cold();
            match plan.run_within(first_batch_bytes_max).await {
                Ok(ReadOutcome::Read(records)) => reply.records = records,
                Ok(ReadOutcome::FirstTooLarge(bytes)) => reply.unread_batch_bytes = bytes,
                Err(error) => reply = self.failed_read(key, &error),
            }
            if is_cold {
                detach_short(&mut reply.records);
            }
        }
        (index, reply)
    }

    /// Performs one read of a share partition, in turn with the consumers' reads. `batch_bytes` is the topic's size
    /// limit for a batch.
    pub(super) async fn perform_for_share(
        &self,
        key: TopicPartition,
        plan: ReadPlan,
        batch_bytes: usize,
        first_batch_bytes_max: usize,
    ) -> Result<ReadOutcome, ErrorCode> {
        let reserved = plan.is_cold().then(|| unreserved_bytes(1, batch_bytes));
        if let Some(bytes) = reserved
            && !self.disk_reads.begin(bytes).await
        {
            return Err(ErrorCode::KafkaStorageError);
        }
        let outcome = plan.run_within(first_batch_bytes_max).await;
        reserved.into_iter().for_each(|bytes| self.disk_reads.end(bytes));
        outcome.map_err(|error| self.failed_read(key, &error).error)
    }

    fn failed_read(&self, key: TopicPartition, error: &StorageError) -> ReadReply {
        if error.is_damage() {
            self.replicas.store().note_damage(key, error);
        } else if let Some(suppressed) = self.node.may_log("read") {
            let name = self.node.name_of(key);
            tracing::error!(partition = %name, %error, suppressed, "a read failed");
        }
        // After a storage error clients retry, and a repair takes a few seconds.
        ReadReply::failed(ErrorCode::KafkaStorageError)
    }

    /// Sends the replies of a read attempt. Registers the fetch to be woken by new records in the same step, so that no
    /// append in between is missed.
    fn end_reads(
        &self,
        round: &ReadRound,
        replies: Vec<(u32, ReadReply)>,
        watches: &[Watch],
        out: &mut Outbox,
    ) {
        let ReadRound { fetch, round, budget } = *round;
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
    plan: Option<ReadPlan>,
    /// The approximate size of the records.
    bytes: usize,
    /// The offset at which the readable part of the log ended.
    end: Offset,
}

impl Planned {
    fn failed(error: ErrorCode) -> Self {
        Planned::nothing(ReadReply::failed(error), -1)
    }

    fn remote(read: Result<RemoteRead, Missing>, mut reply: ReadReply) -> Self {
        match read {
            // Clients answer OFFSET_OUT_OF_RANGE by skipping records, but retry after this error.
            Err(Missing::Failed(_)) => return Planned::failed(ErrorCode::KafkaStorageError),
            Ok(RemoteRead::Batches { bytes, aborted, .. }) if !bytes.is_empty() => {
                reply.aborted = reply
                    .aborted
                    .map(|_| aborted.iter().map(|it| (it.producer.0, it.first_offset)).collect());
                (reply.records, reply.is_size_limited) = (vec![bytes], true);
            }
            Ok(_) => {}
            Err(Missing::Pending) => reply.is_downloading = true,
        }
        Planned { bytes: reply.bytes(), end: reply.high_watermark, reply, plan: None }
    }

    fn nothing(reply: ReadReply, end: Offset) -> Self {
        Planned { reply, plan: None, bytes: 0, end }
    }
}

/// Plans the reads of one fetch in their logs.
struct LogPlanner<'a, W: World> {
    store: &'a LogStore<W>,
    /// All reads of the fetch, until one of them has needed the disk.
    unannounced: &'a [(u32, TopicPartition, ReadOp)],
}

impl<W: World> LogPlanner<'_, W> {
    /// The length of a read from the journal depends on how many logs are being read. So the first read from the disk
    /// announces all others, also those for which this fetch will have no room.
    fn plan(&mut self, key: TopicPartition, offsets: Range<Offset>, op: &ReadOp) -> ReadPlan {
        let log = self.store.reader(key).expect("every replica has an open log");
        let plan = || log.plan_read(offsets.start, offsets.end, op.max_bytes, op.first_whole);
        let first = plan();
        if !first.is_cold() || self.unannounced.len() < 2 {
            return first;
        }
        for (_, key, op) in std::mem::take(&mut self.unannounced) {
            let wants_records = op.follower.is_none() || op.max_bytes > 0;
            self.store
                .reader(*key)
                .filter(|_| wants_records)
                .inspect(|log| log.expect_read(op.first_offset()));
        }
        plan()
    }
}

/// Plans one read. The position that a follower reports counts only if its log hasn't diverged from the leader's log.
fn plan_read(
    planner: &mut LogPlanner<'_, impl World>,
    remote: &RemoteReads<impl BrokerRuntime>,
    partition: &mut Partition,
    op: &ReadOp,
    now_ms: i64,
    pending: &mut PendingEffects,
) -> Planned {
    let key = partition.key();
    if let Some(event) = partition.replica().comparison_event(op, now_ms) {
        partition.step_for_follower(event, pending);
    }
    let mut bounds = match partition.replica().read_bounds(op) {
        Ok(bounds) => bounds,
        Err(reply) => return Planned::nothing(reply, -1),
    };
    // A limit of 0 bytes means that the follower is throttled. It then doesn't get a first batch either.
    let whole = op.first_whole && op.follower.is_none();
    let local_start = partition.replica().log().log_start();
    if bounds.from < local_start && (op.max_bytes > 0 || whole) {
        match remote.read(key, bounds.from..local_start, op.max_bytes, whole) {
            Ok(RemoteRead::Skipped(next)) => bounds.from = next,
            read => return Planned::remote(read, partition.replica().log().read_reply(op.read_committed)),
        }
    }
    let has_records = bounds.from < bounds.upto;
    let plan =
        (has_records && (op.max_bytes > 0 || whole)).then(|| planner.plan(key, bounds.from..bounds.upto, op));
    if let Some(mut read) = op.follower {
        // Where a read from the disk ends is known only afterwards.
        read.sent = plan.as_ref().filter(|plan| !plan.is_cold()).map_or(bounds.from, ReadPlan::next_offset);
        partition.step_for_follower(ReplicaEvent::ReplicaFetch { read, offset: op.offset, now_ms }, pending);
    }
    let mut reply = partition.replica().log().read_reply(op.read_committed);
    // Consumers wait for the high watermark, even if they can only read up to the last stable offset.
    let end = if op.follower.is_some() { bounds.upto } else { reply.high_watermark };
    let Some(plan) = plan else {
        reply.is_size_limited = op.follower.is_some() && has_records;
        return Planned::nothing(reply, end);
    };
    let bytes = plan.bytes();
    reply.takes_turns = plan.is_shortened();
    reply.is_size_limited =
        plan.next_offset() < bounds.upto || reply.takes_turns || op.follower.is_some() && plan.is_cold();
    if op.read_committed {
        reply.aborted = Some(partition.replica().log().aborted(bounds.from, plan.next_offset()));
    }
    Planned { reply, plan: Some(plan), bytes, end }
}
