//! Checks the indexes of the partitions that this shard leads, and repairs them. A compacted log is uploaded again from the
//! disk. Any other index is rebuilt from the labels of its blocks, and its gaps are filled from the disk.
//!
//! A failed read of an index causes a check. Checks also run periodically, because an idle partition never reads its index.

use super::blocks::LedLog;
use super::downloads::Downloads;
use super::upload::{Stop, leader_log};
use super::uploads::Uploads;
use crate::objects::TierContext;
use ringlog_backup::rebuild::{ObjectWriter, Purpose, Rebuild, Remains};
use ringlog_backup::{Depth, Labels, Place, probe, read_sound, scan};
use ringlog_base::{LeaderEpoch, Offset, Order, SortedMap, TopicPartition, weighted_chunks};
use ringlog_cluster::{TierChange, TierCommand, TierHead, Topic};
use ringlog_io::{ObjectError, TimeSlice};
use ringlog_log::state::PriorState;
use ringlog_metrics::condition::StoreWork;
use ringlog_shard_replicas::{Partition, Replicas};
use ringlog_storage::LogContents;
use ringlog_tier::contents::Label;
use ringlog_tier::cover::{Reach, Rebuilt};
use ringlog_tier::{Entry, Takeover};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// How often the task looks for partitions whose reads have failed, unless the upload interval is shorter.
const TICK: Duration = Duration::from_secs(5);
/// The upload intervals between two audits, unless that would take more than `READS_PER_INTERVAL`.
const PAUSE_INTERVALS: u32 = 10;
const READS_PER_INTERVAL: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_hours(24);
/// One of this many audits also reads the groups' offsets, and looks whether unknown blocks have come back.
const AUDITS_PER_DEEP_AUDIT: u32 = 6;
/// One audit looks for about this many of the blocks that the disks have too, and for this many of one partition. The next
/// audit goes on after them.
const PROBES_PER_AUDIT: usize = 256;
const PROBES_PER_PARTITION: usize = 64;
/// One scan of the store takes no further partitions at this many blocks, whose labels it keeps in memory.
const SCANNED_BLOCKS: usize = 200_000;

pub(super) async fn audit_task(downloads: Rc<Downloads>, uploads: Rc<Uploads>) {
    let (node, replicas, mut tour) = (downloads.node(), downloads.replicas(), Tour::default());
    let (world, interval) = (node.world(), node.conf().remote.upload_interval);
    let status = || node.view().read().tier().status();
    let (mut due_at, mut count, mut claim) = (world.mono() + PAUSE_INTERVALS * interval, 0, status().claim);
    while !node.is_draining() {
        world.next_period(TICK.min(interval)).await;
        if !status().is_owner {
            continue;
        }
        // Another cluster has had the place, and may have replaced indexes and compacted logs.
        let has_returned = std::mem::replace(&mut claim, status().claim).is_some_and(|it| Some(it) != claim);
        let is_due = has_returned || world.mono() >= due_at;
        count += u32::from(is_due);
        let is_deep = is_due && count.is_multiple_of(AUDITS_PER_DEEP_AUDIT);
        let (slice, mut audit) = (
            TimeSlice::begin(world),
            Audit { downloads: &downloads, node, replicas, is_deep, reads: 0, damaged: Vec::new() },
        );
        if is_due {
            tour.go_on(&audit, uploads.tiered()).await;
        }
        let suspects = node.objects().take_suspects();
        let mut keys = suspects.clone();
        if is_due {
            keys.extend(uploads.tiered());
        }
        for key in keys {
            replicas.get_mut(key).into_iter().for_each(|mut it| it.tier_mut().is_copy_stale |= has_returned);
            // Uploads and downloads report a store that fails.
            _ = audit.check(key, suspects.contains(&key)).await;
            slice.yield_if_over(world).await;
        }
        if let Err(why) = audit.repair_all().await {
            node.note_store_work(
                StoreWork::Upload,
                Some(format!("what the store has lost can't be repaired: {why}")),
            );
        }
        if is_due {
            let for_reads =
                (interval / READS_PER_INTERVAL).saturating_mul(audit.reads.try_into().unwrap_or(u32::MAX));
            due_at = world.mono() + for_reads.min(PAUSE_MAX).max(PAUSE_INTERVALS * interval);
        }
    }
}

