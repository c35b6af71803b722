//! `ringlog consume`: prints the records of a topic.
//!
//! | file | duty |
//! |---|---|
//! | `fetcher` | fetches from the leaders |
//! | `batches` | records in batches, without those of aborted transactions |
//! | `format` | records as text or JSON |
//! | `member` | membership in a consumer group |

mod batches;
mod fetcher;
mod format;
mod member;

use super::group::committed_offsets;
use super::offsets::{Isolation, Place};
use super::position::{POSITION_HELP, Position};
use super::session::{BrokerFlags, Session, is_passing};
use batches::AbortedTransactions;
use clap::Args;
use fetcher::{Fetcher, Silence};
use format::{Field, RecordFormat};
use member::Member;
use ringlog_base::ErrorCode;
use ringlog_client::ClientError;
use ringlog_io::World as _;
use ringlog_rt::output_is_closed;
use ringlog_wire::generated::fetch_response::PartitionData;
use std::collections::BTreeMap;
use std::io::{ErrorKind, IsTerminal, Write as _};
use std::time::Duration;

/// Time between two commits of a group's offsets, as in Kafka's consumer.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Args)]
pub struct Consume {
    /// Name of the topic.
    topic: String,
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, help = from_help())]
    from: Option<Position>,
    /// Stop after this many records.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// Stop at the current end of the topic.
    #[arg(long)]
    stop_at_end: bool,
    /// Read only this partition.
    #[arg(long, value_name = "N", conflicts_with = "group")]
    partition: Vec<i32>,
    /// Read as a member of this consumer group: continue at its committed offsets, and commit what was printed.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Show these before the value, separated by tabs.
    #[arg(long, value_name = "FIELDS", value_enum, value_delimiter = ',')]
    show: Vec<Field>,
    /// Leave out records of transactions that are open or aborted.
    #[arg(long)]
    read_committed: bool,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

fn from_help() -> String {
    format!(
        "Where to start: {POSITION_HELP} [default: latest; earliest with --stop-at-end]. Members of a group start \
         there if it has no committed offset"
    )
}

impl Consume {
    /// Whether the command reads as a group member, and so must commit and leave the group before it exits.
    pub(crate) fn is_member(&self) -> bool {
        self.group.is_some()
    }

    fn start(&self) -> Position {
        self.from.unwrap_or(if self.stop_at_end { Position::Earliest } else { Position::Latest })
    }

    fn isolation(&self) -> Isolation {
        if self.read_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
    }
}

struct Consumer<'a> {
    flags: &'a Consume,
    format: RecordFormat,
    fetcher: Fetcher,
    /// The offset at which reading stops, by partition.
    ends: BTreeMap<i32, i64>,
    /// The number of records that may still be printed.
    left: u64,
    /// For each partition, the offset after the last printed record, if that offset hasn't been committed yet.
    uncommitted: BTreeMap<i32, i64>,
    silence: Silence,
}

/// Prints records until `--count` or `--stop-at-end` ends the command, or it is interrupted.
pub(crate) async fn run(session: &mut Session, flags: &Consume) -> Result<(), ClientError> {
    let topic = session.topic(&flags.topic).await?;
    let mut consumer = Consumer {
        flags,
        format: RecordFormat {
            json: flags.brokers.json,
            topic: flags.topic.clone(),
            show: flags.show.clone(),
            is_terminal: std::io::stdout().is_terminal(),
        },
        fetcher: Fetcher::new(&flags.topic, flags.isolation()),
        ends: BTreeMap::new(),
        left: flags.count.unwrap_or(u64::MAX),
        uncommitted: BTreeMap::new(),
        silence: Silence::default(),
    };
    let Some(group) = &flags.group else {
        let all: Vec<i32> = topic.partitions.iter().map(|partition| partition.partition_index).collect();
        if let Some(unknown) = flags.partition.iter().find(|partition| !all.contains(partition)) {
            let why = format!("{} has no partition {unknown}", flags.topic);
            return Err(ClientError::Missing { what: "--partition", why });
        }
        let chosen = if flags.partition.is_empty() { &all } else { &flags.partition };
        consumer.assign(session, chosen, &BTreeMap::new()).await?;
        while consumer.goes_on() && !output_is_closed() && consumer.print_next(session).await? {}
        return Ok(());
    };
    let mut member = Member::new(session, group, &flags.topic, topic.topic_id).await?;
    let ended = consumer.run_as_member(session, &mut member, group).await;
    if ended.is_ok() {
        member.commit(session, &consumer.uncommitted).await?;
    }
    member.leave().await;
    ended
}

