//! Reads for fetches. Batches in memory are returned at once; other batches are read from the disk in a task.

use super::disk_reads::UNRESERVED_BATCH_BYTES_MAX;
use super::reader::{Found, Plan, ReadError, Reader, Wanted};
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, Semaphore, TopicPartition, join_all};
use ringlog_io::{TimeSlice, take_turn};
use ringlog_log::damage::placeholder;
use ringlog_replica::call::{Deferral, ReadOp, ReadReply};
use ringlog_replica::{Awaited, ReplicaEvent, WaitingFetch};
use ringlog_shard_context::message::{FetchEvent, ReadBudget};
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

/// A read that needs the disk.
struct ColdRead {
    /// The place of its reply in `RoundPlan::replies`.
    place: usize,
    key: TopicPartition,
    plan: Plan,
    /// The bytes that the fetch has reserved for this read.
    max_bytes: usize,
}

/// The reads of a round, each with its place in the fetch.
type ReadOps = [(u32, TopicPartition, ReadOp)];

/// The reads on this shard for one attempt (round) of a fetch.
pub(super) struct ReadRound {
    pub(super) fetch: WaitingFetch,
    pub(super) round: u32,
    pub(super) budget: ReadBudget,
}

impl ReadRound {
    fn is_consumer(&self) -> bool {
        self.fetch.awaited == Awaited::Committed
    }

    /// A larger first batch isn't read from the disk.
    fn first_batch_bytes_max(&self, key: TopicPartition) -> usize {
        match self.budget.large_batch {
            _ if !self.is_consumer() => usize::MAX,
            Some((partition, bytes)) if partition == key => bytes,
            _ => UNRESERVED_BATCH_BYTES_MAX,
        }
    }
}

/// The reads of a round that are planned so far, and what they have left of its budget.
struct RoundPlan {
    /// The replies, complete except for those of `cold`.
    replies: Vec<(u32, ReadReply)>,
    cold: Vec<ColdRead>,
    /// No read has records yet, so the next batch may exceed the limits.
    is_first: bool,
    room: usize,
}

