//! Health checks: `/health/live` and `/health/ready`.

use ringlog_diagnosis::unready_reason;
use ringlog_http::Page;
use ringlog_peer::query::{Answer, NodeHandle, Query};
use serde_json::{Value, json};

/// The process is alive if it answers. There is nothing else to check: a shard that fails ends the process.
pub(crate) fn live() -> Page {
    Page::json(format!("{}\n", json!({ "live": true })))
}

/// Whether clients can use this node, and whether another node may be stopped now.
pub(crate) fn ready(node: &dyn NodeHandle) -> Page {
    let missing = missing(&node.ask(&Query::Conditions));
    let is_ready = missing.is_empty();
    let page = Page::json(format!("{}\n", json!({ "ready": is_ready, "missing": missing })));
    if is_ready { page } else { page.unavailable() }
}

/// Lists the distinct reasons why the node isn't ready. The first shard must have answered, because only that shard
/// knows the reasons that concern the whole node.
fn missing(answers: &[Answer]) -> Vec<Value> {
    if !matches!(answers.first(), Some(Answer::Conditions(_))) {
        return vec![json!({ "reason": "starting", "text": "this node is starting, or too busy to answer" })];
    }
    let mut missing = Vec::new();
    for answer in answers {
        let Answer::Conditions(shard) = answer else { continue };
        for (reason, text) in shard.list.iter().filter_map(|condition| unready_reason(shard.node, condition))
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
    use ringlog_metrics::condition::Condition;
    use ringlog_peer::query::NodeConditions;

    #[test]
    fn a_node_whose_shards_do_not_answer_is_not_ready() {
        let page = ready(&STARTING);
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
        assert!(missing(&[answer(&[closed(2), Condition::Maintenance]), Answer::NotYet]).is_empty());
        assert_eq!(missing(&[answer(&[closed(1)])])[0]["reason"], "peer_port_closed");
        assert_eq!(missing(&[Answer::NotYet, answer(&[])])[0]["reason"], "starting");
        let found = missing(&[1, 2].map(|partitions| answer(&[Condition::NoRoom { partitions }])));
        assert_eq!((found.len(), &found[0]["reason"]), (1, &json!("no_room")));
    }
}
