//! Health checks: `/health/live` and `/health/ready`.

use ringlog_cluster::Obstacle;
use ringlog_http::Page;
use ringlog_rt::ShardInspector;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt::Write;

/// Asks the shards what keeps the node from being ready. Each line of the reply has the name of an obstacle, a
/// tab, and its description. `END` follows those of the first shard, because a reply without obstacles must differ
/// from none.
pub(super) const OBSTACLES: &str = "obstacles";
const END: &str = "end\n";

/// The process is alive if it answers. There is nothing else to check: a shard that fails ends the process.
pub(super) fn live() -> Page {
    Page::json(format!("{}\n", json!({ "live": true })))
}

/// Whether clients can use this node, and whether another one may be stopped now.
pub(super) fn ready(inspector: &ShardInspector) -> Page {
    let told: Vec<String> = inspector.ask_shards(OBSTACLES).into_iter().map(|(_, text)| text).collect();
    let missing = told.iter().any(|text| text.ends_with(END)).then(|| missing(&told.concat()));
    let missing = missing.unwrap_or_else(|| {
        vec![json!({ "reason": "starting", "text": "this node is starting, or too busy to answer" })]
    });
    let is_ready = missing.is_empty();
    let page = Page::json(format!("{}\n", json!({ "ready": is_ready, "missing": missing })));
    if is_ready { page } else { page.unavailable() }
}

fn missing(lines: &str) -> Vec<Value> {
    let obstacle = |line: &str| {
        let (reason, text) = line.split_once('\t')?;
        Some(json!({ "reason": reason, "text": text }))
    };
    let mut seen = BTreeSet::new();
    lines.lines().filter(|line| seen.insert(*line)).filter_map(obstacle).collect()
}

/// A shard's reply to `OBSTACLES`. Only the first shard knows the obstacles `of_node`.
pub(super) fn answer(of_node: Option<Vec<Obstacle>>, lacks_room: bool) -> String {
    let (mut out, end) = (String::new(), if of_node.is_some() { END } else { "" });
    for obstacle in lacks_room.then_some(Obstacle::NoRoom).into_iter().chain(of_node.unwrap_or_default()) {
        let _ = writeln!(out, "{}\t{obstacle}", obstacle.name());
    }
    out + end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_whose_shards_do_not_answer_is_not_ready() {
        let page = ready(&ShardInspector::new(1));
        assert_ne!(page, Page::json(page.body().to_owned()), "the status is 503");
        assert!(
            page.body().contains("\"ready\":false") && page.body().contains("starting"),
            "{}",
            page.body()
        );
    }

    #[test]
    fn obstacles_reach_the_page_as_json() {
        let told = answer(Some(vec![Obstacle::NoController, Obstacle::Fenced]), false);
        let found = missing(told.strip_suffix(END).unwrap());
        assert_eq!(found[0]["reason"], "no_controller");
        assert_eq!(found[1]["text"], Obstacle::Fenced.to_string());
        assert_eq!(answer(Some(Vec::new()), false), END);
        let found = missing(&(answer(Some(Vec::new()), true) + &answer(None, true)));
        assert_eq!((found.len(), &found[0]["reason"]), (1, &json!("no_room")));
    }
}
