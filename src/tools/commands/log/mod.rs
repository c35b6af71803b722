//! `ringlog log`: shows and verifies the files of a stopped broker. It reads them as the next start would, but changes
//! nothing.
//!
//! | file | duty |
//! |---|---|
//! | `directory` | the data directory: whether a broker uses it, its logs, and the names of their topics |
//! | `journal` | the manifest, the heads, and the entries that checkpoints may not cover |
//! | `partition` | goes through the batches of one log, and tells damage from an interrupted write |
//! | `source` | the bytes of one segment, from its file and from the journal |
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this command runs no shard")]

mod directory;
mod journal;
mod partition;
mod source;

use crate::consume::format::FormatFlags;
use crate::consume::print;
use crate::pages::DataDirFlags;
use crate::position::time_text;
use crate::report::{Cell, Report, Table};
use clap::{Args, Subcommand};
use directory::{DataDir, NamedLog};
use partition::LogFacts;
use ringlog_base::Offset;
use ringlog_lines::Decodings;
use ringlog_wire::batch::{BatchMeta, EndMarker, visit_records};
use std::path::PathBuf;

#[derive(Clone, Debug, Subcommand)]
pub enum LogCommand {
    /// List the partitions with their offsets and sizes.
    List(Selection),
    /// Print the records or the batches of a partition.
    ///
    /// This includes records of aborted transactions, and records that the other replicas haven't confirmed.
    ///
    /// Damaged batches are reported and skipped, so `ringlog log dump TOPIC --json | ringlog produce TOPIC --input
    /// json` saves what is left.
    Dump(Dump),
    /// Read all batches, and check their checksums and that no offsets are missing.
    ///
    /// The exit status is 1 if something is damaged. A write that a crash has interrupted isn't damage.
    ///
    /// It also checks indexes, checkpoints, the journal and the metadata log, and names each damaged or missing file.
    /// It accepts a loss that the broker has already reported, and a missing journal file whose records are in segment
    /// files.
    Verify(Selection),
}

/// Which logs of which broker a command is for.
#[derive(Clone, Debug, Args)]
pub struct Selection {
    /// Name or ID of the topic. `list` and `verify` take all topics without it.
    topic: Option<String>,
    /// Only this partition.
    #[arg(short, long, value_name = "N", requires = "topic")]
    partition: Option<i32>,
    /// Take the names of topics from this data directory. Only coordinators keep them on their disks.
    #[arg(long, value_name = "DIR")]
    names_from: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    local: DataDirFlags,
}

#[derive(Clone, Debug, Args)]
#[command(mut_arg("topic", |topic| topic.required(true).help("Name or ID of the topic")))]
pub struct Dump {
    #[command(flatten)]
    selection: Selection,
    /// Start at this offset.
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    from: Offset,
    /// Stop before this offset.
    #[arg(long, value_name = "OFFSET")]
    to: Option<Offset>,
    /// Stop after this many records or batches.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// Print the headers of batches instead of records, including the markers of transactions.
    #[arg(long, conflicts_with_all = ["show", "format"])]
    batches: bool,
    #[command(flatten)]
    format: FormatFlags,
}

impl LogCommand {
    fn selection(&self) -> &Selection {
        match self {
            LogCommand::List(selection) | LogCommand::Verify(selection) => selection,
            LogCommand::Dump(dump) => &dump.selection,
        }
    }

    /// The flags that name the data directory.
    #[must_use]
    pub fn local(&self) -> &DataDirFlags {
        &self.selection().local
    }
}

/// Runs the command on the log directories of one broker, and prints its result.
///
/// # Errors
/// What is damaged, or why the files can't be read.
pub fn run(command: &LogCommand, paths: &[PathBuf]) -> Result<(), Vec<String>> {
    let selection = command.selection();
    let mut dir = DataDir::open(paths, selection.names_from.as_deref()).map_err(|problem| vec![problem])?;
    let logs =
        dir.select(selection.topic.as_deref(), selection.partition).map_err(|problem| vec![problem])?;
    let report = match command {
        LogCommand::List(_) => list(&mut dir, &logs),
        LogCommand::Verify(_) => verify(&mut dir, &logs),
        LogCommand::Dump(flags) => dump(&mut dir, &logs, flags),
    };
    // A broker that has started meanwhile makes sound files look damaged.
    paths.iter().try_for_each(|path| directory::refuse_running(path)).map_err(|problem| vec![problem])?;
    dir.notes.iter().for_each(|note| eprintln!("ringlog: {}", ringlog_base::escape::printable(note)));
    crate::finish(&Report { problems: Vec::new(), ..report.clone() }, selection.json)?;
    crate::finish(&Report { problems: [dir.problems, report.problems].concat(), ..Report::default() }, false)
}

