//! Health checks: `/health/live` and `/health/ready`.

use ringlog_http::Page;
use ringlog_peer::query::{Answer, NodeHandle, Query};
use serde_json::{Value, json};

/// The process is alive if it answers. There is nothing else to check: a shard that fails ends the process.
pub(crate) fn live() -> Page {
    Page::json(format!("{}\n", json!({ "live": true })))
}

/// Whether clients can use this node, and whether another node may be stopped now.
pub(crate) fn ready(node: &dyn NodeHandle) -> Page {
    let missing = missing(&node.ask(&Query::Obstacles));
    let is_ready = missing.is_empty();
    let page = Page::json(format!("{}\n", json!({ "ready": is_ready, "missing": missing })));
    if is_ready { page } else { page.unavailable() }
}

/// Lists the distinct reasons why the node isn't ready. The first shard must have answered, because only that shard
/// knows the reasons that concern the whole node.
fn missing(answers: &[Answer]) -> Vec<Value> {
    if !matches!(answers.first(), Some(Answer::Obstacles(_))) {
        return vec![json!({ "reason": "starting", "text": "this node is starting, or too busy to answer" })];
    }
    let mut missing = Vec::new();
    for answer in answers {
        let Answer::Obstacles(obstacles) = answer else { continue };
        for obstacle in obstacles {
            let obstacle = json!({ "reason": obstacle.reason.as_str(), "text": obstacle.text });
            if !missing.contains(&obstacle) {
                missing.push(obstacle);
            }
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::STARTING;
    use ringlog_peer::query::NamedObstacle;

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
    fn obstacles_reach_the_page_as_json() {
        let answer = |reasons: &[&str]| {
            let named =
                |reason: &&str| NamedObstacle { reason: (*reason).into(), text: format!("is {reason}") };
            Answer::Obstacles(reasons.iter().map(named).collect())
        };
        let found = missing(&[answer(&["no_controller", "fenced"])]);
        assert_eq!((&found[0]["reason"], &found[1]["text"]), (&json!("no_controller"), &json!("is fenced")));
        assert!(missing(&[answer(&[]), Answer::NotYet]).is_empty());
        assert_eq!(missing(&[Answer::NotYet, answer(&[])])[0]["reason"], "starting");
        let found = missing(&[answer(&["no_room"]), answer(&["no_room"])]);
        assert_eq!((found.len(), &found[0]["reason"]), (1, &json!("no_room")));
    }
}
