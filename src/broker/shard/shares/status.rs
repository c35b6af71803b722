//! What operators see of a share partition. Nothing here decides about records.

use super::background::Problems;
use super::hosted::{Hosted, NO_COORDINATOR};
use super::site::Site;
use ringlog_base::Offset;
use ringlog_base::notify::Notify;
use ringlog_metrics::shares::{RecentDeliveries, ShareCounts, ShareProgress, ShareStatus};
use ringlog_shard_context::log_access::LogUsage;
use ringlog_share::Refusal;
use ringlog_share::call::{Refresh, ShareReply};
use ringlog_wire::generated::describe_share_group_offsets_response::ShareDetails;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// How long a position waits for the timestamp of the oldest record. A slow disk must not hold up the coordinator.
const TIMESTAMP_WAIT: Duration = Duration::from_millis(200);

/// Deliveries count as recent for between one and two periods of this length.
const RECENT_MS: u64 = 60_000;

/// Keeps what a share partition's status needs beside its state machine.
pub(super) struct Observer {
    site: Rc<Site>,
    seen: RefCell<Seen>,
    oldest_read: Notify,
}

/// What the refreshes have found.
#[derive(Default)]
struct Seen {
    /// An offset that was the first unfinished one, and its timestamp.
    oldest: Option<(Offset, i64)>,
    is_reading_oldest: bool,
    /// The count of expired offsets at the last warning, and the time of that warning.
    expired: (u64, Option<u64>),
    retention: Retention,
    was_near_retention: bool,
    has_members: bool,
    standstill: Standstill,
    periods: Periods,
}

/// The counts at the beginning of the previous period and of the current period.
#[derive(Default)]
struct Periods {
    previous: ShareCounts,
    current: ShareCounts,
    current_ends_ms: u64,
}

