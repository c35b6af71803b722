//! Brokers that run, but whose work doesn't get done (`docs/internals/design/failover.md`).

use crate::facts::Facts;
use crate::finding::{Finding, Kind};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_metrics::condition::{Condition, DemotionReason};

const LARGE_PACKETS: &str = "Small packets may still arrive, so test with large ones (`ping -M do -s 1472 HOST`), and \
                             compare the MTU of the machines and of what lies between them.";

/// Adds the findings. A demotion replaces the findings that say only that the broker doesn't answer.
pub(crate) fn add(facts: &Facts, found: &mut Vec<Finding>) {
    let (mut demoted, mut links) = (SortedMap::new(), SortedSet::new());
    for (id, condition) in facts.conditions() {
        match *condition {
            Condition::Demoted { broker, reason } => demoted.extend([(broker, reason)]),
            Condition::FetchesStuck { leader } if facts.is_active(leader) => {
                links.insert([id.min(leader), id.max(leader)]);
            }
            _ => {}
        }
    }
    for (&id, &reason) in &demoted {
        found.retain(|it| it.kind != Kind::PeerUnreachable || !it.brokers.contains(&id));
        if !found.iter().any(|it| it.kind == Kind::DiskHangs && it.brokers == [id]) {
            found.push(demotion(id, reason));
        }
    }
    let is_explained = |link: &[i32; 2]| {
        let causes = found.iter().filter(|it| it.kind <= Kind::PeerUnreachable);
        causes.flat_map(|it| &it.brokers).any(|id| link.contains(id))
    };
    let unexplained: Vec<_> = links.into_iter().filter(|link| !is_explained(link)).map(stuck_link).collect();
    found.extend(unexplained);
}

fn demotion(id: i32, reason: DemotionReason) -> Finding {
    let advice = match reason {
        DemotionReason::Disk => "Look at its disk, and at the kernel's log (`dmesg`).".to_owned(),
        DemotionReason::Network => format!("Repair its network. {LARGE_PACKETS}"),
        DemotionReason::Stalls => {
            "Its heartbeats have paused several times in a minute. Look for a limit on its \
                                   processor time, for swapping, and for a network that drops out."
                .to_owned()
        }
    };
    let finding = Kind::Demoted.warning(
        format!("Broker {id} is demoted, because {reason}."),
        "It leads and is in sync only where the other brokers can't do without it.",
        format!("{advice} The broker returns by itself when the trouble has ended, or when it is restarted."),
    );
    finding.on(id)
}

fn stuck_link([one, other]: [i32; 2]) -> Finding {
    let finding = Kind::PeerUnreachable.warning(
        format!("Records don't get through the network between broker {one} and broker {other}."),
        "Both run, but fetches between them get no response.",
        format!("Repair the network between the two. {LARGE_PACKETS}"),
    );
    Finding { brokers: vec![one, other], ..finding }
}
