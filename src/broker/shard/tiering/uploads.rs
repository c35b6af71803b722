//! Decides which of the partitions that this shard leads go up when, and reports how far they lag.

use super::blocks::LedLog;
use super::downloads::Downloads;
use super::round::Round;
use super::upload::{Uploader, leader_log};
use super::witnesses::Witnesses;
use ringlog_base::memory::PoolKind;
use ringlog_base::notify::Notify;
use ringlog_base::{LeaderEpoch, Offset, SortedMap, TopicPartition};
use ringlog_cluster::{Claim, TierHead};
use ringlog_io::TimeSlice;
use ringlog_metrics::condition::{Condition, StoreWork};
use ringlog_shard_replicas::Partition;
use ringlog_storage::LogState;
use ringlog_tier::link::RoundSize;
use ringlog_tier::packing::OBJECT_BYTES;
use ringlog_tier::schedule::{Backlog, Candidate, Progress, ROUNDS_MAX, busy, bytes_between, take_round};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The pause after a partition's upload has failed, unless the upload interval is shorter.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// The pause while the cluster claims its place for the first tiered topic.
const CLAIM_PAUSE: Duration = Duration::from_millis(300);
/// An upload is reported as behind after three intervals and this time.
const BEHIND_MS: i64 = 10_000;
/// A new leader, or that of a newly tiered topic, doesn't wait for the end of the interval with a backlog of this size.
const INHERITED_BYTES_MIN: u64 = 1 << 20;

/// A partition in one leader epoch.
#[derive(Default)]
struct Led {
    epoch: LeaderEpoch,
    since_ms: i64,
    progress: Progress,
    last_round: u64,
    /// No round takes the partition before this time, which is `Duration::MAX` while it is in one.
    free_at: Duration,
    /// The number of the last survey that has found the partition.
    survey: u64,
}

/// What one pass has found. It includes every replica that has something to upload.
#[derive(Default)]
pub(super) struct Survey {
    number: u64,
    now_ms: i64,
    ends_interval: bool,
    candidates: Vec<Candidate>,
    scattered: Backlog,
    backlog_bytes: u64,
    /// The largest lag, its partition, and the start of a transaction that causes it.
    slowest: Option<(i64, TopicPartition, Option<Offset>)>,
}

impl Survey {
    pub(super) fn ends_interval(&self) -> bool {
        self.ends_interval
    }
}

pub(super) struct Uploads {
    downloads: Rc<Downloads>,
    witnesses: Witnesses,
    led: RefCell<SortedMap<TopicPartition, Led>>,
    /// The replicas that may be tiered, with their local and remote bytes at their last survey, and the sums of those.
    tiered: RefCell<SortedMap<TopicPartition, [u64; 2]>>,
    total_bytes: [Cell<u64>; 2],
    /// The number of the last survey, and its time.
    surveyed: Cell<(u64, i64)>,
    size: Cell<RoundSize>,
    /// The rounds that hold blocks: the busy rounds, and the quiet round.
    loaded_rounds: [Cell<usize>; 2],
    /// Includes the rounds that only have to write their manifests and commit.
    busy_rounds: Cell<usize>,
    has_quiet_round: Cell<bool>,
    round_ended: Notify,
    /// The claim that this shard has seen in its store.
    seen_claim: Cell<Option<Claim>>,
    behind: RefCell<Option<Condition>>,
}

impl Uploads {
    pub(super) fn new(downloads: &Rc<Downloads>) -> Rc<Self> {
        let (led, surveyed, busy_rounds, has_quiet_round, round_ended, seen_claim, behind) =
            Default::default();
        Rc::new(Uploads {
            downloads: downloads.clone(),
            witnesses: Witnesses::default(),
            led,
            tiered: RefCell::default(),
            total_bytes: Default::default(),
            surveyed,
            size: Cell::new(RoundSize::new(downloads.budget().round_bytes)),
            loaded_rounds: Default::default(),
            busy_rounds,
            has_quiet_round,
            round_ended,
            seen_claim,
            behind,
        })
    }

    pub(super) async fn round_ended(&self) {
        self.round_ended.notified().await;
    }

