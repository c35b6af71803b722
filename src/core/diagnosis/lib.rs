//! Decides what is wrong with a cluster, from the facts that its nodes report (`docs/adr/0045-conditions.md`).
//!
//! `ringlog doctor`, the console, the health check and the metrics all call these pure functions, so they can't
//! disagree.
//!
//! | file | duty |
//! |---|---|
//! | `facts`, `finding` | the input and the output |
//! | `nodes`, `demotions`, `addresses`, `storage`, `clocks` | problems of nodes |
//! | `disk_use` | what fills the disk of a broker |
//! | `partitions` | adds the state of the partitions to the findings that explain it |
//! | `clients`, `groups`, `shares`, `load` | problems of clients |
//! | `design` | problems of the cluster's layout |
//! | `readiness` | which conditions keep a node from being ready |
//! | `stopping` | whether a node may stop now |
//! | `report` | what a broker tells `ringlog doctor` |

mod addresses;
mod clients;
mod clocks;
mod demotions;
mod design;
mod disk_use;
mod facts;
mod finding;
mod groups;
mod load;
mod nodes;
mod partitions;
mod readiness;
mod report;
mod shares;
mod stopping;
mod storage;
#[cfg(test)]
mod tests;

pub use disk_use::DiskUse;
pub use facts::{Facts, Reading};
pub use finding::{Finding, Kind, Level, names};
pub use groups::{ABANDONED_MS, SMALL_LAG, STANDING_MS};
pub use readiness::unready_reason;
pub use report::{FINDINGS_PAGE, Report};
pub use stopping::{StopVerdict, judge_stop};

/// Maximum number of findings of one kind and level. More findings would hide the other kinds.
const OF_ONE_KIND_MAX: usize = 10;

/// Returns the problems that the facts show: the worst first, and causes before what they may cause.
#[must_use]
pub fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = nodes::judge(facts);
    found.extend(storage::judge(facts));
    demotions::add(facts, &mut found);
    found.extend(clients::judge(facts));
    addresses::add(facts, &mut found);
    found.sort_by_key(|finding| finding.kind);
    partitions::add(facts, &mut found);
    found.extend(clocks::judge(&clocks::Clocks::of(facts), None));
    found.extend(groups::judge(facts));
    found.extend(load::judge(facts));
    design::add(facts, &mut found);
    if !facts.unknown.is_empty() {
        found.push(Kind::Unknown.warning(
            format!("Not everything could be examined: {}.", names(&facts.unknown)),
            "There may be problems that aren't listed here.",
            "Look again when this is solved.",
        ));
    }
    in_order(found)
}

fn in_order(mut found: Vec<Finding>) -> Vec<Finding> {
    found.sort_by_key(|finding| (finding.level, finding.kind));
    let mut kept = Vec::new();
    for alike in found.chunk_by(|one, other| (one.level, one.kind) == (other.level, other.kind)) {
        kept.extend(alike.iter().take(OF_ONE_KIND_MAX).cloned());
        if let (Some(last), more @ 1..) = (kept.last_mut(), alike.len().saturating_sub(OF_ONE_KIND_MAX)) {
            last.effect += &format!(" Findings of this kind that aren't listed: {more}.");
        }
    }
    kept
}
