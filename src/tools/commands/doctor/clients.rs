//! Problems of consumer groups and transactions.

use super::facts::{Facts, Group};
use super::finding::{Finding, names};
use ringlog_base::escape::shell_word;
use ringlog_base::plural;
use ringlog_metrics::activity::GroupActivity;

/// A lag of up to this many records isn't reported.
const SMALL_LAG: i64 = 10;

pub(super) fn judges() -> [fn(&Facts) -> Vec<Finding>; 5] {
    [hanging_transactions, rebalancing, standing_still, falling_behind, abandoned]
}

fn records(number: i64) -> String {
    plural(usize::try_from(number).unwrap_or(0), "record")
}

fn hanging_transactions(facts: &Facts) -> Vec<Finding> {
    let Some(first) = facts.hanging.first() else { return Vec::new() };
    let places: Vec<String> =
        facts.hanging.iter().map(|it| format!("{}-{}", it.topic, it.partition)).collect();
    let advice = format!(
        "`ringlog txn abort --topic {} --partition {} --start-offset {}`; `ringlog txn hanging` lists all.",
        first.topic, first.partition, first.start
    );
    vec![Finding::error(
        format!("{} open, and nobody will end it: {}.", transactions(places.len()), names(&places)),
        "Consumers with isolation.level=read_committed get no newer records from there.",
        advice,
    )]
}

fn transactions(number: usize) -> String {
    format!("{} {}", plural(number, "transaction"), if number == 1 { "is" } else { "are" })
}

/// Whether a group was rebalancing in most samples. A single rebalance takes a few seconds at most.
fn is_always_rebalancing(group: &Group) -> bool {
    group.looks >= 3 && group.rebalancing * 3 > group.looks * 2
}

fn rebalancing(facts: &Facts) -> Vec<Finding> {
    let restless: Vec<&GroupActivity> =
        facts.activity.shards.iter().flat_map(|shard| &shard.groups).collect();
    let is_told = |group: &Group| restless.iter().any(|it| it.group == group.name);
    let groups = facts.groups.iter().filter(|group| is_always_rebalancing(group) && !is_told(group));
    let finding = |group: &Group| {
        Finding::warning(
            format!(
                "Group {} keeps rebalancing: at {} of {} looks in {} s.",
                group.name, group.rebalancing, group.looks, group.seconds
            ),
            "Its members read little or nothing meanwhile.",
            "Look for members that restart, or that need longer than max.poll.interval.ms for the records of a poll. \
             On a Ringlog broker, `ringlog group why GROUP` names the member.",
        )
    };
    restless.iter().map(|group| restless_group(group)).chain(groups.map(finding)).collect()
}

/// The finding for a group that keeps rebalancing, if its coordinator knows the cause.
fn restless_group(group: &GroupActivity) -> Finding {
    let GroupActivity { group, rebalances, client_id, host, reason, caused } = group;
    let cause = match (client_id.is_empty(), reason.is_empty()) {
        (false, _) => format!(", {caused} of them because of client {client_id} at {host}, which {reason}"),
        (true, false) => format!(" ({reason})"),
        (true, true) => String::new(),
    };
    // The reason is free text, and a newer broker may send a text that this build doesn't know.
    let advice = if reason.contains("heartbeat") {
        "Look why that process stands still or loses its connection. If it only pauses for long, raise \
         session.timeout.ms."
    } else if reason.contains("in time") {
        "It needs too long for the records of a poll. Lower max.poll.records, or raise max.poll.interval.ms."
    } else {
        "Look why that process ends and starts again: its log, or what restarts it. With group.instance.id, a restart \
         needs no rebalance."
    };
    Finding::warning(
        format!("Group {group} keeps rebalancing: {rebalances} times in the last minute{cause}."),
        "While it rebalances, its members read little or nothing.",
        format!("{advice} `ringlog group why {}` shows each rebalance.", shell_word(group)),
    )
}

fn standing_still(facts: &Facts) -> Vec<Finding> {
    let stands = |group: &&Group| {
        group.has_members
            && group.seconds > 0
            && group.first.lag() > SMALL_LAG
            && group.last.committed <= group.first.committed
            && !is_always_rebalancing(group)
    };
    let finding = |group: &Group| {
        Finding::warning(
            format!("Group {} has members, but committed nothing for {} s.", group.name, group.seconds),
            format!("{} wait.", records(group.last.lag())),
            format!(
                "Look at the log of its consumers: a record that they can't process, or a slow call. \
                 `ringlog group describe {}` names them.",
                shell_word(&group.name)
            ),
        )
    };
    facts.groups.iter().filter(stands).map(finding).collect()
}