/// Looks for the blocks that could be uploaded again, so that the backup is repaired long before their segments are due.
#[derive(Default)]
struct Tour {
    last: Option<TopicPartition>,
    /// Where the tour goes on in each partition that it hasn't finished.
    next_offsets: SortedMap<TopicPartition, Offset>,
}

impl Tour {
    async fn go_on(&mut self, audit: &Audit<'_>, mut keys: Vec<TopicPartition>) {
        self.next_offsets.retain(|key, _| keys.binary_search(key).is_ok());
        let (visited, mut probes) = (keys.partition_point(|it| Some(*it) <= self.last), 0);
        keys.rotate_left(visited);
        for key in keys {
            let Some((head, _)) = audit.led_head(key).filter(|_| probes < PROBES_PER_AUDIT) else { continue };
            let Range { start, end } = audit.local_offsets(key, &head);
            let from = self.next_offsets.remove(&key).unwrap_or(start).max(start);
            (self.last, probes) = (Some(key), probes + 1);
            match probe(audit.node.objects(), &head, from..end, PROBES_PER_PARTITION, Depth::LastByte).await {
                Ok((next, blocks)) => {
                    self.next_offsets.extend((next < end).then_some((key, next)));
                    probes += blocks;
                }
                Err(error) if error.is_loss() => audit.node.objects().suspect_index(key),
                Err(_) => return,
            }
        }
    }
}

struct Damaged {
    key: TopicPartition,
    /// `None` if an earlier repair has left a gap.
    loss: Option<ObjectError>,
    /// The number of blocks to look for, if the index doesn't lead to all.
    scanned_blocks: Option<u64>,
}

struct Audit<'a> {
    downloads: &'a Rc<Downloads>,
    node: &'a TierContext,
    replicas: &'a Replicas,
    is_deep: bool,
    /// About the number of requests so far.
    reads: usize,
    damaged: Vec<Damaged>,
}

