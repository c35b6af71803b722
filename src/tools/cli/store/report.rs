//! The plan of a restore, in words.

use super::contents::{print_state, time_text, uploaded};
use bytesize::ByteSize;
use ringlog_backup::restore::{Adjustment, Expiring, Plan};
use ringlog_base::escape::printable_lines;
use ringlog_base::{Offset, plural};
use ringlog_rt::print_line;
use ringlog_tier::{Snapshot, names};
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
    print_groups(plan);
}

fn print_groups(plan: &Plan) {
    let rewound = match plan.positions_ms {
        0 => "goes back to the start of its partitions, because the store may lack any of its results"
            .to_owned(),
        ms => format!(
            "goes back to where it was at {}, because the store may lack its later results",
            time_text(ms)
        ),
    };
    for (group, adjustment) in &plan.adjusted_groups {
        let what = match adjustment {
            Adjustment::Lowered => {
                "had read records that the store lacks, and goes on at their partitions' ends"
            }
            Adjustment::Rewound => &rewound,
            Adjustment::Overtaken => {
                "goes on at the start of some partitions, because records that it may not have finished are deleted"
            }
            Adjustment::Renewed => {
                "keeps its offsets for the old cluster's offsets.retention.minutes from now on"
            }
        };
        print_line(&printable_lines(&format!("Group {group} {what}.")));
    }
}

/// What the store should have from before a time, and may lack.
pub(super) fn stale(plan: &Plan, since_ms: i64) -> Vec<String> {
    let Snapshot { state, written_ms, .. } = &plan.saved.snapshot;
    let old_state =
        (*written_ms < since_ms).then(|| format!("the state was saved at {}", time_text(*written_ms)));
    let topics = state.topics().filter(|it| state.is_tiered(it.id) && !it.is_copy_disabled());
    let old_topics = topics.filter_map(|topic| match uploaded(state, topic).1 {
        0 => Some(format!("the first upload of {} isn't complete", topic.name)),
        ms => (ms < since_ms).then(|| format!("{} is complete only until {}", topic.name, time_text(ms))),
    });
    old_state.into_iter().chain(old_topics).collect()
}

/// The records that the store lacks.
pub(super) fn lost(plan: &Plan) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, planned) in &plan.partitions {
        let name = plan.saved.snapshot.state.partition_name(*key);
        let groups = Vec::from_iter(planned.groups.iter().map(|it| it.as_str())).join(", ");
        let effect = match plan.saved.snapshot.state.topic_by_id(key.topic) {
            Some(topic) if topic.has_group_state() && groups.is_empty() => {
                "; they have the positions of groups that no other object names".to_owned()
            }
            Some(topic) if topic.has_group_state() => printable_lines(&format!(
                "; they may have positions of the groups {groups}, and of groups that no other object names"
            ))
            .to_string(),
            _ if planned.is_compacted => "; their keys keep any older values".to_owned(),
            _ => String::new(),
        };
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
