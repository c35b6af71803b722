//! Fetches of consumers. They read at once, and wait if there are too few records.

use super::connection::{Connection, Ticket};
use super::fetch_limits::{next_in_turn, trim};
use super::fetch_offsets::FetchOffsets;
use super::quotas::Quotas;
use super::response_memory::{BatchMemory, ResponseMemory};
use futures_lite::future::or;
use ringlog_api::{FetchContinuation, FetchOutcome, FetchPlan, FetchSessions};
use ringlog_base::notify::Notify;
use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use ringlog_metrics::Stage;
use ringlog_replica::call::{Deferral, ReadOp, ReadReply};
use ringlog_replica::{Awaited, WaitingFetch};
use ringlog_shard_context::message::{FetchEvent, ReadBudget, ToRequests};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_context::rounds::{FetchRounds, RoundState, StandingWatches, detach_short};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Fetches whose time limits are within this time of each other end together.
const TIMER_SLACK: Duration = Duration::from_micros(500);

/// Approximate memory that a fetch keeps for each partition while it waits.
const PARTITION_BYTES: usize = 320;

/// A fetch with up to this many partitions may always wait. Its memory is small beside that of its connection.
const UNCOUNTED_PARTITIONS_MAX: usize = 16;

/// Maximum pause of a connection whose fetch found no records and had no memory to wait for more.
const IDLE_PAUSE_MAX: Duration = Duration::from_millis(500);

/// A fetch that would return nothing waits for the object store as long as its client allows, but at least this long, as
/// with Kafka's `remote.fetch.max.wait.ms`.
const DOWNLOAD_WAIT_MIN: Duration = Duration::from_millis(500);

/// A connection's fetches read from all owners at least this often. That renews what wakes no fetch, such as a log's start offset.
const STANDING_TIME_MAX: Duration = Duration::from_secs(1);

/// Fetches of clients on this shard that have no response yet.
pub(super) struct Fetches {
    node: Rc<NodeContext>,
    quotas: Rc<Quotas>,
    table: RefCell<Table>,
    /// When the deadlines are checked next. `None` if no fetch waited at the last check.
    next_check: Cell<Option<Duration>>,
    offsets: FetchOffsets,
    /// Notified when a fetch has a deadline before `next_check`.
    earlier_deadline: Notify,
}

/// What a fetch needs after a step.
#[must_use]
pub(super) enum Progress {
    /// The fetch waits for replies, for records or for its deadline, or has already ended.
    Waits,
    /// The fetch goes on with `take_memory`, when these bytes are reserved for its first batch.
    LacksMemory {
        set: u64,
        connection: Rc<Connection>,
        bytes: usize,
    },
    Done {
        ticket: Ticket,
        then: FetchContinuation,
        outcome: FetchOutcome,
    },
}

#[derive(Default)]
struct Table {
    /// The number of the last fetch.
    last: u64,
    sets: SortedMap<u64, Fetch>,
    /// The answered fetches whose watches stand. The next fetch of the connection takes over the number too.
    standing: SortedMap<u64, Standing>,
    /// The deadlines of waiting fetches and of standing watches, with their numbers.
    deadlines: SortedSet<(Duration, u64)>,
    /// The number of the last incremental fetch of each session, while the fetch is in progress.
    of_sessions: SortedMap<i32, u64>,
    /// The sum of `kept_bytes` in `sets` and `standing`.
    kept_bytes: usize,
}

struct Standing {
    watches: StandingWatches,
    until: Duration,
    memory: ResponseMemory,
    kept_bytes: usize,
}

impl Table {
    fn take_standing(&mut self, set: u64) -> Option<Standing> {
        let standing = self.standing.remove(&set)?;
        self.deadlines.remove(&(standing.until, set));
        self.kept_bytes -= standing.kept_bytes;
        standing.memory.release(standing.kept_bytes);
        Some(standing)
    }
}

