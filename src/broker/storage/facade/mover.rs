//! Moves one log to another directory (`docs/internals/design/disks.md`).
//!
//! The log takes appends and serves reads all the time. In the last step, only the acknowledgements wait: the source keeps
//! the new batches in memory, and they become durable in the target.

use super::Shared;
use super::move_steps::{Arrival, MoveFolder, MoveSource, MoveTarget};
use crate::files::StorageError;
use crate::log::{CopyError, LogCopy, Snapshot, Work};
use crate::state::{Engine, Ticket};
use crate::tasks::HANG_TIME;
use futures_lite::future::or;
use ringlog_base::memory::WorkMemory;
use ringlog_base::{Offset, Permit, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::dirs::{CatchUp, MoveEntry, MoveStage, RoundEnd};
use ringlog_log::scheduler::Background;
use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// Other moves pass a move that has copied nothing for this long. Its log may be damaged, or its other disk may hang.
const TICKET_TIMEOUT: Duration = Duration::from_secs(5);

/// Moves a log until it is where it should be.
pub(super) async fn move_task(shared: Rc<Shared>, key: TopicPartition) {
    while let Some((from, to)) =
        shared.homes.get(key).zip(shared.moves.target(key)).filter(|(from, to)| from != to)
    {
        let entry = MoveEntry { key, id: shared.world.random(), stage: MoveStage::Future };
        let mover = Mover {
            shared: &shared,
            key,
            from,
            to,
            source: &shared.engines[from],
            target: &shared.engines[to],
            entry,
            tickets: RefCell::default(),
        };
        let (partition, [from, dir]) =
            (shared.name_of(key), [from, to].map(|dir| shared.dirs.all()[dir].path()));
        match mover.run().await {
            Ok(()) => {
                tracing::info!(%partition, from, to = dir, "a replica has moved to another log directory")
            }
            Err(End::Cancelled) => {}
            Err(End::GivenUp(why)) => {
                tracing::error!(%partition, from, to = dir, why, "a move between log directories is given up");
                if shared.moves.target(key) == Some(to) {
                    break;
                }
            }
        }
    }
    shared.moves.remove(key);
}

/// Why a log hasn't moved.
enum End {
    Cancelled,
    GivenUp(String),
}

struct Mover<'a> {
    shared: &'a Shared,
    key: TopicPartition,
    from: usize,
    to: usize,
    source: &'a Engine,
    target: &'a Engine,
    entry: MoveEntry,
    /// The tickets on the disks, while the move copies.
    tickets: RefCell<Vec<Ticket>>,
}

