//! Lets a replica begin at the end of the tier, with the producers and leader epochs from the store (KIP-1023).
//!
//! A follower does so if its log is empty, or ends before its leader's begins. A leader does so if it lacks uploaded records:
//! after a restore, an unclean election, or the loss of the only disk. So the tier never has to give up records. The leader
//! of a compacted partition downloads all of them. The replica has no role meanwhile.

use super::downloads::Downloads;
use super::reads::RemoteReads;
use ringlog_backup::read_prior_state;
use ringlog_base::{Offset, TopicPartition, WorkQueue};
use ringlog_cluster::{Location, TierHead};
use ringlog_io::ObjectError;
use ringlog_log::damage::placeholder;
use ringlog_log::state::PriorState;
use ringlog_metrics::condition::StoreWork;
use ringlog_replica::ReplicaEvent;
use ringlog_shard_replicas::bootstrap::{Bootstrap, Stage, needed_head};
use ringlog_shard_replicas::remote::RemoteRead;
use ringlog_shard_replicas::roles::assign;
use ringlog_shard_replicas::{Partition, Replicas};
use ringlog_storage::{LogState, Truncation};
use ringlog_tier::{Manifest, OpenTransaction};
use ringlog_wire::batch::{BatchMeta, EndMarker, iter_batches, patch_offsets};
use std::rc::Rc;
use std::time::Duration;

const BOOTSTRAPS_AT_ONCE: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A follower that may get everything from its leader waits only this long for the store, including its time in the queue.
const PATIENCE: Duration = Duration::from_secs(10);
/// A compacted log is appended in steps of this size.
const STEP_BYTES: usize = 1 << 20;
/// The download of a compacted log begins anew after this many failures in a row.
const FAILURES_MAX: u32 = 60;

pub(super) struct Bootstraps {
    downloads: Rc<Downloads>,
    reads: Rc<RemoteReads>,
    /// Queue 0 is for replicas that can't catch up without the store, and queue 1 for followers that could copy
    /// from their leader instead. The `Duration` is the time at which the replica was queued.
    queues: [WorkQueue<(TopicPartition, Stage, Duration)>; 2],
}

impl Bootstraps {
    pub(super) fn new(downloads: &Rc<Downloads>, reads: &Rc<RemoteReads>) -> Rc<Self> {
        let queues = [BOOTSTRAPS_AT_ONCE; 2].map(WorkQueue::new);
        Rc::new(Bootstraps { downloads: downloads.clone(), reads: reads.clone(), queues })
    }

    pub(super) fn queue_if_wanted(self: &Rc<Self>, partition: &mut Partition) {
        if partition.tier().bootstrap.stage != Stage::Wanted {
            return;
        }
        let node = self.downloads.node();
        let stage = Stage::Begun(node.unique_origin().set);
        partition.tier_mut().bootstrap.stage = stage;
        let leads = node.view().read().partition(partition.key()).is_some_and(|it| it.leader == node.id());
        let is_optional = !leads && !partition.tier().bootstrap.is_out_of_range;
        let start = || node.world().spawn(self.clone().bootstrap_task(is_optional));
        self.queues[usize::from(is_optional)].push((partition.key(), stage, node.world().mono()), start);
    }

    async fn bootstrap_task(self: Rc<Self>, is_optional: bool) {
        let (replicas, node, queue) =
            (self.downloads.replicas(), self.downloads.node(), &self.queues[usize::from(is_optional)]);
        loop {
            node.world().yield_now().await;
            let Some((key, stage, since)) = queue.pop() else { return };
            let deadline = is_optional.then_some(since + PATIENCE);
            if let Err(why) = (Attempt { all: &self, replicas, key, stage }).run(deadline).await {
                node.note_store_work(StoreWork::Download, Some(format!("{}: {why}", node.name_of(key))));
                node.objects().suspect_index(key);
                node.world().sleep(RETRY_PAUSE).await;
            }
            let Some(mut partition) = replicas.get_mut(key).filter(|it| it.tier().bootstrap.stage == stage)
            else {
                continue;
            };
            partition.tier_mut().bootstrap = Bootstrap { has_tried: true, ..Bootstrap::default() };
            drop(partition);
            assign(replicas, key);
        }
    }
}

struct Attempt<'a> {
    all: &'a Bootstraps,
    replicas: &'a Replicas,
    key: TopicPartition,
    stage: Stage,
}

