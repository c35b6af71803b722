//! `ringlog mirror verify`: reads both clusters as a consumer, so that it relies on nothing that the mirror has done.

use super::comparison::{self, Comparison, Entry};
use super::completeness::{self, Completeness};
use super::take_over::parse_ms;
use super::{Findings, Topics, describe_started, is_taken_over};
use crate::confirm::counted;
use crate::consume::brokers::consumer_conf;
use crate::offsets::{EARLIEST, Isolation, LATEST, Place};
use crate::position::{POSITION_HELP, Position};
use crate::report::{Report, Table};
use crate::session::Session;
use crate::settings::Resource;
use crate::target::{Target, broker_address};
use clap::Args;
use ringlog_admin::consumer::{Consumer, Found};
use ringlog_admin::settings::value_of;
use ringlog_admin::topology::{Leader, TopicView};
use ringlog_admin::{AbortedTransactions, place_text};
use ringlog_base::{Offset, SortedMap, SortedSet};
use ringlog_client::{ClientError, ClientSecurity};
use ringlog_io::Runtime as _;
use ringlog_mirror::coverage::Subject;
use ringlog_mirror::reversal::is_successor;
use ringlog_wire::generated::describe_mirrors_response::{DescribedMirror, DescribedTopic};
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use std::time::Duration;

/// The partitions that are read together. Each gets its share of every fetch response.
const PARTITIONS_AT_ONCE: usize = 16;

/// In this isolation level, fetches also say which records are aborted.
const ISOLATION: Isolation = Isolation::ReadCommitted;

const POLICY: &str = "cleanup.policy";

#[derive(Clone, Debug, Args)]
pub struct Verify {
    #[command(flatten)]
    pub(super) topics: Topics,
    /// Brokers of the source, separated by commas [default: those of the mirror].
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = broker_address)]
    source: Vec<String>,
    /// Read the source's settings for TLS and SASL from this properties file. The cluster doesn't give out those of the
    /// mirror.
    #[arg(long, value_name = "FILE")]
    source_config: Option<String>,
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, default_value = "earliest")]
    #[arg(help = format!("Where to begin in each partition: {POSITION_HELP}"))]
    from: Position,
    /// How long the copy may take to reach the source's present end offsets, and the present offsets of its groups.
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = parse_ms)]
    timeout: i32,
}

fn missing(what: &'static str, why: String) -> ClientError {
    ClientError::Missing { what, why }
}

/// One partition on its way through the comparison.
struct Progress {
    offset: Offset,
    comparison: Comparison,
}

pub(super) async fn run(session: &mut Session, flags: &Verify) -> Result<Report, ClientError> {
    let mut mirror = describe_started(session, &flags.topics.name, true).await?;
    let wanted = &flags.topics.topic;
    if let Some(name) = wanted.iter().find(|name| mirror.topics.iter().all(|it| it.name.as_str() != *name)) {
        return Err(missing("topic", format!("the mirror {} has no topic {name}", mirror.name)));
    }
    let mut source = connect(session, &mirror, flags).await?;
    let mut table = Table::new("topics", &["topic", "partitions", "equal records", "result"]);
    let until = session.world.mono() + Duration::from_millis(flags.timeout.unsigned_abs().into());
    let mut check = Completeness {
        copy: session,
        source: &mut source,
        selection: completeness::selection(&mirror)?,
        until,
    };
    let mut problems = if wanted.is_empty() { check.topics(&mut mirror).await? } else { Vec::new() };
    problems.extend(mirror.topics.is_empty().then(|| "the mirror has no topic".to_owned()));
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|it| it == name);
    let topics = Vec::from_iter(mirror.topics.iter().filter(|it| is_wanted(&it.name)));
    let following = Vec::from_iter(topics.iter().copied().filter(|it| !is_taken_over(it)));
    let mut lacking = check.records(&following).await?;
    // The offsets of groups are clamped where records are lacking.
    let mut complete = SortedSet::from_iter(following.iter().map(|it| it.name.as_str()));
    for ((name, _), _) in &lacking {
        complete.remove(name.as_str());
    }
    let (equal_groups, of_groups) = check.groups(&mirror, &complete).await?;
    problems.extend(of_groups);
    for topic in topics {
        let (equal, mut differences) = verify_topic([session, &mut source], topic, flags.from).await?;
        differences
            .extend(lacking.extract_if(.., |((name, _), _)| name == topic.name.as_str()).map(|it| it.1));
        let result = match differences.len() {
            0 => "equal".to_owned(),
            count => counted(count, "difference"),
        };
        table.row([topic.name.as_str().into(), topic.partition_count.into(), equal.into(), result.into()]);
        problems.extend(differences);
    }
    source.disconnect();
    let mut findings = Findings::from(&describe_started(session, &mirror.name, false).await?);
    findings
        .0
        .retain(|(_, subject, _)| !matches!(Subject::of(subject), Subject::Topic(name) if !is_wanted(name)));
    let report = Report { problems, ..Report::default().fact("equal groups", equal_groups).table(table) };
    Ok(findings.add_to(report, "the mirror doesn't follow its source in everything"))
}