impl Mover<'_> {
    fn is_wanted(&self) -> bool {
        self.shared.moves.target(self.key) == Some(self.to)
    }

    /// Whether the copy has to give up its ticket. It would have to repeat what it copies beside a truncation.
    fn must_yield(&self) -> bool {
        !self.is_wanted() || self.source.logs.has_work(self.key, Work::Truncation)
    }

    async fn pause(&self, time: Duration) {
        self.shared.world.within(time, self.shared.moves.until(|| self.must_yield())).await;
    }

    fn target_error(&self, error: &StorageError) -> End {
        if !error.is_shortage() {
            self.target.dir.fail(error);
        }
        End::GivenUp(error.to_string())
    }

    async fn run(&self) -> Result<(), End> {
        // The folder is made before the move has its ticket, so that a restart finds all moves.
        let prepared = match MoveTarget(self.target).begin_copy(self.entry).await {
            Ok(copy) => self.prepare(copy).await,
            Err(error) => Err(self.target_error(&error.into())),
        };
        let left = MoveEntry { stage: MoveStage::Left, ..self.entry };
        let end = match prepared {
            Ok(end) => match self.switch(left, end).await {
                Ok(true) => return self.remove_original(left).await,
                Ok(false) => {
                    return Err(End::GivenUp(
                        "a disk has failed; the replica is offline until a restart".to_owned(),
                    ));
                }
                Err(shortage) => End::GivenUp(shortage.to_string()),
            },
            Err(end) => end,
        };
        if !self.shared.moves.is_stopping()
            && !self.target.has_failed()
            && let Err(error) = MoveFolder(&self.target.dir).remove_entry(self.entry).await
        {
            self.target.dir.fail(&error.into());
        }
        Err(end)
    }

    /// Completes the copy. Returns its end offset, and leaves the original departing.
    async fn prepare(&self, mut copy: LogCopy) -> Result<Offset, End> {
        loop {
            // A truncation on a full disk may need the space that other moves free, so the ticket comes after it.
            self.unless_cancelled(self.source.logs.wait_for(self.key, Work::Truncation)).await?;
            let attempt = async {
                let _on_shard = self.unless_cancelled(self.take_tickets()).await?;
                self.complete(&mut copy).await
            };
            let outcome = attempt.await;
            self.tickets.take();
            if let Some(end) = outcome? {
                return Ok(end);
            }
        }
    }

    /// Waits for the shard's permit, and for both disks: more moves would crowd out the producers, and none would end early.
    /// All moves take the disks in the same order, so no two wait for each other.
    async fn take_tickets(&self) -> Permit {
        let on_shard = self.shared.moves.permit().await;
        for dir in [self.from.min(self.to), self.from.max(self.to)] {
            let ticket = self.shared.engines[dir].disk.queue_for_copy();
            ticket.wait(&self.shared.world).await;
            self.tickets.borrow_mut().push(ticket);
            self.renew_tickets();
        }
        on_shard
    }

    fn renew_tickets(&self) {
        let until = self.shared.world.mono().max(self.shared.moves.paid_until()) + TICKET_TIMEOUT;
        self.tickets.borrow().iter().for_each(|ticket| ticket.hold_until(until));
    }

    async fn unless_cancelled<T>(&self, event: impl Future<Output = T>) -> Result<T, End> {
        let cancelled = async {
            self.shared.moves.until(|| !self.is_wanted()).await;
            Err(End::Cancelled)
        };
        or(cancelled, async { Ok(event.await) }).await
    }

    /// Like `prepare`, but returns `None` when the copy has to yield.
    async fn complete(&self, copy: &mut LogCopy) -> Result<Option<Offset>, End> {
        let gone = || End::GivenUp("the log is offline".to_owned());
        let _claim = MoveSource(self.source).claim_for_move(self.key).ok_or_else(gone)?;
        let mut catch_up = CatchUp::new(HANG_TIME);
        while !self.must_yield() {
            let snapshot = MoveSource(self.source).snapshot(self.key).ok_or_else(gone)?;
            if self.target.has_failed() || self.target.disk.is_nearly_full() {
                return Err(End::GivenUp("the target is offline or nearly full".to_owned()));
            }
            let round = catch_up.begin_round(copy.lag_bytes(&snapshot));
            let departure =
                if round.tries_switch { MoveSource(self.source).begin_departure(self.key) } else { None };
            let outcome = match departure {
                Some((snapshot, checkpoint)) => {
                    let end = checkpoint.durable;
                    self.shared.moves.begin_switch(self.key);
                    let finish = async {
                        self.round(copy, snapshot, false).await?;
                        copy.finish(checkpoint).await.map_err(CopyError::Target)
                    };
                    match self.finish_in_time(finish, catch_up.begin_switch()).await {
                        Ok(true) => return Ok(Some(end)),
                        outcome => outcome.map(drop),
                    }
                }
                None => self.round(copy, snapshot, round.is_paced).await,
            };
            let end = match outcome {
                Ok(()) => RoundEnd::Copied,
                Err(CopyError::Interrupted) => RoundEnd::Interrupted,
                Err(CopyError::Target(error)) => return Err(self.target_error(&error)),
                Err(error @ CopyError::Source(..)) => {
                    MoveSource(self.source).note_copy_error(self.key, &error);
                    RoundEnd::SourceFailed
                }
            };
            if let Some(pause) = catch_up.end_round(round, end) {
                self.pause(pause).await;
            }
            self.throttle().await;
        }
        Ok(None)
    }

    async fn round(&self, copy: &mut LogCopy, snapshot: Snapshot, is_paced: bool) -> Result<(), CopyError> {
        let Shared { world, moves, dirs, shard, .. } = self.shared;
        let began = Cell::new(world.mono());
        let pace = async |bytes: usize, offset: Offset| {
            moves.set_copied(self.key, (moves.copied(self.key).0 + bytes as u64, offset));
            dirs.all()[self.to].share(*shard).moved_bytes.add(bytes as u64);
            moves.charge(bytes, world.mono());
            if bytes > 0 {
                self.renew_tickets();
            }
            if is_paced {
                let pauses = [self.source, self.target]
                    .map(|it| it.disk.pause_after(Background::Reclaiming, bytes, 1, began.get()));
                self.pause(pauses[0].max(pauses[1])).await;
            }
            if !moves.is_switching(self.key) {
                self.throttle().await;
            }
            began.set(world.mono());
            !self.must_yield() && !self.target.disk.is_nearly_full() && !self.source.has_failed()
        };
        let outcome = copy
            .catch_up(snapshot, (world, &mut WorkMemory::new(&self.target.dir.conf.work_memory)), &pace)
            .await;
        moves.set_copied(self.key, copy.progress());
        outcome
    }

    /// Waits until the operator's limit allows more bytes.
    async fn throttle(&self) {
        let (moves, now) = (&self.shared.moves, self.shared.world.mono());
        let until = moves.paid_until();
        if until > now {
            self.shared
                .world
                .within(until - now, moves.until(|| self.must_yield() || moves.paid_until() < until))
                .await;
        }
    }

    /// Returns whether the log is still departing. The work is never dropped, because a write might then overtake a later one.
    async fn finish_in_time(
        &self,
        finish: impl Future<Output = Result<(), CopyError>>,
        timeout: Duration,
    ) -> Result<bool, CopyError> {
        let (mut finish, mut outcome) = (pin!(finish), Ok(()));
        if !self.shared.world.within(timeout, async { outcome = finish.as_mut().await }).await {
            self.stay();
            return finish.await.map(|()| false);
        }
        let departs =
            outcome.is_ok() && self.is_wanted() && !self.source.has_failed() && !self.target.has_failed();
        if !departs {
            self.stay();
        }
        outcome.map(|()| departs)
    }

    fn stay(&self) {
        self.shared.end_switch(self.key);
        MoveSource(self.source).cancel_departure(self.key);
    }

    /// Commits the move, and lets the copy replace the original. Returns false if a disk has failed.
    ///
    /// # Errors
    /// The source lacks space or file descriptors, and keeps the log.
    async fn switch(&self, left: MoveEntry, end: Offset) -> Result<bool, IoError> {
        let steps = async {
            match MoveFolder(&self.source.dir).commit_departure(left).await {
                Err(error) if error.is_shortage() => return Err(error),
                Err(error) => self.source.dir.fail(&error.into()),
                Ok(()) => match MoveFolder(&self.target.dir).promote(self.entry).await {
                    Ok(()) => return Ok(MoveTarget(self.target).take_over(self.source, self.key, end).await),
                    Err(error) => self.target.dir.fail(&error.into()),
                },
            }
            Ok(Arrival::Failed)
        };
        let stall = async {
            self.shared.world.sleep(HANG_TIME).await;
            MoveSource(self.source).stall_departure(self.key, self.target);
            std::future::pending().await
        };
        let arrival = or(steps, stall).await.inspect_err(|_| self.stay())?;
        if arrival == Arrival::Failed {
            self.shared.homes.abandon(self.key);
            self.shared.moves.set_target(self.key, None);
            self.shared.end_switch(self.key);
            MoveSource(self.source).abandon(self.key);
            return Ok(false);
        }
        self.shared.homes.set(self.key, Some(self.to));
        let closing = self.source.close_logs(&[self.key]);
        self.source.shortage.unblock(self.key);
        if self.is_wanted() {
            self.shared.moves.set_target(self.key, None);
        }
        self.shared.end_switch(self.key);
        MoveTarget(self.target).announce_arrival(self.key);
        closing.wait().await;
        Ok(true)
    }

    async fn remove_original(&self, left: MoveEntry) -> Result<(), End> {
        let removal = async {
            MoveSource(self.source).delete_departed(self.key).await?;
            MoveFolder(&self.source.dir).remove_entry(left).await
        };
        // No log of the partition may come to the source while the entry is there.
        removal.await.unwrap_or_else(|error| self.source.dir.fail(&error.into()));
        Ok(())
    }
}
