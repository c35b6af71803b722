//! Saves the metadata in the object store. Nothing is deleted, on a disk or in the store, before a snapshot there allows it.
//!
//! 1. The cluster checks that it owns the place.
//! 2. It begins an epoch, which notes the end of every head.
//! 3. It writes the snapshot, and checks again. A restore that claims the place later finds this snapshot.
//! 4. It declares the epoch saved. Replicas may now delete the records below the noted ends.
//! 5. After a pause for readers and the next snapshot, a sweep deletes the objects to which the snapshot doesn't lead.

use super::duty::Duty;
use super::kept::Kept;
use super::restore;
use super::sweeps::Sweeps;
use crate::objects::TierContext;
use ringlog_backup::{Place, Sweep};
use ringlog_cluster::{Claim, TierCommand, TierStatus};
use ringlog_io::{ObjectErrorKind, ObjectStore};
use ringlog_metrics::condition::StoreWork;
use ringlog_tier::{Snapshot, names};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(250);
/// The pause between two snapshots of changing metadata, unless the upload interval is shorter.
const PAUSE: Duration = Duration::from_secs(5);
/// Large metadata is saved less often, down to once in an interval.
const BYTES_PER_SECOND: u64 = 100_000;
/// An epoch expires after two intervals and this time, unless a broker says that an upload still holds it.
const UPLOAD_GRACE: Duration = Duration::from_secs(10);
/// At most this many older snapshots stay, in case the newest is damaged.
const SPARE_SNAPSHOTS: usize = 2;

pub(super) struct Snapshots {
    node: Rc<TierContext>,
    interval: Duration,
    /// The epochs that are too recent to become `epoch_min`, each with the time when it was first seen.
    epochs: VecDeque<(Duration, u64)>,
    epoch_min: u64,
    /// When the last snapshot was taken, and the value that `ClusterState::restorable_changes` keeps until the next change.
    saved: (Duration, u64),
    next_attempt: Duration,
    kept: Kept,
    sweeps: Rc<Sweeps>,
}

impl Snapshots {
    pub(super) fn new(node: Rc<TierContext>) -> Self {
        let (epochs, epoch_min, saved, next_attempt, kept, sweeps) = Default::default();
        Snapshots {
            interval: node.conf().remote.upload_interval,
            node,
            epochs,
            epoch_min,
            saved,
            next_attempt,
            kept,
            sweeps,
        }
    }

    pub(super) async fn snapshot_task(mut self) {
        let node = self.node.clone();
        node.ready().await;
        let (mut duty, mut saved_epoch) = (Duty::new(&node), 0);
        loop {
            node.world().next_period(TICK).await;
            let (now, status) = (node.world().mono(), self.status());
            self.observe_epoch(now, status.epoch);
            let is_due = node.view().read().restorable_changes() != self.saved.1
                || now >= self.saved.0 + self.interval;
            // A cluster without tiered topics may have given up its store.
            let has_work = node.conf().remote.url.is_some()
                || node.view().read().tier().has_topics()
                || status.restore_brokers > 0;
            // A failure of this broker doesn't matter any more when another broker has succeeded.
            if std::mem::replace(&mut saved_epoch, status.saved_epoch) != status.saved_epoch || !has_work {
                [StoreWork::Snapshot, StoreWork::Restore]
                    .into_iter()
                    .for_each(|work| node.note_store_work(work, None));
            }
            if !duty.is_concerned() || !has_work {
                node.objects().set_on_duty(false);
            } else if is_due && now >= self.next_attempt {
                self.next_attempt = now + PAUSE.min(self.interval);
                let Some(held_epoch) = duty.take().await else { continue };
                let status = self.status();
                match status.restore_brokers {
                    0 => node.note_store_work(StoreWork::Snapshot, self.save(held_epoch).await.err()),
                    _ => node.note_store_work(StoreWork::Restore, restore::run(&node, status).await.err()),
                }
                // This broker's own snapshot must not erase the failure of the work that follows it.
                saved_epoch = self.status().saved_epoch;
                duty.hand_over_if_failing().await;
            }
        }
    }

    fn status(&self) -> TierStatus {
        self.node.view().read().tier().status()
    }

    fn observe_epoch(&mut self, now: Duration, epoch: u64) {
        if self.epochs.back().is_none_or(|(_, last)| *last < epoch) {
            self.epochs.push_back((now, epoch));
        }
        let grace = 2 * self.interval + UPLOAD_GRACE;
        while let Some((_, old)) = self.epochs.pop_front_if(|(seen, _)| *seen + grace <= now) {
            self.epoch_min = old;
        }
    }

