//! `ringlog produce`: writes the lines of standard input to a topic.
//!
//! | file | duty |
//! |---|---|
//! | `input` | reads ahead |
//! | `schemas` | encodes keys and values that have a schema |
//! | `writer` | requests to leaders, and retries |

mod input;
mod schemas;
mod writer;

use super::advice::explain;
use super::report::{Report, Table};
use super::schema::RegistryFlags;
use super::session::Session;
use super::settings::Assignment;
use clap::{Args, ValueEnum};
use input::{Arrival, InputQueue};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_lines::{BadLine, Batcher, BatcherConf, LineFormat, Placement};
use ringlog_wire::batch::Codec;
use schemas::Schemas;
use serde_json::Value;
use std::time::Duration;
use writer::TopicWriter;

/// The size of a batch before compression: half of the default `max.message.bytes`.
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// The batch size with `acks=0`. It is smaller, because the producer never learns that a batch was too large.
const UNCONFIRMED_BATCH_BYTES_MAX: usize = 64 * 1024;

/// The command reconnects if the input pauses for longer than this. A broker closes idle connections, by default after ten
/// minutes, and a batch sent on a closed connection can only be retried with `acks=all`.
const IDLE_MAX: Duration = Duration::from_secs(30);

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

/// How a key determines its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Partitioner {
    /// Murmur2, as in Java's client, franz-go and KafkaJS.
    Java,
    /// CRC-32, as in librdkafka, kcat, and Confluent's clients for Python, Go and .NET.
    Librdkafka,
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
    /// Write to this partition. Without this flag, the key determines the partition.
    #[arg(short, long, value_name = "N")]
    partition: Option<i32>,
    /// Choose the partition of a key as this client does. Use that of the topic's other producers.
    #[arg(long, value_enum, default_value = "java", conflicts_with_all = ["partition", "keep_partitions"])]
    partitioner: Partitioner,
    /// Which replicas must have a record before the broker confirms it.
    #[arg(long, value_enum, default_value = "all")]
    acks: Acks,
    /// Compress the records.
    #[arg(long, value_enum, default_value = "none")]
    compression: Compression,
    /// Values are JSON, and are encoded with the latest version of this subject, or with the schema of this ID.
    #[arg(long, value_name = "SUBJECT|ID")]
    value_schema: Option<String>,
    /// The same for keys.
    #[arg(long, value_name = "SUBJECT|ID")]
    key_schema: Option<String>,
    /// The Protobuf message of the values [default: the first in the schema].
    #[arg(long, value_name = "NAME", requires = "value_schema")]
    value_message: Option<String>,
    /// The same for keys.
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_message: Option<String>,
    #[command(flatten)]
    pub(crate) registry: RegistryFlags,
}

impl Produce {
    fn check(&self) -> Result<(), ClientError> {
        let (what, why) = match self.input {
            Input::Text if self.keep_partitions => ("--keep-partitions", "needs --input json"),
            Input::Text if self.key_schema.is_some() && self.separator.is_none() => {
                ("--key-schema", "needs --separator or --input json")
            }
            Input::Json if self.separator.is_some() || self.null.is_some() => {
                ("--separator and --null", "are for text, not for --input json")
            }
            _ => return Ok(()),
        };
        Err(ClientError::Missing { what, why: why.to_owned() })
    }

    /// `partitions` is the number that the topic has.
    fn batcher_conf(&self, partitions: usize) -> Result<BatcherConf, ClientError> {
        let placement = match self.partition {
            None if self.keep_partitions => Placement::ByLine,
            None if self.partitioner == Partitioner::Librdkafka => Placement::ByKeyCrc,
            None => Placement::ByKey,
            Some(partition) => {
                let index = usize::try_from(partition).ok().filter(|index| *index < partitions);
                Placement::Fixed(index.ok_or_else(|| {
                    let last = partitions.saturating_sub(1);
                    let why = format!("{} has the partitions 0 to {last}, and no {partition}", self.topic);
                    ClientError::Missing { what: "--partition", why }
                })?)
            }
        };
        let format = match self.input {
            Input::Text if self.key_schema.is_none() && self.value_schema.is_none() => {
                LineFormat::Text { separator: self.separator.clone(), null: self.null.clone() }
            }
            _ => LineFormat::Json,
        };
        Ok(BatcherConf {
            topic: self.topic.clone(),
            partitions,
            format,
            placement,
            headers: self.headers.iter().map(|it| (it.name.clone(), it.value.clone())).collect(),
            codec: self.compression.codec(),
            batch_bytes_max: if self.acks == Acks::None {
                UNCONFIRMED_BATCH_BYTES_MAX
            } else {
                BATCH_BYTES_MAX
            },
        })
    }
}