    pub(super) async fn witness_task(self: Rc<Self>) {
        self.witnesses.ask_task(self.downloads.node()).await;
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        self.behind.borrow().clone()
    }

    fn interval_ms(&self) -> i64 {
        i64::try_from(self.downloads.node().conf().remote.upload_interval.as_millis())
            .expect("the setting has a bound")
    }

    /// Intervals end by the wall clock, so that all shards share their objects, and all brokers a snapshot.
    pub(super) fn begin_survey(&self) -> Survey {
        let ((number, last_ms), now_ms) = (self.surveyed.get(), self.downloads.node().agreed_now().wall_ms);
        self.surveyed.set((number + 1, now_ms));
        Survey {
            number: number + 1,
            now_ms,
            ends_interval: last_ms / self.interval_ms() != now_ms / self.interval_ms(),
            ..Survey::default()
        }
    }

    pub(super) fn tiered(&self) -> Vec<TopicPartition> {
        self.tiered.borrow().keys().copied().collect()
    }

    /// Forgets a replica that is closed, or isn't tiered.
    pub(super) fn forget(&self, key: TopicPartition) {
        self.led.borrow_mut().remove(&key);
        self.count_bytes(self.tiered.borrow_mut().remove(&key), [0; 2]);
    }

    fn count_bytes(&self, before: Option<[u64; 2]>, now: [u64; 2]) {
        for (kind, total) in self.total_bytes.iter().enumerate() {
            total.update(|bytes| bytes + now[kind] - before.unwrap_or_default()[kind]);
        }
    }

    /// Returns whether the next survey needs the replica even if neither its log nor the metadata changes.
    pub(super) fn survey(&self, partition: &mut Partition, survey: &mut Survey) -> bool {
        let (key, node) = (partition.key(), self.downloads.node());
        partition.tier_mut().is_rewriting &= partition.replica().is_leading();
        if !partition.may_be_tiered() && partition.tier().head().is_none() {
            self.forget(key);
            return false;
        }
        let is_tiered = partition.may_be_tiered() && node.view().read().is_tiered(key.topic);
        let is_online = is_tiered && partition.state() != LogState::Offline;
        let is_led = is_online && partition.replica().is_serving();
        let bytes = [
            if is_tiered { self.downloads.replicas().reader().size_bytes(key) } else { 0 },
            partition.tier().head().filter(|_| is_led).map_or(0, |head| head.all.bytes),
        ];
        self.count_bytes(self.tiered.borrow_mut().insert(key, bytes), bytes);
        if is_led {
            return self.survey_leader(partition, survey);
        }
        self.led.borrow_mut().remove(&key);
        is_online && node.view().read().partition(key).is_some_and(|it| it.leader == node.id())
    }

