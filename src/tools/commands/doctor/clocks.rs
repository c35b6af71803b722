//! Clocks that differ or have jumped.

use super::facts::Facts;
use super::finding::Finding;
use ringlog_metrics::activity::ClockJump;
use std::time::Duration;

/// Clocks that differ by more than this are reported. Time services keep clocks within a few milliseconds.
const APART_MIN_MS: i64 = 2000;

/// How many seconds after a clock jump it is still reported. A clock that is still wrong is always reported.
const JUMP_REPORTED_S: u64 = 3600;

/// How long a broker caches its `/activity` page, in milliseconds.
const SHARED_MS: i64 = 1000;

/// A clock, and by how much it is ahead of the clock of the broker that was asked.
struct Clock {
    name: String,
    ahead_ms: i64,
    jump: Option<ClockJump>,
}

/// Returns how far `time` lies outside `begin..=end`: negative if earlier, positive if later, and 0 if inside.
fn outside(time: i64, (begin, end): (i64, i64)) -> i64 {
    if time < begin { time - begin } else { (time - end).max(0) }
}

/// Returns the clocks of the brokers and of this machine. A clock counts as right if its reading lies between the time
/// of the request and the time of the response.
fn clocks(facts: &Facts) -> Vec<Clock> {
    let activity = &facts.activity;
    let asked = (activity.asked_ms, activity.answered_ms);
    let first = activity.shards.iter().filter(|shard| shard.shard == 0);
    let mut clocks: Vec<Clock> = first
        .map(|shard| Clock {
            name: format!("broker {}", shard.broker),
            ahead_ms: outside(shard.wall_ms, asked),
            jump: shard.clock_jump,
        })
        .collect();
    if !clocks.is_empty() {
        let (before, after) = facts.own_clock_ms;
        // The broker's time may be up to `SHARED_MS` before this machine's request, because the broker caches its
        // response. With correct clocks, the broker's time is never after the response's arrival.
        let is_ahead = asked.1 + SHARED_MS < before;
        let ahead_ms = if is_ahead { before - asked.0 } else { -(asked.1 - after).max(0) };
        clocks.push(Clock { name: "this machine".to_owned(), ahead_ms, jump: None });
    }
    clocks
}

pub(super) fn judge(facts: &Facts) -> Vec<Finding> {
    let clocks = clocks(facts);
    // The majority of clocks is taken to be right. With only two clocks, the clock of the user's machine is taken to be
    // right.
    let (right, others) = match &clocks[..] {
        [] => return Vec::new(),
        [_, own] => (own.ahead_ms, "that of this machine"),
        _ => (median(clocks.iter().map(|clock| clock.ahead_ms)), "the others"),
    };
    let find = |clock: &Clock| {
        let ahead = clock.ahead_ms - right;
        let jumped = clock.jump.map(|jump| {
            let way = if jump.ms < 0 { "back" } else { "ahead" };
            format!("jumped {way} by {}, {} ago", time(jump.ms), time_s(jump.seconds_ago))
        });
        let problem = match (ahead.abs() >= APART_MIN_MS, jumped) {
            (true, jumped) => {
                let way = if ahead < 0 { "behind" } else { "ahead of" };
                let jumped = jumped.map(|jumped| format!(": it {jumped}")).unwrap_or_default();
                format!("The clock of {} is {} {way} {others}{jumped}.", clock.name, time(ahead))
            }
            (false, Some(jumped)) if clock.jump?.seconds_ago < JUMP_REPORTED_S => {
                format!("The clock of {} {jumped}.", clock.name)
            }
            _ => return None,
        };
        let effect = "Retention deletes records by this clock, too early or too late. Records may get wrong times, and \
                      certificates and logins may count as expired.";
        let advice = "Look at the time service of that machine (`timedatectl`, `chronyc tracking`). It should correct \
                      the clock slowly, and never jump after the start.";
        let finding = if ahead.abs() >= APART_MIN_MS { Finding::error } else { Finding::warning };
        Some(finding(problem, effect.to_owned(), advice.to_owned()))
    };
    clocks.iter().filter_map(find).collect()
}

fn median(values: impl Iterator<Item = i64>) -> i64 {
    let mut sorted: Vec<i64> = values.collect();
    sorted.sort_unstable();
    sorted[(sorted.len() - 1) / 2]
}

fn time(ms: i64) -> String {
    time_s((ms.unsigned_abs() + 500) / 1000)
}

/// Formats a duration with only its two largest units.
fn time_s(seconds: u64) -> String {
    let text = humantime::format_duration(Duration::from_secs(seconds)).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_metrics::activity::{ClusterActivity, ShardActivity};

    /// Creates brokers whose clocks are ahead by the given ms. The first broker was asked, and took 100 ms.
    fn facts(ahead: &[i64]) -> Facts {
        let now = 1_000_000_000;
        let shard = |(nth, ahead): (usize, &i64)| ShardActivity {
            broker: i32::try_from(nth).unwrap() + 1,
            wall_ms: now + ahead + 50,
            ..ShardActivity::default()
        };
        let shards = ahead.iter().enumerate().map(shard).collect();
        let activity =
            ClusterActivity { asked_ms: now + ahead[0], answered_ms: now + ahead[0] + 100, shards };
        Facts { activity, own_clock_ms: (now - 10, now + 110), ..Facts::default() }
    }

    fn all(facts: &Facts) -> Vec<String> {
        judge(facts).into_iter().map(|finding| finding.problem).collect()
    }

    #[test]
    fn the_clock_that_differs_is_named() {
        assert_eq!(all(&Facts::default()), [""; 0]);
        assert_eq!(all(&facts(&[0, 900, -900])), [""; 0]);
        let mut shared = facts(&[0]);
        // The response was cached for another client. It took 4 s to build, and was ready half a second ago.
        shared.own_clock_ms = (shared.own_clock_ms.0 + 4500, shared.own_clock_ms.1 + 4500);
        shared.activity.answered_ms += 3900;
        assert_eq!(all(&shared), [""; 0]);
        let expected = ["The clock of broker 2 is 1h ahead of the others."];
        assert_eq!(all(&facts(&[0, 3_600_050, 0])), expected);
        assert_eq!(all(&facts(&[-90_100, 0, 0])), ["The clock of broker 1 is 1m 30s behind the others."]);
        assert_eq!(all(&facts(&[-90_100])), ["The clock of broker 1 is 1m 30s behind that of this machine."]);
        assert_eq!(
            all(&facts(&[90_100])),
            ["The clock of broker 1 is 1m 30s ahead of that of this machine."]
        );
    }

    #[test]
    fn a_jump_is_told_for_an_hour() {
        let mut facts = facts(&[0, 0]);
        let mut jump = |seconds_ago| {
            facts.activity.shards[1].clock_jump = Some(ClockJump { ms: -120_000, seconds_ago });
            all(&facts)
        };
        assert_eq!(jump(65), ["The clock of broker 2 jumped back by 2m, 1m 5s ago."]);
        assert_eq!(jump(3600), [""; 0]);
    }
}
