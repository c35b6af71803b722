//! Finds out what the store's objects hold, without any index.

use crate::blobs::{SMALL_REQUESTS_AT_ONCE, retrying, unless_lost};
use ringlog_base::{SortedMap, join_all};
use ringlog_cluster::ObjectId;
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::contents::{Contents, table_bytes};
pub use ringlog_tier::restore::Labels;
use ringlog_tier::{Takeover, names};

/// The first read of an object's end has room for the table of this many bytes.
const TAIL_BYTES: u64 = 2 << 10;

/// The data objects in a page of a listing, with their sizes.
pub(crate) fn data_objects(page: &[(String, u64)]) -> impl Iterator<Item = (ObjectId, u64)> {
    page.iter().filter_map(|(name, bytes)| Some((names::parse_object(name)?, *bytes)))
}

pub(crate) async fn list_objects(store: &dyn ObjectStore) -> Result<SortedMap<ObjectId, u64>, ObjectError> {
    retrying(async || {
        let (mut all, mut listing) = (SortedMap::new(), store.list(names::DATA));
        while let page @ [_, ..] = &listing.next().await?[..] {
            all.extend(data_objects(page));
        }
        Ok(all)
    })
    .await
}

/// `None` if the object has no sound table.
async fn read_table(
    store: &dyn ObjectStore,
    id: ObjectId,
    bytes: u64,
) -> Result<Option<Contents>, ObjectError> {
    let read = async |len: u64| {
        retrying(async || store.get(names::object(id), Some(bytes.saturating_sub(len)..bytes)).await).await
    };
    if bytes == 0 {
        return Ok(Some(Contents::default()));
    }
    let mut tail = read(TAIL_BYTES).await?;
    if let Some(len) = table_bytes(id, &tail).filter(|it| *it > tail.len()) {
        tail = read(len as u64).await?;
    }
    Ok(Contents::from_table(id, &tail))
}

/// The positions of the blocks that aren't erased, in ascending order, for each object with a sound table.
pub(crate) async fn block_positions(
    store: &dyn ObjectStore,
    objects: impl Iterator<Item = (&ObjectId, &u64)>,
) -> Result<SortedMap<ObjectId, Vec<u32>>, ObjectError> {
    let (mut all, objects) = (SortedMap::new(), Vec::from_iter(objects.map(|(id, bytes)| (*id, *bytes))));
    for some in objects.chunks(SMALL_REQUESTS_AT_ONCE) {
        let tables = join_all(some.iter().map(|(id, bytes)| read_table(store, *id, *bytes))).await;
        for (&(id, _), table) in some.iter().zip(tables) {
            if let Some(table) = unless_lost(table)?.flatten() {
                all.insert(id, table.labels.iter().map(|it| it.entry.location.position).collect());
            }
        }
    }
    Ok(all)
}

/// The contents of each object. An object that has vanished since its listing has no blocks.
pub(crate) async fn read_contents(
    store: &dyn ObjectStore,
    objects: &[(ObjectId, u64)],
    now_ms: i64,
) -> Result<Vec<Contents>, ObjectError> {
    let mut all = Vec::new();
    for some in objects.chunks(SMALL_REQUESTS_AT_ONCE) {
        let tables = join_all(some.iter().map(|(id, bytes)| read_table(store, *id, *bytes))).await;
        // Whole objects are read one at a time, which bounds the memory.
        for (&(id, _), table) in some.iter().zip(tables) {
            let found = match table {
                Ok(None) => {
                    crate::blobs::read_twice(store, id).await.map(|it| Contents::from_object(id, &it, now_ms))
                }
                table => table.map(Option::unwrap_or_default),
            };
            all.push(match found {
                Err(error) if error.is_loss() => Contents { labels: Vec::new(), is_partial: true },
                found => found?,
            });
        }
    }
    Ok(all)
}

/// Reads the end of every object below an epoch or of an abandoned generation, and adds the labels of the partitions
/// that `labels` has as keys.
/// Returns the number of objects.
///
/// # Errors
/// The store fails.
pub async fn scan(
    store: &dyn ObjectStore,
    takeovers: &[Takeover],
    epoch_end: u64,
    labels: &mut Labels,
    now_ms: i64,
) -> Result<usize, ObjectError> {
    let counts = |id: ObjectId| id.epoch < epoch_end || takeovers.iter().any(|it| it.abandons(id.epoch));
    let (mut listing, mut count) = (store.list(names::DATA), 0);
    while let page @ [_, ..] = &listing.next().await?[..] {
        let objects: Vec<_> = data_objects(page).filter(|(id, _)| counts(*id)).collect();
        count += objects.len();
        for some in objects.chunks(SMALL_REQUESTS_AT_ONCE) {
            for label in read_contents(store, some, now_ms).await?.into_iter().flat_map(|it| it.labels) {
                labels.entry(label.partition).and_modify(|all| {
                    all.extend(takeovers.iter().try_fold(label, |label, it| it.filter(label)))
                });
            }
        }
    }
    Ok(count)
}