struct Fetch {
    ticket: Ticket,
    then: FetchContinuation,
    rounds: FetchRounds,
    session_id: Option<i32>,
    /// A partition has changed that the session has left out of this fetch.
    lacks_partitions: bool,
    /// The number of reads that were moved from the front of the request to its end.
    rotated: usize,
    min_bytes: usize,
    max_bytes: usize,
    /// The bytes that the current read attempt may return. This is less than `max_bytes` if memory for responses is
    /// short.
    room: usize,
    /// The response memory that is reserved for the current read attempt.
    set_aside: usize,
    /// Whether the last read attempt found or deferred some records. A waiting fetch doesn't keep records, so it reads
    /// them again when the wait ends.
    partial: bool,
    /// The memory for a first batch that exceeds the limits of the fetch (KIP-74).
    first_batch: Option<BatchMemory>,
    /// The partition of that batch, if it is too large to be read from the disk before its memory is reserved.
    large_batch_in: Option<TopicPartition>,
    /// The bytes that the last read attempt has lacked. If there are any, only `take_memory` continues the fetch.
    lacking_bytes: usize,
    deadline: Duration,
    /// Until when a later fetch may rely on the watches of this one.
    watches_until: Duration,
    /// The later deadline that a download may give the fetch.
    download_deadline: Option<Duration>,
    /// The memory that is reserved for the fetch's partitions, so that it may wait.
    kept_bytes: usize,
    /// The client was over its quota when the fetch began, so no records are read.
    is_over_quota: bool,
    /// The pause after an empty response, which replaces the wait. The client would otherwise fetch in a busy loop.
    idle_pause: Option<Duration>,
}

impl Fetch {
    /// Whether the fetch needn't wait (rows 80 and 83 of `docs/internals/kafka-behaviour.md`): there is an error, a
    /// diverging epoch, or enough data. Or a partition has reached its own limit, so that more records wouldn't change
    /// the response.
    fn is_done(&self) -> bool {
        let final_answer =
            |reply: &ReadReply| !reply.error.is_ok() || reply.diverging.is_some() || reply.is_size_limited;
        let replies = self.rounds.replies();
        let bytes: usize = replies.iter().map(ReadReply::bytes).sum();
        bytes >= self.min_bytes || bytes >= self.room.max(1) || replies.iter().any(final_answer)
    }

    /// Returns whether the fetch has a new deadline. It must read again then, so that the download wakes it.
    fn wait_for_download(&mut self) -> bool {
        let replies = self.rounds.replies();
        let waits = |_: &mut _| {
            replies.iter().any(|it| it.deferral == Some(Deferral::Download))
                && replies.iter().all(|it| it.records.is_empty())
        };
        let Some(deadline) = self.download_deadline.take_if(waits) else { return false };
        (self.deadline, self.min_bytes) = (deadline, 1);
        true
    }

    /// Drops the records while the fetch waits. Otherwise clients could make the shard hold much memory for a long
    /// time.
    fn begin_waiting(&mut self) {
        let replies = self.rounds.replies_mut();
        self.partial = replies.iter().any(|reply| !reply.records.is_empty() || reply.deferral.is_some());
        replies.iter_mut().for_each(|reply| reply.records = Vec::new());
        self.first_batch = None;
    }

    /// Reserves memory for one shard's replies if their first batch exceeds what is reserved. Without memory the records
    /// are dropped, and read again later.
    fn count_first_batch(&mut self, replies: &mut [(u32, ReadReply)]) {
        let bytes: usize = replies.iter().map(|(_, reply)| reply.bytes()).sum();
        if bytes <= self.set_aside + self.first_batch.as_ref().map_or(0, BatchMemory::bytes) {
            return;
        }
        let memory = self.ticket.connection.memory();
        self.first_batch = None;
        if memory.line_for_batch(bytes).is_idle() {
            self.first_batch = memory.try_reserve_batch(bytes);
        }
        if self.first_batch.is_none() {
            replies.iter_mut().for_each(|(_, reply)| reply.records.clear());
            self.rounds.distrust_replies();
            self.lacking_bytes = self.lacking_bytes.max(bytes);
        }
    }

    /// Notes the need for memory if the response must begin with a batch that was too large to be read.
    fn check_for_large_batch(&mut self) {
        let mut replies = self.rounds.replies().iter().zip(self.rounds.reads());
        let first = replies.find(|(reply, _)| !reply.records.is_empty() || reply.unread_batch_bytes > 0);
        if let Some((reply, (key, _))) = first.filter(|(reply, _)| reply.unread_batch_bytes > 0) {
            self.large_batch_in = Some(*key);
            self.lacking_bytes = self.lacking_bytes.max(reply.unread_batch_bytes);
        }
    }
}

