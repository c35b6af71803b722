//! Formats plans and their outcomes as text.

use super::change::{Change, Outcome, is_kernel_setting};
use super::plan::{Plan, Proposal};
use std::fmt::Write;

/// Maximum number of identical changes that are listed individually. A machine may have hundreds of processors.
const EQUAL_MAX: usize = 3;

/// Formats the proposed changes with their reasons.
#[must_use]
pub fn plan_to_text(plan: &Plan) -> String {
    let mut out = String::new();
    for Proposal { subject, why, changes } in &plan.proposals {
        let _ = writeln!(out, "{subject}: {why}");
        changes_to_text(changes, &mut out);
    }
    if !plan.by_hand.is_empty() {
        out.push_str("Left to people:\n");
    }
    for finding in &plan.by_hand {
        let _ = writeln!(out, "  {}: {}", finding.subject, finding.advice);
    }
    if plan.proposals.is_empty() {
        out.push_str("There is nothing to set.\n");
    }
    out
}

/// Formats the changes that `--undo` would revert.
#[must_use]
pub fn undo_to_text(changes: &[Change]) -> String {
    let mut out = String::new();
    changes_to_text(&changes.iter().rev().map(Change::reversed).collect::<Vec<_>>(), &mut out);
    if out.is_empty() { "There is nothing to undo.\n".to_owned() } else { out }
}

fn changes_to_text(changes: &[Change], out: &mut String) {
    for equal in changes.chunk_by(|a, b| (&a.from, &a.to) == (&b.from, &b.to)) {
        for change in equal.iter().take(EQUAL_MAX) {
            let _ = writeln!(out, "  {}", describe(change));
        }
        if equal.len() > EQUAL_MAX {
            let _ = writeln!(out, "  and {} more like this", equal.len() - EQUAL_MAX);
        }
    }
}

/// Describes a change in one line. The content of a new file follows below.
fn describe(Change { path, from, to }: &Change) -> String {
    match (from, to) {
        (Some(from), Some(to)) if is_kernel_setting(path) => format!("/{path}: {from} -> {to}"),
        (_, None) => format!("/{path}: remove"),
        (from, Some(text)) => {
            let what = if from.is_some() { "replace by" } else { "create" };
            let lines = text.lines().filter(|line| !line.starts_with('#'));
            lines.fold(format!("/{path}: {what}"), |all, line| format!("{all}\n      {line}"))
        }
    }
}

/// Describes the results of changes. Also returns how many changes have failed.
#[must_use]
pub fn outcomes_to_text<'a>(outcomes: impl Iterator<Item = (&'a Change, &'a Outcome)>) -> (String, usize) {
    let (mut out, mut done, mut failed) = (String::new(), 0, 0);
    for (change, outcome) in outcomes {
        let path = &change.path;
        let _ = match outcome {
            Outcome::Done => {
                done += 1;
                // Omit the content of new files, which was already printed with the plan.
                writeln!(out, "done     {}", describe(change).lines().next().unwrap_or_default())
            }
            Outcome::Unchanged => writeln!(out, "same     /{path}: is already so"),
            Outcome::Foreign(None) => writeln!(out, "left     /{path}: doesn't exist any more"),
            Outcome::Foreign(Some(now)) => {
                let now = if is_kernel_setting(path) { format!(" to {now}") } else { String::new() };
                writeln!(out, "left     /{path}: somebody else has changed it{now}")
            }
            Outcome::Failed(why) => {
                failed += 1;
                writeln!(out, "FAILED   /{path}: {why}")
            }
        };
    }
    let _ = writeln!(out, "{done} changed, {failed} failed");
    (out, failed)
}
