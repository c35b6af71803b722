//! Log lines that tell the person on call what happens in the cluster.
//!
//! The functions here are pure. They derive lines from changes of the metadata, and from what this node observes. An
//! event can concern thousands of partitions, so a line sums up, and names only some of them.
//!
//! | file | about what | in whose log |
//! |---|---|---|
//! | `cluster` | brokers that come and go, and the leaders that move because of that | the active controller's |
//! | `balance` | replicas that move because of `auto.balance` | the active controller's |
//! | `broker` | this broker's own state, and the followers of the partitions that it leads | each broker's |
//! | `waits` | what this node waits for | each node's |
//!
//! `docs/reference/logs.md` explains the lines. The tests check that it has their examples.

mod balance;
mod broker;
mod cluster;
mod waits;

pub(super) use balance::balance_step;
pub(super) use broker::BrokerLogger;
pub(super) use cluster::{ClusterLogger, EarlierState, other_controller};
pub(super) use waits::{Obstacle, WaitLogger};

use ringlog_base::NodeId;
use ringlog_shard_context::node::NodeContext;

/// One log message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogLine {
    /// Whether an operator should look at the message soon. Planned events aren't warnings.
    is_warning: bool,
    /// The key for rate limiting. Each kind of message has its own limit.
    kind: &'static str,
    text: String,
}

impl LogLine {
    fn info(kind: &'static str, text: String) -> Self {
        LogLine { is_warning: false, kind, text }
    }

    fn warning(kind: &'static str, text: String) -> Self {
        LogLine { is_warning: true, kind, text }
    }
}

/// Logs the messages, subject to the rate limit of their kind.
pub(super) fn write(node: &NodeContext, lines: impl IntoIterator<Item = LogLine>) {
    for LogLine { is_warning, kind, mut text } in lines {
        let Some(suppressed) = node.may_log(kind) else { continue };
        if suppressed > 0 {
            text = format!("{text} ({suppressed} lines like this were left out)");
        }
        if is_warning {
            tracing::warn!("{text}");
        } else {
            tracing::info!("{text}");
        }
    }
}

/// Formats node IDs as `2, 3`.
pub(super) fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that the messages are as expected, and that the manual lists each of them as an example.
    pub(super) fn assert_lines(lines: &[LogLine], expected: &[&str]) {
        let level = |line: &LogLine| if line.is_warning { "WARN" } else { "INFO" };
        let lines: Vec<String> = lines.iter().map(|line| format!("{} {}", level(line), line.text)).collect();
        assert_eq!(lines, expected);
        let manual = include_str!("../../../../../docs/reference/logs.md");
        for line in lines {
            assert!(manual.contains(&format!("`{line}`")), "docs/reference/logs.md doesn't explain: {line}");
        }
    }
}
