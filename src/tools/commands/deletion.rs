//! `ringlog topic delete` and `delete-records`.

use super::advice::{check, explain};
use super::confirm::{TopicConfirmFlags, counted, named};
use super::contents::{Selector, by_topic, partitions_of, place_text, records_text, topic_name};
use super::offsets::{EARLIEST, Isolation, LATEST, Place};
use super::position::{POSITION_HELP, Position};
use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use super::units::size_text;
use clap::Args;
use ringlog_client::{ClientError, api};
use ringlog_wire::Str;
use ringlog_wire::generated::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use ringlog_wire::generated::{
    DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
};
use std::collections::BTreeMap;

/// Time limit for deleting topics or records, in ms.
const TIMEOUT_MS: i32 = 30_000;

#[derive(Clone, Debug, Args)]
pub struct DeleteTopics {
    /// Names of the topics.
    #[arg(required = true)]
    topics: Vec<String>,
    #[command(flatten)]
    confirm: TopicConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct DeleteRecords {
    /// Topics, or single partitions of them.
    #[arg(required = true, value_name = "TOPIC[:PARTITION]")]
    topics: Vec<Selector>,
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    #[arg(help = format!("Delete the records before this position: {POSITION_HELP}"))]
    before: Position,
    #[command(flatten)]
    confirm: TopicConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

pub(crate) async fn delete_topics(
    session: &mut Session,
    flags: &DeleteTopics,
) -> Result<Report, ClientError> {
    let (mut topics, mut problems) = (Vec::new(), Vec::new());
    for topic in session.metadata(Some(&flags.topics)).await?.topics {
        // Only the topics that the user hears of are deleted.
        let subject = format!("topic {}", topic_name(&topic));
        match check(api::METADATA, &session.bootstrap().join(","), &subject, topic.error_code, None) {
            Err(error) if topic.partitions.is_empty() => problems.push(explain(&error)),
            _ => topics.push(topic),
        }
    }
    if topics.is_empty() {
        return Ok(Report { problems, ..Report::default() });
    }
    let (counts, sizes) = (session.count_records(&topics, LATEST).await, session.replica_sizes().await?);
    let mut losses = Vec::new();
    for topic in topics.chunks(1) {
        let size: Option<i64> = partitions_of(topic).keys().map(|place| sizes.of_partition(place)).sum();
        let size = size.map(|bytes| format!(", {}", size_text(bytes))).unwrap_or_default();
        losses.push(format!("topic {}: {}{size}", topic_name(&topic[0]), records_text(topic, &counts)));
    }
    let names: Vec<String> = topics.iter().map(topic_name).collect();
    if let Some(preview) = flags.confirm.review(session, &named("topic", &names), &losses, &topics).await? {
        return Ok(Report { problems, ..preview });
    }
    let request = DeleteTopicsRequest {
        topic_names: names.into_iter().map(Str::from).collect(),
        timeout_ms: TIMEOUT_MS,
        ..DeleteTopicsRequest::default()
    };
    let code = |answer: &DeleteTopicsResponse| answer.responses.first().map_or(0, |topic| topic.error_code);
    let (answer, broker) = session.call_controller(api::DELETE_TOPICS, &request, code).await?;
    let mut deleted = Vec::new();
    for result in &answer.responses {
        let (name, message) = (result.name.as_deref().unwrap_or_default(), result.error_message.as_deref());
        match check(api::DELETE_TOPICS, &broker, &format!("topic {name}"), result.error_code, message) {
            Ok(()) => deleted.push(name),
            Err(error) => problems.push(explain(&error)),
        }
    }
    Ok(Report { problems, ..Report::default() }.list("deleted", &deleted))
}

pub(crate) async fn delete_records(
    session: &mut Session,
    flags: &DeleteRecords,
) -> Result<Report, ClientError> {
    let topics = session.select(&flags.topics).await?;
    let places: Vec<Place> = partitions_of(&topics).into_keys().collect();
    let starts = session.list_offsets(&places, EARLIEST, Isolation::ReadUncommitted).await?;
    // The position is resolved before the question, so records that arrive in the meantime are kept.
    let offsets = session.resolve(&places, flags.before, Isolation::ReadUncommitted).await?;
    if let Position::Offset(wanted) = flags.before
        && let Some((place, end)) = offsets.iter().find(|(_, offset)| **offset < wanted)
    {
        let why =
            format!("{} ends at offset {end}; `--before latest` deletes all records", place_text(place));
        return Err(ClientError::Missing { what: "nothing was changed", why });
    }
    let count = |place: &Place| (offsets[place] - starts.get(place).copied().flatten().unwrap_or(0)).max(0);
    let mut losses = Vec::new();
    for (topic, partitions) in by_topic(&places) {
        let counts = partitions.iter().map(|partition| count(&(topic.to_owned(), *partition)));
        let counts: Vec<i64> = counts.filter(|count| *count > 0).collect();
        if !counts.is_empty() {
            let records = counted(counts.iter().sum::<i64>(), "record");
            losses.push(format!("topic {topic}: {records} in {}", counted(counts.len(), "partition")));
        }
    }
    let subject = named("topic", &topics.iter().map(topic_name).collect::<Vec<_>>());
    let (report, done) = match flags.confirm.review(session, &subject, &losses, &topics).await? {
        Some(preview) => (preview, places),
        None => {
            let (done, problems) = raise_starts(session, &places, &offsets).await?;
            (Report { problems, ..Report::default() }, done)
        }
    };
    let mut table = Table::new("partitions", &["topic", "partition", "deleted records", "start offset"]);
    for place in &done {
        table.row([place.0.as_str().into(), place.1.into(), count(place).into(), offsets[place].into()]);
    }
    Ok(report.table(table))
}

/// Sends DeleteRecords to each leader. Returns the partitions that begin at their new offsets, and the problems.
async fn raise_starts(
    session: &mut Session,
    places: &[Place],
    offsets: &BTreeMap<Place, i64>,
) -> Result<(Vec<Place>, Vec<String>), ClientError> {
    let (mut done, mut problems) = (Vec::new(), Vec::new());
    for (leader, places) in session.leaders(places).await? {
        let topic = |(name, indexes): (&str, Vec<i32>)| {
            let partition = |partition_index| DeleteRecordsPartition {
                partition_index,
                offset: offsets[&(name.to_owned(), partition_index)],
            };
            DeleteRecordsTopic { name: name.into(), partitions: indexes.into_iter().map(partition).collect() }
        };
        let topics = by_topic(&places).into_iter().map(topic).collect();
        let request = DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS };
        let broker = session.broker(leader).await?;
        let answer: DeleteRecordsResponse = broker.call(api::DELETE_RECORDS, &request).await?;
        for topic in &answer.topics {
            for partition in &topic.partitions {
                let place = (topic.name.to_string(), partition.partition_index);
                match check(
                    api::DELETE_RECORDS,
                    broker.broker(),
                    &place_text(&place),
                    partition.error_code,
                    None,
                ) {
                    Ok(()) => done.extend(offsets.contains_key(&place).then_some(place)),
                    Err(error) => problems.push(explain(&error)),
                }
            }
        }
    }
    done.sort();
    Ok((done, problems))
}