impl Audit<'_> {
    /// The metadata decides, because a leader with an empty disk has no role until it can read the index.
    fn led_head(&self, key: TopicPartition) -> Option<(TierHead, LeaderEpoch)> {
        let (node, view) = (self.node, self.node.view().read());
        let entry = view.partition(key).filter(|it| it.leader == node.id())?;
        Some((view.tier().head(key).filter(|it| it.manifest.is_some())?, entry.leader_epoch))
    }

    fn can_upload_again(&self, key: TopicPartition, head: &TierHead) -> bool {
        let log = self.replicas.with(key, leader_log);
        log.is_some_and(|it| it.can_replace_copy(head) && it.uploadable_end >= head.end())
    }

    /// The uploaded offsets that the disk has too.
    fn local_offsets(&self, key: TopicPartition, head: &TierHead) -> Range<Offset> {
        let log = self.replicas.with(key, leader_log).unwrap_or_default();
        log.start.max(head.start)..log.uploadable_end.min(head.end())
    }

    /// What the store has of an index. With `probes`, that leaves out the lost blocks that the disk could replace.
    async fn remains(
        &self,
        key: TopicPartition,
        head: &TierHead,
        probes: bool,
    ) -> Result<(Remains, bool), ObjectError> {
        let (store, local) = (self.node.objects(), self.local_offsets(key, head));
        let mut remains = Remains::read(store, head).await?.with_checked_front(store, head).await?;
        let has_gap = remains.has_gap(head);
        // A compacted log with a gap is being uploaded again.
        if probes && !local.is_empty() && !(has_gap && self.can_upload_again(key, head)) {
            remains = remains.without_lost(store, local, self.node.leaders_depth()).await?;
        }
        Ok((remains, has_gap))
    }

    async fn check(&mut self, key: TopicPartition, is_suspect: bool) -> Result<(), ObjectError> {
        let Some((head, _)) = self.led_head(key) else { return Ok(()) };
        let (node, is_on_disk) = (self.node, self.can_upload_again(key, &head));
        let (remains, has_gap) = self.remains(key, &head, is_suspect).await?;
        let mut loss = remains.loss;
        self.reads += 3 + remains.blocks.len() / 64;
        // The logs of other topics may be too large to download so often.
        let has_groups = node.view().read().topic_by_id(key.topic).is_some_and(Topic::has_group_state);
        for entry in remains.blocks.iter().filter(|_| self.is_deep && has_groups && is_on_disk && !has_gap) {
            loss = loss
                .or(read_sound(node.objects(), entry.location, Ok).await.err().filter(ObjectError::is_loss));
        }
        let needs_scan = has_gap && !is_on_disk;
        if loss.is_some() || needs_scan && self.is_deep {
            self.damaged.push(Damaged { key, loss, scanned_blocks: needs_scan.then_some(head.all.blocks) });
        }
        Ok(())
    }

    /// Fails unless the place is the cluster's. A bucket that is missing as a whole may come back.
    async fn own_takeovers(&self) -> Result<Vec<Takeover>, String> {
        let node = self.node;
        let place = Place::read(node.objects()).await?;
        let claim = node.view().read().tier().status().claim.filter(|it| place.claims.last() == Some(it));
        Ok(place
            .takeovers(node.objects(), claim.ok_or("the place lacks this cluster's claim")?.generation)
            .await?
            .0)
    }

    async fn repair_all(&mut self) -> Result<(), String> {
        let node = self.node;
        let blocks = |it: &Damaged| usize::try_from(it.scanned_blocks.unwrap_or(0)).unwrap_or(usize::MAX);
        for some in weighted_chunks(std::mem::take(&mut self.damaged), SCANNED_BLOCKS, blocks) {
            let takeovers = self.own_takeovers().await?;
            let mut labels: Labels =
                some.iter().filter_map(|it| it.scanned_blocks.map(|_| (it.key, Vec::new()))).collect();
            if !labels.is_empty() {
                self.reads +=
                    scan(node.objects(), &takeovers, u64::MAX, &mut labels, node.world().wall_ms()).await?;
                self.own_takeovers().await?;
            }
            for Damaged { key, loss, .. } in some {
                // The uploads of a busy partition would always commit first.
                self.change(key, &|it| it.tier_mut().is_being_repaired = true);
                let outcome = self.repair(key, loss, labels.remove(&key)).await;
                self.change(key, &|it| it.tier_mut().is_being_repaired = false);
                outcome.map_err(|why| format!("{}: {why}", node.name_of(key)))?;
            }
        }
        Ok(())
    }

    fn change(&self, key: TopicPartition, change: &dyn Fn(&mut Partition)) {
        self.replicas.get_mut(key).into_iter().for_each(|mut it| change(&mut it));
    }

    async fn repair(
        &self,
        key: TopicPartition,
        loss: Option<ObjectError>,
        labels: Option<Vec<Label>>,
    ) -> Result<(), String> {
        let Some((head, leader_epoch)) = self.led_head(key) else { return Ok(()) };
        let (node, store, now_ms) = (self.node, self.node.objects(), self.node.world().wall_ms());
        let loss = loss.map_or_else(|| "blocks were missing".to_owned(), String::from);
        if self.can_upload_again(key, &head) {
            self.change(key, &|it| it.tier_mut().copy_lost_in = Some(leader_epoch));
            let what = "the object store has lost a part of a compacted log, which is now uploaded again";
            tracing::error!(partition = %node.name_of(key), loss, "{what}");
            return Ok(());
        }
        let (remains, has_gap) = self.remains(key, &head, true).await?;
        if labels.is_none() && has_gap {
            return Ok(());
        }
        let hold = node.hold_epoch();
        let (epoch, random) = (*hold, &|| node.world().random());
        let writer = ObjectWriter { store, epoch, random, now_ms, is_rehearsal: false };
        let log = LedLog { downloads: self.downloads, key, epoch: leader_epoch };
        let Some(mut rebuilt) =
            self.rebuild(&log, head, remains, &labels.unwrap_or_default(), &writer).await?
        else {
            return Ok(());
        };
        let own_state =
            |it: &Partition| PriorState { producers: it.producers().clone(), epochs: it.epochs().clone() };
        rebuilt.state =
            self.replicas.leads(key).and_then(|_| self.replicas.with(key, own_state)).or(rebuilt.state);
        let change = TierChange {
            partition: key,
            leader_epoch,
            base: head.manifest,
            head: writer.write(&rebuilt, Purpose::Repair).await?,
        };
        node.check_claim().await?;
        node.tier_command(TierCommand::Commit { epoch, changes: vec![change] })
            .await
            .map_err(|refusal| refusal.message)?;
        if self.led_head(key).is_some_and(|(now, _)| now.manifest == change.head.manifest) {
            let gaps: Vec<_> = rebuilt.cover.gaps().collect();
            let what = "the object store has lost a part of a log, which is now rebuilt from its blocks and the disk";
            tracing::error!(partition = %node.name_of(key), loss, missing_offsets = ?gaps, "{what}");
        } else {
            self.node.objects().suspect_index(key);
        }
        Ok(())
    }

    /// `None` if the old index is sound, and no block was found for its gaps.
    async fn rebuild(
        &self,
        log: &LedLog<'_>,
        head: TierHead,
        mut remains: Remains,
        labels: &[Label],
        writer: &ObjectWriter<'_>,
    ) -> Result<Option<Rebuilt>, String> {
        let is_compacted = self.replicas.with(log.key, |it| it.replica().log().rules().compacted);
        let rebuild = Rebuild {
            store: writer.store,
            key: log.key,
            head,
            labels,
            is_usable: &|_| true,
            is_compacted: is_compacted.ok_or("the replica is gone")?,
            reads_from: head.end(),
            reach: Reach::KnownEnd,
            now_ms: writer.now_ms,
        };
        remains.blocks.retain(|it| !it.is_missing());
        let (known, mut rebuilt) = (remains.blocks.len(), rebuild.run(&remains).await?);
        // A compacted log may have lost a tombstone whose value is in an older block.
        for gap in rebuilt.cover.gaps().filter(|_| !rebuild.is_compacted) {
            remains.blocks.extend(self.upload_again(log, &head, gap, rebuilt.cover.copy, writer).await?);
        }
        if remains.blocks.len() > known {
            remains.blocks.order_by_key(|it| it.start);
            rebuilt = rebuild.run(&remains).await?;
        }
        let has_more = rebuilt.cover.parts.iter().flat_map(|it| it.block).count() > known;
        Ok((remains.loss.is_some() || has_more).then_some(rebuilt))
    }

    /// Uploads what the disk has of a gap.
    async fn upload_again(
        &self,
        log: &LedLog<'_>,
        head: &TierHead,
        gap: Range<Offset>,
        copy: u64,
        writer: &ObjectWriter<'_>,
    ) -> Result<Vec<Entry>, String> {
        let (slice, bytes_max) = (TimeSlice::begin(self.node.world()), self.downloads.budget().block_bytes);
        let (mut entries, mut next) = (Vec::new(), gap.start);
        loop {
            let local = self.local_offsets(log.key, head);
            let (from, end) = (next.max(local.start), gap.end.min(local.end));
            if from >= end || self.replicas.leads(log.key) != Some(log.epoch) {
                return Ok(entries);
            }
            let block =
                log.read_block(from..end, from, bytes_max, &slice).await.map_err(|stop| match stop {
                    Stop::Failed(why) => why,
                    Stop::OverBudget | Stop::Outdated => "the log has changed meanwhile".to_owned(),
                })?;
            next = block.0.offsets.end;
            let label =
                |it: &mut Label| (it.leader_epoch, it.tier) = (log.epoch, Some(head.start..head.end()));
            entries.push(writer.put_block(block, copy, label).await?);
        }
    }
}
