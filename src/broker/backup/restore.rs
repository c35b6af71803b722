//! Makes a new cluster from a place in a store.
//!
//! `prepare` claims the place, and writes the first snapshot of a new generation. That snapshot has no open transaction, and
//! no group's offset beyond the end of its partition. The new cluster then turns it into `commands`. Both steps can be
//! repeated, and neither changes an object that exists.

use crate::Place;
use crate::blobs::{Blocks, REQUESTS_AT_ONCE, damaged, read_blob};
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, PartitionIndex, TopicPartition, join_all};
use ringlog_cluster::{
    Claim, ClusterState, Command, ConfigEdit, ConfigTarget, CredentialChange, Location, MetadataRecord,
    ObjectId, TierCommand, TierHead, is_internal_topic,
};
use ringlog_group::{GroupRecord, OFFSETS_TOPIC, lower_commit};
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::{Block, Entry, Manifest, Snapshot, checksum, names};
use ringlog_wire::Str;
use ringlog_wire::batch::{BatchBuilder, Codec, patch_offsets, records};
use std::collections::{BTreeMap, BTreeSet};

/// A place that is ready for `TierCommand::BeginRestore`.
#[derive(Clone, Debug)]
pub struct Prepared {
    pub claim: Claim,
    pub state: ClusterState,
    /// The groups that had read beyond what was uploaded.
    pub lowered_groups: BTreeSet<Str>,
}

/// Lists the partitions that a damaged index or damaged group offsets keep from being restored.
/// The store is only read.
///
/// # Errors
/// The store fails.
pub async fn damaged_partitions(
    store: &dyn ObjectStore,
    state: &ClusterState,
) -> Result<Vec<(TopicPartition, ObjectError)>, ObjectError> {
    let check = async |key, head: TierHead| match head.manifest {
        Some(at) => Ending { store, state, key, head, object: ObjectId::default(), written_ms: 0 }
            .read(at)
            .await
            .map(drop),
        None => Ok(()),
    };
    let (heads, mut found): (Vec<_>, _) = (state.tier().heads().collect(), Vec::new());
    for some in heads.chunks(REQUESTS_AT_ONCE) {
        for ((key, _), outcome) in
            some.iter().zip(join_all(some.iter().map(|(key, head)| check(*key, **head))).await)
        {
            match outcome {
                Err(error) if error.is_loss() => found.push((*key, error)),
                outcome => outcome?,
            }
        }
    }
    Ok(found)
}

/// Takes a place from its owner, which stops uploading if it still runs. The partitions in `given_up` lose their records.
///
/// # Errors
/// The store fails or is damaged, or another restore has begun. The text is for the operator.
pub async fn prepare(
    store: &dyn ObjectStore,
    random: &dyn Fn() -> u64,
    given_up: &[TopicPartition],
) -> Result<Prepared, String> {
    let place = Place::read(store).await?;
    let is_new = |it: &Claim| {
        place.snapshots.last() < Some(&it.first_epoch())
            && place.claims.last().is_none_or(|last| last.generation < it.generation)
    };
    let mut claims = (1..=u16::MAX).map(|generation| Claim { generation, random: 0 });
    let claim = Claim { random: random(), ..claims.find(is_new).ok_or("the place has no generation left")? };
    // The snapshot is chosen after the claim. The old owner deletes nothing on account of a later one.
    let place = Place::claim(store, claim).await?;
    if !place.claims.contains(&claim) {
        return Err("another restore from this place has begun at the same time".to_owned());
    }
    let (Snapshot { written_ms, interval, defaults, state: mut old }, _) =
        place.newest_snapshot(store).await?;
    for &partition in given_up {
        if let Some(head) = old.tier().head(partition) {
            old.apply(&MetadataRecord::TierHead { partition, head: Box::new(head.starting_at(head.end())) });
        }
    }
    let mut prepared = Prepared { claim, state: old.clone(), lowered_groups: BTreeSet::new() };
    let heads: Vec<_> = old.tier().heads().collect();
    for some in heads.chunks(REQUESTS_AT_ONCE) {
        let endings = some.iter().map(|&(key, head)| {
            let object = ObjectId { epoch: claim.first_epoch(), random: random() };
            Ending { store, state: &old, key, head: *head, object, written_ms }.write()
        });
        for (&(partition, _), ending) in some.iter().zip(join_all(endings).await) {
            let (head, groups) =
                ending.map_err(|error| format!("{}: {error}", old.partition_name(partition)))?;
            let head = Box::new(TierHead { epoch_end: head.end(), restorable_end: head.end(), ..head });
            prepared.state.apply(&MetadataRecord::TierHead { partition, head });
            prepared.lowered_groups.extend(groups);
        }
    }
    store
        .put(
            names::snapshot(claim.first_epoch()),
            vec![Snapshot::encode(&prepared.state, &defaults, written_ms, interval)],
        )
        .await?;
    Ok(prepared)
}

/// The batches that a restore adds to one partition.
struct Ending<'a> {
    store: &'a dyn ObjectStore,
    state: &'a ClusterState,
    key: TopicPartition,
    head: TierHead,
    object: ObjectId,
    written_ms: i64,
}

