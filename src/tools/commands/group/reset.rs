//! `ringlog group reset`: resets the committed offsets of a group that has no members.

use super::{GroupKind, find};
use crate::confirm::{ConfirmFlags, counted};
use crate::contents::{Selector, partitions_of};
use crate::offsets::{Isolation, Place};
use crate::position::{POSITION_HELP, Position};
use crate::report::{Report, Table};
use crate::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_admin::groups::Group;
use ringlog_base::SortedMap;
use ringlog_client::ClientError;

#[derive(Clone, Debug, Args)]
pub struct ResetGroup {
    /// Name of the group.
    group: String,
    /// The position at which the group will resume.
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, help = position_help())]
    to: Position,
    /// Change only this topic, or one partition of it. Without this flag, all partitions with a committed offset,
    /// except for the repartition topics of a streams group.
    #[arg(long, value_name = "TOPIC[:PARTITION]")]
    topic: Vec<Selector>,
    /// If the group doesn't exist, create a share group instead of a consumer group.
    #[arg(long)]
    share: bool,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

fn position_help() -> String {
    format!("Where the group shall continue: {POSITION_HELP}")
}

pub(super) async fn run(session: &mut Session, flags: &ResetGroup) -> Result<Report, ClientError> {
    // Offsets may be set for a new group before its first member joins.
    let info = find(session, &flags.group).await?;
    info.iter().try_for_each(|info| refuse_active_group(&flags.group, info))?;
    let kind =
        if flags.share { GroupKind::Share } else { info.as_ref().map_or(GroupKind::Consumer, GroupKind::of) };
    // A streams application fills its repartition topics again, so rewinding them too would process records twice.
    let mut internal = info.map(|it| it.topics).unwrap_or_default();
    internal.retain(|_, is_internal| *is_internal);
    let mut committed = kind.offsets(session, &flags.group).await?;
    let places: Vec<Place> = match &flags.topic[..] {
        [] => committed.keys().filter(|(topic, _)| !internal.contains_key(topic)).cloned().collect(),
        topics => partitions_of(&session.select(topics).await?).into_keys().collect(),
    };
    if places.is_empty() {
        let why = format!("group {} has no committed offsets; name the topic with --topic", flags.group);
        return Err(ClientError::Missing { what: "offsets", why });
    }
    committed.retain(|_, offset| *offset >= 0);
    let wanted = session.resolve(&places, flags.to, Isolation::ReadUncommitted).await?;
    let subject = format!("group {}", flags.group);
    let mut losses = Vec::from_iter(loss(&subject, &committed, &wanted));
    if !internal.is_empty() && !losses.is_empty() {
        losses
            .push(format!("{subject}: exact results, because its stores keep what it has processed so far"));
    }
    if kind == GroupKind::Share && wanted.keys().any(|place| committed.contains_key(place)) {
        losses.push(format!(
            "{subject}: its delivery counts, and which records after the new offsets it has finished"
        ));
    }
    let preview = flags.confirm.review(session, &subject, &losses).await?;
    if preview.is_none() {
        kind.set_offsets(session, &flags.group, &wanted).await?;
    }
    let mut table = Table::new("offsets", &["topic", "partition", "before", "after"]);
    for (place, offset) in &wanted {
        let before = committed.get(place).copied();
        table.row([place.0.as_str().into(), place.1.into(), before.into(), (*offset).into()]);
    }
    Ok(preview.unwrap_or_else(|| Report::default().fact("changed", subject)).table(table))
}

/// Says which committed offsets are replaced, and what that does to the group.
fn loss(group: &str, before: &SortedMap<Place, i64>, after: &SortedMap<Place, i64>) -> Option<String> {
    let steps = after.iter().filter_map(|(place, offset)| Some(offset - before.get(place)?));
    let steps: Vec<i64> = steps.filter(|step| *step != 0).collect();
    let skipped = counted(steps.iter().filter(|step| **step > 0).sum::<i64>(), "record");
    let repeated = -steps.iter().filter(|step| **step < 0).sum::<i64>();
    let offsets = counted(steps.len(), "committed offset");
    (!steps.is_empty())
        .then(|| format!("{group}: {offsets}; it will skip {skipped}, and read {repeated} again"))
}

/// Fails if the group has members. They would continue from their own positions, and overwrite the new offsets.
fn refuse_active_group(group: &str, info: &Group) -> Result<(), ClientError> {
    let why = format!(
        "group {group} has {} members, which would overwrite the offsets; stop them first",
        info.members.len()
    );
    if info.members.is_empty() { Ok(()) } else { Err(ClientError::Missing { what: "reset", why }) }
}