impl Fetches {
    pub(super) fn new(node: Rc<NodeContext>, quotas: Rc<Quotas>) -> Self {
        Fetches {
            node,
            quotas,
            table: RefCell::default(),
            next_check: Cell::default(),
            offsets: FetchOffsets::default(),
            earlier_deadline: Notify::default(),
        }
    }

    pub(super) fn offsets(&self) -> &FetchOffsets {
        &self.offsets
    }

    pub(super) fn begin(
        &self,
        ticket: Ticket,
        mut plan: FetchPlan,
        sessions: &RefCell<FetchSessions>,
        out: &mut Outbox,
    ) -> Progress {
        self.quotas.limit_fetch(&ticket.request, &mut plan.max_bytes, &mut plan.min_bytes);
        let FetchPlan { mut reads, session_id, max_wait, min_bytes, max_bytes, then } = plan;
        let (conf, state, is_over_quota) =
            (self.node.conf(), ticket.connection.fetch(), self.quotas.is_over_quota(&ticket));
        let first = state.take_next_in_turn();
        let rotated = first.and_then(|first| reads.iter().position(|(key, _)| *key == first)).unwrap_or(0);
        reads.rotate_left(rotated);
        let mut fetches = self.table.borrow_mut();
        let earlier = state.take_standing().and_then(|set| Some((set, fetches.take_standing(set)?)));
        // Waiting fetches may take half of the memory for responses. A further large fetch is answered at once.
        let bytes = if reads.len() > UNCOUNTED_PARTITIONS_MAX { reads.len() * PARTITION_BYTES } else { 0 };
        let memory = ticket.connection.memory();
        let fits = fetches.kept_bytes + bytes <= memory.max() / 2 && bytes <= memory.left_for_fetches();
        let may_wait = !max_wait.is_zero() && fits && !is_over_quota && !state.has_hung_up();
        let (wait, kept_bytes) =
            if may_wait { (max_wait.min(conf.net.idle_max), bytes) } else { (Duration::ZERO, 0) };
        let idle_pause = (!fits && !max_wait.is_zero()).then(|| max_wait.min(IDLE_PAUSE_MAX));
        state.begin_wait(wait);
        memory.reserve(kept_bytes);
        fetches.kept_bytes += kept_bytes;
        fetches.last += 1;
        let set = earlier.as_ref().map_or(fetches.last, |(set, _)| *set);
        state.set_current(Some(set));
        fetches.of_sessions.extend(session_id.map(|id| (id, set)));
        let waiting = WaitingFetch { shard: self.node.shard_id(), set, awaited: Awaited::Committed };
        let (now, is_counted) = (self.node.world().mono(), kept_bytes == bytes);
        self.sample_offsets(&ticket, &reads, session_id, sessions);
        let (mut rounds, mut watches_until) =
            (FetchRounds::new(waiting, self.node.owners(), reads), now + STANDING_TIME_MAX);
        match earlier {
            Some((_, Standing { watches, until, .. })) if may_wait && min_bytes > 0 => {
                rounds.resume(watches, out);
                watches_until = until;
            }
            Some((_, Standing { watches, .. })) => watches.end(out),
            None => {}
        }
        let fetch = Fetch {
            ticket,
            then,
            rounds,
            watches_until,
            session_id,
            // A quiet partition may have changed between planning this fetch and running it.
            lacks_partitions: may_wait && session_id.is_some_and(|id| sessions.borrow().is_woken(id)),
            rotated,
            min_bytes,
            max_bytes,
            room: 0,
            set_aside: 0,
            partial: false,
            first_batch: None,
            large_batch_in: None,
            lacking_bytes: 0,
            deadline: now + wait,
            download_deadline: (is_counted && (wait < DOWNLOAD_WAIT_MIN || min_bytes == 0))
                .then(|| now + wait.max(DOWNLOAD_WAIT_MIN)),
            kept_bytes,
            is_over_quota,
            idle_pause,
        };
        fetches.sets.insert(set, fetch);
        drop(fetches);
        self.read_round(set, out)
    }

