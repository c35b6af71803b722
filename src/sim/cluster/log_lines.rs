//! Tests the messages that nodes log when a broker fails, during a rolling restart, and when a majority of the voters
//! is lost.

use super::{Cluster, ClusterLayout, FaultPlan, health, run_scenario};
use crate::broker::{ProcessEnd, SimNode};
use crate::history::PartitionHistory;
use ringlog_seeds::Seeds;
use std::io;
use std::rc::Rc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tracing::Level;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 0, factor: 3, min_isr: 2, fault_plan: FaultPlan::Usual };

/// Separates the messages logged during a scenario from the messages logged at startup.
const BEGIN: &str = "the scenario begins";

/// Sends each logged message to the test.
struct LineSender(Sender<String>);

impl io::Write for LineSender {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // Fails only if the test has ended.
        let _ = self.0.send(String::from_utf8_lossy(line).trim().to_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs a scenario in a healthy cluster with a topic of three partitions. Returns the messages logged at startup, and
/// the messages logged during the scenario.
fn lines_of(seed: u64, scenario: impl AsyncFn(&Rc<Cluster>)) -> (Vec<String>, Vec<String>) {
    lines_with_layout(seed, LAYOUT, scenario)
}

pub(super) fn lines_with_layout(
    seed: u64,
    layout: ClusterLayout,
    scenario: impl AsyncFn(&Rc<Cluster>),
) -> (Vec<String>, Vec<String>) {
    let (sender, lines) = channel();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(Level::INFO)
        .without_time()
        .with_target(false)
        .with_ansi(false)
        .with_writer(move || LineSender(sender.clone()))
        .finish();
    // Register a second subscriber. With only one, `tracing` caches whether a callsite is enabled from the first thread
    // that reaches it, so another test's thread could disable messages for this test.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    tracing::subscriber::with_default(subscriber, || {
        run_scenario(seed, layout, async |cluster| {
            cluster.nodes.iter().for_each(SimNode::launch);
            cluster.create_topic(0, 3).await;
            let places = (0..3).map(|partition| ((0, partition), PartitionHistory::default()));
            cluster.histories.borrow_mut().extend(places);
            health::wait_until_healthy(&cluster).await;
            tracing::info!("{BEGIN}");
            scenario(&cluster).await;
        });
    });
    let mut start: Vec<String> = lines.try_iter().collect();
    let begin = start.iter().position(|line| line.contains(BEGIN)).expect("the scenario has begun");
    let scenario = start.split_off(begin);
    // The run may create its topics while a broker is still starting.
    start.retain(|line| !line.contains("the log is missing or new"));
    (start, scenario)
}

/// Returns the messages that report a fault. Torn writes are ignored, because any crash may cause them.
fn faults(lines: &[String]) -> Vec<&String> {
    let is_fault = |line: &&String| ["WARN", "ERROR"].iter().any(|level| line.starts_with(level));
    lines.iter().filter(is_fault).filter(|line| !line.contains("the last write was interrupted")).collect()
}

/// The lines that have all these words.
fn with<'a>(lines: &'a [String], words: &[&str]) -> Vec<&'a String> {
    lines.iter().filter(|line| words.iter().all(|word| line.contains(word))).collect()
}

#[test]
fn a_failover_is_told_once() {
    Seeds::new(1, 4).run(|seed| {
        let (start, lines) = lines_of(seed, async |cluster| {
            let node = &cluster.nodes[1];
            node.end(ProcessEnd::Kill).await;
            cluster.exec.sleep(Duration::from_secs(8)).await;
            node.launch();
            health::wait_until_healthy(cluster).await;
        });
        let text = lines.join("\n");
        assert_eq!(faults(&start), [] as [&String; 0], "an ordinary start, seed {seed}");
        let warnings = faults(&lines);
        assert_eq!(warnings.len(), 1, "seed {seed}: {text}");
        assert!(warnings[0].contains("broker 2 is unreachable (no heartbeat for"), "seed {seed}: {text}");
        assert_eq!(with(&lines, &["broker 2 is in service again after"]).len(), 1, "seed {seed}: {text}");
    });
}

#[test]
fn a_roll_looks_like_no_fault() {
    Seeds::new(1, 4).run(|seed| {
        let (_, lines) = lines_of(seed, async |cluster| {
            for node in &cluster.nodes {
                node.end(ProcessEnd::Stop).await;
                cluster.exec.sleep(Duration::from_secs(1)).await;
                node.launch();
                health::wait_until_healthy(cluster).await;
            }
        });
        let text = lines.join("\n");
        assert_eq!(faults(&lines), [] as [&String; 0], "seed {seed}: {text}");
        assert_eq!(with(&lines, &["is stopping"]).len(), 3, "seed {seed}: {text}");
        assert_eq!(with(&lines, &["is in service again"]).len(), 3, "seed {seed}: {text}");
    });
}

#[test]
fn a_lost_majority_is_told_by_who_is_left() {
    let (_, lines) = lines_of(1, async |cluster| {
        let lost = &cluster.nodes[..2];
        for node in lost {
            node.end(ProcessEnd::Kill).await;
        }
        cluster.exec.sleep(Duration::from_secs(60)).await;
        lost.iter().for_each(SimNode::launch);
        health::wait_until_healthy(cluster).await;
    });
    let text = lines.join("\n");
    let told = with(&lines, &["this node has had no active controller for", "it hears nothing from 1, 2"]);
    assert!((3..=5).contains(&told.len()), "at 5, 15 and 35 seconds: {text}");
    assert_eq!(with(&lines, &["this node can take part in the cluster again after"]).len(), 1, "{text}");
}
