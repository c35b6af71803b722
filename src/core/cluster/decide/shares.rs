//! Limits replicas to what the brokers have memory for, and keeps one user from exhausting a limit
//! (`docs/guide/memory.md`).

use super::{Decided, refuse};
use crate::authors::{Author, Authored};
use crate::{
    ClusterState, Command, CommandError, CommandOutcome, ConfigEdit, ConfigTarget, MetadataRecord,
    is_internal_topic,
};
use ringlog_base::{ErrorCode, NodeId, SortedMap};
use ringlog_conf::share::LETTER_TOPIC_KEY;

/// The replicas that some records give to each broker.
fn new_replicas(records: &[MetadataRecord]) -> SortedMap<NodeId, u64> {
    let mut counts = SortedMap::new();
    for record in records {
        if let MetadataRecord::Partition { entry, .. } = record {
            entry.replicas.iter().for_each(|id| *counts.entry(*id).or_default() += 1);
        }
    }
    counts
}

/// Refuses the partitions of a topic if a broker's memory can't bear them. The cluster's own topics always fit.
pub(super) fn check_replicas(
    state: &ClusterState,
    topic: &str,
    records: &[MetadataRecord],
) -> Result<(), CommandError> {
    for (id, count) in new_replicas(records).into_iter().filter(|_| !is_internal_topic(topic)) {
        let total = state.replicas_on(id) + count;
        if let Some(most) = state.replicas_max(id).filter(|most| total > *most) {
            let why = format!(
                "Broker {id} would have {total} replicas, and its memory is meant for {most}. Use fewer partitions, delete \
                 topics, add brokers, or raise memory.bytes or memory.replicas.max."
            );
            return refuse(ErrorCode::PolicyViolation, why);
        }
    }
    Ok(())
}

/// Decides a command of a user with limited rights, and notes the user as the author of what it makes.
pub(super) fn decide_for(state: &ClusterState, author: &Author, command: Command) -> Decided {
    let (mut records, outcome) = match super::decide(state, command) {
        (_, CommandOutcome::Refused(refusal)) => return Err(refusal),
        decided => decided,
    };
    let mut authored = Vec::new();
    for record in &mut records {
        if let MetadataRecord::Author { author: nobody, .. } = record {
            *nobody = author.clone();
        }
    }
    match records.iter().find(|it| !matches!(it, MetadataRecord::Topic { .. })) {
        Some(MetadataRecord::Partition { topic, .. }) => {
            let (subject, new) = (Authored::Topic(*topic), new_replicas(&records).values().sum::<u64>());
            let room = |(id, _)| Some(state.replicas_max(id)?.saturating_sub(state.replicas_on(id)));
            let free =
                state.brokers().map(room).try_fold(0, |sum: u64, room| Some(sum.saturating_add(room?)));
            check_share(state, (author, &subject), new, free.unwrap_or(u64::MAX))?;
            // A user who adds partitions becomes the author of all replicas that limited users have added to the topic.
            let amount = new + state.authors.get(&subject).map_or(0, |(_, amount)| *amount);
            authored.push((subject, amount));
        }
        Some(MetadataRecord::GroupConfigs { group, configs }) if !configs.is_empty() => {
            if !state.group_configs().contains_key(group) {
                let subject = Authored::GroupSettings(group.clone());
                check_share(
                    state,
                    (author, &subject),
                    1,
                    state.entries_max().saturating_sub(state.group_configs().len()) as u64,
                )?;
                authored.push((subject, 1));
            }
            authored
                .extend(state.changes_letters(group, configs).then(|| (Authored::Letters(group.clone()), 0)));
        }
        _ => {}
    }
    let record = |(subject, amount)| MetadataRecord::Author { subject, author: author.clone(), amount };
    records.extend(authored.into_iter().map(record));
    Ok((records, outcome))
}

/// Setting a group's dead-letter topic removes the previous author, even if the value stays the same.
pub(super) fn release_letters(
    state: &ClusterState,
    target: &ConfigTarget,
    edits: &[(String, ConfigEdit)],
) -> Option<MetadataRecord> {
    let ConfigTarget::Group(group) = target else { return None };
    let names_topic =
        |(key, edit): &(String, _)| key == LETTER_TOPIC_KEY && matches!(edit, ConfigEdit::Set(_));
    state.author_of_letters(group).filter(|_| edits.iter().any(names_topic))?;
    Some(MetadataRecord::Author {
        subject: Authored::Letters(group.clone()),
        author: Author::default(),
        amount: 0,
    })
}

/// No user may have more than is left for the others.
fn check_share(
    state: &ClusterState,
    (author, subject): (&Author, &Authored),
    new: u64,
    free: u64,
) -> Result<(), CommandError> {
    let own = state.authors.total(&author.user, subject) + new;
    if own <= free.saturating_sub(new) {
        return Ok(());
    }
    let (what, setting) = match subject {
        Authored::Topic(_) => ("replicas", "memory.replicas.max"),
        _ => ("groups with settings", "metadata.max.entries"),
    };
    let why = format!(
        "{} would have {own} {what}, which is more than would be left for other users. Delete some, or have {setting} raised.",
        author.user
    );
    refuse(ErrorCode::PolicyViolation, why)
}