    /// Passes the offsets of a fetch to `FetchOffsets`, if the connection's last sample is old enough.
    fn sample_offsets(
        &self,
        ticket: &Ticket,
        reads: &[(TopicPartition, ReadOp)],
        session_id: Option<i32>,
        sessions: &RefCell<FetchSessions>,
    ) {
        let (now, state) = (self.node.world().mono(), ticket.connection.fetch());
        if state.try_sample(now) {
            let client = ticket.request.client_id.as_deref().unwrap_or_default();
            let sessions = sessions.borrow();
            let quiet = session_id.into_iter().flat_map(|id| sessions.quiet_offsets(id));
            self.offsets.note(now, client, reads.iter().map(|(key, op)| (*key, op.offset)).chain(quiet));
        }
    }

    /// Ends the wait of a connection's fetch, as if its time were over.
    pub(super) fn stop_waiting(&self, connection: &Connection) {
        connection.share().stop_waiting(&self.node);
        let Some(set) = connection.fetch().current() else { return };
        let Table { sets, deadlines, .. } = &mut *self.table.borrow_mut();
        let Some(fetch) = sets.get_mut(&set) else { return };
        deadlines.remove(&(std::mem::take(&mut fetch.deadline), set));
        deadlines.insert((fetch.deadline, set));
        fetch.download_deadline = None;
        self.earlier_deadline.notify();
    }

    /// Replans a session's fetch, because a quiet partition has changed. The fetch resumes in a message
    /// of its own, so that an append which wakes thousands of sessions doesn't hold up the shard.
    pub(super) fn wake_session(&self, session_id: i32, out: &mut Outbox) {
        let Table { sets, of_sessions, .. } = &mut *self.table.borrow_mut();
        let Some(&set) = of_sessions.get(&session_id) else { return };
        sets.entry(set).and_modify(|fetch| fetch.lacks_partitions = true);
        out.send_local(ToRequests::Fetch { set, event: FetchEvent::MoreRecords(self.node.shard_id()) });
    }

    /// Begins a read attempt on all shards that own a partition of the fetch.
    fn read_round(&self, set: u64, out: &mut Outbox) -> Progress {
        let now = self.node.world().mono();
        let complete = {
            let mut fetches = self.table.borrow_mut();
            let Some(fetch) = fetches.sets.get_mut(&set) else { return Progress::Waits };
            // A fetch that has waited for the memory of a batch would lose the memory with a new plan.
            if fetch.lacks_partitions && fetch.first_batch.is_none() {
                drop(fetches);
                return self.give_back(set, now, out);
            }
            (fetch.partial, fetch.lacking_bytes) = (false, 0);
            let memory = fetch.ticket.connection.memory();
            fetch.room = fetch.max_bytes.min(memory.response_bytes_max());
            let reads = fetch.rounds.reads().iter();
            let wanted = reads.fold(0_usize, |sum, (_, op)| sum.saturating_add(op.max_bytes));
            fetch.set_aside = wanted.min(fetch.room);
            memory.reserve(fetch.set_aside);
            let wake_below = if now < fetch.deadline { fetch.min_bytes } else { 0 };
            let (max_bytes, without_records) = (fetch.room, fetch.is_over_quota);
            let large_batch = fetch.large_batch_in.zip(fetch.first_batch.as_ref().map(BatchMemory::bytes));
            let sharers = fetch.ticket.connection.fetch().hungry_owners().unwrap_or(usize::MAX);
            fetch.rounds.begin(
                ReadBudget { max_bytes, wake_below, without_records, large_batch },
                sharers,
                out,
            );
            fetch.rounds.is_complete()
        };
        if complete { self.end_round(set, out) } else { Progress::Waits }
    }

