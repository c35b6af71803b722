//! The conditions that keep a node from being ready. While any node has one, no other node should be stopped.
//!
//! Nothing that clients can cause is among them. Otherwise one client could take all brokers out of a load balancer.

use ringlog_metrics::condition::Condition;

/// Why a condition keeps the node `id`, which reports it, from being ready: a stable name for scripts, and a text.
/// The text names partitions only with `shows_names`.
#[must_use]
pub fn unready_reason(id: i32, condition: &Condition, shows_names: bool) -> Option<(&'static str, String)> {
    let with_names =
        |what: &str, partitions| if shows_names { format!("{what}: {partitions}") } else { what.to_owned() };
    let (name, text) = match condition {
        Condition::NoController { .. } => (
            "no_controller",
            "no active controller is known: a majority of the coordinators has to run and be reachable",
        ),
        Condition::NotRegistered { .. } => {
            ("not_registered", "the active controller hasn't registered this broker yet")
        }
        Condition::Starting => ("starting", "this broker is reading its logs"),
        Condition::Stopping => ("stopping", "this broker is stopping"),
        Condition::PortClosed { broker, .. } if *broker == id => (
            "peer_port_closed",
            "the other nodes can't connect to this broker: check the firewall, peer.listen and peer.advertised",
        ),
        Condition::NotReached => (
            "not_reached",
            "not all other nodes can connect to this process yet: they may still know an old address",
        ),
        Condition::Demoted { broker, reason } if *broker == id => {
            return Some((
                "demoted",
                format!("the active controller has demoted this broker, because {reason}"),
            ));
        }
        Condition::Fenced => (
            "fenced",
            "the active controller has fenced this broker: its metadata is old, its heartbeats don't arrive, or its \
             disk doesn't work",
        ),
        Condition::DiskFailed => ("disk_failed", "the data directory of this broker has failed"),
        Condition::DiskHangs => ("disk_hangs", "a flush of this broker's disk doesn't end"),
        Condition::NoRoom { .. } => {
            ("no_room", "this broker can't append: its disk is full, or it has no file descriptors left")
        }
        Condition::NoValidCertificate => {
            ("certificate_expired", "the certificates of all listeners have expired")
        }
        Condition::Leaderless(partitions) => {
            let what = "partitions with a copy on this broker have no leader, and wait for a broker with all records";
            return Some(("leaderless", with_names(what, partitions)));
        }
        Condition::CatchingUp(partitions) => {
            let what = "copies on this broker aren't in sync";
            return Some(("catching_up", with_names(what, partitions)));
        }
        _ => return None,
    };
    Some((name, text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_metrics::condition::PartitionNames;

    #[test]
    fn partitions_are_named_only_for_those_who_may_see_them() {
        let list = PartitionNames { count: 1, first: vec!["payroll-0".to_owned()] };
        for condition in [Condition::Leaderless(list.clone()), Condition::CatchingUp(list)] {
            for shows_names in [false, true] {
                let (_, text) = unready_reason(1, &condition, shows_names).unwrap();
                assert_eq!(text.contains("payroll"), shows_names, "{text}");
            }
        }
    }
}
