//! `ringlog mirror status`.

use super::{Findings, describe_started, is_taken_over, subjects, texts, with_hint};
use crate::report::{Cell, Report, Table};
use crate::session::{BrokerFlags, Session};
use crate::units::size_text;
use clap::Args;
use ringlog_admin::mirrors;
use ringlog_base::{HumanDuration, SortedMap};
use ringlog_client::ClientError;
use ringlog_mirror::coverage::{State, Subject};
use ringlog_wire::generated::describe_mirrors_response::{DescribedMirror, DescribedTopic};
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Status {
    /// Name of the mirror. Without it, all mirrors are listed.
    name: Option<String>,
    /// Also show each partition.
    #[arg(long, requires = "name")]
    partitions: bool,
    #[command(flatten)]
    pub(super) brokers: BrokerFlags,
}

/// Brokers send -1 for a number that is unknown.
fn known(number: i64) -> Cell {
    (number >= 0).then_some(number).into()
}

/// A time in words, which is a number of seconds in JSON.
fn seconds(ms: i64) -> Cell {
    let Ok(time) = u64::try_from(ms).map(Duration::from_millis) else { return Cell::Missing };
    Cell::Formatted(
        if ms == 0 { "0 s".to_owned() } else { HumanDuration(time).to_string() },
        time.as_secs_f64().into(),
    )
}

/// The lag of the topics that follow the source, in records and in ms. It is unknown if the mirror lacks a selected
/// topic, and if no topic follows.
fn lag(mirror: &DescribedMirror) -> (i64, i64) {
    let mut open = subjects(mirror, State::LeftOut);
    if mirror.topics.iter().all(is_taken_over) || open.any(|it| matches!(Subject::of(it), Subject::Topic(_)))
    {
        return (-1, -1);
    }
    let add = |(records, ms): (i64, i64), topic: &DescribedTopic| {
        let records = if records.min(topic.lag) < 0 { -1 } else { records.saturating_add(topic.lag) };
        (records, if ms.min(topic.lag_ms) < 0 { -1 } else { ms.max(topic.lag_ms) })
    };
    mirror.topics.iter().filter(|topic| !is_taken_over(topic)).fold((0, 0), add)
}

/// The phase of a topic, unless "copying" would contradict the state of its copy.
fn state_text<'a>(topic: &'a DescribedTopic, copy: Option<&str>) -> &'a str {
    if topic.phase.as_str() != "copying" || copy != Some(State::Stopped.name()) {
        topic.phase.as_str()
    } else if (1..topic.partition_count).contains(&topic.stopped_count) {
        "partly stopped"
    } else {
        "stopped"
    }
}

pub(super) async fn run(session: &mut Session, flags: &Status) -> Result<Report, ClientError> {
    let Some(name) = &flags.name else { return list(session).await };
    let mirror = describe_started(session, name, flags.partitions).await?;
    let (records, ms) = lag(&mirror);
    let rate = Some(mirror.bytes_per_second).filter(|rate| *rate > 0);
    let mut report = Report::default()
        .fact("mirror", mirror.name.as_str())
        .fact("source", &texts(&mirror.bootstrap)[..])
        .fact("source cluster", mirror.source_cluster.as_str())
        .fact("security protocol", mirror.security_protocol.as_str())
        .fact("topic pattern", mirror.topic_pattern.as_str())
        .fact("excluded topics", mirror.exclude_topics.as_str())
        .fact("group pattern", mirror.group_pattern.as_str())
        .fact("excluded groups", mirror.exclude_groups.as_str())
        .fact("skip deleted", mirror.skip_deleted.as_str())
        .fact("copies ACLs", mirror.copies_acls)
        .fact("throttle", rate.map(|rate| Cell::Formatted(size_text(rate) + "/s", rate.into())))
        .fact("lag", known(records))
        .fact("behind", seconds(ms));
    let mut topics =
        Table::new("topics", &["topic", "state", "partitions", "stopped", "lag", "behind", "copy"]);
    let mut states =
        SortedMap::from_iter(mirror.coverage.iter().map(|it| (it.subject.as_str(), it.state.as_str())));
    let mut partitions =
        Table::new("partitions", &["topic", "partition", "copied end", "source end", "behind", "stopped"]);
    for topic in &mirror.topics {
        let name = || topic.name.as_str().into();
        let copy = states.remove(ringlog_mirror::topics::subject(&topic.name).as_str());
        topics.row([
            name(),
            Cell::Formatted(state_text(topic, copy).to_owned(), topic.phase.as_str().into()),
            topic.partition_count.into(),
            topic.stopped_count.into(),
            known(topic.lag),
            seconds(topic.lag_ms),
            copy.into(),
        ]);
        for (index, it) in topic.partitions.iter().enumerate() {
            let (copied, source) = (known(it.copied_end), known(it.source_end));
            partitions.row([name(), index.into(), copied, source, seconds(it.lag_ms), it.is_stopped.into()]);
        }
    }
    let mut others = Table::new("other subjects", &["subject", "copy"]);
    states.into_iter().for_each(|(subject, state)| others.row([subject.into(), state.into()]));
    report = report.table(topics).table(others);
    report.tables.extend(flags.partitions.then_some(partitions));
    let report = Findings::from(&mirror).add_to(report, "the mirror doesn't follow its source in everything");
    Ok(with_hint(report, subjects(&mirror, State::LeftOut), &format!("run: ringlog mirror alter {name}")))
}

async fn list(session: &mut Session) -> Result<Report, ClientError> {
    let mut table =
        Table::new("mirrors", &["mirror", "source", "topics", "taken over", "lag", "behind", "errors"]);
    for mirror in session.run(mirrors::describe(None, false)).await? {
        let (records, ms) = lag(&mirror);
        table.row([
            mirror.name.as_str().into(),
            texts(&mirror.bootstrap)[..].into(),
            mirror.topics.len().into(),
            mirror.topics.iter().filter(|topic| is_taken_over(topic)).count().into(),
            known(records),
            seconds(ms),
            Findings::from(&mirror).errors().count().into(),
        ]);
    }
    Ok(Report::default().table(table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_whose_copy_has_stopped_isnt_called_copying() {
        for (phase, stopped_count, copy, text) in [
            ("copying", 0, State::Behind, "copying"),
            ("copying", 1, State::Stopped, "partly stopped"),
            ("copying", 2, State::Stopped, "stopped"),
            ("paused", 2, State::Stopped, "paused"),
        ] {
            let topic = DescribedTopic {
                phase: phase.into(),
                partition_count: 2,
                stopped_count,
                ..Default::default()
            };
            assert_eq!(state_text(&topic, Some(copy.name())), text);
        }
    }
}