    pub(super) fn take_event(&self, set: u64, mut event: FetchEvent, out: &mut Outbox) -> Progress {
        if let (FetchEvent::MoreRecords(owner), Some(standing)) =
            (&event, self.table.borrow_mut().standing.get_mut(&set))
        {
            standing.watches.note_news(*owner);
        }
        let next = self.table.borrow_mut().sets.get_mut(&set).map(|fetch| {
            if let FetchEvent::Read { replies, .. } = &mut event {
                fetch.count_first_batch(replies);
            }
            match fetch.rounds.handle_event(event) {
                RoundState::ReadAgain if fetch.lacking_bytes > 0 => RoundState::Wait,
                next => next,
            }
        });
        match next {
            Some(RoundState::Complete) => self.end_round(set, out),
            Some(RoundState::ReadAgain) => self.read_round(set, out),
            Some(RoundState::Wait) | None => Progress::Waits,
        }
    }

    /// Continues a fetch that has waited for memory. `None` means that the client has gone.
    pub(super) fn take_memory(&self, set: u64, memory: Option<BatchMemory>, out: &mut Outbox) -> Progress {
        if memory.is_none() {
            return self.finish(set, out);
        }
        self.table.borrow_mut().sets.entry(set).and_modify(|fetch| fetch.first_batch = memory);
        self.read_round(set, out)
    }

    /// Handles a read attempt to which all shards have replied: responds to the client, reads again, or waits.
    fn end_round(&self, set: u64, out: &mut Outbox) -> Progress {
        let now = self.node.world().mono();
        let again = {
            let mut fetches = self.table.borrow_mut();
            let Table { sets, deadlines, .. } = &mut *fetches;
            let Some(fetch) = sets.get_mut(&set) else { return Progress::Waits };
            fetch.ticket.connection.memory().release(std::mem::take(&mut fetch.set_aside));
            fetch.check_for_large_batch();
            if fetch.lacking_bytes > 0 {
                fetch.begin_waiting();
                let (connection, bytes) = (fetch.ticket.connection.clone(), fetch.lacking_bytes);
                return Progress::LacksMemory { set, connection, bytes };
            }
            let earlier = (fetch.deadline, set);
            let is_extended = fetch.wait_for_download();
            if is_extended {
                deadlines.remove(&earlier);
            }
            let over = fetch.is_done() || now >= fetch.deadline;
            if !over && fetch.lacks_partitions {
                fetch.first_batch = None;
            } else if !over && !is_extended && !fetch.rounds.is_woken() {
                fetch.begin_waiting();
                self.add_deadline(deadlines, fetch.deadline, set);
                return Progress::Waits;
            }
            !over
        };
        if again { self.read_round(set, out) } else { self.finish(set, out) }
    }

    fn add_deadline(&self, deadlines: &mut SortedSet<(Duration, u64)>, deadline: Duration, set: u64) {
        deadlines.insert((deadline, set));
        if self.next_check.get().is_none_or(|check| deadline < check) {
            self.earlier_deadline.notify();
        }
    }

    /// Waits until a fetch may have reached its time limit.
    pub(super) async fn wait_for_deadline(&self) {
        let (world, earlier) = (self.node.world(), self.earlier_deadline.notified());
        let first = self.table.borrow().deadlines.first().copied();
        self.next_check.set(first.map(|(next, _)| next));
        let Some((next, _)) = first else { return earlier.await };
        or(world.sleep(next.saturating_sub(world.mono()).max(TIMER_SLACK)), earlier).await;
    }

    /// The next fetch that had reached its time limit by `now`. The caller passes it to `expire`.
    pub(super) fn next_expired(&self, now: Duration) -> Option<u64> {
        let Table { sets, standing, deadlines, .. } = &mut *self.table.borrow_mut();
        // If a read attempt is in progress or due, the deadline is checked when that attempt ends.
        let is_idle = |fetch: &Fetch| fetch.rounds.is_complete() && fetch.lacking_bytes == 0;
        let mut expired = deadlines.extract_if(..=(now, u64::MAX), |_| true).map(|(_, set)| set);
        expired.find(|set| sets.get(set).is_some_and(is_idle) || standing.contains_key(set))
    }

    pub(super) fn expire(&self, set: u64, out: &mut Outbox) -> Progress {
        if let Some(standing) = self.table.borrow_mut().take_standing(set) {
            standing.watches.end(out);
            return Progress::Waits;
        }
        let partial = self.table.borrow().sets[&set].partial;
        if partial { self.read_round(set, out) } else { self.finish(set, out) }
    }

