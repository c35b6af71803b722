//! `ringlog produce`: writes the lines of standard input to a topic.
//!
//! | file | duty |
//! |---|---|
//! | `lines` | records from lines |
//! | `writer` | batches, their partitions, and requests to leaders |

mod lines;
mod writer;

use super::advice::explain;
use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use super::settings::Assignment;
use clap::{Args, ValueEnum};
use lines::{LineFormat, Lines, NewRecord};
use ringlog_client::ClientError;
use ringlog_wire::batch::Codec;
use writer::{TopicWriter, WriteOptions};

/// Which replicas must have a record before the broker confirms it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Acks {
    /// All in-sync replicas.
    All,
    /// The leader.
    #[value(name = "1")]
    Leader,
    /// No acknowledgement: records may be lost without an error.
    #[value(name = "0")]
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Compression {
    fn codec(self) -> Codec {
        match self {
            Compression::None => Codec::None,
            Compression::Gzip => Codec::Gzip,
            Compression::Snappy => Codec::Snappy,
            Compression::Lz4 => Codec::Lz4,
            Compression::Zstd => Codec::Zstd,
        }
    }
}

/// What the lines of standard input are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Input {
    /// Values, or keys and values with --separator.
    Text,
    /// Records as `consume --json` prints them, with their keys, headers and timestamps.
    Json,
}

#[derive(Clone, Debug, Args)]
#[command(mut_arg("json", |json| json.help("Print the result as JSON. To read JSON, use --input json")))]
pub struct Produce {
    /// Name of the topic.
    topic: String,
    /// What the lines are.
    #[arg(long, value_enum, default_value = "text")]
    input: Input,
    /// With --input json, write each record to the partition that its line names.
    #[arg(long, conflicts_with = "partition")]
    keep_partitions: bool,
    /// Split each line into key and value at this text. Without this flag, lines are values without keys.
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    separator: Option<String>,
    /// A key or value with this text is null. A null value deletes the key from a compacted topic.
    #[arg(long, value_name = "TEXT")]
    null: Option<String>,
    /// Add a header to each record.
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE")]
    headers: Vec<Assignment>,
    /// Write to this partition. Without this flag, the key determines the partition as in Kafka's clients.
    #[arg(short, long, value_name = "N")]
    partition: Option<i32>,
    /// Which replicas must have a record before the broker confirms it.
    #[arg(long, value_enum, default_value = "all")]
    acks: Acks,
    /// Compress the records.
    #[arg(long, value_enum, default_value = "none")]
    compression: Compression,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

impl Produce {
    fn check(&self) -> Result<(), ClientError> {
        let (what, why) = match self.input {
            Input::Text if self.keep_partitions => ("--keep-partitions", "needs --input json"),
            Input::Json if self.separator.is_some() || self.null.is_some() => {
                ("--separator and --null", "are for text, not for --input json")
            }
            _ => return Ok(()),
        };
        Err(ClientError::Missing { what, why: why.to_owned() })
    }

    /// The record in a line, or what is wrong with the line. `partitions` is the number that the topic has.
    fn record(&self, format: &LineFormat, line: &[u8], partitions: usize) -> Result<NewRecord, String> {
        let mut record = match self.input {
            Input::Text => format.parse(line)?,
            Input::Json => NewRecord::from_json(line)?,
        };
        let added = self.headers.iter().map(|it| (it.name.clone().into(), Some(it.value.clone().into())));
        record.headers.extend(added);
        match record.partition {
            _ if !self.keep_partitions => record.partition = self.partition,
            None => return Err("has no field \"partition\"".to_owned()),
            Some(partition) if usize::try_from(partition).is_ok_and(|index| index < partitions) => {}
            Some(partition) => {
                return Err(format!("is for partition {partition}, which {} lacks", self.topic));
            }
        }
        Ok(record)
    }
}

/// Writes all lines, and reports the partitions and offsets of the records. After an error, reports the records written
/// so far.
pub(crate) async fn run(session: &mut Session, flags: &Produce) -> Result<Report, ClientError> {
    flags.check()?;
    let options = WriteOptions { acks: flags.acks, codec: flags.compression.codec() };
    let mut writer = TopicWriter::new(session, &flags.topic, options).await?;
    let partitions = writer.partitions();
    if let Some(partition) = flags.partition
        && !usize::try_from(partition).is_ok_and(|partition| partition < partitions)
    {
        let last = partitions.saturating_sub(1);
        let why = format!("{} has the partitions 0 to {last}, and no {partition}", flags.topic);
        return Err(ClientError::Missing { what: "--partition", why });
    }
    let ended = write_lines(session, flags, &mut writer).await;
    let mut table = Table::new("records", &["partition", "records", "first offset", "last offset"]);
    for (partition, written) in writer.written() {
        table.row([(*partition).into(), written.records.into(), written.first.into(), written.last.into()]);
    }
    let problems = ended.err().into_iter().collect();
    Ok(Report { problems, ..Report::default() }.table(table))
}

async fn write_lines(session: &mut Session, flags: &Produce, writer: &mut TopicWriter) -> Result<(), String> {
    let format = LineFormat { separator: flags.separator.clone(), null: flags.null.clone() };
    let (mut lines, mut count) = (Lines::new(std::io::stdin()), 0);
    loop {
        // Another thread reads standard input, so that waiting for a typed line doesn't hold up the connections.
        let world = session.world.shared();
        let reading = world.compute(move || {
            let group = lines.next_group();
            (lines, group)
        });
        let (reader, group) = reading.await;
        lines = reader;
        let group = group.map_err(|error| format!("standard input: {error}"))?;
        if group.is_empty() {
            return writer.finish(session).await.map_err(|error| explain(&error));
        }
        let mut records: Vec<NewRecord> = Vec::with_capacity(group.len());
        let mut bad_line = None;
        for line in &group {
            count += 1;
            if flags.input == Input::Json && line.trim_ascii().is_empty() {
                continue;
            }
            match flags.record(&format, line, writer.partitions()) {
                Ok(record) => records.push(record),
                Err(why) => {
                    bad_line = Some(format!("line {count} {why}; it wasn't written"));
                    break;
                }
            }
        }
        writer.write(session, &records).await.map_err(|error| explain(&error))?;
        bad_line.map_or(Ok(()), Err)?;
    }
}