impl Consumer<'_> {
    fn goes_on(&self) -> bool {
        self.left > 0 && !self.fetcher.positions.is_empty()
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
            if self.fetcher.positions.is_empty() {
                if was_assigned && self.flags.stop_at_end {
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
        partitions: &[i32],
        group: &str,
    ) -> Result<(), ClientError> {
        let until = session.retry_until();
        loop {
            let assigned = match committed_offsets(session, group).await {
                Ok(committed) => self.assign(session, partitions, &committed).await,
                Err(error) => Err(error),
            };
            match assigned {
                Err(error) if is_passing(&error) && session.may_retry(until) => {
                    session.disconnect();
                    session.pause().await;
                }
                done => return done,
            }
        }
    }

    /// Switches to these partitions. Reading starts at the committed offsets, or else at the position that the user
    /// chose.
    async fn assign(
        &mut self,
        session: &mut Session,
        partitions: &[i32],
        committed: &BTreeMap<Place, i64>,
    ) -> Result<(), ClientError> {
        let places: Vec<Place> =
            partitions.iter().map(|partition| (self.flags.topic.clone(), *partition)).collect();
        let isolation = self.flags.isolation();
        let starts = session.resolve(&places, self.flags.start(), isolation).await?;
        let start = |place: &Place| committed.get(place).or(starts.get(place)).copied().unwrap_or(0);
        let mut positions: BTreeMap<i32, i64> = places.iter().map(|place| (place.1, start(place))).collect();
        if self.flags.group.is_some() {
            // Commit the start position of partitions that have no committed offset. Otherwise tools would show no lag
            // for them.
            let new = places.iter().filter(|place| !committed.contains_key(*place));
            self.uncommitted.extend(new.map(|place| (place.1, positions[&place.1])));
        }
        self.ends.clear();
        if self.flags.stop_at_end {
            let ends = session.resolve(&places, Position::Latest, isolation).await?;
            self.ends = ends.into_iter().map(|((_, partition), end)| (partition, end)).collect();
            positions.retain(|partition, at| *at < self.ends[partition]);
        }
        self.fetcher.assign(positions);
        Ok(())
    }

    /// Waits for records and prints them. Returns false if standard output was closed.
    async fn print_next(&mut self, session: &mut Session) -> Result<bool, ClientError> {
        let fetched = self.fetcher.fetch(session).await?;
        let is_silent = self.silence.lasts(&fetched);
        for data in fetched {
            let partition = data.partition_index;
            if data.error_code == ErrorCode::OffsetOutOfRange.code() {
                let start = self.fetcher.skip_removed(session, partition).await?;
                eprintln!(
                    "ringlog: partition {partition}: records were removed; continuing at offset {start}"
                );
                continue;
            }
            let (out, next) = self.read(&data)?;
            let end = self.ends.get(&partition).copied().unwrap_or(i64::MAX);
            if !print(&out)? {
                return Ok(false);
            }
            if self.fetcher.positions.get(&partition) != Some(&next) {
                self.uncommitted.insert(partition, next);
                self.fetcher.positions.insert(partition, next);
            }
            // Compaction may have removed all records up to the end. That is only a guess, so it isn't committed.
            if next >= end || (is_silent && end <= data.high_watermark) {
                let mut others = std::mem::take(&mut self.fetcher.positions);
                others.remove(&partition);
                self.fetcher.assign(others);
            }
            if self.left == 0 {
                break;
            }
        }
        Ok(true)
    }

    /// Formats the fetched records of a partition as lines. Also returns the offset after the last record.
    fn read(&mut self, data: &PartitionData) -> Result<(Vec<u8>, i64), ClientError> {
        let partition = data.partition_index;
        let from = self.fetcher.positions.get(&partition).copied().unwrap_or(0);
        let end = self.ends.get(&partition).copied().unwrap_or(i64::MAX);
        let bytes = data.records.as_ref().map(|records| records.0.concat()).unwrap_or_default();
        let listed = data.aborted_transactions.iter().flatten();
        let mut aborted = AbortedTransactions::new(listed.map(|it| (it.producer_id, it.first_offset)));
        let (mut out, format, left) = (Vec::new(), &self.format, &mut self.left);
        let next = batches::read(&bytes, from, &mut aborted, &mut |record| {
            if record.offset < end {
                format.write(partition, record, &mut out);
                *left -= 1;
            }
            *left > 0 && record.offset < end
        });
        let next = next.map_err(|why| ClientError::Missing {
            what: "records",
            why: format!("{}-{partition}: {why}; --from can skip it", self.flags.topic),
        });
        Ok((out, next?.min(end)))
    }
}

/// Writes to standard output. Returns false if its reader is gone, as with `ringlog consume | head`.
fn print(bytes: &[u8]) -> Result<bool, ClientError> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(ClientError::Missing { what: "standard output", why: error.to_string() }),
    }
}