impl RoundPlan {
    fn new(budget: &ReadBudget, reads: usize) -> Self {
        RoundPlan {
            replies: Vec::with_capacity(reads),
            cold: Vec::new(),
            is_first: !budget.without_records,
            room: if budget.without_records { 0 } else { budget.max_bytes },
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
        if reads.len() > READS_IN_ONE_STEP_MAX && round.is_consumer() {
            return self.node.world().spawn(self.clone().read_in_slices(round, reads));
        }
        let mut plan = RoundPlan::new(&round.budget, reads.len());
        let mut planner = LogPlanner { reader: &self.reader, unannounced: &reads };
        self.plan_reads(&round, &reads, &mut planner, &mut plan, out);
        self.perform_round(round, reads, plan, out);
    }

    async fn read_in_slices(self: Rc<Self>, round: ReadRound, reads: Vec<(u32, TopicPartition, ReadOp)>) {
        let world = self.node.world();
        let _turn = take_turn(&self.large_rounds, world).await;
        let slice = TimeSlice::begin(world);
        let mut plan = RoundPlan::new(&round.budget, reads.len());
        let mut planner = LogPlanner { reader: &self.reader, unannounced: &reads };
        for some in reads.chunks(READS_BETWEEN_CHECKS) {
            self.node.with_outbox(|out| self.plan_reads(&round, some, &mut planner, &mut plan, out));
            slice.yield_if_over(world).await;
        }
        self.node.with_outbox(|out| self.perform_round(round, reads, plan, out));
    }

    /// Sends the replies at once if all records are cached, and otherwise after the reads from the disk.
    fn perform_round(
        self: &Rc<Self>,
        round: ReadRound,
        reads: Vec<(u32, TopicPartition, ReadOp)>,
        plan: RoundPlan,
        out: &mut Outbox,
    ) {
        let RoundPlan { mut replies, cold, .. } = plan;
        if cold.is_empty() {
            return self.end_reads(&round, &reads, replies, out);
        }
        if round.is_consumer() {
            // A consumer may wait long for the disk. As slices, short records would keep whole blocks of the log in memory.
            replies.iter_mut().for_each(|(_, reply)| detach_short(&mut reply.records));
        }
        let this = self.clone();
        self.node.world().spawn(async move {
            this.read_from_disk(&round, cold, &mut replies).await;
            this.node.with_outbox(|out| this.end_reads(&round, &reads, replies, out));
        });
    }

    /// Adds reads to the plan, with the records that are in memory. The read of a follower also reports its progress, which
    /// may complete requests of producers.
    fn plan_reads(
        &self,
        round: &ReadRound,
        reads: &ReadOps,
        planner: &mut LogPlanner<'_>,
        RoundPlan { replies, cold, is_first, room }: &mut RoundPlan,
        out: &mut Outbox,
    ) {
        let now_ms = self.node.world().wall_ms();
        self.replicas.change(out, |table, pending| {
            for &(index, key, mut op) in reads {
                (op.first_whole, op.max_bytes) = (*is_first, op.max_bytes.min(*room));
                let mut is_repeated = false;
                let Planned { mut reply, plan, bytes } = loop {
                    let partition = match table.find(&self.node, key, Needs::Replica) {
                        Ok(partition) => partition,
                        Err(error) => break Planned::failed(error),
                    };
                    if !is_repeated && let Some(event) = partition.replica().comparison_event(&op, now_ms) {
                        partition.step_for_follower(event, pending);
                    }
                    if let Some(read) = plan_read(planner, partition, &op, round.fetch, now_ms, pending) {
                        break read;
                    }
                    planner.announce(table);
                    is_repeated = true;
                };
                *is_first &= bytes == 0;
                *room = room.saturating_sub(bytes);
                if let Some(plan) = plan {
                    cold.push(ColdRead { place: replies.len(), key, plan, max_bytes: op.max_bytes });
                    if cold.len() == COLD_READS_MAX && *room > 0 && round.is_consumer() {
                        (*room, reply.is_size_limited) = (0, true);
                    }
                }
                replies.push((index, reply));
            }
        });
    }

    /// Reads the batches that aren't cached, several partitions at a time. A consumer takes a turn for each of these groups,
    /// when the reads of other consumers leave enough memory. Followers don't wait, because their windows limit their memory.
    async fn read_from_disk(
        &self,
        round: &ReadRound,
        mut cold: Vec<ColdRead>,
        replies: &mut [(u32, ReadReply)],
    ) {
        while !cold.is_empty() {
            let some = self.next_group(round, &mut cold);
            let (places, keys): (Vec<_>, Vec<_>) = some.iter().map(|read| (read.place, read.key)).unzip();
            let reserved: usize = some.iter().map(|read| read.max_bytes).sum();
            let read = |ColdRead { key, plan, .. }| {
                let (reader, first_bytes_max) = (self.reader.clone(), round.first_batch_bytes_max(key));
                async move {
                    let mut found = reader.run(key, plan, first_bytes_max).await;
                    if let Ok(Found::Batches(records)) = &mut found {
                        detach_short(records);
                    }
                    found
                }
            };
            let reads = join_all(Vec::from_iter(some.into_iter().map(read)));
            let in_turn = if round.is_consumer() { keys.clone() } else { Vec::new() };
            let Ok(outcomes) = self.reader.unless_stalled(in_turn, reads).await else {
                places.iter().for_each(|place| replies[*place].1.deferral = Some(Deferral::Disk));
                continue;
            };
            let mut bytes = 0;
            for ((place, key), outcome) in places.into_iter().zip(&keys).zip(outcomes) {
                let reply = &mut replies[place].1;
                match outcome {
                    Ok(found) => take_found(reply, found, self.replicas.all().get(key), round.is_consumer()),
                    Err(error) => *reply = ReadReply::failed(error.code()),
                }
                bytes += reply.bytes();
            }
            // An oversized first batch is outside all memory limits until the response is built, so the fetch ends here.
            if round.is_consumer() && bytes > reserved {
                break;
            }
        }
    }

    /// Takes the reads that run together. Those of a consumer share a turn, and so need the same disk.
    fn next_group(&self, round: &ReadRound, cold: &mut Vec<ColdRead>) -> Vec<ColdRead> {
        let dir = self.reader.dir_of(cold[0].key);
        let joins = |read: &mut ColdRead| !round.is_consumer() || self.reader.dir_of(read.key) == dir;
        cold.extract_if(.., joins).take(self.node.conf().fetch_disk_reads).collect()
    }

    /// Sends the replies of a read attempt. Registers a consumer's fetch to be woken by new records in the same step, so
    /// that no append in between is missed.
    fn end_reads(
        &self,
        round: &ReadRound,
        reads: &ReadOps,
        replies: Vec<(u32, ReadReply)>,
        out: &mut Outbox,
    ) {
        let ReadRound { fetch, round, budget } = *round;
        let waits = budget.wake_below > 0
            && replies.iter().map(|(_, reply)| reply.bytes()).sum::<usize>() < budget.wake_below;
        // Consumers wait for the high watermark, even if they can only read up to the last stable offset.
        let ends = (waits && replies.iter().all(|(_, reply)| reply.error.is_ok()))
            .then(|| Vec::from_iter(replies.iter().map(|(_, reply)| reply.high_watermark)));
        out.send(fetch.shard, fetch_event(fetch, FetchEvent::Read { round, replies }));
        let Some(ends) = ends else { return };
        let mut would_fail = false;
        self.replicas.change(out, |table, pending| {
            for ((_, key, op), end) in reads.iter().zip(ends) {
                let partition = table.get_mut(*key);
                // The partition may have been deleted or moved since this read was planned.
                would_fail |= partition.as_ref().is_none_or(|it| {
                    it.state() == LogState::Offline || it.replica().read_bounds(op).is_err()
                });
                let Some(partition) = partition else { continue };
                partition.step(ReplicaEvent::FetchWaiting { fetch, beyond: end.max(op.offset) }, pending);
            }
        });
        if would_fail {
            out.send(fetch.shard, fetch_event(fetch, FetchEvent::MoreRecords(self.node.shard_id())));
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

fn take_found(reply: &mut ReadReply, found: Found, partition: Option<&Partition>, is_consumer: bool) {
    match found {
        Found::Batches(records) => reply.records = records,
        Found::TooLarge(bytes) => reply.unread_batch_bytes = bytes,
        // A batch without records takes a consumer past the gap. A follower would append that batch to its log.
        Found::Absent(gap) if is_consumer => {
            let epoch = partition.and_then(|it| it.replica().log().epochs().epoch_at(gap.end - 1));
            reply.records = vec![placeholder(gap, epoch.unwrap_or(LeaderEpoch(-1))).into()];
        }
        Found::Absent(_) => {}
    }
}

/// The plan of one read.
struct Planned {
    reply: ReadReply,
    /// The read from the disk that the reply still needs.
    plan: Option<Plan>,
    /// The approximate size of the records.
    bytes: usize,
}

impl Planned {
    fn failed(error: ErrorCode) -> Self {
        Planned::nothing(ReadReply::failed(error))
    }

    fn nothing(reply: ReadReply) -> Self {
        Planned { reply, plan: None, bytes: 0 }
    }
}

/// Plans the reads of one fetch in their logs.
struct LogPlanner<'a> {
    reader: &'a Reader,
    /// All reads of the fetch, until one of them has needed the disk.
    unannounced: &'a ReadOps,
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

    /// Leaves out the partitions that have nothing to return, because read-aheads would wait for their cursors.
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
    fetch: WaitingFetch,
    now_ms: i64,
    pending: &mut PendingEffects,
) -> Option<Planned> {
    let bounds = match partition.replica().read_bounds(op) {
        Ok(bounds) => bounds,
        Err(reply) => return Some(Planned::nothing(reply)),
    };
    // A limit of 0 bytes means that the follower is throttled. It then doesn't get a first batch either.
    let whole = op.first_whole && op.follower.is_none();
    let has_records = bounds.from < bounds.upto;
    let plan = (has_records && (op.max_bytes > 0 || whole))
        .then(|| planner.plan(partition, bounds.from..bounds.upto, op));
    let (plan, deferral) = match plan.transpose() {
        Ok(Some(plan))
            if plan.needs_disk() && op.follower.is_none() && planner.reader.is_stalled(partition.key()) =>
        {
            (None, Some(Deferral::Disk))
        }
        Ok(Some(plan)) if planner.must_announce(&plan) => return None,
        Ok(plan) => (plan, None),
        Err(ReadError::Downloading) => (None, Some(Deferral::Download)),
        Err(error) => return Some(Planned::failed(error.code())),
    };
    if let Some(mut read) = op.follower {
        // Where a read from the disk ends is known only afterwards.
        read.sent = plan.as_ref().filter(|plan| !plan.needs_disk()).map_or(bounds.from, |plan| plan.next);
        partition.step_for_follower(ReplicaEvent::ReplicaFetch { read, offset: op.offset, now_ms }, pending);
        // The session outlasts the response, so it waits for further records in any case.
        partition.step(ReplicaEvent::FetchWaiting { fetch, beyond: bounds.upto.max(op.offset) }, pending);
    }
    let mut reply = ReadReply { deferral, ..partition.replica().log().read_reply(op.read_committed) };

    let Some(plan) = plan else {
        reply.is_size_limited = op.follower.is_some() && has_records;
        return Some(Planned::nothing(reply));
    };
    let bytes = plan.bytes;
    reply.takes_turns = plan.is_shortened;
    reply.is_size_limited =
        plan.next < bounds.upto || reply.takes_turns || op.follower.is_some() && plan.needs_disk();
    if op.read_committed {
        reply.aborted = Some(plan.aborted.iter().map(|it| (it.producer.0, it.first_offset)).collect());
    }
    if plan.needs_disk() {
        return Some(Planned { reply, plan: Some(plan), bytes });
    }
    reply.next_offset = std::num::NonZero::new(plan.next).filter(|_| op.follower.is_some() && bytes > 0);
    if let Some(found) = plan.into_found() {
        take_found(&mut reply, found, Some(partition), op.follower.is_none());
    }
    Some(Planned { reply, plan: None, bytes })
}