impl Attempt<'_> {
    /// `None` if the replica is gone, can't be written, or doesn't need the store any more.
    fn head(&self) -> Option<TierHead> {
        self.replicas
            .with(self.key, |it| needed_head(self.replicas.node(), it).filter(|_| self.is_usable(it)))?
    }

    fn is_usable(&self, partition: &Partition) -> bool {
        partition.tier().bootstrap.stage == self.stage
            && partition.state() == LogState::Online
            && !self.replicas.node().is_draining()
    }

    async fn run(&self, deadline: Option<Duration>) -> Result<(), String> {
        let (replicas, key) = (self.replicas, self.key);
        replicas.writer().wait_for_truncation(key).await;
        let Some(head) = self.head() else { return Ok(()) };
        // A follower stops fetching.
        assign(replicas, key);
        let leads =
            replicas.node().view().read().partition(key).is_some_and(|it| it.leader == replicas.node().id());
        let (mut prior, mut open) = (PriorState::default(), Vec::new());
        if let Some(at) = head.manifest {
            let Some((manifest, state)) = self.read_manifest(at, deadline).await? else { return Ok(()) };
            if leads && replicas.with(key, |it| it.replica().log().rules().compacted) == Some(true) {
                return self.download_all(head, &manifest.open).await;
            }
            prior = state;
            open.clone_from(&manifest.open);
        }
        self.restart(head.end(), prior).await;
        let has_restarted = |it: &Partition| {
            let log = it.replica().log();
            self.is_usable(it) && (log.log_start(), log.log_end()) == (head.end(), head.end())
        };
        // A former leader that returns has these transactions open, and would never get past them.
        if !open.is_empty() && replicas.with(key, has_restarted) == Some(true) {
            let ended = self.end_transactions(head, &open);
            replicas.writer().flush(key).await;
            ended?;
        }
        Ok(())
    }

    /// `None` if the deadline has passed.
    async fn read_manifest(
        &self,
        at: Location,
        deadline: Option<Duration>,
    ) -> Result<Option<(Rc<Manifest>, PriorState)>, ObjectError> {
        let (downloads, node) = (&self.all.downloads, self.all.downloads.node());
        let read = async {
            let manifest = downloads.wait(&|| downloads.manifest(self.key, at)).await?;
            let prior = read_prior_state(node.objects(), &manifest, at, node.world().wall_ms()).await?;
            Ok(Some((manifest, prior)))
        };
        let (Some(deadline), mut outcome) = (deadline, Ok(None)) else { return read.await };
        if let Some(left) = deadline.checked_sub(node.world().mono()) {
            node.within(left, async { outcome = read.await }).await;
        }
        outcome
    }

    async fn restart(&self, at: Offset, prior: PriorState) {
        let (node, writer) = (self.replicas.node(), self.replicas.writer());
        if let Some(mut partition) = self.head().and_then(|_| self.replicas.get_mut(self.key)) {
            if let Some(suppressed) = node.may_log("bootstrap") {
                let (name, own_end) = (node.name_of(self.key), partition.replica().log().log_end());
                tracing::info!(partition = %name, own_end, at, suppressed, "this replica continues the log in the object store");
            }
            partition.tier_mut().bootstrap.prior = Some(Box::new(prior.clone()));
            writer.truncate(self.key, Truncation::Restart(at), prior);
        }
        writer.wait_for_truncation(self.key).await;
    }

    async fn download_all(&self, head: TierHead, open: &[OpenTransaction]) -> Result<(), String> {
        let (mut from, mut failures) = (head.start, 0);
        while from < head.end() {
            let (batches, next) =
                match self.all.reads.wait_and_read(self.key, from..head.end(), STEP_BYTES, true).await {
                    Ok(RemoteRead::Batches { bytes, next, .. }) => (bytes, next),
                    // Only a batch can bring a log to its end.
                    Ok(RemoteRead::Skipped(end)) => (placeholder(end - 1..end, head.last_epoch).into(), end),
                    Err(error) if failures == FAILURES_MAX || self.head().is_none() => {
                        return Err(error.into());
                    }
                    Err(_) => {
                        failures += 1;
                        continue;
                    }
                };
            if from == head.start {
                // The log may start within a batch.
                self.restart(
                    BatchMeta::read(&batches).map_or(from, |it| it.base_offset.min(from)),
                    PriorState::default(),
                )
                .await;
            }
            if self.head().is_none_or(|now| now.manifest != head.manifest) {
                return Ok(());
            }
            let appended = self
                .append(&batches)
                .and_then(|()| if next < head.end() { Ok(()) } else { self.end_transactions(head, open) });
            self.replicas.writer().flush(self.key).await;
            appended?;
            (from, failures) = (next, 0);
        }
        Ok(())
    }

    /// Writes the markers that weren't uploaded, because their coordinators won't send them again. Without an unclean election,
    /// another replica has the markers, and takes over when the logs are compared. A mirror fetches the markers from its source.
    fn end_transactions(&self, head: TierHead, open: &[OpenTransaction]) -> Result<(), String> {
        let node = self.replicas.node();
        if node.view().read().mirrored(self.key.topic).is_some_and(|it| it.phase.follows_source()) {
            return Ok(());
        }
        let entry = node.view().read().partition(self.key).filter(|it| it.leader == node.id()).cloned();
        let Some(entry) =
            entry.filter(|it| it.replicas.len() == 1 || it.unclean_epoch > Some(head.last_epoch))
        else {
            return Ok(());
        };
        assign(self.replicas, self.key);
        (head.end()..).zip(open).try_for_each(|(offset, transaction)| {
            let mut marker = transaction.marker(node.world().wall_ms()).to_vec();
            patch_offsets(&mut marker, offset, entry.leader_epoch);
            self.append(&marker)
        })
    }

    fn append(&self, batches: &[u8]) -> Result<(), String> {
        let mut partition = self.replicas.get_mut(self.key).expect("the caller has found the replica");
        let now_ms = self.replicas.node().world().wall_ms();
        for (at, meta) in iter_batches(batches) {
            let batch = &batches[at..at + meta.bytes];
            // The block's checksum doesn't cover damage before the upload, and the journal relies on the batch's CRC.
            if !meta.crc_fits(batch) {
                return Err(format!(
                    "the batch at offset {} is damaged in the object store",
                    meta.base_offset
                ));
            }
            let event = ReplicaEvent::Restored { meta, marker: EndMarker::read(batch), now_ms };
            partition.step_alone(event).append.ok_or_else(|| {
                format!("the batch at offset {} doesn't continue the log", meta.base_offset)
            })?;
            self.replicas.writer().append_copy(self.key, batch, &meta, now_ms);
        }
        Ok(())
    }
}
