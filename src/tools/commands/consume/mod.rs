//! `ringlog consume`: prints the records of topics.
//!
//! | file | duty |
//! |---|---|
//! | `brokers` | the connections and limits of the consumer |
//! | `batches` | records in batches, without those of aborted transactions |
//! | `format` | records as text or JSON |
//! | `schemas` | keys and values with a schema in a registry |
//! | `member` | membership in a consumer group |
//! | `share` | reads as a member of a share group |

pub(crate) mod batches;
pub(crate) mod brokers;
pub(crate) mod format;
mod member;
mod schemas;
mod share;

use super::offsets::{Isolation, Place};
use super::position::{POSITION_HELP, Position};
use super::session::{BrokerFlags, Session};
use brokers::consumer_conf;
use clap::Args;
use format::{FormatFlags, RecordFormat};
use member::Member;
use ringlog_admin::AbortedTransactions;
use ringlog_admin::consumer::{Consumer, ConsumerConf, Found};
use ringlog_admin::groups::committed_offsets;
use ringlog_admin::routing::Transport as _;
use ringlog_base::{Order, SortedMap};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_rt::output_is_closed;
use ringlog_schemas::SchemaRegistry;
use schemas::Schemas;
use std::io::{ErrorKind, IsTerminal, Write as _};
use std::time::Duration;

/// Time between two commits of a group's offsets, as in Kafka's consumer.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Args)]
pub struct Consume {
    /// Names of the topics.
    #[arg(required = true, value_name = "TOPIC", value_delimiter = ',')]
    topics: Vec<String>,
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, help = from_help())]
    from: Option<Position>,
    /// Where to stop in each partition: before this position, and at the current end at the latest. Written like
    /// --from.
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, conflicts_with = "stop_at_end")]
    to: Option<Position>,
    /// Stop after this many records.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// Stop at the current end, like --to latest.
    #[arg(short = 'e', long)]
    stop_at_end: bool,
    /// Read only these partitions of each topic.
    #[arg(short, long, value_name = "N", value_delimiter = ',', conflicts_with = "group")]
    partition: Vec<i32>,
    /// Read as a member of this consumer group: continue at its committed offsets, and commit what was printed.
    #[arg(short, long, value_name = "NAME")]
    group: Option<String>,
    /// Read as a member of this share group: accept the records that were printed, and release the others at the end.
    #[arg(long, value_name = "GROUP")]
    #[arg(conflicts_with_all = ["from", "to", "stop_at_end", "partition", "group", "read_committed"])]
    share: Option<String>,
    #[command(flatten)]
    format: FormatFlags,
    /// Print Avro, Protobuf and JSON Schema as JSON, with the schemas of this registry [default: the setting
    /// schema.registry.url]. The setting schema.registry.basic.auth.user.info has its USER:PASSWORD.
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Print the bytes of keys and values, even if the settings name a schema registry.
    #[arg(long, conflicts_with = "schema_registry")]
    raw: bool,
    /// Leave out records of transactions that are open or aborted.
    #[arg(long)]
    read_committed: bool,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

fn from_help() -> String {
    format!(
        "Where to start: {POSITION_HELP} [default: latest; earliest with --to or --stop-at-end]. Members of a group start \
         there if it has no committed offset"
    )
}

impl Consume {
    /// Whether the command reads as a group member, and so must commit and leave the group before it exits.
    pub(crate) fn is_member(&self) -> bool {
        self.group.is_some() || self.share.is_some()
    }

    fn start(&self) -> Position {
        self.from.unwrap_or(if self.end().is_some() { Position::Earliest } else { Position::Latest })
    }

    fn end(&self) -> Option<Position> {
        self.to.or(self.stop_at_end.then_some(Position::Latest))
    }

    /// What to tell a user who hasn't said where to start, and may wonder why a full topic shows nothing.
    fn hint(&self) -> Option<String> {
        (self.from.is_none() && self.end().is_none()).then(|| match &self.group {
            Some(group) => format!(
                "continuing at the offsets of group {group}; where it has none, at the end (see --from)"
            ),
            None => format!(
                "waiting for new records at the end of {}; --from earliest starts at the first record, --from -10 \
                 ten before the end",
                self.topics.join(", ")
            ),
        })
    }