/// Finds groups whose lag grows. Small lags are ignored: groups commit periodically, so their lag fluctuates.
fn falling_behind(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    for group in facts.groups.iter().filter(|group| group.has_members && group.seconds > 0) {
        let read = group.last.committed - group.first.committed;
        let written = group.last.end - group.first.end;
        if read > 0 && read < written && group.first.lag() > written.max(SMALL_LAG) {
            found.push(Finding::warning(
                format!(
                    "Group {} falls behind: in {} s, {} were written, and it read {read}.",
                    group.name,
                    group.seconds,
                    records(written)
                ),
                format!(
                    "{} wait, and records may be deleted before it reads them.",
                    records(group.last.lag())
                ),
                "Start more consumers, up to one for each partition, or make them faster.",
            ));
        }
    }
    found
}

fn abandoned(facts: &Facts) -> Vec<Finding> {
    let mut found: Vec<&Group> =
        facts.groups.iter().filter(|group| !group.has_members && group.last.lag() > 0).collect();
    found.sort_by_key(|group| -group.last.lag());
    let Some(first) = found.first() else { return Vec::new() };
    let texts: Vec<String> =
        found.iter().map(|group| format!("{} ({})", group.name, records(group.last.lag()))).collect();
    let have = if found.len() == 1 {
        "has no members, but records wait for it"
    } else {
        "have no members, but records wait for them"
    };
    vec![Finding::warning(
        format!("{} {have}: {}.", plural(found.len(), "consumer group"), names(&texts)),
        "Nobody processes these records, and they are deleted when their retention ends.",
        format!(
            "Start the consumers. If a group isn't needed any more: `ringlog group delete {}`",
            shell_word(&first.name)
        ),
    )]
}

#[cfg(test)]
mod tests {
    use super::super::facts::{Hanging, Progress};
    use super::*;
    use ringlog_metrics::activity::ShardActivity;

    fn group(has_members: bool, first: (i64, i64), last: (i64, i64)) -> Facts {
        let progress = |(committed, end)| Progress { committed, end };
        let (first, last) = (progress(first), progress(last));
        let group = Group {
            name: "g".to_owned(),
            has_members,
            looks: 10,
            first,
            last,
            seconds: 10,
            ..Group::default()
        };
        Facts { groups: vec![group], ..Facts::default() }
    }

    fn all(facts: &Facts) -> Vec<String> {
        judges().iter().flat_map(|judge| judge(facts)).map(|finding| finding.problem).collect()
    }

    #[test]
    fn groups_that_work_are_no_finding() {
        assert_eq!(all(&group(true, (100, 100), (100, 100))), [""; 0]);
        assert_eq!(all(&group(true, (1000, 1400), (1800, 2400))), [""; 0], "between two commits");
        assert_eq!(all(&group(true, (0, 9000), (5000, 9500))), [""; 0], "catches up");
        assert_eq!(all(&group(false, (100, 100), (100, 100))), [""; 0]);
    }

    #[test]
    fn groups_that_lag_are_told_apart() {
        let stands = all(&group(true, (0, 500), (0, 500)));
        assert_eq!(stands, ["Group g has members, but committed nothing for 10 s."]);
        let slow = all(&group(true, (0, 5000), (10, 6000)));
        assert_eq!(slow, ["Group g falls behind: in 10 s, 1000 records were written, and it read 10."]);
        let gone = all(&group(false, (0, 500), (0, 500)));
        assert_eq!(gone, ["1 consumer group has no members, but records wait for it: g (500 records)."]);
    }

    #[test]
    fn a_coordinator_names_the_client_that_makes_a_group_rebalance() {
        let mut facts = group(true, (0, 500), (400, 500));
        facts.groups[0].rebalancing = 9;
        let restless = GroupActivity {
            group: "g".to_owned(),
            rebalances: 12,
            client_id: "app-2".to_owned(),
            host: "10.0.0.2".to_owned(),
            reason: "left".to_owned(),
            caused: 11,
        };
        let shard = ShardActivity { groups: vec![restless], ..ShardActivity::default() };
        facts.activity.shards.push(shard);
        let expected = "Group g keeps rebalancing: 12 times in the last minute, 11 of them because of client app-2 at \
                        10.0.0.2, which left.";
        assert_eq!(all(&facts), [expected]);
    }

    #[test]
    fn a_single_rebalance_is_normal() {
        let mut facts = group(true, (0, 500), (0, 500));
        facts.groups[0].rebalancing = 9;
        assert_eq!(all(&facts), ["Group g keeps rebalancing: at 9 of 10 looks in 10 s."]);
        facts.groups[0].rebalancing = 3;
        assert!(!all(&facts)[0].contains("rebalancing"));
    }

    #[test]
    fn a_hanging_transaction_comes_with_the_command_that_ends_it() {
        let hanging = vec![Hanging { topic: "t".to_owned(), partition: 2, start: 7 }];
        let found = hanging_transactions(&Facts { hanging, ..Facts::default() });
        assert!(found[0].advice.contains("--topic t --partition 2 --start-offset 7"), "{found:?}");
    }
}
