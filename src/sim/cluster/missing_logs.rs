//! A broker starts without the directory of a log. It must report a loss if the log has existed, and only then.

use super::log_lines::lines_with_layout;
use super::{Cluster, ClusterLayout, FaultPlan};
use crate::broker::{ProcessEnd, SimNode};
use crate::disk::ROOT;
use ringlog_io::FileSystem;
use ringlog_seeds::Seeds;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const NEVER_CREATED: &str = "crashed before it had created the log";

fn layout(factor: i16) -> ClusterLayout {
    ClusterLayout { brokers: 3, coordinators: 0, factor, min_isr: 1, fault_plan: FaultPlan::Usual }
}

fn count(lines: &[String], level: &str, words: &str) -> usize {
    lines.iter().filter(|line| line.starts_with(level) && line.contains(words)).count()
}

/// Starts a broker, half of the time with another number of shards.
async fn restart(cluster: &Cluster, node: &Rc<SimNode>) {
    node.shards.update(|shards| shards + u16::from(cluster.exec.chance(50)));
    node.launch();
    while node.first_shard().is_none() {
        cluster.pause().await;
    }
}

#[test]
fn a_crash_at_any_step_of_creating_a_topic_is_no_loss() {
    let mut interrupted = 0;
    for operation in 0..24 {
        let how = if operation % 2 == 0 { ProcessEnd::Kill } else { ProcessEnd::PowerCut };
        let factor = if operation % 3 == 0 { 3 } else { 1 };
        let (_, lines) = lines_with_layout(operation, layout(factor), async |cluster| {
            let node = &cluster.nodes[1];
            let crash = node.end_at_operation(operation, Duration::from_millis(300), how);
            futures_lite::future::zip(crash, cluster.create_topic(1, 9)).await;
            restart(cluster, node).await;
        });
        assert_eq!(count(&lines, "ERROR", "missing"), 0, "operation {operation}: {}", lines.join("\n"));
        interrupted += count(&lines, "WARN", NEVER_CREATED);
    }
    assert!(interrupted > 0, "no crash came before a directory was created");
}

#[test]
fn a_log_that_was_removed_is_reported() {
    Seeds::new(1, 2).run(|seed| {
        for how in [ProcessEnd::Stop, ProcessEnd::Kill, ProcessEnd::PowerCut] {
            // Without the marks, nothing says that the logs were never created.
            for (factor, loses_marks) in [(1, false), (1, true), (3, false)] {
                let (_, lines) = lines_with_layout(seed, layout(factor), async |cluster| {
                    let node = &cluster.nodes[1];
                    // The first topic may be older than this broker's registration.
                    cluster.create_topic(1, 9).await;
                    cluster.exec.sleep(Duration::from_secs(1)).await;
                    node.end(how).await;
                    let logs = node.logs().into_iter().map(|key| format!("log/{key}"));
                    for name in logs.chain(loses_marks.then(|| "created".to_owned())) {
                        node.disk().remove_dir(&Path::new(ROOT).join(name)).await.unwrap();
                    }
                    restart(cluster, node).await;
                });
                let case = format!("seed {seed}, {how:?}, {factor} replicas: {}", lines.join("\n"));
                let told = match factor {
                    1 => count(&lines, "ERROR", "is gone: each waits until it returns"),
                    _ => count(&lines, "", "the log is missing"),
                };
                assert!(told > 0 && count(&lines, "", NEVER_CREATED) == 0, "{case}");
            }
        }
    });
}
