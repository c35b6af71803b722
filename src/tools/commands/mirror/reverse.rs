//! `ringlog mirror reverse`.

use super::define::Definition;
use super::{Findings, texts};
use crate::confirm::{ConfirmFlags, counted, named};
use crate::report::{Report, Table};
use crate::session::Session;
use clap::Args;
use ringlog_admin::mirrors::{self, Action};
use ringlog_admin::partitions::{self, Isolation};
use ringlog_admin::topology::TopicView;
use ringlog_base::Offset;
use ringlog_client::ClientError;
use ringlog_wire::batch::iter_batches;
use ringlog_wire::generated::alter_mirror_response::PlannedCut;

use ringlog_wire::generated::{AlterMirrorRequest, AlterMirrorResponse};
use std::ops::Range;

/// The cuts are shown this often at most. They change even without producers, when an open transaction times out.
const ATTEMPTS_MAX: usize = 3;

#[derive(Clone, Debug, Args)]
pub struct Reverse {
    #[command(flatten)]
    pub(super) definition: Definition,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

pub(super) async fn run(session: &mut Session, flags: &Reverse) -> Result<Report, ClientError> {
    let (request, mut attempts) = (flags.definition.request(Action::Reverse, true)?, 0);
    let mut earlier: Option<AlterMirrorResponse> = None;
    loop {
        let shown = session.run(mirrors::alter(request.clone())).await?;
        if flags.confirm.is_dry_run() {
            return Ok(report(&shown, "would reverse", "the reversal would be refused"));
        } else if shown.topics.is_empty() || shown.findings.iter().any(|it| it.is_error) {
            return Ok(report(&shown, "reversed", "nothing was changed"));
        }
        if let Some(earlier) = earlier.as_ref().filter(|_| !flags.confirm.asks()) {
            check_no_further_loss(session, &earlier.cuts, &shown.cuts).await?;
        }
        flags.confirm.review(session, &request.name, &losses(&shown)).await?;
        let accepted =
            AlterMirrorRequest { validate_only: false, cuts_digest: shown.cuts_digest, ..request.clone() };
        let done = session.run(mirrors::alter(accepted)).await?;
        attempts += 1;
        if done.findings.iter().all(|it| !it.is_error) {
            return Ok(report(&shown, "reversed", ""));
        } else if attempts == ATTEMPTS_MAX {
            return Ok(report(&done, "reversed", "nothing was changed"));
        }
        eprintln!("ringlog: nothing was cut, because a cluster has changed meanwhile; comparing again");
        earlier = Some(shown);
    }
}

/// Without a question, the consent covers only the records that were shown first.
async fn check_no_further_loss(
    session: &mut Session,
    earlier: &[PlannedCut],
    cuts: &[PlannedCut],
) -> Result<(), ClientError> {
    for cut in cuts {
        let known = earlier.iter().find(|it| it.partition == cut.partition && it.topic == cut.topic);
        let known = known.map_or(0..0, |it| it.first_offset..it.end_offset);
        for offsets in outside(cut.first_offset..cut.end_offset, known) {
            if !are_markers(session, cut, offsets).await? {
                let why = format!(
                    "{}-{} would lose more than was shown; stop the producers of this cluster, and try again",
                    cut.topic, cut.partition
                );
                return Err(ClientError::Missing { what: "nothing was changed", why });
            }
        }
    }
    Ok(())
}

/// The offsets before and after the known offsets.
fn outside(all: Range<Offset>, known: Range<Offset>) -> [Range<Offset>; 2] {
    [all.start..all.end.min(known.start), all.start.max(known.end)..all.end]
}

/// Whether all these offsets can be read, and are transaction markers.
async fn are_markers(
    session: &mut Session,
    cut: &PlannedCut,
    offsets: Range<Offset>,
) -> Result<bool, ClientError> {
    for fetch_offset in offsets {
        let topic = TopicView::from(&session.topic(cut.topic.as_str()).await?);
        let Some(leader) = topic.leader(cut.partition) else { return Ok(false) };
        let place = (cut.topic.to_string(), cut.partition);
        let answer = session
            .run(partitions::first_batch(leader.id, &place, fetch_offset, Isolation::ReadUncommitted))
            .await?;
        let records = answer.records.as_ref().and_then(|it| it.0.first());
        let batch = records.and_then(|records| iter_batches(records).next());
        if !batch.is_some_and(|(_, meta)| meta.is_control()) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn losses(shown: &AlterMirrorResponse) -> Vec<String> {
    let loss = |PlannedCut { topic, partition, first_offset, end_offset, why_anew }: &PlannedCut| {
        let lost = (first_offset < end_offset).then(|| {
            let count = counted(end_offset - first_offset, "offset");
            format!("{count} ({first_offset} to {}) whose records the source doesn't have", end_offset - 1)
        });
        let anew = why_anew.as_ref().map(|why| format!("the whole log is copied again, because {why}"));
        format!("{topic}-{partition}: {}", Vec::from_iter(lost.into_iter().chain(anew)).join("; "))
    };
    let topics = named("topic", &Vec::from_iter(shown.topics.iter().map(ToString::to_string)));
    let replaced = format!(
        "the settings of {topics} and the positions of groups there, which follow the source from now on"
    );
    let notes = shown.findings.iter().map(|it| format!("(note) {}: {}", it.subject, it.text));
    shown.cuts.iter().map(loss).chain([replaced]).chain(notes).collect()
}

fn report(response: &AlterMirrorResponse, done: &'static str, refused: &str) -> Report {
    let (findings, mut report) = (Findings::from(response), Report::default());
    if findings.errors().next().is_none() {
        let mut table =
            Table::new("cuts", &["topic", "partition", "first lost", "lost offsets", "copied anew"]);
        for it in &response.cuts {
            let count = it.end_offset - it.first_offset;
            table.row([
                it.topic.as_str().into(),
                it.partition.into(),
                (count > 0).then_some(it.first_offset).into(),
                count.into(),
                it.why_anew.as_deref().into(),
            ]);
        }
        report = report.fact(done, &texts(&response.topics)[..]).table(table);
    }
    findings.add_to(report, refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_offset_that_was_not_shown_is_checked() {
        let added = |known| Vec::from_iter(outside(5..8, known).into_iter().flatten());
        assert_eq!([added(0..0), added(9..9)], [[5, 6, 7]; 2]);
        assert_eq!(added(6..7), [5, 7]);
        assert!(added(5..8).is_empty());
    }
}