    fn registry(&self) -> Result<Option<SchemaRegistry>, ClientError> {
        if self.raw {
            return Ok(None);
        }
        let settings = self.brokers.schema_registry(self.schema_registry.as_deref());
        Ok(settings
            .map_err(|why| ClientError::Missing { what: "schema registry", why })?
            .map(SchemaRegistry::new))
    }

    fn isolation(&self) -> Isolation {
        if self.read_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
    }
}

struct Printer<'a> {
    flags: &'a Consume,
    format: RecordFormat,
    schemas: Schemas<'a>,
    consumer: Consumer,
    /// The next offset of each partition that is being read.
    positions: SortedMap<Place, i64>,
    /// The offset at which reading stops, by partition.
    ends: SortedMap<Place, i64>,
    /// The number of records that may still be printed.
    left: u64,
    /// For each partition, the offset after the last printed record, if that offset hasn't been committed yet.
    uncommitted: SortedMap<Place, i64>,
}

/// Prints records until `--count` or the end position ends the command, or it is interrupted.
pub(crate) async fn run(session: &mut Session, flags: &Consume) -> Result<(), ClientError> {
    let mut registry = flags.registry()?;
    let schemas = Schemas::new(registry.as_mut().map(SchemaRegistry::decoder));
    let (mut names, mut places) = (SortedMap::new(), Vec::new());
    for name in &flags.topics {
        let topic = session.topic(name).await?;
        let all: Vec<i32> = topic.partitions.iter().map(|partition| partition.partition_index).collect();
        if let Some(unknown) = flags.partition.iter().find(|partition| !all.contains(partition)) {
            let why = format!("{name} has no partition {unknown}");
            return Err(ClientError::Missing { what: "--partition", why });
        }
        let chosen = if flags.partition.is_empty() { &all } else { &flags.partition };
        places.extend(chosen.iter().map(|partition| (name.clone(), *partition)));
        names.insert(topic.topic_id, name.clone());
    }
    if let Some(group) = &flags.share {
        return share::run(session, flags, group, schemas).await;
    }
    places.order();
    places.dedup();
    if let Some(hint) = flags.hint().filter(|_| std::io::stderr().is_terminal()) {
        eprintln!("ringlog: {hint}");
    }
    let mut printer = Printer {
        flags,
        format: RecordFormat::new(&flags.format, flags.brokers.json),
        schemas,
        consumer: Consumer::new(ConsumerConf {
            follows: flags.end().is_none(),
            ..consumer_conf(flags.isolation())
        }),
        positions: SortedMap::new(),
        ends: SortedMap::new(),
        left: flags.count.unwrap_or(u64::MAX),
        uncommitted: SortedMap::new(),
    };
    let Some(group) = &flags.group else {
        printer.assign(session, &places, &SortedMap::new()).await?;
        while printer.goes_on() && !output_is_closed() && printer.print_next(session).await? {}
        return Ok(());
    };
    let mut member = Member::new(session, group, names).await?;
    let ended = printer.run_as_member(session, &mut member, group).await;
    if ended.is_ok() {
        member.commit(session, &printer.uncommitted).await?;
    }
    member.leave().await;
    ended
}

