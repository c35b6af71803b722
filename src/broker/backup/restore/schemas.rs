//! Gives a snapshot the schemas that were registered after it.

use crate::Place;
use crate::blobs::SMALL_REQUESTS_AT_ONCE;
use crate::place::{Saved, read_sealed};
use ringlog_base::join_all;
use ringlog_cluster::MetadataRecord;
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_registry::Edit;
use ringlog_tier::schemas::decode_versions;
use ringlog_tier::{generation_of, names};

/// Also gives the new cluster IDs of its own, because the store may have missed a registration.
pub(super) async fn complete(
    store: &dyn ObjectStore,
    place: &Place,
    saved: &mut Saved,
) -> Result<(), ObjectError> {
    let is_later = |epoch| epoch >= saved.epoch && generation_of(epoch) == generation_of(saved.epoch);
    let objects = Vec::from_iter(place.schemas.iter().filter(|it| is_later(it.epoch)));
    let (state, mut edits) = (&mut saved.snapshot.state, Vec::new());
    if state.check_registry().is_err() && objects.is_empty() {
        return Ok(());
    }
    let mut registry = state.registry().clone();
    for some in objects.chunks(SMALL_REQUESTS_AT_ONCE) {
        for later in
            join_all(some.iter().map(|it| read_sealed(store, names::schemas(**it), decode_versions))).await
        {
            match later {
                // The owner deletes these objects once it has newer snapshots, which a restore then takes instead.
                Err(error) if error.is_loss() => saved.damage = saved.damage.take().or(Some(error)),
                later => edits.extend(registry.complete(&later?)),
            }
        }
    }
    edits.push(Edit::IdFloor(registry.next_floor()));
    edits.into_iter().for_each(|edit| state.apply(&MetadataRecord::Schemas(edit)));
    Ok(())
}
