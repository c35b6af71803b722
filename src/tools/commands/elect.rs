//! `ringlog cluster elect`: gives partitions their preferred leaders, or any leader in an unclean election (KIP-460).

use super::confirm::{TopicConfirmFlags, counted, named};
use super::contents::{Selector, by_topic, partitions_of, place_text, topic_name};
use super::maintenance;
use super::offsets::Place;
use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use super::units::size_text;
use clap::Args;
use ringlog_admin::partitions;
use ringlog_admin::routing::Transport as _;
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_wire::generated::metadata_response::{
    MetadataResponsePartition as Partition, MetadataResponseTopic,
};
use std::time::Duration;

/// Time limit of a request, in ms.
const TIMEOUT_MS: i32 = 30_000;

/// The most partitions in one request. Apache Kafka's controller writes at most 10,000 records for a request.
const REQUEST_PARTITIONS_MAX: usize = 1000;

/// Time between an election and the check of its result.
const LOOK_PAUSE: Duration = Duration::from_millis(300);

/// The running brokers, and whether each is in maintenance.
type Brokers = SortedMap<i32, Option<bool>>;

#[derive(Clone, Debug, Args)]
pub struct Elect {
    /// Only this topic, or one partition of it. Without this flag, all partitions.
    #[arg(long, value_name = "TOPIC[:PARTITION]")]
    topic: Vec<Selector>,
    /// Give partitions without a leader any replica that runs, although it may lack acknowledged records.
    #[arg(long)]
    unclean: bool,
    #[command(flatten)]
    confirm: TopicConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

/// What an election can do for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    Election,
    /// An operator has moved the leadership away on purpose.
    Maintenance,
    /// No broker runs that could be elected.
    Broker,
}

fn need(partition: &Partition, unclean: bool, brokers: &Brokers) -> Need {
    let preferred = partition.replica_nodes.first().copied().unwrap_or(-1);
    match (unclean, brokers.get(&preferred)) {
        (true, _) if partition.leader_id >= 0 => Need::Nothing,
        (true, _) if partition.replica_nodes.iter().any(|id| brokers.contains_key(id)) => Need::Election,
        (false, _) if partition.leader_id == preferred => Need::Nothing,
        (true, _) | (false, None) => Need::Broker,
        (false, Some(Some(true))) => Need::Maintenance,
        (false, Some(_)) => Need::Election,
    }
}

pub(crate) async fn run(session: &mut Session, flags: &Elect) -> Result<Report, ClientError> {
    let mut topics = match &flags.topic[..] {
        [] => session.metadata(None).await?.topics,
        selectors => session.select(selectors).await?,
    };
    let brokers = maintenance::modes(session).await?;
    let need = |partition: &Partition| need(partition, flags.unclean, &brokers);
    topics.iter_mut().for_each(|topic| topic.partitions.retain(|it| need(it) != Need::Nothing));
    let before = partitions_of(&topics);
    let wanted: Vec<Place> =
        before.iter().filter(|(_, it)| need(it) == Need::Election).map(|(place, _)| place.clone()).collect();
    let is_at_risk = |topic: &&MetadataResponseTopic| {
        flags.unclean && topic.partitions.iter().any(|partition| need(partition) == Need::Election)
    };
    let at_risk: Vec<MetadataResponseTopic> = topics.iter().filter(is_at_risk).cloned().collect();
    let losses = unclean_losses(session, &at_risk, &brokers).await?;
    let subject = format!("the leaders of {}", counted(wanted.len(), "partition"));
    let preview = flags.confirm.review(session, &subject, &losses, &at_risk).await?;
    let elected = if preview.is_some() {
        SortedMap::new()
    } else {
        elect(session, &wanted, flags.unclean, &need).await?
    };
    let mut table = Table::new("elections", &["topic", "partition", "replicas", "leader", "result"]);
    let mut failed: SortedMap<&str, Vec<String>> = SortedMap::new();
    for (place, partition) in &before {
        let (result, is_failure) = match need(partition) {
            _ if elected.contains_key(place) => ("elected", false),
            Need::Maintenance => ("the preferred broker is in maintenance", false),
            Need::Broker if flags.unclean => ("no broker with a replica runs", true),
            Need::Broker => ("the preferred broker doesn't run", true),
            _ if preview.is_some() => ("would be elected", false),
            _ if flags.unclean => ("no replica could be elected", true),
            _ => ("the preferred replica isn't in sync", true),
        };
        if is_failure {
            failed.entry(result).or_default().push(place_text(place));
        }
        let leader = Some(*elected.get(place).unwrap_or(&partition.leader_id)).filter(|id| *id >= 0);
        let replicas = partition.replica_nodes[..].into();
        table.row([place.0.as_str().into(), place.1.into(), replicas, leader.into(), result.into()]);
    }
    let problems =
        failed.iter().map(|(why, places)| format!("{}: {why}", named("partition", places))).collect();
    let report = preview.unwrap_or_else(|| Report::default().fact("elected", elected.len()));
    Ok(Report { problems, ..report.table(table) })
}

