//! `ringlog topic delete` and `delete-records`.

use super::advice::{explain_refusal, or_problem};
use super::confirm::{TopicConfirmFlags, counted, named};
use super::consume::brokers::consumer_conf;
use super::contents::{Selector, by_topic, partitions_of, place_text, topic_name};
use super::offsets::{EARLIEST, Isolation, LATEST, Place};
use super::position::{POSITION_HELP, Position};
use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_admin::consumer::{Consumer, ConsumerConf, Found};
use ringlog_admin::contents::Cut;
use ringlog_admin::{AbortedTransactions, Refusal, partitions, topics};
use ringlog_base::{Order, SortedMap};
use ringlog_client::{ClientError, api};
use ringlog_io::Runtime as _;
use ringlog_lines::fetched;
use std::time::Duration;

/// Time limit for deleting topics or records, in ms.
const TIMEOUT_MS: i32 = 30_000;

/// Producers' records overtake each other all the time, so a record may stay that is this much older than `--before`.
const DISORDER_MS: i64 = 60_000;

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
    #[arg(help = format!("Delete the records before this position: {POSITION_HELP}. A time stands for the first record \
        with this or a later time. The command fails if it sees, in the next MiB, a record that stays although it is over \
        a minute older"))]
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
        if topic.error_code == 0 || !topic.partitions.is_empty() {
            topics.push(topic);
            continue;
        }
        let (broker, subject) = (session.bootstrap().join(","), format!("topic {}", topic_name(&topic)));
        let (api, code) = (api::METADATA.name, topic.error_code);
        problems.push(explain_refusal(Refusal { broker, api, subject, code, message: None }));
    }
    if topics.is_empty() {
        return Ok(Report { problems, ..Report::default() });
    }
    let (contents, names) = (session.contents(&topics).await, Vec::from_iter(topics.iter().map(topic_name)));
    let losses =
        Vec::from_iter(names.chunks(1).map(|it| format!("topic {}: {}", it[0], contents.text(it, Cut::End))));
    if let Some(preview) = flags.confirm.review(session, &named("topic", &names), &losses, &topics).await? {
        return Ok(Report { problems, ..preview });
    }
    let outcomes = session.run(topics::delete(&names, TIMEOUT_MS)).await?;
    let deleted: Vec<String> = outcomes.into_iter().filter_map(|it| or_problem(it, &mut problems)).collect();
    let deleted: Vec<&str> = deleted.iter().map(String::as_str).collect();
    Ok(Report { problems, ..Report::default() }.list("deleted", &deleted))
}

pub(crate) async fn delete_records(
    session: &mut Session,
    flags: &DeleteRecords,
) -> Result<Report, ClientError> {
    let topics = session.select(&flags.topics).await?;
    let places: Vec<Place> = partitions_of(&topics).into_keys().collect();
    let starts = session.list_offsets(&places, EARLIEST, Isolation::ReadUncommitted).await?;
    let now_ms = session.world.wall_ms();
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
    let (contents, mut losses) = (session.contents(&topics).await, Vec::new());
    for (topic, partitions) in by_topic(&places) {
        let counts = partitions.iter().map(|partition| count(&(topic.to_owned(), *partition)));
        let counts: Vec<i64> = counts.filter(|count| *count > 0).collect();
        if !counts.is_empty() {
            let records = counted(counts.iter().sum::<i64>(), "record");
            let sizes = contents.sizes_text(&[topic.to_owned()], Cut::Offsets(&offsets));
            losses
                .push(format!("topic {topic}: {records} in {}, {sizes}", counted(counts.len(), "partition")));
        }
    }
    let subject = named("topic", &topics.iter().map(topic_name).collect::<Vec<_>>());
    let kept = match flags.before.time_ms(now_ms) {
        Some(ms) => older_records_kept(session, &offsets, ms).await?,
        None => Vec::new(),
    };
    let (mut report, done) = match flags.confirm.review(session, &subject, &losses, &topics).await? {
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
    report.problems.extend(kept);
    Ok(report.table(table))
}

/// Names the partitions in which a record that is dated ahead keeps older ones from being deleted. Only one fetch after each
/// cut is searched, where the user may read, because a deletion shouldn't read all records that stay.
async fn older_records_kept(
    session: &mut Session,
    cuts: &SortedMap<Place, i64>,
    before_ms: i64,
) -> Result<Vec<String>, ClientError> {
    let (mut unread, mut problems, isolation) = (cuts.clone(), Vec::new(), Isolation::ReadUncommitted);
    let ends = session.list_offsets(&Vec::from_iter(cuts.keys().cloned()), LATEST, isolation).await?;
    unread.retain(|place, cut| Some(*cut) < ends[place]);
    let mut consumer =
        Consumer::new(ConsumerConf { stall_max: Duration::from_secs(30), ..consumer_conf(isolation) });
    while !unread.is_empty() {
        for (place, found) in consumer.poll(session, &unread).await {
            let (Some(cut), Ok(Found::Batches(bytes, _))) = (unread.remove(&place), found) else { continue };
            let mut older = None;
            // A batch that can't be read is no reason to keep the records before it.
            let _ = fetched::read(&bytes, cut, &mut AbortedTransactions::default(), &mut |record| {
                older = (0..before_ms - DISORDER_MS).contains(&record.timestamp).then_some(record.offset);
                older.is_none()
            });
            problems.extend(older.map(|offset| {
                format!(
                    "{}: older records stay, the first at offset {offset}, because the record at offset {cut} is \
                     newer; an offset for --before can delete both",
                    place_text(&place)
                )
            }));
        }
    }
    Ok(problems)
}

/// Sends DeleteRecords to each leader. Returns the partitions that begin at their new offsets, and the problems.
async fn raise_starts(
    session: &mut Session,
    places: &[Place],
    offsets: &SortedMap<Place, i64>,
) -> Result<(Vec<Place>, Vec<String>), ClientError> {
    let (mut done, mut problems) = (Vec::new(), Vec::new());
    for (leader, places) in session.leaders(places).await? {
        let starts: Vec<_> = places.iter().map(|place| (place.clone(), offsets[place])).collect();
        for outcome in session.run(partitions::delete_records(leader, &starts, TIMEOUT_MS)).await? {
            done.extend(or_problem(outcome, &mut problems).filter(|place| offsets.contains_key(place)));
        }
    }
    done.order();
    Ok((done, problems))
}
