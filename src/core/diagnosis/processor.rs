//! A node that waits for a processor answers late, and sees replies and flushes late. So what it has measured says
//! little about its network or its disk.

use crate::delays::{DELAYING_MS, LASTING_MS, SLOW_MS};
use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, capitalized, numbered};
use crate::history::{is_singled_out, processor_waits, starved};
use ringlog_metrics::condition::Condition;

/// A node that waits for this share of its time delays its clients, even if no other node is there to notice.
const HARMFUL_PERCENT: u64 = 95;

/// Puts a lack of processor time before its symptoms. `history` has reported the nodes that are alone with that lack.
pub(crate) fn add(facts: &Facts, found: &mut Vec<Finding>) {
    let waits = processor_waits(facts);
    let Some(&percent) = waits.values().max() else { return };
    let (brokers, is_shared) = (Vec::from_iter(waits.keys().copied()), !is_singled_out(facts, &waits));
    let mut does_harm = percent >= HARMFUL_PERCENT || are_late(facts, &brokers);
    for finding in found.iter_mut().filter(|it| it.level == Level::Warning) {
        let is_starved = finding.brokers.iter().any(|id| brokers.contains(id));
        match finding.kind {
            Kind::PeerUnreachable | Kind::SlowLink | Kind::SlowDisk if is_starved => {
                finding
                    .advice
                    .insert_str(0, "The lack of processor time can cause this. If it outlasts that lack: ");
                (finding.level, does_harm) = (Level::Note, true);
            }
            // Starved nodes also time out their healthy partners.
            Kind::PeerUnreachable | Kind::Fencings | Kind::Elections | Kind::Demoted => does_harm = true,
            _ => {}
        }
    }
    // A warning about a node's stalls also says how long the node waits.
    let is_reported = |id: &i32| {
        found
            .iter()
            .any(|it| (it.kind, it.level) == (Kind::Stalls, Level::Warning) && it.brokers.contains(id))
    };
    if is_shared && !brokers.iter().all(is_reported) {
        let verb = if brokers.len() == 1 { "lacks" } else { "lack" };
        let finding = starved(&format!("{} {verb}", capitalized(&numbered("node", &brokers))), percent);
        found.push(if does_harm { Finding { brokers, ..finding } } else { finding.at(Level::Note) });
    }
}

/// Whether one of these nodes replies late, copies late, or isn't in sync.
fn are_late(facts: &Facts, ids: &[i32]) -> bool {
    let is_slow = facts.conditions().any(|(id, condition)| match condition {
        Condition::FollowerSlow { broker: other, span_ms: DELAYING_MS.., .. }
        | Condition::RoundTrip { node: other, ms: SLOW_MS.., span_ms: LASTING_MS.. } => {
            ids.contains(&id) || ids.contains(other)
        }
        _ => false,
    });
    is_slow || facts.partitions().any(|(_, it)| it.missing().any(|id| ids.contains(&id)))
}