/// Says what survives in each partition. Only the brokers that are down know how many records are lost.
async fn unclean_losses(
    session: &mut Session,
    topics: &[MetadataResponseTopic],
    brokers: &Brokers,
) -> Result<Vec<String>, ClientError> {
    if topics.is_empty() {
        return Ok(Vec::new());
    }
    let (sizes, mut losses) = (session.replica_sizes().await?, Vec::new());
    for (place, partition) in partitions_of(topics) {
        let size = |id: &i32| {
            sizes.of_replica(&place, *id).map_or_else(|| "missing or unknown log".to_owned(), size_text)
        };
        let running = partition.replica_nodes.iter().filter(|id| brokers.contains_key(id));
        let running: Vec<String> = running.map(|id| format!("{} on broker {id}", size(id))).collect();
        if !running.is_empty() {
            losses.push(format!(
                "{}: what is newer than the {}",
                place_text(&place),
                running.join(", or the ")
            ));
        }
    }
    let names: Vec<String> = topics.iter().map(topic_name).collect();
    let count = counted(losses.len(), "partition");
    losses.insert(
        0,
        format!(
            "records that the new leader lacks, which is the running replica that was in sync last, in {count} of {}:",
            named("topic", &names)
        ),
    );
    Ok(losses)
}

/// Lets the preferred replicas of these partitions lead, where they are in sync and not in maintenance.
pub(crate) async fn prefer(session: &mut Session, places: &[Place]) -> Result<(), ClientError> {
    let brokers = maintenance::modes(session).await?;
    let need = |it: &Partition| {
        let is_in_sync = it.replica_nodes.first().is_some_and(|id| it.isr_nodes.contains(id));
        if is_in_sync && need(it, false, &brokers) == Need::Election { Need::Election } else { Need::Nothing }
    };
    elect(session, places, false, &need).await.map(drop)
}

/// Repeats the elections until the metadata shows their results, and returns the new leaders. A broker that has just
/// restarted needs a moment before its replicas are in sync.
async fn elect(
    session: &mut Session,
    places: &[Place],
    unclean: bool,
    need: &dyn Fn(&Partition) -> Need,
) -> Result<SortedMap<Place, i32>, ClientError> {
    let (mut pending, mut elected, until) = (places.to_vec(), SortedMap::new(), session.retry_until());
    while !pending.is_empty() && session.may_retry(until) {
        for places in pending.chunks(REQUEST_PARTITIONS_MAX) {
            session.run(partitions::elect(places, unclean, TIMEOUT_MS)).await?;
        }
        session.world.sleep(LOOK_PAUSE).await;
        let names: Vec<String> = by_topic(&pending).into_keys().map(str::to_owned).collect();
        let topics = session.metadata(Some(&names)).await?.topics;
        let now = partitions_of(&topics);
        for place in &pending {
            let led = now.get(place).filter(|partition| need(partition) == Need::Nothing);
            elected.extend(led.map(|partition| (place.clone(), partition.leader_id)));
        }
        pending.retain(|place| !elected.contains_key(place));
    }
    Ok(elected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elections_are_requested_only_where_they_can_help() {
        let brokers = Brokers::from([(1, Some(false)), (2, Some(true)), (3, None)]);
        let of = |leader_id, replicas: &[i32], unclean| {
            let partition = Partition { leader_id, replica_nodes: replicas.to_vec(), ..Partition::default() };
            need(&partition, unclean, &brokers)
        };
        let preferred =
            [of(1, &[1, 2], false), of(1, &[3, 1], false), of(1, &[2, 1], false), of(1, &[4, 1], false)];
        assert_eq!(preferred, [Need::Nothing, Need::Election, Need::Maintenance, Need::Broker]);
        let unclean = [of(1, &[3, 1], true), of(-1, &[4, 1], true), of(-1, &[4], true)];
        assert_eq!(unclean, [Need::Nothing, Need::Election, Need::Broker]);
    }
}
