//! Makes a new cluster from a place in a store.
//!
//! A `Plan` says what would come back. `prepare` claims the place, and writes the first snapshot of a new generation. That
//! snapshot has no open transaction, and no position that is ahead of the restored records. The new cluster then turns
//! it into `proposals`. All steps can be repeated, and none changes an object that exists.
//! `ringlog_tier::restore` decides what comes back.

mod groups;
mod plan;
mod schemas;

pub use plan::Plan;
pub use ringlog_group::Adjustment;
pub use ringlog_tier::restore::{Expiring, Options, Planned, Undo, proposals};

use crate::Place;
use crate::blobs::{REQUESTS_AT_ONCE, retrying};
use crate::rebuild::{ObjectWriter, Purpose};
use bytes::Bytes;
use ringlog_base::join_all;
use ringlog_cluster::{Claim, MetadataRecord, TierHead};
use ringlog_io::ObjectStore;
use ringlog_tier::{Snapshot, Takeover, generation_of, names};

/// A generation above `known`, and above all that the place shows.
fn next_generation(place: &Place, known: u16) -> Result<u16, String> {
    let shown =
        [place.claims.last().map(|it| it.generation), place.snapshots.last().map(|it| generation_of(*it))];
    let last = shown.into_iter().flatten().chain(place.takeovers.last().copied()).fold(known, u16::max);
    Ok(last.checked_add(1).ok_or("the place has no generation left")?)
}

async fn claim_alone(store: &dyn ObjectStore, claim: Claim) -> Result<Place, String> {
    let place = Some(retrying(async || Place::claim(store, claim).await).await?)
        .filter(|it| it.claims.contains(&claim));
    Ok(place.ok_or("another restore from this place has begun at the same time")?)
}

async fn put(store: &dyn ObjectStore, name: String, bytes: Bytes) -> Result<(), String> {
    Ok(retrying(async || store.put(name.clone(), vec![bytes.clone()]).await).await?)
}

/// Takes a place from its owner, which stops uploading if it still runs. Returns the claim for `TierCommand::BeginRestore`,
/// and the plan that was performed, which is newer if the owner has saved its state meanwhile.
///
/// # Errors
/// The store fails, has lost more than the plan says, or another restore has begun. The text is for the operator.
pub async fn prepare(
    store: &dyn ObjectStore,
    random: &dyn Fn() -> u64,
    mut plan: Plan,
) -> Result<(Claim, Plan), String> {
    let claim =
        Claim { generation: next_generation(&Place::read(store).await?, plan.generation)?, random: random() };
    // The snapshot is chosen after the claim. The old owner deletes nothing on account of a later one.
    if claim_alone(store, claim).await?.newest(store).await?.epoch != plan.saved.epoch {
        let agreed = plan.lost();
        plan = Plan::make(store, plan.options).await?;
        if !plan.lost().iter().all(|it| agreed.contains(it)) {
            return Err("the store has changed meanwhile, and lacks further records. Run the command again"
                .to_owned());
        }
    }
    let (status, epoch) = (plan.saved.snapshot.state.tier().status(), claim.first_epoch());
    let takeover = Takeover {
        from: status.claim.ok_or("the snapshot names no owner")?,
        continues: generation_of(plan.saved.epoch),
        epochs: status.epoch_min..epoch,
        used: plan.used.clone(),
        ends: plan.partitions.iter().map(|(key, it)| (*key, it.rebuilt.head.end())).collect(),
        lost: plan.lost(),
    };
    let writer =
        ObjectWriter { store, epoch, random, now_ms: plan.saved.snapshot.written_ms, is_rehearsal: false };
    let snapshot = write_indexes(&writer, &plan).await?;
    put(store, names::takeover(claim.generation), takeover.encode()).await?;
    put(store, names::snapshot(epoch), snapshot).await?;
    Ok((claim, plan))
}

/// Builds all that `prepare` would write, and writes nothing.
///
/// # Errors
/// The store fails. The text is for the operator.
pub async fn rehearse(store: &dyn ObjectStore, plan: &Plan) -> Result<(), String> {
    let writer = ObjectWriter { store, epoch: 0, random: &|| 0, now_ms: 0, is_rehearsal: true };
    let snapshot = Snapshot::decode(&write_indexes(&writer, plan).await?);
    snapshot.map(drop).map_err(|error| format!("the restored state is invalid: {error}"))
}

/// Returns the snapshot that leads to the new indexes.
async fn write_indexes(writer: &ObjectWriter<'_>, plan: &Plan) -> Result<Bytes, String> {
    let Snapshot { written_ms, interval, defaults, mut state } = plan.saved.snapshot.clone();
    for some in Vec::from_iter(&plan.partitions).chunks(REQUESTS_AT_ONCE) {
        let heads =
            join_all(some.iter().map(|(_, it)| writer.write(&it.rebuilt, Purpose::Restore(&it.commits))))
                .await;
        for (&(&partition, _), head) in some.iter().zip(heads) {
            let head = head.map_err(|error| format!("{}: {error}", state.partition_name(partition)))?;
            let head = Box::new(TierHead { epoch_end: head.end(), restorable_end: head.end(), ..head });
            state.apply(&MetadataRecord::TierHead { partition, head });
        }
    }
    Ok(Snapshot::encode(&state, &defaults, written_ms, interval))
}

/// Finds out how to give a place back to the owner of the generation `to`, or else to the last owner before a restore.
/// Returns `None` if the place was given back already.
///
/// # Errors
/// The store fails, or knows of no restore. The text is for the operator.
pub async fn find_undo(store: &dyn ObjectStore, to: Option<u16>) -> Result<Option<Undo>, String> {
    let place = Place::read(store).await?;
    let Some(last) = Undo::claim_to_fence(&place.claims, to)? else { return Ok(None) };
    let saver = place.newest(store).await?.snapshot.state.tier().status().claim;
    let (takeovers, _) = place.takeovers(store, last.generation).await?;
    Ok(Some(Undo::new(&place.claims, to, saver, takeovers, next_generation(&place, 0)?)?))
}

/// # Errors
/// The store fails. The text is for the operator.
pub async fn undo(store: &dyn ObjectStore, Undo { claim, takeover, .. }: &Undo) -> Result<(), String> {
    // The cluster may sweep as soon as it sees the claim.
    put(store, names::takeover(claim.generation), takeover.encode()).await?;
    claim_alone(store, *claim).await.map(drop)
}
