//! Clocks that differ or have jumped.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, time};
use ringlog_base::Order;
use ringlog_metrics::condition::Condition;
use serde::{Deserialize, Serialize};

/// Clocks that differ by more than this are reported. Time services keep clocks within a few milliseconds.
const APART_MIN_MS: u64 = 2000;

/// How long after a clock jump it is still reported. A clock that is still wrong is always reported.
const JUMP_REPORTED_MS: u64 = 3_600_000;

/// A lone broker is often down for a night, and rarely for longer.
const LONG_DOWNTIME_MS: u64 = 86_400_000;

const EFFECT: &str = "Records may be kept too long and get wrong times, delayed jobs may come early or late, and \
                      certificates and logins may count as expired.";
const ADVICE: &str = "Look at the time service of that machine (`timedatectl`, `chronyc tracking`). It should correct \
                      the clock slowly, and never jump after the start.";

/// The clocks of the nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Clocks(Vec<Clock>);

/// A clock, and by how much it is ahead of the clock of the node that was asked.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Clock {
    /// `None` for the machine of `ringlog doctor`.
    node: Option<i32>,
    ahead_ms: i64,
    jump_ms: i64,
    jump_ago_ms: u64,
    /// By how much expiry lags behind the clock.
    #[serde(default)]
    unconfirmed_ms: u64,
}

impl Clocks {
    /// A clock counts as right if its reading lies between the time of the request and the time of the response.
    pub(crate) fn of(facts: &Facts) -> Self {
        let (before, after) = facts.asked_ms;
        let clock = |(id, condition): (i32, &Condition)| {
            let Condition::Clock { wall_ms, jump_ms, jump_ago_ms } = *condition else { return None };
            let ahead_ms = wall_ms.saturating_sub(wall_ms.clamp(before.min(after), after));
            let unconfirmed_ms = facts.conditions().find_map(|(other, it)| match it {
                Condition::ExpiryDelayed { by_ms } if other == id => Some(*by_ms),
                _ => None,
            });
            Some(Clock {
                node: Some(id),
                ahead_ms,
                jump_ms,
                jump_ago_ms,
                unconfirmed_ms: unconfirmed_ms.unwrap_or(0),
            })
        };
        Clocks(facts.conditions().filter_map(clock).collect())
    }
}

/// `own_ahead_ms` is the clock of the machine on which `ringlog doctor` runs.
pub(crate) fn judge(Clocks(nodes): &Clocks, own_ahead_ms: Option<i64>) -> Vec<Finding> {
    let mut found = compare(nodes, own_ahead_ms);
    found.extend(nodes.iter().filter_map(delayed_expiry));
    found
}

fn delayed_expiry(clock: &Clock) -> Option<Finding> {
    let (id, by) = (clock.node.filter(|_| clock.unconfirmed_ms > 0)?, time(clock.unconfirmed_ms));
    let problem = format!(
        "Broker {id} has suspended expiry by its new time: its clock has moved ahead by {by}, in a jump or a downtime, and no \
         second clock confirms that."
    );
    let effect = "Records stay until the broker has run for their retention time. Offsets, tombstones and tiered records stay longer.";
    let advice = "Check the date of that machine (`timedatectl`), and correct it if it is wrong. If it is right, there is \
                  nothing to do: the broker accepts it after running for as long again, at most for a week.";
    let level = if clock.unconfirmed_ms >= LONG_DOWNTIME_MS { Level::Warning } else { Level::Note };
    Some(Kind::Clock.error(problem, effect, advice).at(level).on(id))
}

fn compare(nodes: &[Clock], own_ahead_ms: Option<i64>) -> Vec<Finding> {
    let own =
        own_ahead_ms.filter(|_| !nodes.is_empty()).map(|ahead_ms| Clock { ahead_ms, ..Clock::default() });
    let clocks: Vec<Clock> = nodes.iter().copied().chain(own).collect();
    let name = |clock: &Clock| clock.node.map_or("this machine".to_owned(), |id| format!("broker {id}"));
    // The majority is taken to be right. Of two clocks, only a jump says which one is wrong.
    let (right, others) = match &clocks[..] {
        [] => return Vec::new(),
        [steady, jumped] | [jumped, steady] if steady.jump_ms == 0 && jumped.jump_ms != 0 => {
            (steady.ahead_ms, format!("that of {}", name(steady)))
        }
        [one, other] if one.ahead_ms.abs_diff(other.ahead_ms) >= APART_MIN_MS => {
            let apart = time(one.ahead_ms.abs_diff(other.ahead_ms));
            let problem = format!(
                "The clocks of {} and {} differ by {apart}; which is wrong isn't known.",
                name(one),
                name(other)
            );
            return vec![Kind::Clock.error(problem, EFFECT, ADVICE)];
        }
        _ => {
            let mut sorted: Vec<i64> = clocks.iter().map(|clock| clock.ahead_ms).collect();
            sorted.order();
            (sorted[(sorted.len() - 1) / 2], "the others".to_owned())
        }
    };
    let find = |clock: &Clock| {
        let apart = clock.ahead_ms.abs_diff(right);
        let jumped = (clock.jump_ms != 0).then(|| {
            let way = if clock.jump_ms < 0 { "back" } else { "ahead" };
            format!("jumped {way} by {}, {} ago", time(clock.jump_ms.unsigned_abs()), time(clock.jump_ago_ms))
        });
        let (state, level) = if apart >= APART_MIN_MS {
            let way = if clock.ahead_ms < right { "behind" } else { "ahead of" };
            let jumped = jumped.map(|jumped| format!(": it {jumped}")).unwrap_or_default();
            (format!("is {} {way} {others}{jumped}", time(apart)), Level::Error)
        } else {
            (jumped.filter(|_| clock.jump_ago_ms < JUMP_REPORTED_MS)?, Level::Warning)
        };
        let finding = Kind::Clock.error(format!("The clock of {} {state}.", name(clock)), EFFECT, ADVICE);
        Some(match clock.node {
            Some(id) => finding.at(level).on(id),
            None => finding.at(Level::Warning),
        })
    };
    clocks.iter().filter_map(find).collect()
}