impl Ending<'_> {
    /// The manifest, the state that follows it, and the commits to add.
    async fn read(&self, at: Location) -> Result<(Manifest, Bytes, Vec<(Str, GroupRecord)>), ObjectError> {
        if self.head.has_gap() {
            return Err(damaged(at, "the store had lost this log, and its new copy isn't complete"));
        }
        let manifest = read_blob(self.store, at, Manifest::decode).await?;
        let prior_state = read_blob(self.store, manifest.state_location(at), Ok).await?;
        let has_commits = self.state.topic(OFFSETS_TOPIC).is_some_and(|topic| topic.id == self.key.topic);
        let commits = if has_commits { self.lowered_commits(&manifest).await? } else { Vec::new() };
        Ok((manifest, prior_state, commits))
    }

    /// Returns the new head, and the groups whose offsets were lowered.
    async fn write(self) -> Result<(TierHead, Vec<Str>), ObjectError> {
        let Some(at) = self.head.manifest else { return Ok((self.head, Vec::new())) };
        let ((mut manifest, prior_state, commits), ms) = (self.read(at).await?, self.written_ms);
        let commit = |(_, it): &(Str, GroupRecord)| {
            BatchBuilder::new(Codec::None, ms).record(ms, Some(&it.key), it.value.as_deref()).build()
        };
        let (start, mut end, mut batches) = (self.head.end(), self.head.end(), Vec::new());
        for batch in manifest.open.drain(..).map(|it| it.marker(ms)).chain(commits.iter().map(commit)) {
            let mut batch = batch.to_vec();
            patch_offsets(&mut batch, end, self.head.last_epoch.max(LeaderEpoch(0)));
            batches.push(Bytes::from(batch));
            end += 1;
        }
        if batches.is_empty() {
            return Ok((self.head, Vec::new()));
        }
        let block = Block::encode(self.key, start..end, &[], &batches);
        let summary = Block::decode(block.clone()).expect("it was just encoded").summary();
        let location = self.locate(0, &block);
        manifest.index.insert(Entry { start, summary, height: 0, merges: 0, location });
        let encoded = manifest.encode(&prior_state);
        let head = manifest.head(self.locate(location.len, &encoded), self.head);
        self.store.put(names::object(self.object), vec![block, encoded, prior_state]).await?;
        Ok((head, commits.into_iter().map(|(group, _)| group).collect()))
    }

    fn locate(&self, position: u32, blob: &[u8]) -> Location {
        Location {
            object: self.object,
            position,
            len: u32::try_from(blob.len()).expect("a blob is below 4 GiB"),
            crc: checksum(blob),
        }
    }

    /// A group whose offset stayed beyond the end would skip the first new records.
    async fn lowered_commits(&self, manifest: &Manifest) -> Result<Vec<(Str, GroupRecord)>, ObjectError> {
        let end_of = |topic: &str, index| {
            let key = self
                .state
                .topic(topic)
                .map(|it| TopicPartition { topic: it.id, partition: PartitionIndex(index) });
            key.and_then(|key| self.state.tier().head(key)).map_or(0, |head| head.end())
        };
        let (mut blocks, mut lowered) = (Blocks::new(self.store, manifest.index.entries()), BTreeMap::new());
        while let entries @ [_, ..] = &blocks.next(&mut |_| ()).await?[..] {
            for &Entry { start, location, .. } in entries {
                let block = read_blob(self.store, location, Block::decode).await?;
                for (_, batch) in block
                    .batches_from(start)
                    .filter(|(meta, _)| !meta.is_control() && !block.is_aborted(meta))
                {
                    for record in records(batch).map_err(|error| damaged(location, error))? {
                        let Some(key) = record.key.map(Bytes::from) else { continue };
                        lowered.remove(&key);
                        let commit = lower_commit(
                            GroupRecord { key: key.clone(), value: record.value.map(Bytes::from) },
                            &end_of,
                        );
                        lowered.extend(commit.map_err(|error| damaged(location, error))?.map(|it| (key, it)));
                    }
                }
            }
        }
        Ok(lowered.into_values().collect())
    }
}

/// The commands that give a new cluster the state of a snapshot. ACLs come before the topics that they protect. The groups
/// come last, because a coordinator drops the offsets of topics that don't exist. `configured` gives the new broker's settings.
#[must_use]
pub fn commands(
    Snapshot { state: old, defaults, .. }: &Snapshot,
    configured: &dyn Fn(&str) -> String,
) -> Vec<Command> {
    let differing = defaults
        .iter()
        .filter(|(name, value)| configured(name) != *value && !old.broker_configs().contains_key(name));
    let defaults = MetadataRecord::BrokerConfigs { configs: differing.cloned().collect() };
    let command = |record| {
        Some(match record {
            MetadataRecord::BrokerConfigs { configs } => {
                let edits = configs.into_iter().map(|(name, value)| (name, ConfigEdit::Set(value))).collect();
                Command::EditConfigs { target: ConfigTarget::Brokers, edits }
            }
            MetadataRecord::GroupConfigs { group, configs } => {
                Command::SetConfigs { target: ConfigTarget::Group(group), configs }
            }
            MetadataRecord::UserCredential { name, credential } => {
                Command::AlterUser { name, change: CredentialChange::Set(credential) }
            }
            MetadataRecord::ClientQuotas(change) => Command::AlterQuotas(change),
            MetadataRecord::Acl { acl } => Command::CreateAcls { acls: vec![acl] },
            _ => return None,
        })
    };
    let mut commands: Vec<_> = [defaults].into_iter().chain(old.records()).filter_map(command).collect();
    let of_clients = old.topics().filter(|it| !is_internal_topic(&it.name));
    for topic in of_clients.chain(old.topics().filter(|it| it.has_group_state())) {
        let head =
            |index| old.tier().head(TopicPartition { topic: topic.id, partition: PartitionIndex(index) });
        let heads = (0..).take(topic.partitions.len()).map(head).collect();
        commands.push(Command::Tier(TierCommand::RestoreTopic { topic: topic.clone(), heads }));
    }
    commands
}
