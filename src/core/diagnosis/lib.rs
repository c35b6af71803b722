//! Decides what is wrong with a cluster, from the facts that its nodes report (`docs/internals/design/tools.md`).
//!
//! `ringlog doctor`, the console, the health check and the metrics all call these pure functions, so they can't
//! disagree.
//!
//! | file | duty |
//! |---|---|
//! | `facts`, `finding` | the input and the output |
//! | `nodes`, `demotions`, `addresses`, `storage`, `clocks` | problems of nodes |
//! | `peers`, `delays` | problems between nodes |
//! | `history` | nodes that keep restarting, stalling or dropping out |
//! | `processor` | a lack of processor time, which looks like a bad network or disk |
//! | `evidence` | what the nodes have logged |
//! | `silence` | findings that an operator has silenced |
//! | `disk_use` | what fills the disk of a broker |
//! | `partitions` | adds the state of the partitions to the findings that explain it |
//! | `clients`, `producers`, `transactions`, `groups`, `shares`, `load` | problems of clients |
//! | `rejections`, `error_codes` | the errors that clients get, and what each error code says about its cause |
//! | `mirrors` | mirrors that have stopped, fail or are behind |
//! | `storage_work` | missing files, and the progress of erasing |
//! | `store` | an object store that refuses, and uploads that are behind |
//! | `design` | problems of the cluster's layout |
//! | `readiness` | which conditions keep a node from being ready |
//! | `stopping` | whether a node may stop now |
//! | `report` | what a broker tells `ringlog doctor` |

use ringlog_base::Order;

mod addresses;
mod clients;
mod clocks;
mod delays;
mod demotions;
mod design;
mod disk_use;
mod error_codes;
mod evidence;
mod facts;
mod finding;
mod groups;
mod history;
mod load;
mod margin;
mod mirrors;
mod nodes;
mod partitions;
mod peers;
mod processor;
mod producers;
mod readiness;
mod rejections;
mod report;
mod shares;
mod silence;
mod stopping;
mod storage;
mod storage_work;
mod store;
#[cfg(test)]
mod tests;
mod transactions;

pub use disk_use::DiskUse;
pub use evidence::recent_warnings;
pub use facts::{Facts, Reading};
pub use finding::{Finding, Kind, Level, names};
pub use groups::{ABANDONED_MS, SMALL_LAG, STANDING_MS};
pub use margin::{Margin, broker_margin, voter_margin};
pub use readiness::unready_reason;
pub use report::{CONDITIONS_PAGE, FINDINGS_PAGE, NodeWarnings, Report, WARNINGS_PAGE};
pub use silence::{Silence, silence};
pub use stopping::{StopVerdict, judge_stop};
pub use storage_work::StorageWork;
pub use store::StoreUse;
pub use transactions::OPEN_MIN_MS;

/// Maximum number of findings of one kind and level. More findings would hide the other kinds.
const OF_ONE_KIND_MAX: usize = 10;

/// Returns the problems that the facts show: the worst first, and causes before what they may cause.
#[must_use]
pub fn judge(facts: &Facts) -> Vec<Finding> {
    let mut found = nodes::judge(facts);
    found.extend(storage::judge(facts));
    demotions::add(facts, &mut found);
    found.extend(clients::judge(facts));
    history::add(facts, &mut found);
    delays::add(facts, &mut found);
    processor::add(facts, &mut found);
    addresses::add(facts, &mut found);
    found.order_by_key(|finding| finding.kind);
    partitions::add(facts, &mut found);
    found.extend(clocks::judge(&clocks::Clocks::of(facts), None));
    found.extend(groups::judge(facts));
    found.extend(load::judge(facts));
    found.extend(mirrors::judge(facts));
    found.extend(store::judge(facts));
    design::add(facts, &mut found);
    clients::add_failing_requests(facts, &mut found);
    evidence::add(facts, &mut found);
    for problem in silence::parse(facts.silence_setting()).filter_map(Result::err) {
        let problem = format!("An entry of the setting doctor.silence is wrong: {problem}.");
        found.push(
            Kind::Settings.warning(problem, "The entry silences nothing.", "Correct it.").at(Level::Note),
        );
    }
    if !facts.unknown.is_empty() {
        found.push(Kind::Unknown.warning(
            format!("Not everything could be examined: {}.", names(&facts.unknown)),
            "There may be problems that aren't listed here.",
            "Look again when this is solved.",
        ));
    }
    in_order(found, facts.silence_setting())
}

/// `silenced` is the setting `doctor.silence`.
fn in_order(mut found: Vec<Finding>, silenced: &str) -> Vec<Finding> {
    silence(&mut found, &silence::parse(silenced).flatten().collect::<Vec<_>>());
    found.order_by_key(|finding| (finding.level, finding.silenced, finding.kind));
    let mut kept = Vec::new();
    for alike in found.chunk_by(|one, other| (one.level, one.kind) == (other.level, other.kind)) {
        kept.extend(alike.iter().take(OF_ONE_KIND_MAX).cloned());
        if let (Some(last), more @ 1..) = (kept.last_mut(), alike.len().saturating_sub(OF_ONE_KIND_MAX)) {
            last.effect += &format!(" Findings of this kind that aren't listed: {more}.");
        }
    }
    kept
}