async fn connect(
    session: &Session,
    mirror: &DescribedMirror,
    flags: &Verify,
) -> Result<Session, ClientError> {
    if flags.source_config.is_none()
        && flags.source.is_empty()
        && mirror.security_protocol.as_str() != "PLAINTEXT"
    {
        let why = format!(
            "the source uses {}, so this command needs a file with its settings",
            mirror.security_protocol
        );
        return Err(missing("--source-config", why));
    }
    let security = ClientSecurity::new(flags.source_config.as_deref(), &SortedMap::new());
    let security = security.map_err(|why| missing("--source-config", why))?;
    let own = mirror.bootstrap.iter().map(ToString::to_string).collect();
    let bootstrap = if flags.source.is_empty() { own } else { flags.source.clone() };
    let mut source = Session::new(
        session.world.clone(),
        &Target { bootstrap, admin: None, command_config: None, security },
    );
    let found = source.metadata(Some(&[])).await?.cluster_id.unwrap_or_default();
    if found != mirror.source_cluster {
        let why = format!(
            "the address leads to the cluster {found}, not to {}; see --source",
            mirror.source_cluster
        );
        return Err(missing("source", why));
    }
    Ok(source)
}

/// Returns the number of equal records, and the first difference in each partition.
async fn verify_topic(
    [copy, source]: [&mut Session; 2],
    topic: &DescribedTopic,
    from: Position,
) -> Result<(i64, Vec<String>), ClientError> {
    let name = topic.name.to_string();
    let (here, there) =
        (copy.topic(&name).await?, source.metadata(Some(std::slice::from_ref(&name))).await?.topics.pop());
    let epoch =
        |topic: &MetadataResponseTopic| TopicView::from(topic).leader(0).unwrap_or(Leader::NONE).epoch;
    let is_copied_back = there.as_ref().is_some_and(|there| is_successor(epoch(there), epoch(&here)));
    let there = there.filter(|it| it.topic_id == here.topic_id).map(|it| it.partitions.len());
    if there != Some(topic.partitions.len()) {
        let has =
            there.map_or_else(|| "no topic with its ID".to_owned(), |count| counted(count, "partition"));
        return Ok((0, vec![format!("topic {name}: the source has {has}")]));
    }
    let settings =
        copy.topic_settings(&Resource::Broker(None), std::slice::from_ref(&name), &[POLICY]).await?;
    let is_compacted =
        settings.iter().any(|(_, it)| value_of(it, POLICY).is_some_and(|it| it.contains("compact")));
    let places: Vec<Place> = (0..topic.partition_count).map(|index| (name.clone(), index)).collect();
    let begins = copy.resolve(&places, from, ISOLATION).await?;
    // The copy's start follows the source's, so it is read first.
    let (starts, ends) = (offsets(copy, &places, EARLIEST).await?, offsets(copy, &places, LATEST).await?);
    let (source_starts, source_ends) =
        (offsets(source, &places, EARLIEST).await?, offsets(source, &places, LATEST).await?);
    let (mut all, mut differences) = (Vec::new(), Vec::new());
    for (nth, (place, partition)) in places.into_iter().zip(&topic.partitions).enumerate() {
        let mut end = ends[nth].min(source_ends[nth]);
        let range = |from: Offset, upto: Offset| format!("the offsets {from} to {}", upto - 1);
        let difference = if is_taken_over(topic) {
            end = end.min(partition.copied_end);
            let is_late = source_ends[nth] > partition.copied_end && !is_copied_back;
            is_late.then(|| format!("only the source has {}", range(partition.copied_end, source_ends[nth])))
        } else if starts[nth] > source_starts[nth] {
            Some(format!("only the source has {}", range(source_starts[nth], starts[nth])))
        } else {
            (ends[nth] > source_ends[nth])
                .then(|| format!("only the copy has {}", range(source_ends[nth], ends[nth])))
        };
        differences.extend(difference.map(|text| format!("{}: {text}", place_text(&place))));
        let offset = begins[&place].max(source_starts[nth]);
        all.push((place, Progress { offset, comparison: Comparison::new(end, is_compacted) }));
    }
    let (mut equal, mut all) =
        (0, all.into_iter().filter(|(_, it)| !it.comparison.is_done(it.offset)).peekable());
    while all.peek().is_some() {
        let mut some: SortedMap<Place, Progress> = all.by_ref().take(PARTITIONS_AT_ONCE).collect();
        compare([Reader::new(copy), Reader::new(source)], &mut some).await?;
        for (place, Progress { comparison, .. }) in some {
            equal += comparison.equal;
            differences.extend(comparison.difference().map(|text| format!("{}: {text}", place_text(&place))));
        }
    }
    Ok((equal, differences))
}

