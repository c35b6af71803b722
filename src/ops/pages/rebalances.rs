//! The last rebalances of a group, for operators: `ringlog group why GROUP`.

use ringlog_base::escape::printable;
use ringlog_group::rebalance_history::{PartitionMove, Rebalance, RebalanceCause};
use ringlog_peer::query::{Answer, NodeHandle, Query};
use ringlog_security::acl::Sight;
use std::fmt::Write;

/// The last rebalances of a group, wherever its coordinator is. `None` if no broker that answers has the group.
pub(crate) fn page(node: &dyn NodeHandle, group: &str, sight: &Sight) -> Option<String> {
    sight.has_group(group).then_some(())?;
    let query = Query::Rebalances { group: group.into() };
    let text = |answer| match answer {
        Answer::Rebalances { now_ms, mut list } => {
            list.iter_mut().for_each(|it| it.moves.retain(|it| sight.has_topic(&it.partition.0)));
            Some(format_rebalances(now_ms, &list))
        }
        _ => None,
    };
    let here = node.ask(&query).into_iter().find_map(text);
    here.or_else(|| node.ask_other_brokers(&query).into_iter().find_map(text))
}

fn format_rebalances(now_ms: i64, list: &[Rebalance]) -> String {
    if list.is_empty() {
        return "no rebalance since the coordinator began\n".to_owned();
    }
    let mut out = String::new();
    for rebalance in list.iter().rev() {
        format_rebalance(&mut out, now_ms, rebalance);
    }
    out
}

fn format_rebalance(out: &mut String, now_ms: i64, rebalance: &Rebalance) {
    let ago = (now_ms - rebalance.began_ms).max(0) / 1000;
    let took =
        rebalance.duration_ms.map_or_else(|| "still under way".to_owned(), |ms| format!("took {ms} ms"));
    let _ = writeln!(out, "generation {}: {ago} s ago, {took}", rebalance.epoch);
    for cause in &rebalance.causes {
        let _ = writeln!(out, "  because {}", printable(&describe_cause(cause)));
    }
    write_omitted(out, rebalance.causes_total.saturating_sub(rebalance.causes.len()), "causes");
    let _ = match (rebalance.moves_total, rebalance.paused_total) {
        (0, 0) => writeln!(out, "  nothing moved"),
        (moves, 0) => writeln!(out, "  {moves} partitions moved, none was without a reader"),
        (moves, stopped) => writeln!(
            out,
            "  {moves} partitions moved; {stopped} had no reader for up to {} ms",
            rebalance.pause_ms_max
        ),
    };
    for PartitionMove { partition: (topic, partition), from, to } in &rebalance.moves {
        let name = |who: &Option<ringlog_wire::Str>| who.as_deref().unwrap_or("nobody").to_owned();
        let line = format!("    {topic}-{partition}: {} -> {}", name(from), name(to));
        let _ = writeln!(out, "{}", printable(&line));
    }
    write_omitted(out, rebalance.moves_total.saturating_sub(rebalance.moves.len()), "moves");
    out.push('\n');
}

fn describe_cause(cause: &RebalanceCause) -> String {
    if cause.member.is_empty() {
        return cause.reason.text().to_owned();
    }
    let instance = cause.instance.as_ref().map(|name| format!(", instance {name}")).unwrap_or_default();
    let RebalanceCause { reason, member, client_id, client_host, .. } = cause;
    format!("{member} (client {client_id} at {client_host}{instance}) {}", reason.text())
}

fn write_omitted(out: &mut String, count: usize, what: &str) {
    if count > 0 {
        let _ = writeln!(out, "    and {count} more {what}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeNode, STARTING};
    use ringlog_group::rebalance_history::RebalanceReason;

    #[test]
    fn a_rebalance_is_told_in_words() {
        let cause = RebalanceCause {
            reason: RebalanceReason::Left,
            member: "m-1".into(),
            instance: Some("i".into()),
            client_id: "app\n".into(),
            client_host: "/10.0.0.1".into(),
        };
        let moved = PartitionMove {
            partition: ("orders".into(), 2),
            from: Some("m-1".into()),
            to: Some("m-2\n".into()),
        };
        let told = Rebalance {
            epoch: 7,
            began_ms: 1000,
            duration_ms: Some(80),
            causes: vec![cause],
            causes_total: 3,
            moves: vec![moved],
            moves_total: 1,
            paused_total: 1,
            pause_ms_max: 50,
        };
        let text = format_rebalances(61_000, &[told]);
        let expected = "generation 7: 60 s ago, took 80 ms\n  \
                        because m-1 (client app\\n at /10.0.0.1, instance i) left\n    and 2 more causes\n  \
                        1 partitions moved; 1 had no reader for up to 50 ms\n    orders-2: m-1 -> m-2\\n\n\n";
        assert_eq!(text, expected);
        assert_eq!(
            page(&FakeNode { shard: |_, _| Answer::Nothing, ..STARTING }, "g", &Sight::default()),
            None
        );
        assert!(format_rebalances(0, &[]).starts_with("no rebalance"));
    }
}
