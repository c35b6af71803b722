//! Moves one log to another directory (`docs/internals/design/disks.md`).
//!
//! The log takes appends and serves reads all the time. In the last step, only the acknowledgements wait: the source keeps
//! the new batches in memory, and they become durable in the target.

use super::{HANG_TIME, Shared};
use crate::engine::Arrival;
use crate::log::{CopyError, LogCopy};
use crate::turns::Turn;
use crate::{LogStorage, StorageError};
use futures_lite::future::or;
use ringlog_base::{Offset, Permit, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::dirs::{MoveEntry, MoveStage};
use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// The last step begins when the copy lacks at most this many bytes, or when rounds no longer get it closer.
const SWITCH_BYTES_MAX: u64 = 1 << 20;
/// A round makes no pauses for the disks if it has at most this many bytes, so that it can catch up with producers.
const UNPACED_BYTES_MAX: u64 = 16 << 20;
/// Acknowledgements go on if the copy isn't complete after this time. The next attempt gets twice the time.
const SWITCH_PATIENCE: Duration = Duration::from_millis(250);
/// The pause after a round that had to be given up, or while other work keeps a log from departing.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// Other moves pass a move that has copied nothing for this long. Its log may be damaged, or its other disk may hang.
const TURN_PATIENCE: Duration = Duration::from_secs(5);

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
            turns: RefCell::default(),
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
    source: &'a LogStorage,
    target: &'a LogStorage,
    entry: MoveEntry,
    /// The turns on the disks, while the move copies.
    turns: RefCell<Vec<Turn>>,
}