fn number(value: u64) -> Cell {
    i64::try_from(value).ok().into()
}

fn list(dir: &mut DataDir, logs: &[NamedLog]) -> Report {
    let columns =
        &["topic", "partition", "start offset", "end offset", "segments", "bytes", "in journal", "folder"];
    let mut table = Table::new("partitions", columns);
    for log in logs {
        let LogFacts { start, end, segments, bytes, journal_bytes, .. } =
            dir.read(log, Offset::MAX, &mut |_, _| true);
        table.row([
            log.topic.as_str().into(),
            log.key.partition.0.into(),
            start.into(),
            end.into(),
            segments.into(),
            number(bytes),
            number(journal_bytes),
            dir.folder(log).into(),
        ]);
    }
    Report::default().table(table)
}

fn verify(dir: &mut DataDir, logs: &[NamedLog]) -> Report {
    let mut damaged = Table::new("damaged partitions", &["topic", "partition", "folder"]);
    let (mut batches, mut records, mut bytes) = (0, 0, 0);
    for log in logs {
        let facts = dir.read(log, Offset::MIN, &mut |meta, _| {
            (batches, bytes) = (batches + 1, bytes + meta.bytes as u64);
            records += if meta.is_control() { 0 } else { i64::from(meta.count) };
            true
        });
        if !facts.problems.is_empty() {
            damaged.row([log.topic.as_str().into(), log.key.partition.0.into(), dir.folder(log).into()]);
        }
    }
    Report::default()
        .fact("intact", dir.problems.is_empty())
        .fact("stopped cleanly", dir.was_clean())
        .fact("partitions", logs.len())
        .fact("batches", number(batches))
        .fact("records", records)
        .fact("bytes", number(bytes))
        .table(damaged)
}

fn dump(dir: &mut DataDir, logs: &[NamedLog], flags: &Dump) -> Report {
    let format = flags.format.format(flags.selection.json);
    let (to, mut left) = (flags.to.unwrap_or(Offset::MAX), flags.count.unwrap_or(u64::MAX));
    let mut problems = Vec::new();
    for log in logs {
        let (place, from) = ((log.topic.as_str(), log.key.partition.0), flags.from.max(dir.log_start(log)));
        dir.read(log, from, &mut |meta, batch| {
            if meta.base_offset >= to || left == 0 {
                return false;
            }
            let mut out = Vec::new();
            if meta.last_offset() < from {
                return true;
            } else if flags.batches {
                out = batch_line(place, meta, batch, flags.selection.json).into_bytes();
                left -= 1;
            } else if !meta.is_control() {
                let visited = visit_records(batch, |record| {
                    if (from..to).contains(&record.offset) && left > 0 {
                        format.write(place, &record, &Decodings::default(), &mut out);
                        left -= 1;
                    }
                });
                let failed = |error| format!("{log}: the batch at offset {}: {error}", meta.base_offset);
                problems.extend(visited.err().map(failed));
            }
            let is_read = print(&out).map_err(|error| problems.push(error.to_string())).unwrap_or(false);
            left = if is_read { left } else { 0 };
            left > 0
        });
        if left == 0 {
            break;
        }
    }
    Report { problems, ..Report::default() }
}

/// Describes a batch in one line, as pairs of `name=value` or as JSON.
fn batch_line((topic, partition): (&str, i32), meta: &BatchMeta, batch: &[u8], as_json: bool) -> String {
    let marker = EndMarker::read(batch).filter(|_| meta.is_control());
    let known = |number: i64| Cell::from(Some(number).filter(|number| *number >= 0));
    let line = Report::default()
        .fact("topic", topic)
        .fact("partition", partition)
        .fact("offset", meta.base_offset)
        .fact("last_offset", meta.last_offset())
        .fact("records", meta.count)
        .fact("bytes", meta.bytes)
        .fact("time", time_text(meta.max_timestamp))
        .fact("compression", meta.codec().map(|codec| format!("{codec:?}").to_lowercase()))
        .fact("leader_epoch", meta.leader_epoch.0)
        .fact("producer_id", known(meta.producer_id.0))
        .fact("producer_epoch", known(meta.producer_epoch.0.into()))
        .fact("sequence", known(meta.base_sequence.into()))
        .fact("transactional", meta.is_transactional())
        .fact("marker", marker.map(|marker| if marker.committed { "commit" } else { "abort" }));
    if as_json {
        return serde_json::to_string(&line).expect("texts and numbers have a form in JSON") + "\n";
    }
    line.facts.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ") + "\n"
}
