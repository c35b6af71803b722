//! The plan of a restore, in words.

use super::contents::{print_state, time_text};
use bytesize::ByteSize;
use ringlog_backup::restore::{Expiring, Plan};
use ringlog_base::escape::printable_lines;
use ringlog_base::{Offset, plural};
use ringlog_rt::print_line;
use ringlog_tier::names;
use std::ops::Range;

fn offsets_text(offsets: &Range<Offset>) -> String {
    format!("offsets {} to {}", offsets.start, offsets.end - 1)
}

/// Prints everything but the losses.
pub(super) fn print_plan(plan: &Plan) {
    let state = &plan.saved.snapshot.state;
    print_state(&plan.saved, &|key| {
        plan.partitions
            .get(&key)
            .filter(|it| !it.lost.is_empty() || !it.given_up.is_empty())
            .map(|it| it.gapless_ms)
    });
    for (key, planned) in &plan.partitions {
        let name = state.partition_name(*key);
        if let Some(loss) = &planned.index_loss {
            print_line(&format!("The index of {name} is rebuilt from its blocks, because {loss}."));
        }
        for offsets in &planned.given_up {
            print_line(&format!("An earlier restore has given up {name}, {}.", offsets_text(offsets)));
        }
        if let Some(end) = planned.left_out_end {
            let offsets = offsets_text(&(planned.offsets().end..end));
            print_line(&format!(
                "The store has only a part of {name}, {offsets}, which are newer than the saved state. They are set aside; --skip-damaged restores them with their gaps."
            ));
        }
    }
    if plan.unknown_bytes > 0 {
        let (bytes, time) = (ByteSize(plan.unknown_bytes), time_text(plan.saved.snapshot.written_ms));
        print_line(&format!(
            "{bytes} of records are set aside, because the state of {time} doesn't know their partitions as tiered."
        ));
    }
    if plan.set_aside > 0 {
        print_line(&format!(
            "The restore sets aside {} of the last uploads, until `ringlog store release`.",
            plural(plan.set_aside, "object")
        ));
    }
    for (topic, name, value) in &plan.pinned {
        print_line(&format!(
            "Topic {topic} gets {name}={value} as its own setting, because it wouldn't inherit that value."
        ));
    }
    for group in &plan.lowered_groups {
        print_line(&printable_lines(&format!(
            "Group {group} had read records that the store lacks, and goes on at their partitions' ends."
        )));
    }
}

/// The records that the store lacks.
pub(super) fn lost(plan: &Plan) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, planned) in &plan.partitions {
        let name = plan.saved.snapshot.state.partition_name(*key);
        let effect = if planned.is_compacted { "; their keys keep any older values" } else { "" };
        for (offsets, object) in &planned.lost {
            let cause = object.map_or("no object has them".to_owned(), |id| {
                format!("{} is missing or damaged", names::object(id))
            });
            lines.push(format!("the records of {name}, {}, because {cause}{effect}", offsets_text(offsets)));
        }
    }
    lines
}

pub(super) fn expiring(plan: &Plan) -> impl Iterator<Item = String> {
    plan.expiring.iter().map(|Expiring { topic, bytes, total_bytes, limits: [ms, size] }| {
        format!(
            "{} of the {} of {topic}, which expire at once with retention.ms={ms} and retention.bytes={size}; --keep-expired keeps them",
            ByteSize(*bytes),
            ByteSize(*total_bytes)
        )
    })
}