impl Periods {
    fn recent(
        &mut self,
        now_ms: u64,
        counts: ShareCounts,
        (lock_ms, deliveries_max): (u64, u8),
    ) -> RecentDeliveries {
        if now_ms >= self.current_ends_ms {
            *self = Periods { previous: self.current, current: counts, current_ends_ms: now_ms + RECENT_MS };
        }
        // The counts begin again when the state is loaded again.
        if counts.delivered < self.current.delivered {
            (self.previous, self.current) = Default::default();
        }
        let since = |of: fn(&ShareCounts) -> u64| of(&counts).saturating_sub(of(&self.previous));
        RecentDeliveries {
            accepted: since(|it| it.accepted),
            redelivered: since(|it| it.redelivered),
            timed_out: since(|it| it.timed_out),
            dead_letters: since(|it| it.dead_letters),
            given_up: since(|it| it.given_up),
            lock_ms,
            deliveries_max: deliveries_max.into(),
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Retention {
    /// The topic's `retention.ms`.
    limit_ms: Option<i64>,
    /// How much of the topic's `retention.bytes` the unfinished records take.
    bytes_percent: u64,
}

/// Measures for how long records have waited while the group has finished none.
#[derive(Default)]
struct Standstill {
    /// When the standstill was first seen, and the counts at that time.
    began: Option<(u64, ShareCounts)>,
    last: ShareCounts,
}

impl Standstill {
    fn observe(&mut self, now_ms: u64, waiting: u64, locks: u64, counts: ShareCounts) -> u64 {
        let last = std::mem::replace(&mut self.last, counts);
        // A record that is dropped after its lock has run out isn't the work of a member.
        let has_rejected = counts.timed_out == last.timed_out
            && counts.given_up + counts.dead_letters > last.given_up + last.dead_letters;
        if waiting == 0 || counts.accepted > last.accepted || has_rejected {
            self.began = None;
            return 0;
        }
        let (began_ms, first) = *self.began.get_or_insert((now_ms, counts));
        // Locks that never run out are renewed by members with long tasks.
        let is_working =
            locks > 0 && (counts.timed_out, counts.redelivered) == (first.timed_out, first.redelivered);
        if is_working { 0 } else { now_ms - began_ms }
    }
}

/// The unfinished records that only wait for members. `hidden` records are behind an open transaction.
fn waiting(progress: &ShareProgress, hidden: u64) -> u64 {
    let held_back = progress.delayed + progress.dead;
    let blocked = if held_back > 0 { progress.blocked } else { 0 };
    progress.lag.saturating_sub(held_back + blocked + hidden)
}

impl Observer {
    pub(super) fn new(site: Rc<Site>) -> Rc<Self> {
        Rc::new(Observer { site, seen: RefCell::default(), oldest_read: Notify::default() })
    }

    /// Returns the position for the coordinator, and warns if retention threatens unfinished records.
    pub(super) async fn position(
        self: &Rc<Self>,
        hosted: &Rc<Hosted>,
        refresh: &Refresh,
    ) -> Result<ShareReply, Refusal> {
        let (start, end, expired) =
            hosted.step(|it, _| (it.start(), it.visible_end(), it.counts().expired))?;
        if self.update_notes(start..end, expired, refresh.has_members) {
            self.site.node.world().spawn(self.clone().read_oldest(hosted.clone(), start));
            self.site
                .node
                .within(TIMESTAMP_WAIT, self.oldest_read.until(|| !self.seen.borrow().is_reading_oldest))
                .await;
        }
        let status = hosted.status().ok_or(NO_COORDINATOR)?;
        let was_near =
            std::mem::replace(&mut self.seen.borrow_mut().was_near_retention, status.is_near_retention());
        let ShareStatus { progress, counts, retention_percent, .. } = status;
        if status.is_near_retention() && !was_near {
            let what = "retention will soon remove records that a share group hasn't finished";
            self.site.warn(
                "share retention",
                what,
                &format_args!("offset {} has used up {retention_percent} %", progress.start),
            );
        }
        let details = ShareDetails {
            locks: progress.locks.cast_signed(),
            delayed: progress.delayed.cast_signed(),
            blocked: progress.blocked.cast_signed(),
            oldest_age_ms: status.oldest_ms.cast_signed(),
            redeliveries: counts.redelivered.cast_signed(),
            dead_letters: counts.dead_letters.cast_signed(),
            given_up: counts.given_up.cast_signed(),
            parked: progress.parked.cast_signed(),
            is_lag_estimate: progress.is_lag_estimate,
            problem: status.problem().unwrap_or_default().into(),
            records: hosted
                .look(|it| it.list(self.site.node.now().mono_ms, refresh.listed.into()))
                .unwrap_or_default(),
        };
        Ok(ShareReply::Position {
            start: progress.start,
            lag: progress.lag.cast_signed(),
            details: Box::new(details),
        })
    }

    /// The bytes are an estimate, which takes all records to be of one size.
    fn retention(&self, start: Offset) -> Option<Retention> {
        let LogUsage { bounds: log, bytes, retention_ms, retention_bytes } =
            self.site.log.usage(self.site.key)?;
        let unfinished = (log.high_watermark - start) as f64 / (log.high_watermark - log.start).max(1) as f64;
        let used = |limit: u64| 100.0 * unfinished * bytes as f64 / limit.max(1) as f64;
        let bytes_percent = retention_bytes.map_or(0, |limit| used(limit) as u64);
        Some(Retention { limit_ms: retention_ms, bytes_percent })
    }

    /// Warns of records that have expired. Returns whether the oldest record's timestamp has to be read.
    fn update_notes(&self, unfinished: std::ops::Range<Offset>, expired: u64, has_members: bool) -> bool {
        let mut notes = self.seen.borrow_mut();
        if std::mem::replace(&mut notes.has_members, has_members) != has_members {
            notes.standstill.began = None;
        }
        if expired > notes.expired.0 {
            let what = "retention or DeleteRecords has removed records that a share group hadn't finished";
            self.site.warn("share expired", what, &format_args!("{} offsets", expired - notes.expired.0));
            notes.expired = (expired, Some(self.site.node.now().mono_ms));
        }
        notes.oldest.take_if(|_| unfinished.is_empty());
        notes.retention =
            (!unfinished.is_empty()).then(|| self.retention(unfinished.start)).flatten().unwrap_or_default();
        let is_known = unfinished.is_empty() || notes.oldest.is_some_and(|(at, _)| at == unfinished.start);
        !is_known && !std::mem::replace(&mut notes.is_reading_oldest, true)
    }

    async fn read_oldest(self: Rc<Self>, hosted: Rc<Hosted>, start: Offset) {
        let read = hosted.read_for_work(start, 1).await.ok();
        let first =
            read.and_then(|(read, _)| read.batches.headers.first().map(|(meta, _)| meta.timestamp_of(0)));
        let mut notes = self.seen.borrow_mut();
        (notes.oldest, notes.is_reading_oldest) = (first.map(|timestamp| (start, timestamp)), false);
        drop(notes);
        self.oldest_read.notify();
    }

    /// The state machine's progress, with its lag converted from offsets to records. Markers, compacted records and skipped
    /// aborted records don't count.
    fn progress(&self, hosted: &Hosted) -> Option<ShareProgress> {
        let (mut progress, unread, read_committed) =
            hosted.look(|it| (it.progress(), it.unread(), it.settings().read_committed))?;
        let (log, key, offsets) = (&self.site.log, self.site.key, (unread.end - unread.start).max(0));
        let has_held_back = progress.lag > offsets.unsigned_abs() + progress.locks;
        if offsets > 0 {
            let lag = log.lag_from(key, unread.start, read_committed);
            progress.lag -= lag.map_or(0, |it| (offsets - it.records).max(0).unsigned_abs());
            progress.is_lag_estimate = lag.is_none_or(|it| it.is_estimate);
        }
        // Compaction may have removed waiting records, so cap the lag at what the log still has. Locked records are added
        // because members already have them.
        if has_held_back && progress.start < log.compacted_end(key) {
            let left = log.lag_from(key, progress.start, read_committed).filter(|it| !it.is_estimate);
            let most = left.map_or(u64::MAX, |it| it.records.unsigned_abs() + progress.locks);
            progress.lag = progress.lag.min(most);
            progress.is_lag_estimate = progress.lag > 0;
        }
        Some(progress)
    }

    pub(super) fn status(&self, hosted: &Hosted, problems: Problems) -> Option<ShareStatus> {
        let progress = self.progress(hosted)?;
        let (counts, visible_end, is_paused) =
            hosted.look(|it| (it.counts(), it.visible_end(), it.settings().is_paused))?;
        let limits = hosted.look(|it| (it.settings().lock_ms, it.settings().deliveries_max))?;
        let end = self.site.log.watch(self.site.key).map_or(visible_end, |(_, bounds)| bounds.high_watermark);
        let waiting =
            if is_paused { 0 } else { waiting(&progress, (end - visible_end).max(0).unsigned_abs()) };
        let (now, mut notes) = (self.site.node.now(), self.seen.borrow_mut());
        let oldest = notes.oldest.filter(|(_, timestamp)| progress.lag > 0 && *timestamp >= 0);
        let oldest_ms = oldest.map_or(0, |(_, timestamp)| (now.wall_ms - timestamp).max(0).unsigned_abs());
        let Retention { limit_ms, bytes_percent } =
            if progress.lag > 0 { notes.retention } else { Default::default() };
        let time_percent = limit_ms.map_or(0, |ms| oldest_ms.saturating_mul(100) / ms.unsigned_abs().max(1));
        let topic =
            self.site.node.view().read().topic_by_id(self.site.key.topic).map(|it| it.name.to_string());
        Some(ShareStatus {
            group: self.site.group.to_string(),
            topic: topic.unwrap_or_default(),
            partition: self.site.key.partition.0,
            has_members: notes.has_members || progress.locks > 0 || self.site.room.look().has_members(),
            is_paused,
            progress,
            counts,
            recent: notes.periods.recent(now.mono_ms, counts, limits),
            oldest_ms,
            retention_percent: time_percent.max(bytes_percent).min(100),
            waiting,
            standing_ms: notes.standstill.observe(now.mono_ms, waiting, progress.locks, counts),
            expired_ago_ms: notes.expired.1.map(|at| now.mono_ms - at),
            invalid_headers: problems.invalid_headers,
            letter_problem: problems.letter,
            scan_problem: problems.scan,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_were_given_up_are_recent_for_at_least_a_minute() {
        let mut periods = Periods::default();
        let seen = [(0, 0), (50, 7), (60, 7), (119, 7), (120, 8)].map(|(seconds, given_up): (u64, u64)| {
            periods.recent(seconds * 1000, ShareCounts { given_up, ..Default::default() }, (0, 0)).given_up
        });
        assert_eq!(seen, [0, 7, 7, 7, 1]);
    }

    #[test]
    fn delays_open_transactions_and_renewed_locks_are_no_standstill() {
        let progress = ShareProgress { lag: 100, blocked: 60, ..ShareProgress::default() };
        assert_eq!(
            (waiting(&progress, 0), waiting(&ShareProgress { delayed: 30, ..progress }, 10)),
            (100, 0)
        );
        let (mut standstill, mut counts) = (Standstill::default(), ShareCounts::default());
        assert_eq!([1, 50].map(|now| standstill.observe(now, 9, 1, counts)), [0, 0]);
        (counts.timed_out, counts.given_up) = (1, 1);
        assert_eq!(standstill.observe(61, 9, 1, counts), 60);
        counts.accepted = 1;
        assert_eq!([70, 80, 90].map(|now| standstill.observe(now, 9, 0, counts)), [0, 0, 10]);
    }
}
