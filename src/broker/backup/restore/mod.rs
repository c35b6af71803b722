//! Makes a new cluster from a place in a store.
//!
//! A `Plan` says what would come back. `prepare` claims the place, and writes the first snapshot of a new generation. That
//! snapshot has no open transaction, and no position that is ahead of the restored records. The new cluster then turns
//! it into `commands`. All steps can be repeated, and none changes an object that exists.

mod groups;
mod plan;
mod retention;

pub use plan::{Options, Plan, Planned};
pub use retention::Expiring;
pub use ringlog_group::Adjustment;

use crate::Place;
use crate::blobs::{REQUESTS_AT_ONCE, retrying};
use crate::rebuild::{ObjectWriter, Purpose};
use bytes::Bytes;
use ringlog_base::{Offset, PartitionIndex, SortedMap, SortedSet, TopicPartition, join_all};
use ringlog_cluster::{
    Claim, Command, ConfigEdit, ConfigTarget, CredentialChange, MetadataRecord, TierCommand, TierHead,
    is_internal_topic,
};
use ringlog_io::ObjectStore;
use ringlog_tier::{Snapshot, Takeover, generation_of, names};

/// A generation above `known`, and above all that the place shows.
fn next_generation(place: &Place, known: u16) -> Result<u16, String> {
    let shown = [
        place.claims.last().map(|it| it.generation),
        place.snapshots.last().map(|it| generation_of(*it)),
        place.takeovers.last().copied(),
    ];
    Ok(shown
        .into_iter()
        .flatten()
        .fold(known, u16::max)
        .checked_add(1)
        .ok_or("the place has no generation left")?)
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
            join_all(some.iter().map(|(_, it)| it.rebuilt.write(writer, Purpose::Restore(&it.commits))))
                .await;
        for (&(&partition, _), head) in some.iter().zip(heads) {
            let head = head.map_err(|error| format!("{}: {error}", state.partition_name(partition)))?;
            let head = Box::new(TierHead { epoch_end: head.end(), restorable_end: head.end(), ..head });
            state.apply(&MetadataRecord::TierHead { partition, head });
        }
    }
    Ok(Snapshot::encode(&state, &defaults, written_ms, interval))
}

/// Gives a place back to the cluster from which a restore has taken it. That cluster gets a claim of a new generation with its
/// own random number, so epochs never go back, and the restored cluster is fenced like any former owner.
pub struct Undo {
    from: Claim,
    generation: u16,
    ends: SortedMap<TopicPartition, Offset>,
    /// Whether the restored cluster has saved a state of its own.
    pub has_run: bool,
}

impl Undo {
    /// `to` is the generation of an earlier owner than the last. Returns `None` if the place was given back already.
    ///
    /// # Errors
    /// The store fails, or knows of no restore. The text is for the operator.
    pub async fn find(store: &dyn ObjectStore, to: Option<u16>) -> Result<Option<Self>, String> {
        const NONE: &str = "the place has no record of a restore that could be undone";
        let place = Place::read(store).await?;
        let last = *place.claims.last().ok_or(NONE)?;
        let chosen =
            to.map(|to| place.claims.iter().find(|it| it.generation == to).ok_or(NONE)).transpose()?;
        if chosen.map_or(place.is_given_back(), |it| it.random == last.random) {
            return Ok(None);
        }
        let saver = place.newest(store).await?.snapshot.state.tier().status().claim.ok_or(NONE)?;
        let (takeovers, _) = place.takeovers(store, last.generation).await?;
        let own = takeovers.first().filter(|it| it.epochs.end == last.first_epoch());
        let chosen = chosen.and_then(|to| takeovers.iter().find(|it| it.from == *to)).map(|it| it.from);
        let from = match to {
            Some(to) => chosen.or(Some(saver).filter(|it| it.generation == to)),
            None if saver == last => own.map(|it| it.from),
            None => Some(saver),
        }
        .ok_or(NONE)?;
        let ends = takeovers.into_iter().rfind(|it| it.from == from).map(|it| it.ends).unwrap_or_default();
        Ok(Some(Undo { from, generation: next_generation(&place, 0)?, ends, has_run: saver != from }))
    }

    /// # Errors
    /// The store fails. The text is for the operator.
    pub async fn run(&self, store: &dyn ObjectStore) -> Result<(), String> {
        let (from, claim) = (self.from, Claim { generation: self.generation, ..self.from });
        let epochs = Claim { generation: from.generation + 1, ..from }.first_epoch()..claim.first_epoch();
        let takeover = Takeover {
            from,
            continues: from.generation,
            epochs,
            used: SortedSet::new(),
            ends: self.ends.clone(),
            lost: Vec::new(),
        };
        // The cluster may sweep as soon as it sees the claim.
        put(store, names::takeover(claim.generation), takeover.encode()).await?;
        claim_alone(store, claim).await.map(drop)
    }
}

/// The commands that give a new cluster the state of a snapshot. ACLs come before the topics that they protect. The groups
/// come last, because a coordinator drops the offsets of topics that don't exist. `is_configured` tells whether
/// the new brokers have a setting with a value.
#[must_use]
pub fn commands(
    Snapshot { state: old, defaults, .. }: &Snapshot,
    is_configured: &dyn Fn(&str, &str) -> bool,
) -> Vec<Command> {
    let differing = defaults
        .iter()
        .filter(|(name, _)| name != Snapshot::OFFSETS_RETENTION)
        .filter(|(name, value)| !is_configured(name, value) && !old.broker_configs().contains_key(name));
    let defaults = MetadataRecord::BrokerConfigs { configs: differing.cloned().collect() };
    let command = |record| {
        Some(match record {
            MetadataRecord::BrokerConfigs { configs } => {
                let edits = configs.into_iter().map(|(name, value)| (name, ConfigEdit::Set(value))).collect();
                Command::EditConfigs { target: ConfigTarget::Brokers, edits }
            }
            MetadataRecord::GroupConfigs { group, configs } => {
                let author = old.author_of_letters(&group);
                let command = Command::SetConfigs { target: ConfigTarget::Group(group), configs };
                match author {
                    Some(author) => command.authored_by(author),
                    None => command,
                }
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