    fn survey_leader(&self, partition: &mut Partition, survey: &mut Survey) -> bool {
        let (key, node) = (partition.key(), self.downloads.node());
        let local = self.downloads.replicas().reader();
        let mut all = self.led.borrow_mut();
        let led = all.entry(key).or_default();
        let (epoch, is_compacted) =
            (partition.replica().log().epoch(), partition.replica().log().rules().compacted);
        let head = partition
            .tier()
            .head()
            .copied()
            .unwrap_or(TierHead::empty(partition.replica().log().log_start()));
        if led.survey == 0 || led.epoch != epoch {
            *led = Led { epoch, since_ms: survey.now_ms, ..Led::default() };
            // The first copy of another leader may have a value whose tombstone this replica has already removed.
            partition.tier_mut().is_rewriting |=
                is_compacted && head.manifest.is_some() && head.complete_ms == 0;
        }
        let is_new = std::mem::replace(&mut led.survey, survey.number) == 0;
        let log = partition.replica().log();
        let (from, upto) = (head.end(), leader_log(partition).uploadable_end);
        let segments = local.segments_after(key, from);
        let bytes = bytes_between(from, upto, segments.iter().copied());
        if survey.ends_interval || is_new && bytes >= INHERITED_BYTES_MIN {
            // A new leader doesn't know yet how much of its log is committed.
            let committed = if partition.replica().has_committed_epoch_start() {
                log.high_watermark()
            } else {
                log.log_end()
            };
            led.progress.end_interval(survey.now_ms, committed, upto);
        }
        let has_more = from < log.log_end() && !partition.tier().conf.is_some_and(|it| it.is_copy_disabled);
        if has_more && from < log.high_watermark() {
            survey.backlog_bytes += bytes_between(from, log.high_watermark(), segments.into_iter());
            let lag_ms = survey.now_ms - if head.complete_ms > 0 { head.complete_ms } else { led.since_ms };
            survey.slowest = survey.slowest.max(Some((
                lag_ms,
                key,
                Some(log.last_stable_offset()).filter(|it| *it <= from),
            )));
        }
        // A partition whose uploads fail takes no share from the others.
        let is_free = led.free_at <= node.world().turn_start();
        let is_scattered = (is_free || led.free_at == Duration::MAX)
            && (log.log_start()..upto).contains(&from)
            && local.is_scattered(key, from)
            && Backlog::needs_steps(bytes);
        if is_scattered {
            survey.scattered.add(bytes);
        }
        if is_free {
            survey.candidates.push(Candidate {
                partition: key,
                bytes: if partition.tier().is_rewriting { local.size_bytes(key) } else { bytes },
                is_scattered,
                segment_bytes: local.conf(key).segment_bytes,
                is_due: led.progress.is_due(),
                last_round: led.last_round,
            });
        }
        partition.tier_mut().waiting_bytes = bytes;
        has_more || !is_free || led.progress.is_due() || partition.tier().is_rewriting
    }

    pub(super) fn begin_rounds(self: &Rc<Self>, mut survey: Survey) {
        let (node, round_bytes) = (self.downloads.node(), self.size.get().bytes());
        self.report(&survey);
        let cached_bytes = node.conf().memory.tail_cache_bytes / usize::from(node.owners()) / 4;
        let is_busy = busy(&survey.candidates, cached_bytes as u64);
        // A later round would wait in vain for the blobs of other shards.
        let is_on_time = survey.ends_interval || survey.now_ms % self.interval_ms() < self.interval_ms() / 4;
        let mut begin = |is_quiet: bool| {
            // The quiet round alone would leave the link idle while it commits.
            let needs_help = survey.candidates.iter().filter(|it| it.is_due).map(|it| it.bytes).sum::<u64>()
                >= round_bytes.min(OBJECT_BYTES) as u64;
            let is_wanted = |it: &Candidate| {
                if is_quiet { it.is_due && !is_busy(it) } else { is_busy(it) || it.is_due && needs_help }
            };
            if self.loaded_rounds.iter().map(Cell::get).sum::<usize>() >= ROUNDS_MAX
                || !survey.candidates.iter().any(is_wanted)
            {
                return false;
            }
            let (taken, is_full) =
                take_round(&mut survey.candidates, round_bytes, survey.scattered, &is_wanted);
            taken.iter().for_each(|(key, _)| self.change(*key, &|led| led.free_at = Duration::MAX));
            self.loaded_rounds[usize::from(is_quiet)].update(|rounds| rounds + 1);
            node.pool(PoolKind::Remote).resize(0, round_bytes);
            node.world().spawn(self.clone().run_round(
                taken,
                round_bytes,
                is_quiet,
                is_quiet && !is_full && !needs_help && is_on_time,
            ));
            true
        };
        self.has_quiet_round.set(self.has_quiet_round.get() || begin(true));
        let loaded_max = ROUNDS_MAX - usize::from(!self.size.get().lacks_memory());
        while self.loaded_rounds[0].get() < loaded_max
            && self.busy_rounds.get() < 2 * ROUNDS_MAX
            && begin(false)
        {
            self.busy_rounds.update(|rounds| rounds + 1);
        }
    }

    fn change(&self, key: TopicPartition, change: &dyn Fn(&mut Led)) {
        self.led.borrow_mut().entry(key).and_modify(change);
    }

