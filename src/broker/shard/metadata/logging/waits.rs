//! A node's log messages about what it waits for: an active controller, or its registration.

use super::{LogLine, list};
use ringlog_base::NodeId;
use ringlog_shard_context::log_format::HumanDuration;
use std::time::Duration;

/// Time after which a wait is reported. Elections and restarts take less.
const PATIENCE: Duration = Duration::from_secs(5);
/// The report is repeated after this time, then after twice as long, and so on up to the maximum.
const REPEAT: Duration = Duration::from_secs(10);
const REPEAT_MAX: Duration = Duration::from_secs(600);

/// What keeps a node from taking part in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// There is no active controller, or this node can't reach it.
    NoController {
        voters: Vec<NodeId>,
        /// The voters that this node hasn't heard from recently.
        silent: Vec<NodeId>,
    },
    /// The active controller doesn't register this broker, for this reason.
    Unregistered(String),
}

/// Produces the log messages about what this node waits for.
#[derive(Debug, Default)]
pub(crate) struct WaitLogger {
    /// The node has taken part in the cluster since its process started.
    has_joined: bool,
    wait: Option<Wait>,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Duration,
    /// When to report the obstacle next.
    next: Duration,
    /// The time between the last report and the next report.
    pause: Duration,
}

impl WaitLogger {
    /// Records what the node currently waits for. Call this about once per second.
    pub(crate) fn observe(&mut self, now: Duration, obstacle: Option<Obstacle>) -> Option<LogLine> {
        let Some(obstacle) = obstacle else {
            let had_joined = std::mem::replace(&mut self.has_joined, true);
            let wait = self.wait.take().filter(|wait| wait.pause > Duration::ZERO)?;
            let time = HumanDuration(now.saturating_sub(wait.since));
            let text = match had_joined {
                true => format!("this node can take part in the cluster again after {time}"),
                false => format!("this node has joined the cluster after {time}"),
            };
            return Some(LogLine::info("wait ends", text));
        };
        let first = Wait { since: now, next: now + PATIENCE, pause: Duration::ZERO };
        let wait = self.wait.get_or_insert(first);
        if now < wait.next {
            return None;
        }
        wait.pause = (wait.pause * 2).clamp(REPEAT, REPEAT_MAX);
        wait.next = now + wait.pause;
        let time = now.saturating_sub(wait.since);
        Some(self.describe(&obstacle, time))
    }

    fn describe(&self, obstacle: &Obstacle, time: Duration) -> LogLine {
        let time = HumanDuration(time);
        match obstacle {
            Obstacle::Unregistered(why) => {
                let text = format!("this broker has waited for its registration for {time}: {why}");
                LogLine::warning("waits", text)
            }
            Obstacle::NoController { voters, silent } => {
                let (voters, silent) = (list(voters), list(silent));
                let why = match silent.is_empty() {
                    true => format!("the voters {voters} haven't elected one"),
                    false => format!("of the voters {voters}, it hears nothing from {silent}"),
                };
                // Other nodes may simply start later.
                match self.has_joined {
                    true => LogLine::warning(
                        "waits",
                        format!("this node has had no active controller for {time}: {why}"),
                    ),
                    false => {
                        let text = format!("this node has waited for an active controller for {time}: {why}");
                        LogLine::info("waits", text)
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::assert_lines;
    use super::*;

    /// The log lines of a node that meets the same obstacle from second `from` to second `to`, and no obstacle
    /// afterwards.
    fn lines(logger: &mut WaitLogger, obstacle: &Obstacle, (from, to): (u64, u64)) -> Vec<LogLine> {
        let seconds = (from..=to).map(|second| (second, (second < to).then(|| obstacle.clone())));
        seconds.filter_map(|(second, now)| logger.observe(Duration::from_secs(second), now)).collect()
    }

    fn no_controller(silent: &[i32]) -> Obstacle {
        let nodes = |ids: &[i32]| ids.iter().map(|id| NodeId(*id)).collect();
        Obstacle::NoController { voters: nodes(&[1, 2, 3]), silent: nodes(silent) }
    }

    #[test]
    fn a_node_that_starts_says_for_whom_it_waits() {
        let mut logger = WaitLogger::default();
        assert_lines(
            &lines(&mut logger, &no_controller(&[2, 3]), (0, 18)),
            &[
                "INFO this node has waited for an active controller for 5.0 s: of the voters 1, 2, 3, it hears \
                 nothing from 2, 3",
                "INFO this node has waited for an active controller for 15.0 s: of the voters 1, 2, 3, it hears \
                 nothing from 2, 3",
                "INFO this node has joined the cluster after 18.0 s",
            ],
        );
        let elected = lines(&mut logger, &no_controller(&[]), (100, 104));
        assert_eq!(elected, [], "an election is no news here");
    }

    #[test]
    fn a_lost_majority_is_a_warning_that_becomes_rare() {
        let mut logger = WaitLogger::default();
        assert_eq!(logger.observe(Duration::ZERO, None), None);
        let lines = lines(&mut logger, &no_controller(&[2, 3]), (10, 10 + 3600));
        assert!(lines.len() < 14, "{} lines in an hour", lines.len());
        assert_lines(
            &[lines[0].clone(), lines[lines.len() - 1].clone()],
            &[
                "WARN this node has had no active controller for 5.0 s: of the voters 1, 2, 3, it hears nothing from \
                 2, 3",
                "INFO this node can take part in the cluster again after 1 h 0 min",
            ],
        );
    }

    #[test]
    fn an_unregistered_broker_says_why() {
        let why = "another process with node.id 2 is running; each node needs an ID of its own".to_owned();
        let lines = lines(&mut WaitLogger::default(), &Obstacle::Unregistered(why), (0, 6));
        assert_lines(
            &lines[..1],
            &[
                "WARN this broker has waited for its registration for 5.0 s: another process with node.id 2 is \
                 running; each node needs an ID of its own",
            ],
        );
    }
}
