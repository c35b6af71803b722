//! The decisions of a restore, which makes a new cluster from a place in a store.

mod retention;
mod survey;
#[cfg(test)]
mod tests;

pub use retention::{Expiring, keep_retention};
pub use survey::{Labels, Options, Planned, Recent, Survey};

use crate::{Snapshot, Takeover};
use ringlog_base::{PartitionIndex, SortedSet, TopicPartition, weighted_chunks};
use ringlog_cluster::{
    Claim, Command, ConfigEdit, ConfigTarget, CredentialChange, MetadataRecord, TierCommand,
    is_internal_topic,
};
use ringlog_registry::Edit;

/// A proposal ends with the command that brings it to this many partitions, users or ACLs.
const ENTRIES_PER_PROPOSAL: usize = 500;
const SCHEMA_BYTES_PER_ENTRY: usize = 2048;

const NO_RESTORE: &str = "the place has no record of a restore that could be undone";

/// Gives a place back to the cluster from which a restore has taken it. That cluster gets a claim of a new generation with its
/// own random number, so epochs never go back, and the restored cluster is fenced like any former owner.
pub struct Undo {
    pub claim: Claim,
    pub takeover: Takeover,
    /// Whether the restored cluster has saved a state of its own.
    pub has_run: bool,
}

impl Undo {
    /// The last claim; `None` if the place was given back already. `to` is the generation of an earlier owner than the last.
    ///
    /// # Errors
    /// The place lacks the claim.
    pub fn claim_to_fence(claims: &SortedSet<Claim>, to: Option<u16>) -> Result<Option<Claim>, &'static str> {
        let last = *claims.last().ok_or(NO_RESTORE)?;
        let is_back = match to {
            Some(to) => claims.iter().find(|it| it.generation == to).ok_or(NO_RESTORE)?.random == last.random,
            None => claims.range(..last).any(|it| it.random == last.random),
        };
        Ok((!is_back).then_some(last))
    }

    /// `saver` has written the newest snapshot. The last of the `takeovers` comes first. `generation` is unused so far.
    ///
    /// # Errors
    /// The place has no record of the restore.
    pub fn new(
        claims: &SortedSet<Claim>,
        to: Option<u16>,
        saver: Option<Claim>,
        takeovers: Vec<Takeover>,
        generation: u16,
    ) -> Result<Self, &'static str> {
        let (saver, last) = saver.zip(claims.last().copied()).ok_or(NO_RESTORE)?;
        let from = match to {
            Some(to) => {
                let chosen = claims.iter().find(|it| it.generation == to);
                let taken = takeovers.iter().map(|it| it.from).find(|it| Some(it) == chosen);
                taken.or((saver.generation == to).then_some(saver))
            }
            None if saver == last => {
                takeovers.first().filter(|it| it.epochs.end == last.first_epoch()).map(|it| it.from)
            }
            None => Some(saver),
        }
        .ok_or(NO_RESTORE)?;
        let claim = Claim { generation, ..from };
        let takeover = Takeover {
            from,
            continues: from.generation,
            epochs: Claim { generation: from.generation + 1, ..from }.first_epoch()..claim.first_epoch(),
            used: SortedSet::new(),
            ends: takeovers.into_iter().rfind(|it| it.from == from).map(|it| it.ends).unwrap_or_default(),
            lost: Vec::new(),
        };
        Ok(Undo { claim, takeover, has_run: saver != from })
    }
}

/// The proposals that give a new cluster the state of a snapshot. ACLs and schemas come before their topics. The groups
/// come last, because a coordinator drops the offsets of topics that don't exist. `is_configured` tells whether
/// the new brokers have a setting with a value.
pub fn proposals(
    Snapshot { state: old, defaults, .. }: &Snapshot,
    is_configured: &dyn Fn(&str, &str) -> bool,
) -> impl Iterator<Item = Vec<Command>> + use<> {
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
            MetadataRecord::Schemas(edit) => Command::Tier(TierCommand::RestoreSchemas(vec![edit])),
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
    weighted_chunks(commands, ENTRIES_PER_PROPOSAL, |it| match it {
        Command::Tier(TierCommand::RestoreTopic { heads, .. }) => heads.len(),
        Command::Tier(TierCommand::RestoreSchemas(edits)) => match &edits[..] {
            [Edit::Schema { schema, .. }] => 1 + schema.text_bytes() / SCHEMA_BYTES_PER_ENTRY,
            _ => 1,
        },
        _ => 1,
    })
}
