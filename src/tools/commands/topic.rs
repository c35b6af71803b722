//! `ringlog topic`: lists, describes, creates, changes and deletes topics.

use super::advice::explain;
use super::confirm::TopicConfirmFlags;
use super::contents::topic_name;
use super::deletion::{self, DeleteRecords, DeleteTopics};
use super::health::staleness;
use super::offsets::{EARLIEST, Isolation, LATEST, Place};
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use super::settings::{Assignment, Changes, Resource, parse_setting, settings_table};
use super::{placement, retention};
use clap::{Args, Subcommand};
use ringlog_admin::moves::{self, Moving};
use ringlog_admin::partitions::EARLIEST_LOCAL;
use ringlog_admin::settings::value_of;
use ringlog_admin::topics::{self, Storage};
use ringlog_base::{ErrorCode, Order, SortedMap};
use ringlog_client::ClientError;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;

/// Time limit for creating topics and partitions, in ms.
pub(crate) const TIMEOUT_MS: i32 = 30_000;

/// How long `topic list` waits for the moves in progress, in ms.
const MOVES_TIMEOUT_MS: i32 = 2000;

#[derive(Clone, Debug, Subcommand)]
pub enum TopicCommand {
    /// List the topics.
    List {
        /// Also list internal topics, such as __consumer_offsets.
        #[arg(long)]
        internal: bool,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Show the partitions of a topic, their offsets, and the settings that aren't defaults.
    Describe {
        /// Name of the topic.
        topic: String,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Create a topic.
    Create(CreateTopic),
    /// Change the settings of a topic, add partitions, or change the number of replicas.
    Alter(AlterTopic),
    /// Delete topics with all their records.
    Delete(DeleteTopics),
    /// Delete the oldest records of topics or partitions, up to an offset or a time.
    DeleteRecords(DeleteRecords),
}

#[derive(Clone, Debug, Args)]
pub struct CreateTopic {
    /// Name of the topic.
    topic: String,
    /// Number of partitions. Without this flag, the cluster's default.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Number of replicas of each partition. Without this flag, the cluster's default.
    #[arg(long, value_name = "N", alias = "replication-factor", value_parser = clap::value_parser!(i16).range(1..))]
    replicas: Option<i16>,
    /// Set a configuration key of the topic. Durations and sizes may have units, such as 7d or 10GiB.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_setting)]
    set: Vec<Assignment>,
    /// Don't fail if the topic exists.
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct AlterTopic {
    /// Name of the topic.
    topic: String,
    /// The new number of partitions, which can't be lower than before. Keys may then belong to other partitions.
    #[arg(long, value_name = "N", required_unless_present_any = ["replicas", "set", "unset"])]
    partitions: Option<i32>,
    /// The new number of replicas of each partition. The command ends when they are in sync.
    #[arg(long, value_name = "N", alias = "replication-factor", value_parser = clap::value_parser!(u16).range(1..))]
    replicas: Option<u16>,
    /// Change a setting. Durations and sizes may have units, such as 7d or 10GiB.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_setting)]
    set: Vec<Assignment>,
    /// Reset a setting to its default.
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
    #[command(flatten)]
    confirm: TopicConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

impl TopicCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match self {
            TopicCommand::List { brokers, .. }
            | TopicCommand::Describe { brokers, .. }
            | TopicCommand::Create(CreateTopic { brokers, .. })
            | TopicCommand::Alter(AlterTopic { brokers, .. })
            | TopicCommand::Delete(DeleteTopics { brokers, .. })
            | TopicCommand::DeleteRecords(DeleteRecords { brokers, .. }) => brokers,
        }
    }
}

pub(crate) async fn run(session: &mut Session, command: &TopicCommand) -> Result<Report, ClientError> {
    match command {
        TopicCommand::List { internal, .. } => list(session, *internal).await,
        TopicCommand::Describe { topic, .. } => describe(session, topic).await,
        TopicCommand::Create(flags) => create(session, flags).await,
        TopicCommand::Alter(flags) => alter(session, flags).await,
        TopicCommand::Delete(flags) => deletion::delete_topics(session, flags).await,
        TopicCommand::DeleteRecords(flags) => deletion::delete_records(session, flags).await,
    }
}

async fn list(session: &mut Session, internal: bool) -> Result<Report, ClientError> {
    session.await_election().await?;
    let mut topics = session.metadata(None).await?.topics;
    let storage = session.storage(None).await?;
    let are_in_sync =
        topics.iter().flat_map(|it| &it.partitions).all(|it| it.isr_nodes.len() == it.replica_nodes.len());
    if !are_in_sync && !storage.is_stale {
        // Listing topics needs neither the permission to list moves nor an active controller.
        let moving = session.run(moves::list(MOVES_TIMEOUT_MS)).await.unwrap_or_default();
        remove_new_replicas(&mut topics, &SortedMap::from_iter(moving));
    }
    let table = topics_table(&topics, &storage, internal);
    Ok(Report { problems: Vec::from_iter(staleness(&storage)), ..Report::default() }.table(table))
}

/// Removes the replicas that moves are adding. The metadata lists them like replicas that have fallen behind.
fn remove_new_replicas(topics: &mut [MetadataResponseTopic], moving: &SortedMap<Place, Moving>) {
    for topic in topics {
        let name = topic_name(topic);
        for partition in &mut topic.partitions {
            if let Some(it) = moving.get(&(name.clone(), partition.partition_index)) {
                partition.replica_nodes.retain(|id| !it.adding.contains(id));
                partition.isr_nodes.retain(|id| !it.adding.contains(id));
            }
        }
    }
}

fn topics_table(topics: &[MetadataResponseTopic], storage: &Storage, internal: bool) -> Table {
    let columns =
        &["topic", "partitions", "replicas", "under-replicated", "offline", "in store", "copied by mirror"];
    let mut table = Table::new("topics", columns);
    let listed = topics.iter().filter(|topic| internal || !topic.is_internal);
    let mut named = Vec::from_iter(listed.map(|topic| (topic.name.as_deref().unwrap_or_default(), topic)));
    named.order_by(|one, other| one.0.cmp(other.0));
    for (name, topic) in named {
        let (mut under_replicated, mut offline) = (0, 0);
        for partition in &topic.partitions {
            under_replicated += i64::from(partition.isr_nodes.len() < partition.replica_nodes.len());
            offline += i64::from(partition.leader_id < 0);
        }
        table.row([
            name.into(),
            topic.partitions.len().into(),
            topic.partitions.first().map(|partition| partition.replica_nodes.len()).into(),
            (!storage.is_stale).then_some(under_replicated).into(),
            (!storage.is_stale).then_some(offline).into(),
            storage.bytes(name).map(Cell::Bytes).into(),
            storage.mirror(name).into(),
        ]);
    }
    table.without_empty_end(2)
}

pub(crate) async fn describe(session: &mut Session, name: &str) -> Result<Report, ClientError> {
    session.await_election().await?;
    let topic = session.topic(name).await?;
    // In the other order, a topic that is created in between would seem to be neither tiered nor a copy.
    let storage = session.storage(Some(name)).await?;
    let mut problems = Vec::from_iter(staleness(&storage));
    let led = topic.partitions.iter().filter(|partition| partition.leader_id >= 0);
    let places: Vec<Place> = led.map(|partition| (name.to_owned(), partition.partition_index)).collect();
    let (mut starts, mut ends) = (SortedMap::new(), SortedMap::new());
    let mut local_starts = SortedMap::new();
    let local = storage.bytes(name).map(|_| (EARLIEST_LOCAL, &mut local_starts));
    for (timestamp, found) in [(EARLIEST, &mut starts), (LATEST, &mut ends)].into_iter().chain(local) {
        let outcome = session.gather_offsets(&places, timestamp, Isolation::ReadUncommitted, found).await;
        problems.extend(outcome.err().map(|error| explain(&error)));
    }
    let columns = &[
        "partition",
        "leader",
        "replicas",
        "in sync",
        "start offset",
        "end offset",
        "first local offset",
        "in store",
    ];
    let mut table = Table::new("partitions", columns);
    for partition in &topic.partitions {
        let place = (name.to_owned(), partition.partition_index);
        table.row([
            partition.partition_index.into(),
            Some(partition.leader_id).filter(|leader| *leader >= 0).into(),
            partition.replica_nodes[..].into(),
            partition.isr_nodes[..].into(),
            starts.get(&place).copied().flatten().into(),
            ends.get(&place).copied().flatten().into(),
            local_starts.get(&place).copied().flatten().into(),
            storage.partition(name, place.1).map(|it| Cell::Bytes(it.size_bytes)).into(),
        ]);
    }
    table.rows.order_by_key(|row| match row[0] {
        Cell::Number(partition) => partition,
        _ => 0,
    });
    let mut report = Report::default().fact("topic", name);
    if let Some(bytes) = storage.bytes(name) {
        report = report.fact("in store", Cell::Bytes(bytes));
    }
    if let Some(mirror) = storage.mirror(name) {
        report = report
            .fact("copied by mirror", Cell::Formatted(format!("{mirror} (read-only copy)"), mirror.into()));
    }
    report = report.table(table.without_empty_end(2));
    // Consumers often lack the permission to describe settings, but should still see the partitions.
    match session.settings(&Resource::Topic(name.to_owned())).await {
        Ok(configs) => report = report.table(settings_table(&configs, false)),
        Err(error) => problems.push(explain(&error)),
    }
    Ok(Report { problems, ..report })
}

async fn create(session: &mut Session, flags: &CreateTopic) -> Result<Report, ClientError> {
    let changes = Changes { set: flags.set.clone(), reset: Vec::new() };
    let set = changes.entries()?;
    let (partitions, replicas) = (flags.partitions.unwrap_or(-1), flags.replicas.unwrap_or(-1));
    let (topic, report) = (topics::new_topic(&flags.topic, partitions, replicas, &set), Report::default());
    let (partitions, replicas) =
        match session.run(topics::create(topic, false, TIMEOUT_MS).catching()).await? {
            Err(refusal) if flags.if_not_exists && refusal.code == ErrorCode::TopicAlreadyExists.code() => {
                return Ok(report.fact("exists", flags.topic.as_str()));
            }
            created => created?,
        };
    let known = |count: i32| Some(count).filter(|count| *count > 0);
    Ok(report
        .fact("created", flags.topic.as_str())
        .fact("partitions", known(partitions))
        .fact("replicas", known(replicas.into())))
}

async fn alter(session: &mut Session, flags: &AlterTopic) -> Result<Report, ClientError> {
    let changes = Changes { set: flags.set.clone(), reset: flags.unset.clone() };
    let resource = Resource::Topic(flags.topic.clone());
    session.topic(&flags.topic).await?;
    // Every part is checked first, for --dry-run and so that a mistake doesn't leave the topic half changed.
    add_partitions(session, flags, true).await?;
    if let Some(factor) = flags.replicas {
        placement::set_factor(session, &flags.topic, factor, true).await?;
    }
    let keys = keys_move(session, flags).await;
    let with_keys = |report: Report| keys.into_iter().fold(report, |report, text| report.fact("keys", text));
    if let Some(preview) = retention::review(session, &resource, &changes, &flags.confirm).await? {
        return Ok(with_keys(preview));
    }
    add_partitions(session, flags, false).await?;
    if !changes.are_none() {
        session.change_settings(&resource, &changes).await?;
    }
    if let Some(factor) = flags.replicas {
        placement::set_factor(session, &flags.topic, factor, false).await?;
    }
    Ok(with_keys(Report::default().fact("changed", resource.text())))
}

/// What the new partitions do to the keys, if there are any.
async fn keys_move(session: &mut Session, flags: &AlterTopic) -> Option<&'static str> {
    flags.partitions?;
    // Adding partitions needs no permission to describe settings.
    let settings = session.settings(&Resource::Topic(flags.topic.clone())).await.unwrap_or_default();
    Some(topics::keys_move(value_of(&settings, "cleanup.policy").is_some_and(|it| it.contains("compact"))))
}

async fn add_partitions(
    session: &mut Session,
    flags: &AlterTopic,
    validate_only: bool,
) -> Result<(), ClientError> {
    let Some(count) = flags.partitions else { return Ok(()) };
    session.run(topics::add_partitions(&flags.topic, count, validate_only, TIMEOUT_MS)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::generated::metadata_response::MetadataResponsePartition;

    #[test]
    fn the_new_replicas_of_a_move_neither_count_nor_hide_a_missing_one() {
        let partition = |(partition_index, isr_nodes)| MetadataResponsePartition {
            partition_index,
            replica_nodes: vec![1, 3, 4, 2],
            isr_nodes,
            ..Default::default()
        };
        let partitions = [(0, vec![1, 2]), (1, vec![1, 3])].map(partition).into();
        let mut topics = [MetadataResponseTopic { name: Some("t".into()), partitions, ..Default::default() }];
        let moving =
            || Moving { before: vec![1, 2], after: vec![1, 3, 4], adding: vec![3, 4], removing: vec![2] };
        remove_new_replicas(&mut topics, &[0, 1].map(|index| (("t".to_owned(), index), moving())).into());
        let table = topics_table(&topics, &Storage::default(), false);
        assert_eq!(table.rows[0][2..4], [Cell::Number(2), Cell::Number(1)]);
    }
}