impl Printer<'_> {
    fn goes_on(&self) -> bool {
        self.left > 0 && !self.positions.is_empty()
    }

    async fn run_as_member(
        &mut self,
        session: &mut Session,
        member: &mut Member,
        group: &str,
    ) -> Result<(), ClientError> {
        let mut next_commit = session.world.mono() + COMMIT_INTERVAL;
        // The consumer can't have reached the end before the group has assigned partitions to it.
        let mut was_assigned = false;
        while session.world.stop_requests() == 0 && self.left > 0 && !output_is_closed() {
            if let Some(partitions) = member.heartbeat(session).await? {
                member.commit(session, &std::mem::take(&mut self.uncommitted)).await?;
                self.take_over(session, &partitions, group).await?;
                was_assigned |= !partitions.is_empty();
                // Send the next heartbeat first: the coordinator waits for this member to acknowledge the new
                // assignment.
                continue;
            }
            if self.positions.is_empty() {
                if was_assigned && self.flags.end().is_some() {
                    return Ok(());
                }
                session.pause().await;
            } else if !self.print_next(session).await? {
                return Ok(());
            }
            if !session.is_before(next_commit) {
                member.commit(session, &std::mem::take(&mut self.uncommitted)).await?;
                next_commit = session.world.mono() + COMMIT_INTERVAL;
            }
        }
        Ok(())
    }

    /// Continues from the group's committed offsets in these partitions. Retries while brokers restart, because a
    /// restart is often the reason for the new assignment.
    async fn take_over(
        &mut self,
        session: &mut Session,
        partitions: &[Place],
        group: &str,
    ) -> Result<(), ClientError> {
        let until = session.retry_until();
        loop {
            let assigned = match session.run(committed_offsets(group, None)).await {
                Ok(committed) => self.assign(session, partitions, &committed).await,
                Err(error) => Err(error),
            };
            match assigned {
                Err(error) if error.is_passing() && session.back_off(until).await => session.disconnect(),
                done => return done,
            }
        }
    }

    /// Switches to these partitions. Reading starts at the committed offsets, or else at the position that the user
    /// chose.
    async fn assign(
        &mut self,
        session: &mut Session,
        places: &[Place],
        committed: &SortedMap<Place, i64>,
    ) -> Result<(), ClientError> {
        let isolation = self.flags.isolation();
        let starts = session.resolve(places, self.flags.start(), isolation).await?;
        let start = |place: &Place| committed.get(place).or(starts.get(place)).copied().unwrap_or(0);
        let mut positions: SortedMap<Place, i64> =
            places.iter().map(|place| (place.clone(), start(place))).collect();
        if self.flags.group.is_some() {
            // Commit the start position of partitions that have no committed offset. Otherwise tools would show no lag
            // for them.
            let new = places.iter().filter(|place| !committed.contains_key(*place));
            self.uncommitted.extend(new.map(|place| (place.clone(), positions[place])));
        }
        self.ends.clear();
        if let Some(end) = self.flags.end() {
            self.ends = session.resolve(places, end, isolation).await?;
            positions.retain(|place, at| *at < self.ends[place]);
        }
        self.positions = positions;
        Ok(())
    }

    /// Waits for records and prints them. Returns false if standard output was closed.
    async fn print_next(&mut self, session: &mut Session) -> Result<bool, ClientError> {
        for (place, found) in self.consumer.poll(session, &self.positions).await {
            let (found, (topic, partition)) = (found?, &place);
            let is_at_end = matches!(found, Found::End(_));
            let next = match found {
                Found::Batches(bytes, aborted) => {
                    let (out, next) =
                        self.read(&place, &bytes, AbortedTransactions::of_response(&aborted))?;
                    if !print(&out)? {
                        return Ok(false);
                    }
                    self.uncommitted.insert(place.clone(), next);
                    next
                }
                Found::Deleted(next) | Found::End(next) => {
                    eprintln!(
                        "ringlog: {topic}-{partition}: records were removed; continuing at offset {next}"
                    );
                    next
                }
            };
            if self.ends.get(&place).is_some_and(|end| is_at_end || next >= *end) {
                self.positions.remove(&place);
            } else {
                self.positions.insert(place, next);
            }
            if self.left == 0 {
                break;
            }
        }
        Ok(true)
    }

    /// Formats the fetched records of a partition as lines. Also returns the offset after the last record.
    fn read(
        &mut self,
        place: &Place,
        bytes: &[u8],
        mut aborted: AbortedTransactions,
    ) -> Result<(Vec<u8>, i64), ClientError> {
        let (topic, partition) = (place.0.as_str(), place.1);
        let from = self.positions.get(place).copied().unwrap_or(0);
        let end = self.ends.get(place).copied().unwrap_or(i64::MAX);
        let (mut out, format, left) = (Vec::new(), &self.format, &mut self.left);
        let next = batches::read(bytes, from, &mut aborted, &mut |record| {
            if record.offset < end {
                format.write_decoded((topic, partition), record, &mut self.schemas, &mut out);
                *left -= 1;
            }
            *left > 0 && record.offset < end
        });
        let next = next.map_err(|why| ClientError::Missing {
            what: "records",
            why: format!("{topic}-{partition}: {why}; --from can skip it"),
        });
        Ok((out, next?.min(end)))
    }
}

/// Writes to standard output. Returns false if its reader is gone, as with `ringlog consume | head`.
pub(crate) fn print(bytes: &[u8]) -> Result<bool, ClientError> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(ClientError::Missing { what: "standard output", why: error.to_string() }),
    }
}