impl Mover<'_> {
    fn is_wanted(&self) -> bool {
        self.shared.moves.target(self.key) == Some(self.to)
    }

    /// Whether the copy has to give up its turn. It would have to repeat what it copies beside a truncation.
    fn must_yield(&self) -> bool {
        !self.is_wanted() || self.source.awaits_truncation(self.key)
    }

    /// Returns whether an event has happened before the time was over.
    async fn within(&self, time: Duration, event: impl Future) -> bool {
        let happened = async {
            event.await;
            true
        };
        let late = async {
            self.shared.world.sleep(time).await;
            false
        };
        or(happened, late).await
    }

    async fn pause(&self, time: Duration) {
        self.within(time, self.shared.moves.until(|| self.must_yield())).await;
    }

    fn target_error(&self, error: &StorageError) -> End {
        if !error.is_shortage() {
            self.target.fail(error);
        }
        End::GivenUp(error.to_string())
    }

    async fn run(&self) -> Result<(), End> {
        // The folder is made before the move has its turn, so that a restart finds all moves.
        let prepared = match self.target.begin_copy(self.entry).await {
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
            && let Err(error) = self.target.remove_entry(self.entry).await
        {
            self.target.fail(&error.into());
        }
        Err(end)
    }

    /// Completes the copy. Returns its end offset, and leaves the original departing.
    async fn prepare(&self, mut copy: LogCopy) -> Result<Offset, End> {
        loop {
            // A truncation on a full disk may need the space that other moves free, so the turn comes after it.
            self.unless_cancelled(self.source.wait_for_truncation(self.key)).await?;
            let attempt = async {
                let _on_shard = self.unless_cancelled(self.take_turns()).await?;
                self.complete(&mut copy).await
            };
            let outcome = attempt.await;
            self.turns.take();
            if let Some(end) = outcome? {
                return Ok(end);
            }
        }
    }

    /// Waits for a turn on the shard, and on both disks. All moves take the disks in the same order, so no two wait for each other.
    async fn take_turns(&self) -> Permit {
        let on_shard = self.shared.moves.turn().await;
        for dir in [self.from.min(self.to), self.from.max(self.to)] {
            let turn = self.shared.engines[dir].turn_to_copy().await;
            self.turns.borrow_mut().push(turn);
            self.renew_turns();
        }
        on_shard
    }

    fn renew_turns(&self) {
        let until = self.shared.world.mono().max(self.shared.moves.paid_until()) + TURN_PATIENCE;
        self.turns.borrow().iter().for_each(|turn| turn.hold_until(until));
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
        let _claim = self.source.claim_for_move(self.key).ok_or_else(gone)?;
        let (mut last_lag, mut patience) = (None, SWITCH_PATIENCE);
        while !self.must_yield() {
            let snapshot = self.source.snapshot(self.key).ok_or_else(gone)?;
            if self.target.has_failed() || self.target.is_nearly_full() {
                return Err(End::GivenUp("the target is offline or nearly full".to_owned()));
            }
            // At least one round comes first, because even empty segments take time.
            let lag = copy.lag_bytes(&snapshot);
            let is_close = last_lag
                .replace(lag)
                .is_some_and(|last| lag <= SWITCH_BYTES_MAX || (last..=UNPACED_BYTES_MAX).contains(&lag));
            let outcome = match is_close.then(|| self.source.begin_departure(self.key)).flatten() {
                Some((snapshot, checkpoint)) => {
                    let end = checkpoint.durable;
                    self.shared.moves.begin_switch(self.key);
                    let finish = async {
                        self.round(copy, snapshot, false).await?;
                        copy.finish(checkpoint).await.map_err(CopyError::Target)
                    };
                    match self.finish_in_time(finish, patience).await {
                        Ok(true) => return Ok(Some(end)),
                        outcome => {
                            patience = (2 * patience).min(HANG_TIME);
                            outcome.map(drop)
                        }
                    }
                }
                None => self.round(copy, snapshot, lag > UNPACED_BYTES_MAX).await,
            };
            match outcome {
                Err(CopyError::Target(error)) => return Err(self.target_error(&error)),
                Err(error @ CopyError::Source(..)) => {
                    self.source.note_copy_error(self.key, &error);
                    last_lag = None;
                    self.pause(ERROR_PAUSE).await;
                }
                Ok(()) if is_close => self.pause(BUSY_PAUSE).await,
                Ok(()) | Err(CopyError::Interrupted) => {}
            }
            self.throttle().await;
        }
        Ok(None)
    }

    async fn round(
        &self,
        copy: &mut LogCopy,
        snapshot: crate::log::Snapshot,
        is_paced: bool,
    ) -> Result<(), CopyError> {
        let Shared { world, moves, dirs, shard, .. } = self.shared;
        let began = Cell::new(world.mono());
        let pace = async |bytes: usize, offset: Offset| {
            moves.set_copied(self.key, (moves.copied(self.key).0 + bytes as u64, offset));
            dirs.all()[self.to].share(*shard).moved_bytes.add(bytes as u64);
            moves.charge(bytes, world.mono());
            if bytes > 0 {
                self.renew_turns();
            }
            if is_paced {
                let pauses = [self.source, self.target].map(|it| it.pause_after_step(bytes, began.get()));
                self.pause(pauses[0].max(pauses[1])).await;
            }
            if !moves.is_switching(self.key) {
                self.throttle().await;
            }
            began.set(world.mono());
            !self.must_yield() && !self.target.is_nearly_full() && !self.source.has_failed()
        };
        let outcome = copy.catch_up(snapshot, (world, &mut self.target.work_memory()), &pace).await;
        moves.set_copied(self.key, copy.progress());
        outcome
    }

    /// Waits until the operator's limit allows more bytes.
    async fn throttle(&self) {
        let (moves, now) = (&self.shared.moves, self.shared.world.mono());
        let until = moves.paid_until();
        if until > now {
            self.within(until - now, moves.until(|| self.must_yield() || moves.paid_until() < until)).await;
        }
    }

    /// Returns whether the log is still departing. The work is never dropped, because a write might then overtake a later one.
    async fn finish_in_time(
        &self,
        finish: impl Future<Output = Result<(), CopyError>>,
        patience: Duration,
    ) -> Result<bool, CopyError> {
        let (mut finish, mut outcome) = (pin!(finish), Ok(()));
        if !self.within(patience, async { outcome = finish.as_mut().await }).await {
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
        self.source.cancel_departure(self.key);
    }

    /// Commits the move, and lets the copy replace the original. Returns false if a disk has failed.
    ///
    /// # Errors
    /// The source lacks space or file descriptors, and keeps the log.
    async fn switch(&self, left: MoveEntry, end: Offset) -> Result<bool, IoError> {
        let steps = async {
            match self.source.commit_departure(left).await {
                Err(error) if error.is_shortage() => return Err(error),
                Err(error) => self.source.fail(&error.into()),
                Ok(()) => match self.target.promote(self.entry).await {
                    Ok(()) => return Ok(self.target.take_over(self.source, self.key, end).await),
                    Err(error) => self.target.fail(&error.into()),
                },
            }
            Ok(Arrival::Failed)
        };
        let stall = async {
            self.shared.world.sleep(HANG_TIME).await;
            self.source.stall_departure(self.key, self.target);
            std::future::pending().await
        };
        let arrival = or(steps, stall).await.inspect_err(|_| self.stay())?;
        if arrival == Arrival::Failed {
            self.shared.homes.abandon(self.key);
            self.shared.moves.set_target(self.key, None);
            self.shared.end_switch(self.key);
            self.source.abandon(self.key);
            return Ok(false);
        }
        self.shared.homes.set(self.key, Some(self.to));
        let closing = self.source.close_logs(&[self.key]);
        self.source.unblock(self.key);
        if self.is_wanted() {
            self.shared.moves.set_target(self.key, None);
        }
        self.shared.end_switch(self.key);
        self.target.announce_arrival(self.key);
        closing.wait().await;
        Ok(true)
    }

    async fn remove_original(&self, left: MoveEntry) -> Result<(), End> {
        let removal = async {
            self.source.delete_departed(self.key).await?;
            self.source.remove_entry(left).await
        };
        // No log of the partition may come to the source while the entry is there.
        removal.await.unwrap_or_else(|error| self.source.fail(&error.into()));
        Ok(())
    }
}
