//! One round of uploads: the blocks of some partitions go up, then their manifests, and then one command commits their heads.
//! Nothing counts before that. The objects of a round that fails are garbage, so a round repeats only its failed writes.

use super::downloads::Downloads;
use super::objects::ASTRAY;
use super::upload::{Stop, Uploader};
use bytes::Bytes;
use ringlog_base::{ErrorCode, Offset, TopicPartition, join_all};
use ringlog_cluster::{Location, ObjectId, TierChange, TierCommand};
use ringlog_io::{ObjectError, TimeSlice};
use ringlog_metrics::condition::StoreWork;
use ringlog_shard_context::FIRST_SHARD;
use ringlog_shard_context::message::ToTiering;
use ringlog_tier::contents::measure;
use ringlog_tier::packing::{Lifetime, pack};
use ringlog_tier::upload::NewBlob;
use std::cell::Cell;
use std::time::Duration;

/// The manifests that are downloaded at the same time.
const MANIFESTS_AT_ONCE: usize = 32;
/// The heads in one command, which every shard of the cluster applies in one step.
const CHANGES_PER_COMMAND: usize = 2000;
/// The seconds before each further attempt to write an object. A store that is away for longer fails the round, because
/// the retention of the round's partitions waits meanwhile.
const RETRY_PAUSES: [u64; 4] = [0, 1, 2, 4];
/// A round makes no further attempt after this time, because its epoch holds up the sweep. The time counts from the first
/// attempt, or from the first failure if an object is finished.
const FRUITLESS_MAX: Duration = Duration::from_secs(30);

/// The partitions that aren't named have failed.
#[derive(Default)]
pub(super) struct Ended {
    /// Each partition with the end of its tier.
    pub(super) committed: Vec<(TopicPartition, Offset)>,
    /// The partitions for which the round had no budget left.
    pub(super) postponed: Vec<TopicPartition>,
    /// Whether the round's objects may have gone to another place than the cluster's.
    pub(super) is_astray: bool,
}

pub(super) struct Round<'a> {
    pub(super) downloads: &'a Downloads,
    /// Whether the objects wait for the blobs of other shards.
    pub(super) shares_objects: bool,
    /// The memory for the round's blobs.
    pub(super) bytes: usize,
    /// Called with the bytes of the blobs and the ms that their upload took, or with `None` after a failure.
    pub(super) report_speed: &'a dyn Fn(Option<(usize, u64)>),
    /// Called when the round needs little memory any more, so that the next round can use the link.
    pub(super) free_memory: &'a dyn Fn(),
}