    fn remove(&self, set: u64) -> Option<Fetch> {
        let mut fetches = self.table.borrow_mut();
        let fetch = fetches.sets.remove(&set)?;
        fetches.deadlines.remove(&(fetch.deadline, set));
        if let Some(id) = fetch.session_id.filter(|id| fetches.of_sessions.get(id) == Some(&set)) {
            fetches.of_sessions.remove(&id);
        }
        fetches.kept_bytes -= fetch.kept_bytes;
        fetch.ticket.connection.memory().release(fetch.kept_bytes);
        fetch.ticket.connection.fetch().set_current(None);
        Some(fetch)
    }

    /// Ends a fetch without its records, so that its request is planned again.
    fn give_back(&self, set: u64, now: Duration, out: &mut Outbox) -> Progress {
        let Some(Fetch { ticket, then, rounds, deadline, min_bytes, .. }) = self.remove(set) else {
            return Progress::Waits;
        };
        rounds.end(false, out);
        Progress::Done {
            ticket,
            then,
            outcome: FetchOutcome::Woken { time_left: deadline.saturating_sub(now), min_bytes },
        }
    }

    /// Lets the watches of an answered fetch stand for the connection's next fetch, if that can save messages.
    fn keep_watches(&self, set: u64, fetch: &Fetch) -> bool {
        let (now, connection) = (self.node.world().mono(), &fetch.ticket.connection);
        // A fetch that has ended without news is followed by one that reads everything, in case a report was lost.
        let is_useful = now < fetch.deadline.min(fetch.watches_until)
            && fetch.session_id.is_none()
            && !connection.is_console();
        let Some(watches) = is_useful.then(|| fetch.rounds.keep_watches()).flatten() else { return false };
        let (table, memory, until, kept_bytes) = (
            &mut *self.table.borrow_mut(),
            connection.memory().clone(),
            fetch.watches_until,
            fetch.kept_bytes,
        );
        memory.reserve(kept_bytes);
        table.kept_bytes += kept_bytes;
        table.standing.insert(set, Standing { watches, until, memory, kept_bytes });
        self.add_deadline(&mut table.deadlines, until, set);
        connection.fetch().leave_standing(set);
        true
    }

    fn finish(&self, set: u64, out: &mut Outbox) -> Progress {
        let Some(mut fetch) = self.remove(set) else { return Progress::Waits };
        fetch.ticket.request.keep_batch(fetch.first_batch.take());
        let Fetch { ref ticket, ref mut rounds, room, is_over_quota, idle_pause, .. } = fetch;
        let memory = ticket.connection.memory();
        let hungry_owners = rounds.hungry_owners();
        let (state, (reads, replies)) = (ticket.connection.fetch(), rounds.parts_mut());
        // Other fetches may have used up the quota meanwhile: one append wakes all fetches that wait for it.
        let is_withheld = is_over_quota || self.quotas.is_over_quota(ticket);
        state.count_withheld(is_withheld);
        if is_withheld {
            for reply in replies.iter_mut() {
                (reply.records, reply.deferral) = (Vec::new(), Some(Deferral::Quota));
            }
        }
        trim(replies, reads, room);
        state.note_response(next_in_turn(replies, reads), hungry_owners);
        // This response may wait long behind an earlier one. Without free memory, sharing is the smaller risk.
        if ticket.connection.has_unsent_responses() && !memory.is_exhausted() {
            replies.iter_mut().for_each(|reply| detach_short(&mut reply.records));
        }
        if let Some(pause) = idle_pause.filter(|_| replies.iter().all(|reply| reply.records.is_empty())) {
            ticket.connection.throttle_until(self.node.world().mono() + pause);
        }
        let is_consumer = !ticket.connection.is_console();
        if is_withheld || !self.keep_watches(set, &fetch) {
            fetch.rounds.end(is_consumer, out);
        }
        let Fetch { ticket, then, rounds, rotated, .. } = fetch;
        let mut replies = rounds.into_replies();
        replies.rotate_right(rotated);
        ticket.request.end_stage(self.node.world(), Stage::Wait);
        if is_consumer {
            self.node.metrics().count_fetched_bytes(replies.iter().map(ReadReply::bytes).sum());
        }
        Progress::Done { ticket, then, outcome: FetchOutcome::Read(replies) }
    }
}
