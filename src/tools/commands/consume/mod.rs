//! `ringlog consume`: prints the records of topics.
//!
//! | file | duty |
//! |---|---|
//! | `brokers` | the connections and limits of the consumer |
//! | `format` | the flags for text or JSON |
//! | `held` | where a group stops in a range of time |
//! | `output` | prints what was fetched |
//! | `schemas` | keys and values with a schema in a registry |
//! | `member` | membership in a consumer group |
//! | `share` | reads as a member of a share group |

pub(crate) mod brokers;
pub(crate) mod format;
mod held;
mod member;
mod output;
mod schemas;
mod share;

use super::offsets::{Isolation, Place};
use super::position::{POSITION_HELP, Position};
use super::schema::RegistryFlags;
use super::session::Session;
use super::settings::Assignment;
use brokers::consumer_conf;
use clap::Args;
use format::FormatFlags;
use futures_lite::future::or;
use member::Member;
pub(crate) use output::print;
use output::{Fetched, Output};
use ringlog_admin::consumer::{Consumer, ConsumerConf, Found};
use ringlog_admin::groups::committed_offsets;
use ringlog_admin::routing::Transport as _;
use ringlog_base::{Order, SortedMap};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_lines::fetched;
use ringlog_rt::output_is_closed;
use ringlog_schemas::SchemaRegistry;
use schemas::Schemas;
use std::io::IsTerminal;
use std::ops::Range;
use std::time::Duration;

/// Time between two commits of a group's offsets, as in Kafka's consumer.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// Printing blocks this thread, so it first waits this long for the next fetch request to be sent.
const SENDING_TIME: Duration = Duration::from_micros(20);

/// Prefetching stops if printing takes longer than this, because a broker would have to hold the response in the meantime.
const PRINTING_TIME_MAX: Duration = Duration::from_secs(1);

type Polled = Vec<(Place, Result<Found, ClientError>)>;

#[derive(Clone, Debug, Args)]
pub struct Consume {
    /// Names of the topics.
    #[arg(required = true, value_name = "TOPIC", value_delimiter = ',')]
    topics: Vec<String>,
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, help = from_help())]
    from: Option<Position>,
    /// Where to stop in each partition: before this position, and at the current end at the latest. Written like
    /// --from. A time selects records by their timestamps, which may be out of order, so each partition is read to its
    /// end. A group skips no record: it stops at the first one with this or a later time, and fails if --from is a time
    /// too and records of the range follow.
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, conflicts_with = "stop_at_end")]
    to: Option<Position>,
    /// Stop after this many records.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// Stop when no record has been printed for this long, such as 10s.
    #[arg(long, value_name = "DURATION", value_parser = crate::units::parse_duration, conflicts_with = "share")]
    stop_when_idle: Option<Duration>,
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
    /// Print only the records that have exactly this key.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["group", "share"])]
    key: Option<String>,
    /// Print only the records that have exactly this header. Can be repeated.
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE", conflicts_with_all = ["group", "share"])]
    headers: Vec<Assignment>,
    #[command(flatten)]
    format: FormatFlags,
    /// Print the bytes of keys and values, even if the settings name a schema registry.
    #[arg(long, conflicts_with = "schema_registry")]
    raw: bool,
    /// Leave out records of transactions that are open or aborted.
    #[arg(long)]
    read_committed: bool,
    #[command(flatten)]
    pub(crate) registry: RegistryFlags,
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

    /// The timestamps of the wanted records, if the flags name a range of time. Any offset may have such a record, and a
    /// broker can look up only the first. For a group, `--to` alone is no range: its next run gets the remaining records.
    fn times(&self, now_ms: i64) -> Option<Range<i64>> {
        let (start, end) = (self.start().time_ms(now_ms), self.to?.time_ms(now_ms)?);
        if self.group.is_some() { Some(start?..end) } else { Some(start.unwrap_or(i64::MIN)..end) }
    }

    /// What to tell a user who may wonder why a full topic shows nothing, or why the command goes on.
    fn hint(&self, has_times: bool) -> Option<String> {
        if has_times {
            return Some(
                "reading each partition to its end, because timestamps may be out of order".to_owned(),
            );
        }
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
        Ok(self
            .registry
            .access()
            .map_err(|why| ClientError::Missing { what: "schema registry", why })?
            .map(SchemaRegistry::new))
    }

    fn isolation(&self) -> Isolation {
        if self.read_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
    }
}

struct Printer<'a> {
    flags: &'a Consume,
    /// Where reading starts and ends in each partition.
    start: Position,
    end: Option<Position>,
    output: Output<'a>,
    consumer: Consumer,
    /// The next offset of each partition that is being read.
    positions: SortedMap<Place, i64>,
    /// The offset at which reading stops, by partition.
    ends: SortedMap<Place, i64>,
    /// The result of the fetch that ran while the previous records were being printed.
    ahead: Option<Polled>,
    output_keeps_up: bool,
    /// When the last record was printed, or the command began.
    printed_at: Duration,
}