    /// Returns whether this call has changed the status. If not, the controller has changed or another broker acts for the
    /// cluster, which is no fault of the store.
    async fn set_status(&self, from: TierStatus, to: TierStatus) -> bool {
        self.node.tier_command(TierCommand::SetStatus { from, to }).await.is_ok()
    }

    /// Claims a free place, unless the cluster has records in another. Stops the uploads if the place isn't the cluster's.
    async fn check_place(&self, status: TierStatus) -> Result<Place, String> {
        let mut place = Place::read(self.node.objects()).await?;
        let has_objects = || self.node.view().read().tier().heads().any(|(_, head)| head.manifest.is_some());
        if let Some(claim) = place.returned_claim(&status) {
            let returned =
                TierStatus { claim: Some(claim), is_owner: false, epoch: claim.first_epoch(), ..status };
            self.set_status(status, returned).await;
            return Err("a restore was undone, and this cluster is taking the place back".to_owned());
        }
        let may_claim =
            place.is_free() && !has_objects() || place.lacks_only_claim(self.node.objects(), &status).await;
        if let Some(claim) = status.claim.filter(|_| may_claim) {
            place = Place::claim(self.node.objects(), claim).await?;
        }
        let Some(why) = place.objection(&status) else { return Ok(place) };
        // A broker with old metadata takes its own cluster's snapshots for those of another.
        let is_current =
            !status.is_owner || self.set_status(status, TierStatus { is_owner: false, ..status }).await;
        Err(if is_current { why } else { "the metadata has changed meanwhile".to_owned() })
    }

    async fn save(&mut self, held_epoch: u64) -> Result<(), String> {
        let (node, found) = (self.node.clone(), self.status());
        let claim = found.claim.or_else(|| Some(Claim { generation: 0, random: node.world().random() }));
        let status = TierStatus { claim, ..found };
        if status != found && !self.set_status(found, status).await {
            return Ok(());
        }
        self.check_place(status).await?;
        let begun = TierStatus {
            is_owner: true,
            epoch: status.epoch + 1,
            epoch_min: status.epoch_min.max(self.epoch_min.min(held_epoch)),
            ..status
        };
        // A snapshot must not have a later state than that of the next epoch.
        if !self.set_status(status, begun).await || self.status() != begun {
            return Ok(());
        }
        let (now, view) = (node.world().mono(), node.view());
        let (sweep, changes) = (Sweep::of(view.read().tier()), view.read().restorable_changes());
        let mut defaults = node.retention_defaults().to_vec();
        let minutes = node.conf().groups.offsets_retention.as_secs() / 60;
        defaults.push((Snapshot::OFFSETS_RETENTION.to_owned(), minutes.to_string()));
        let snapshot = Snapshot::encode(&view.read(), &defaults, node.agreed_now().wall_ms, self.interval);
        let due = self.kept.due(&view.read(), now, self.interval);
        let pause = Duration::from_secs(snapshot.len() as u64 / BYTES_PER_SECOND);
        self.next_attempt = self.next_attempt.max(now + pause.min(self.interval));
        node.objects().put(names::snapshot(begun.epoch), vec![snapshot.clone()]).await?;
        let place = self.check_place(begun).await?;
        if !self.set_status(begun, TierStatus { saved_epoch: begun.epoch, ..begun }).await {
            return Ok(());
        }
        self.saved = (now, changes + 1);
        self.sweeps.offer(&node, sweep);
        let old = place
            .snapshots
            .range(claim.map_or(0, Claim::first_epoch)..begun.epoch)
            .rev()
            .skip(SPARE_SNAPSHOTS);
        // Each snapshot that stays has the schemas of the epochs up to the newest one that goes.
        let covered = old.clone().next().map_or(0..0, |last| claim.map_or(0, Claim::first_epoch)..last + 1);
        let schemas =
            place.schemas.iter().filter(|it| covered.contains(&it.epoch)).map(|it| names::schemas(*it));
        // The sweep deletes what is left, and reports a failure. But a broker without the permission shouldn't wait for that.
        if let Err(error) =
            node.objects().delete(old.map(|epoch| names::snapshot(*epoch)).chain(schemas).collect()).await
            && error.kind == ObjectErrorKind::Denied
        {
            node.note_store_work(StoreWork::Sweep, Some(error.into()));
        }
        if let Some(due) = due {
            self.kept.keep(node.objects(), &place, begun.epoch, snapshot, due).await?;
        }
        Ok(())
    }
}