/// Writes all lines, and reports the partitions and offsets of the records. After an error, reports the records written
/// so far.
pub(crate) async fn run(session: &mut Session, flags: &Produce) -> Result<Report, ClientError> {
    flags.check()?;
    let schemas = Schemas::new(flags).map_err(|why| ClientError::Missing { what: "schema", why })?;
    let topic = session.topic(&flags.topic).await?;
    let batcher = Batcher::new(flags.batcher_conf(topic.partitions.len())?, session.world.random());
    let mut writer = TopicWriter::new(session, &topic, flags.acks).await?;
    let ended = write_lines(session, flags.input, schemas, batcher, &mut writer).await;
    let mut table = Table::new("records", &["partition", "records", "first offset", "last offset"]);
    for (partition, written) in writer.written().into_iter().enumerate().filter(|(_, it)| it.records > 0) {
        table.row([partition.into(), written.records.into(), written.first.into(), written.last.into()]);
    }
    let problems = ended.unwrap_or_else(|error| Some(explain(&error))).into_iter().collect();
    Ok(Report { problems, ..Report::default() }.table(table))
}

/// Writes the lines up to the end or the first problem of the input, and returns that problem.
///
/// Nothing waits for a timer. The lines that have arrived are sent at once, and those that arrive until a response comes
/// form the next batches.
async fn write_lines(
    session: &mut Session,
    kind: Input,
    mut schemas: Option<Schemas<'_>>,
    mut batcher: Batcher,
    writer: &mut TopicWriter,
) -> Result<Option<String>, ClientError> {
    let unreadable = |error| Some(format!("standard input: {error}"));
    let mut input = match InputQueue::start() {
        Ok(input) => input,
        Err(error) => return Ok(unreadable(error)),
    };
    let problem = 'input: loop {
        match input.take() {
            Ok(Arrival::Lines(lines)) => {
                let rewritten = schemas.as_mut().and_then(|it| it.rewrite(&lines));
                let (mut lines, misfit) =
                    rewritten.map_or((lines, None), |(lines, misfit)| (lines.into(), misfit));
                loop {
                    match batcher.add(&lines, session.world.wall_ms()) {
                        Ok(taken) if taken == lines.len() => break,
                        Ok(taken) => lines = lines.slice(taken..),
                        Err(bad) => break 'input Some(explain_line(&bad, kind)),
                    }
                    writer.write(session, batcher.take_round()).await?;
                }
                if misfit.is_some() {
                    break misfit;
                }
            }
            Ok(Arrival::Nothing) => {
                writer.write(session, batcher.take_round()).await?;
                if writer.is_idle() {
                    let idle_since = session.world.mono();
                    input = input.wait(&session.world.shared()).await;
                    if session.world.mono() > idle_since + IDLE_MAX {
                        session.disconnect();
                    }
                } else {
                    writer.step(session).await?;
                }
            }
            Ok(Arrival::End) => break None,
            Err(error) => break unreadable(error),
        }
    };
    writer.write(session, batcher.take_round()).await?;
    writer.finish(session).await.map(|()| problem)
}

fn explain_line(BadLine { number, text, why }: &BadLine, kind: Input) -> String {
    const OF_REGISTRY: [&str; 4] = ["key_schema_id", "key_note", "value_schema_id", "value_note"];
    let why = match (kind == Input::Json).then(|| serde_json::from_slice::<Value>(text)) {
        Some(Err(error)) => format!("isn't JSON ({error})"),
        Some(Ok(json)) if OF_REGISTRY.iter().any(|name| json.get(name).is_some()) => {
            "was read with a schema registry; name it with --schema-registry, or copy with `consume --raw`"
                .to_owned()
        }
        _ => why.clone(),
    };
    format!("line {number} {why}; it wasn't written")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_syntax_and_decoded_records_are_explained() {
        let explained = |text: &str, kind| {
            explain_line(&BadLine { number: 7, text: text.into(), why: "is bad".into() }, kind)
        };
        assert!(explained(r#"{"value":{"price":3},"value_schema_id":7}"#, Input::Json).contains("--raw"));
        assert!(explained(r#"{"value":x}"#, Input::Json).starts_with("line 7 isn't JSON (expected value at"));
        assert_eq!(explained("{}", Input::Json), "line 7 is bad; it wasn't written");
        assert_eq!(explained("{", Input::Text), "line 7 is bad; it wasn't written");
    }
}