/// Prints records until `--count` or the end position ends the command, or it is interrupted.
pub(crate) async fn run(session: &mut Session, flags: &Consume) -> Result<(), ClientError> {
    let mut registry = flags.registry()?;
    let schemas = Schemas::new(registry.as_mut().map(SchemaRegistry::decoder), &flags.topics);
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
    let (mut start, mut end, times) = (flags.start(), flags.end(), flags.times(session.world.wall_ms()));
    if let Some(times) = &times {
        end = Some(Position::Latest);
        if let Position::Ago(_) = start {
            start = Position::Time(times.start);
        }
    }
    if let Some(hint) = flags.hint(times.is_some()).filter(|_| std::io::stderr().is_terminal()) {
        eprintln!("ringlog: {hint}");
    }
    let mut printer = Printer {
        flags,
        start,
        end,
        output: Output::new(flags, schemas, times),
        consumer: Consumer::new(ConsumerConf {
            follows: flags.end().is_none(),
            ..consumer_conf(flags.isolation())
        }),
        positions: SortedMap::new(),
        ends: SortedMap::new(),
        ahead: None,
        output_keeps_up: false,
        printed_at: session.world.mono(),
    };
    let Some(group) = &flags.group else {
        printer.assign(session, &places, &SortedMap::new()).await?;
        while printer.goes_on() && !output_is_closed() && !printer.is_idle(session) {
            printer.print_next(session).await?;
        }
        return Ok(());
    };
    let mut member = Member::new(session, group, names).await?;
    let ended = printer.run_as_member(session, &mut member, group).await;
    if ended.is_ok() {
        member.commit(session, &printer.output.take_uncommitted()).await?;
    }
    member.leave().await;
    ended.and_then(|()| printer.output.check_range())
}

impl Printer<'_> {
    fn goes_on(&self) -> bool {
        self.output.wants_more() && !self.positions.is_empty()
    }

    fn is_idle(&mut self, session: &Session) -> bool {
        let Some(patience) = self.flags.stop_when_idle else { return false };
        if self.output.take_has_printed() {
            self.printed_at = session.world.mono();
        }
        !session.is_before(self.printed_at.saturating_add(patience))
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
        while session.world.stop_requests() == 0
            && self.output.wants_more()
            && !output_is_closed()
            && !self.is_idle(session)
        {
            if let Some(partitions) = member.heartbeat(session).await? {
                member.commit(session, &self.output.take_uncommitted()).await?;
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
            } else {
                self.print_next(session).await?;
            }
            if !session.is_before(next_commit) {
                member.commit(session, &self.output.take_uncommitted()).await?;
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
        let starts = session.resolve(places, self.start, isolation).await?;
        let start = |place: &Place| committed.get(place).or(starts.get(place)).copied().unwrap_or(0);
        let mut positions: SortedMap<Place, i64> =
            places.iter().map(|place| (place.clone(), start(place))).collect();
        if self.flags.group.is_some() {
            // Commit the start position of partitions that have no committed offset. Otherwise tools would show no lag
            // for them.
            let new = places.iter().filter(|place| !committed.contains_key(*place));
            new.for_each(|place| self.output.set_uncommitted(place, positions[place]));
        }
        self.ends.clear();
        self.output.begin_assignment();
        if let Some(end) = self.end {
            self.ends = session.resolve(places, end, isolation).await?;
            positions.retain(|place, at| *at < self.ends[place]);
        }
        if isolation == Isolation::ReadCommitted && self.flags.times(session.world.wall_ms()).is_some() {
            let ends = session.resolve(places, Position::Latest, Isolation::ReadUncommitted).await?;
            // These ends are asked for last, so that only an open transaction can make them the lower ones.
            let stable = session.resolve(places, Position::Latest, isolation).await?;
            for (place, offset) in stable.iter().filter(|(place, offset)| **offset < ends[*place]) {
                let name = ringlog_admin::place_text(place);
                eprintln!("ringlog: {name}: an open transaction hides the records from offset {offset} on");
            }
        }
        (self.positions, self.ahead) = (positions, None);
        Ok(())
    }

    /// Waits for records and prints them, while the brokers already answer the next fetch.
    async fn print_next(&mut self, session: &mut Session) -> Result<(), ClientError> {
        let polled = match self.ahead.take() {
            Some(polled) => polled,
            None => self.consumer.poll(session, &self.positions).await,
        };
        let fetched = self.advance(polled);
        let Printer { consumer, positions, output, output_keeps_up, .. } = self;
        let (world, fetches_ahead) = (session.world.clone(), *output_keeps_up && !positions.is_empty());
        let print = || {
            let begun = world.mono();
            output.print_all(fetched)?;
            *output_keeps_up = world.mono() < begun + PRINTING_TIME_MAX;
            Ok(*output_keeps_up && output.wants_more())
        };
        if !fetches_ahead {
            return print().map(drop);
        }
        let mut next = Box::pin(consumer.poll(session, positions));
        let sending = async {
            world.sleep(SENDING_TIME).await;
            None
        };
        let early = or(async { Some(next.as_mut().await) }, sending).await;
        if print()? {
            self.ahead = if early.is_some() { early } else { Some(next.await) };
        } else {
            drop(next);
            // The abandoned fetch's response would be mistaken for that of the next request.
            session.disconnect();
        }
        Ok(())
    }

    /// Advances each partition's position past the fetched batches, and returns the batches for printing.
    fn advance(&mut self, polled: Polled) -> Vec<Fetched> {
        let advance = |(place, found): (Place, Result<Found, ClientError>)| {
            let (from, end) = (self.positions[&place], self.ends.get(&place).copied());
            let next = match &found {
                Ok(Found::Batches(bytes, _)) => fetched::offsets(bytes).map_or(from, |it| it.end.max(from)),
                Ok(Found::Deleted(next) | Found::End(next)) => *next,
                Err(_) => from,
            };
            if end.is_some_and(|end| next >= end || matches!(found, Ok(Found::End(_)))) {
                self.positions.remove(&place);
            } else {
                self.positions.insert(place.clone(), next);
            }
            Fetched { place, offsets: from..end.unwrap_or(i64::MAX), found }
        };
        polled.into_iter().map(advance).collect()
    }
}