impl Round<'_> {
    pub(super) async fn run(&self, mut uploads: Vec<Uploader<'_>>, may_write: bool) -> Ended {
        let (node, mut epoch) = (self.downloads.node(), u64::MAX);
        let _hold = node.hold_epoch();
        let mut writing: Vec<_> =
            uploads.iter_mut().filter(|it| it.upload().needs_store() && may_write).collect();
        let has_written = !writing.is_empty();
        let mut failure = self.write(&mut writing, &mut epoch).await.err().map(String::from);
        if failure.is_some() {
            (self.report_speed)(None);
        }
        (self.free_memory)();
        let mut ended = Ended::default();
        if epoch < u64::MAX
            && failure.is_none()
            && let Err(why) = self.check_claim().await
        {
            (failure, ended.is_astray) = (Some(why), true);
            uploads.retain(|it| !it.upload().has_new_manifest());
        }
        for some in uploads.chunks(CHANGES_PER_COMMAND) {
            let now_ms = node.agreed_now().wall_ms;
            let changes: Vec<TierChange> = some.iter().filter_map(|it| it.upload().change(now_ms)).collect();
            // A change of the active controller is no fault of the store.
            if !changes.is_empty()
                && let Err(refusal) = node.tier_command(TierCommand::Commit { epoch, changes }).await
                && refusal.error == ErrorCode::InvalidUpdateVersion
            {
                failure = Some(refusal.message);
            }
        }
        for upload in uploads {
            let key = upload.key();
            match upload.end() {
                Ok(end) => ended.committed.push((key, end)),
                Err(Stop::OverBudget) => ended.postponed.push(key),
                Err(Stop::Failed(why)) => {
                    failure = failure.or_else(|| Some(format!("{}: {why}", node.name_of(key))))
                }
                Err(Stop::Outdated) => {}
            }
        }
        if has_written {
            node.note_store_work(StoreWork::Upload, failure);
        }
        ended
    }

    /// One failed read must not waste the round's objects.
    async fn check_claim(&self) -> Result<(), String> {
        let node = self.downloads.node();
        self.with_retries(&Cell::new(true), || node.find_claim())
            .await?
            .then_some(())
            .ok_or(ASTRAY.to_owned())
    }

    /// Lowers `epoch` to that of the oldest new object.
    async fn write(&self, uploads: &mut [&mut Uploader<'_>], epoch: &mut u64) -> Result<(), ObjectError> {
        let world = self.downloads.node().world();
        let (slice, mut budget, mut blobs) = (TimeSlice::begin(world), self.bytes, Vec::new());
        for some in uploads.chunks_mut(MANIFESTS_AT_ONCE) {
            let loaded = join_all(some.iter_mut().map(|it| it.load_manifest(budget > 0))).await;
            // If the store is away, each further attempt would take as long.
            budget = if loaded.contains(&true) { budget } else { 0 };
            for upload in some {
                blobs.extend(upload.cut(&mut budget, &slice).await);
                slice.yield_if_over(world).await;
            }
        }
        let began_ms = self.downloads.node().now().mono_ms;
        let (mut locations, mut manifests) = (self.put(blobs, epoch).await?.into_iter(), Vec::new());
        (self.report_speed)(Some((self.bytes - budget, self.downloads.node().now().mono_ms - began_ms)));
        for upload in uploads.iter_mut() {
            manifests.extend(upload.next_manifest(&mut locations).await);
            slice.yield_if_over(world).await;
        }
        if manifests.iter().map(NewBlob::bytes).sum::<usize>() < self.bytes / 16 {
            (self.free_memory)();
        }
        let mut locations = self.put(manifests, epoch).await?.into_iter();
        uploads.iter_mut().for_each(|it| it.note_manifest_written(&mut locations));
        Ok(())
    }

    /// Returns the location of each blob.
    async fn put(&self, blobs: Vec<NewBlob>, epoch: &mut u64) -> Result<Vec<Location>, ObjectError> {
        let node = self.downloads.node();
        let small = |number: usize| u32::try_from(number).expect("an object is below 4 GiB");
        let (slice, mut locations) = (TimeSlice::begin(node.world()), Vec::new());
        for blob in &blobs {
            locations.push(measure(&blob.buffers));
            slice.yield_if_over(node.world()).await;
        }
        let objects = pack(&blobs.iter().map(|it| (it.topic, it.lifetime, it.bytes())).collect::<Vec<_>>());
        let buffers =
            |members: &[usize]| members.iter().flat_map(|index| blobs[*index].buffers.clone()).collect();
        let has_objects = Cell::new(*epoch < u64::MAX);
        let written = join_all(objects.iter().map(|(lifetime, members)| {
            self.with_retries(&has_objects, || self.put_object(*lifetime, buffers(members)))
        }))
        .await;
        for ((_, members), written) in objects.iter().zip(written) {
            let (object, mut position) = written?;
            *epoch = object.epoch.min(*epoch);
            for &index in members {
                locations[index] = Location { object, position: small(position), ..locations[index] };
                position += blobs[index].bytes();
            }
        }
        Ok(locations)
    }

    /// Repeats a call whose failure would waste the round's other objects.
    async fn with_retries<T, F: Future<Output = Result<T, ObjectError>>>(
        &self,
        has_objects: &Cell<bool>,
        write: impl Fn() -> F,
    ) -> Result<T, ObjectError> {
        let node = self.downloads.node();
        let (began, mut outcome) = (node.world().mono(), write().await);
        let failed_at = node.world().mono();
        for seconds in RETRY_PAUSES {
            let may_retry =
                node.world().mono() < if has_objects.get() { failed_at } else { began } + FRUITLESS_MAX;
            let Some(error) = outcome.as_ref().err().filter(|_| may_retry) else { break };
            node.note_store_work(StoreWork::Upload, Some(error.to_string()));
            node.world().sleep(Duration::from_secs(seconds)).await;
            if node.is_draining() || !node.view().read().tier().status().is_owner {
                break;
            }
            outcome = write().await;
        }
        has_objects.update(|it| it || outcome.is_ok());
        outcome
    }

    async fn put_object(
        &self,
        lifetime: Lifetime,
        blobs: Vec<Bytes>,
    ) -> Result<(ObjectId, usize), ObjectError> {
        let node = self.downloads.node();
        if self.shares_objects {
            return node.ask(FIRST_SHARD, |from| ToTiering::Pack { from, lifetime, blobs }).await;
        }
        Ok((node.put_object(blobs).await?, 0))
    }
}