    fn report(&self, survey: &Survey) {
        let (node, size) =
            (self.downloads.node(), |number: u64| usize::try_from(number).unwrap_or(usize::MAX));
        node.metrics().remote_log_bytes.set(size(self.total_bytes[1].get()));
        node.metrics().remote_local_bytes.set(size(self.total_bytes[0].get()));
        node.metrics().remote_upload_backlog_bytes.set(size(survey.backlog_bytes));
        node.metrics()
            .remote_upload_lag_seconds
            .set(size(survey.slowest.map_or(0, |it| it.0.max(0).unsigned_abs())));
        let behind = survey.slowest.filter(|(lag_ms, ..)| *lag_ms > 3 * self.interval_ms() + BEHIND_MS);
        self.behind.replace(behind.map(|(lag_ms, key, open_offset)| Condition::UploadBehind {
            partition: node.name_of(key),
            lag_ms: lag_ms.unsigned_abs(),
            open_offset,
        }));
    }

    /// Whether the cluster owns the store that this broker sees. Other brokers couldn't read an upload to any other.
    async fn may_write(&self) -> bool {
        let node = self.downloads.node();
        let status = node.view().read().tier().status();
        let Some(claim) = status.claim.filter(|_| status.is_owner) else { return false };
        if self.seen_claim.get() != Some(claim)
            && let Err(why) = node.check_claim().await
        {
            node.note_store_work(StoreWork::Upload, Some(why));
            return false;
        }
        if self.seen_claim.replace(Some(claim)) != Some(claim) {
            node.note_store_work(StoreWork::Upload, None);
        }
        true
    }

    async fn run_round(
        self: Rc<Self>,
        taken: Vec<(TopicPartition, Option<usize>)>,
        bytes: usize,
        is_quiet: bool,
        shares_objects: bool,
    ) {
        let is_unclaimed = self.downloads.node().view().read().tier().status().epoch == 0;
        let (node, may_write) = (self.downloads.node(), self.may_write().await);
        let (slice, mut uploads) = (TimeSlice::begin(node.world()), Vec::new());
        for (key, step_bytes) in &taken {
            let led = self.led.borrow().get(key).map(|it| (it.epoch, it.progress.clone()));
            uploads.extend(led.and_then(|(epoch, progress)| {
                let log = LedLog { downloads: &self.downloads, key: *key, epoch };
                Uploader::begin(log, &self.witnesses, progress, *step_bytes)
            }));
            slice.yield_if_over(node.world()).await;
        }
        let is_loaded = Cell::new(true);
        let free_memory = &|| {
            if is_loaded.take() {
                node.pool(PoolKind::Remote).resize(bytes, 0);
                self.loaded_rounds[usize::from(is_quiet)].update(|rounds| rounds - 1);
                self.round_ended.notify();
            }
        };
        let report_speed = &|speed| match speed {
            Some((bytes, took_ms)) => self.size.update(|it| it.after(bytes, took_ms)),
            None => self.size.set(RoundSize::new(self.downloads.budget().round_bytes)),
        };
        let round = Round { downloads: &self.downloads, shares_objects, bytes, report_speed, free_memory };
        let ended = round.run(uploads, may_write).await;
        if ended.is_astray {
            self.seen_claim.set(None);
        }
        let pause = if is_unclaimed { CLAIM_PAUSE } else { RETRY_PAUSE };
        let retry_at = node.world().mono() + pause.min(node.conf().remote.upload_interval);
        let number = self.surveyed.get().0;
        let postponed_until = if ended.committed.is_empty() { retry_at } else { Duration::ZERO };
        taken.iter().for_each(|(key, _)| {
            self.change(*key, &|led| (led.free_at, led.last_round) = (retry_at, number))
        });
        ended
            .postponed
            .iter()
            .for_each(|key| self.change(*key, &|led| (led.free_at, led.last_round) = (postponed_until, 0)));
        for (key, end) in ended.committed {
            self.change(key, &|led| {
                led.free_at = Duration::ZERO;
                led.progress.note_committed(end);
            });
        }
        if is_quiet {
            self.has_quiet_round.set(false)
        } else {
            self.busy_rounds.update(|rounds| rounds - 1)
        }
        self.round_ended.notify();
    }
}
