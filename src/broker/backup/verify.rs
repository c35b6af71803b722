//! Reads everything that a restore would need, and compares it with the index.

use crate::aside::SetAside;
use crate::blobs::{Blocks, REQUESTS_AT_ONCE, damaged, read_sound};
use crate::scan::data_objects;
use crate::{Place, Saved};
use ringlog_base::{SortedSet, TopicPartition, join_all};
use ringlog_cluster::{ClusterState, Location, ObjectId, Summary, TierHead};
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::{Block, Entry, Manifest, decode_prior_state, names};

#[derive(Clone, Debug, Default)]
pub struct Verified {
    pub partitions: u64,
    /// The batches that are sound.
    pub record_bytes: u64,
    /// What is missing or damaged, in words for the operator.
    pub problems: Vec<String>,
    /// The partitions that have a problem.
    pub damaged: SortedSet<TopicPartition>,
    /// The offsets that a restore has given up, in words for the operator.
    pub given_up: Vec<String>,
    pub objects: u64,
    pub object_bytes: u64,
    /// The objects to which the snapshot doesn't lead. They are newer than the snapshot, or a sweep will delete them.
    pub unreferenced: u64,
    /// Further objects to which the snapshot doesn't lead, and which a restore has set aside.
    pub set_aside: u64,
}

/// The findings about one partition.
#[derive(Default)]
struct Checked {
    record_bytes: u64,
    objects: SortedSet<ObjectId>,
    /// The blocks that were read without an error.
    sound: SortedSet<Location>,
    given_up: Vec<String>,
    /// Each error with the part of the partition that it concerns.
    errors: Vec<(String, ObjectError)>,
}

/// Checks the partitions of the newest snapshot. The cluster may be running.
///
/// # Errors
/// The store fails, or has no snapshot. The text is for the operator.
pub async fn verify(store: &dyn ObjectStore) -> Result<Verified, String> {
    let place = Place::read(store).await?;
    let Saved { mut snapshot, damage, .. } = place.newest(store).await?;
    let mut aside = SetAside::default();
    let other_damage = aside.add_takeovers(store, &place, u16::MAX).await?;
    let mut verified = Verified {
        problems: damage.into_iter().chain(other_damage).map(Into::into).collect(),
        ..Verified::default()
    };
    let (keys, mut live): (Vec<_>, _) =
        (snapshot.state.tier().heads().map(|(key, _)| key).collect(), SortedSet::new());
    for some in keys.chunks(REQUESTS_AT_ONCE) {
        let all =
            join_all(some.iter().map(|key| check(store, &snapshot.state, *key, SortedSet::new()))).await;
        // A running cluster deletes and erases obsolete blobs, so a loss counts only if the newest snapshot has it too.
        if all.iter().flatten().any(|it| !it.errors.is_empty()) {
            snapshot = Place::read(store).await?.newest(store).await?.snapshot;
        }
        for (&key, checked) in some.iter().zip(all) {
            let mut checked = checked?;
            if !checked.errors.is_empty() {
                checked = check(store, &snapshot.state, key, checked.sound).await?;
            }
            let name = snapshot.state.partition_name(key);
            verified
                .problems
                .extend(checked.errors.iter().map(|(part, error)| format!("{name}, {part}: {error}")));
            verified.damaged.extend(checked.errors.first().map(|_| key));
            verified.given_up.extend(checked.given_up.iter().map(|part| format!("{name}, {part}")));
            verified.partitions += 1;
            verified.record_bytes += checked.record_bytes;
            live.extend(checked.objects);
        }
    }
    let mut listing = store.list(names::DATA);
    while let page @ [_, ..] = &listing.next().await?[..] {
        let mut objects: Vec<_> = data_objects(page).collect();
        verified.objects += objects.len() as u64;
        verified.object_bytes += objects.iter().map(|(_, bytes)| bytes).sum::<u64>();
        objects.retain(|(id, _)| !live.contains(id));
        verified.set_aside += aside.take_from(store, &mut objects).await?.len() as u64;
        verified.unreferenced += objects.len() as u64;
    }
    Ok(verified)
}

/// A store that fails says nothing about its objects, so that error ends the whole check.
async fn check(
    store: &dyn ObjectStore,
    state: &ClusterState,
    key: TopicPartition,
    sound: SortedSet<Location>,
) -> Result<Checked, ObjectError> {
    let mut checked = Checked { sound, ..Checked::default() };
    if let Some(head) = state.tier().head(key)
        && let Err(error) = checked.walk(store, key, head).await
    {
        checked.note("the index".to_owned(), error)?;
    }
    Ok(checked)
}

impl Checked {
    fn note(&mut self, part: String, error: ObjectError) -> Result<(), ObjectError> {
        if !error.is_loss() {
            return Err(error);
        }
        self.errors.push((part, error));
        Ok(())
    }

    async fn walk(
        &mut self,
        store: &dyn ObjectStore,
        key: TopicPartition,
        head: TierHead,
    ) -> Result<(), ObjectError> {
        let Some(at) = head.manifest else { return Ok(()) };
        let manifest = read_sound(store, at, Manifest::decode).await?;
        for state in manifest.states(at) {
            read_sound(store, state, decode_prior_state).await?;
            self.objects.insert(state.object);
        }
        let (mut blocks, mut next) = (Blocks::new(store, manifest.index.entries()), head.start);
        loop {
            let entries = blocks.next(&mut |page| _ = self.objects.insert(page.location.object)).await?;
            let outcomes = join_all(entries.iter().map(async |it| {
                if self.sound.contains(&it.location) { Ok(()) } else { check_block(store, key, it).await }
            }));
            for (entry, outcome) in entries.iter().zip(outcomes.await) {
                if entry.start > std::mem::replace(&mut next, entry.summary.end) {
                    return Err(damaged(at, format!("it lacks the offsets before {}", entry.start)));
                }
                let part = || format!("offsets {} to {}", entry.start, next - 1);
                match outcome {
                    Ok(()) => {
                        self.objects.insert(entry.location.object);
                        self.sound.insert(entry.location);
                        self.given_up.extend(entry.is_given_up().then(part));
                        self.record_bytes += entry.summary.bytes;
                    }
                    // Nothing reads the records that were deleted.
                    Err(_) if next <= head.start => {}
                    Err(error) => self.note(part(), error)?,
                }
            }
            if entries.is_empty() {
                return if next == head.end() {
                    Ok(())
                } else {
                    Err(damaged(at, format!("it ends at offset {next}")))
                };
            }
        }
    }
}

async fn check_block(store: &dyn ObjectStore, key: TopicPartition, entry: &Entry) -> Result<(), ObjectError> {
    let block = read_sound(store, entry.location, Block::decode).await?;
    // The entry of a block without timestamps has the time of its upload.
    let max_timestamp =
        Some(block.summary().max_timestamp).filter(|it| *it >= 0).unwrap_or(entry.summary.max_timestamp);
    let fits = (block.partition, block.offsets.start, Summary { max_timestamp, ..block.summary() })
        == (key, entry.start, entry.summary);
    let is_sound = fits && block.batches_from(entry.start).all(|(meta, batch)| meta.crc_fits(batch));
    if is_sound {
        Ok(())
    } else {
        Err(damaged(entry.location, "its batches don't fit the index or their checksums"))
    }
}
