//! Health checks: `/health/live`, `/health/ready` and `/health/safe-to-stop`.

use crate::findings;
use ringlog_diagnosis::{StopVerdict, judge_stop, unready_reason};
use ringlog_http::Page;
use ringlog_metrics::condition::Condition;
use ringlog_peer::query::{Answer, NodeHandle, Query};
use serde_json::{Value, json};

/// The process is alive if it answers. There is nothing else to check: a shard that fails ends the process.
pub(crate) fn live() -> Page {
    Page::json(format!("{}\n", json!({ "live": true })))
}

/// Whether this node does its whole part: the others reach it, and all its replicas are in sync.
pub(crate) fn ready(node: &dyn NodeHandle, shows_names: bool) -> Page {
    let missing = missing(&node.ask(&Query::Conditions), shows_names);
    let is_ready = missing.is_empty();
    let page = Page::json(format!("{}\n", json!({ "ready": is_ready, "missing": missing })));
    if is_ready { page } else { page.unavailable() }
}

/// Whether this node may stop now. `shows_names` says whether everybody may know the names of topics.
pub(crate) fn safe_to_stop(node: &dyn NodeHandle, shows_names: bool) -> Page {
    let StopVerdict { obstacles, unavoidable } =
        stop_verdict(node, shows_names).unwrap_or_else(|why| StopVerdict {
            obstacles: vec![format!("this node doesn't know the state of the cluster: {why}")],
            unavoidable: Vec::new(),
        });
    let is_safe = obstacles.is_empty();
    let page = json!({ "safe_to_stop": is_safe, "obstacles": obstacles, "unavoidable": unavoidable });
    let page = Page::json(format!("{page}\n"));
    if is_safe { page } else { page.unavailable() }
}

fn stop_verdict(node: &dyn NodeHandle, shows_names: bool) -> Result<StopVerdict, &'static str> {
    let facts = findings::conditions(&|query| node.ask_cluster(query));
    let mut layout = findings::layout(node).ok_or("it is starting, or too busy to answer")?;
    let id = layout.node;
    let is_out = |it: &Condition| {
        matches!(
            it,
            Condition::NoController { .. }
                | Condition::Stopping
                | Condition::DiskHangs
                | Condition::DiskFailed
        )
    };
    let own = facts.nodes.get(&id).map_or(&[][..], Vec::as_slice);
    if own.iter().any(|it| matches!(it, Condition::NoController { .. })) {
        return Err("it can't reach an active controller");
    }
    let works = |other: &i32| facts.nodes.get(other).is_some_and(|all| !all.iter().any(is_out));
    // A broker that has just failed is still in sync according to the metadata.
    for partition in layout.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.in_sync.retain(|other| *other == id || works(other));
    }
    Ok(judge_stop(&layout, &layout.voters.iter().copied().filter(works).collect(), id, shows_names))
}

/// Lists the distinct reasons why the node isn't ready. The first shard must have answered, because only that shard
/// knows the reasons that concern the whole node.
fn missing(answers: &[Answer], shows_names: bool) -> Vec<Value> {
    if !matches!(answers.first(), Some(Answer::Conditions(_))) {
        return vec![json!({ "reason": "starting", "text": "this node is starting, or too busy to answer" })];
    }
    let mut missing = Vec::new();
    for answer in answers {
        let Answer::Conditions(shard) = answer else { continue };
        for (reason, text) in
            shard.list.iter().filter_map(|condition| unready_reason(shard.node, condition, shows_names))
        {
            let reason = json!({ "reason": reason, "text": text });
            if !missing.contains(&reason) {
                missing.push(reason);
            }
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::STARTING;
    use ringlog_peer::query::NodeConditions;

    #[test]
    fn a_node_whose_shards_do_not_answer_is_not_ready() {
        let page = ready(&STARTING, true);
        assert_ne!(page, Page::json(page.body().to_owned()), "the status is 503");
        assert!(
            page.body().contains("\"ready\":false") && page.body().contains("starting"),
            "{}",
            page.body()
        );
    }

    #[test]
    fn only_a_node_s_own_conditions_keep_it_from_being_ready() {
        let answer = |list: &[Condition]| Answer::Conditions(NodeConditions { node: 1, list: list.to_vec() });
        let closed = |broker| Condition::PortClosed { broker, address: "h:1".to_owned() };
        assert!(missing(&[answer(&[closed(2), Condition::Maintenance]), Answer::NotYet], true).is_empty());
        assert_eq!(missing(&[answer(&[closed(1)])], true)[0]["reason"], "peer_port_closed");
        assert_eq!(missing(&[Answer::NotYet, answer(&[])], true)[0]["reason"], "starting");
        let found = missing(&[1, 2].map(|partitions| answer(&[Condition::NoRoom { partitions }])), true);
        assert_eq!((found.len(), &found[0]["reason"]), (1, &json!("no_room")));
    }
}