async fn offsets(
    session: &mut Session,
    places: &[Place],
    timestamp: i64,
) -> Result<Vec<Offset>, ClientError> {
    Ok(session
        .list_offsets(places, timestamp, ISOLATION)
        .await?
        .into_values()
        .map(Option::unwrap_or_default)
        .collect())
}

/// Fetches the same offsets from both sides, and compares as far as both have answered.
async fn compare(
    mut readers: [Reader<'_>; 2],
    all: &mut SortedMap<Place, Progress>,
) -> Result<(), ClientError> {
    loop {
        let open = all.iter().filter(|(_, it)| it.offset < Offset::MAX && !it.comparison.is_done(it.offset));
        let positions: SortedMap<Place, Offset> =
            open.map(|(place, it)| (place.clone(), it.offset)).collect();
        if positions.is_empty() {
            return Ok(());
        }
        let (copy, source) = (readers[0].read(&positions).await?, readers[1].read(&positions).await?);
        for (place, progress) in all.iter_mut() {
            match (copy.get(place), source.get(place)) {
                (Some(Read::Deleted(start)), _) | (_, Some(Read::Deleted(start))) => progress.offset = *start,
                (Some(Read::Entries(here, next)), Some(Read::Entries(there, source_next))) => {
                    progress.offset = *next.min(source_next);
                    progress.comparison.take(here, there, progress.offset);
                }
                _ => {}
            }
        }
    }
}

enum Read {
    /// All entries up to an offset, which is `Offset::MAX` at the end of the partition.
    Entries(Vec<Entry>, Offset),
    /// Retention has deleted the records before this offset meanwhile.
    Deleted(Offset),
}

/// Reads one of the clusters.
struct Reader<'a> {
    session: &'a mut Session,
    consumer: Consumer,
    /// The partitions that were read to their ends.
    ended: SortedSet<Place>,
}

impl<'a> Reader<'a> {
    fn new(session: &'a mut Session) -> Self {
        Reader { session, consumer: Consumer::new(consumer_conf(ISOLATION)), ended: SortedSet::new() }
    }

    async fn read(
        &mut self,
        positions: &SortedMap<Place, Offset>,
    ) -> Result<SortedMap<Place, Read>, ClientError> {
        let mut open = positions.clone();
        open.retain(|place, _| !self.ended.contains(place));
        let mut found = SortedMap::new();
        for (place, result) in self.consumer.poll(self.session, &open).await {
            match result? {
                Found::Batches(bytes, aborted) => {
                    let (entries, next) =
                        comparison::read(&bytes, open[&place], AbortedTransactions::of_response(&aborted))
                            .map_err(|why| missing("partition", format!("{}: {why}", place_text(&place))))?;
                    found.insert(place, Read::Entries(entries, next));
                }
                Found::Deleted(start) => drop(found.insert(place, Read::Deleted(start))),
                Found::End(_) => drop(self.ended.insert(place)),
            }
        }
        let ended = self.ended.iter().filter(|place| positions.contains_key(*place));
        found.extend(ended.map(|place| (place.clone(), Read::Entries(Vec::new(), Offset::MAX))));
        Ok(found)
    }
}
