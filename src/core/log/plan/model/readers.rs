//! What copies buy for readers, and what they cost producers.

use super::logs::{Keep, Topic};
use super::shard::{DISK_RATE, Shard};
use super::{LARGE_DISK, MIB, UNLIMITED, assert_within_allowance, run};

const LOAD: u64 = 40_000_000;

fn topic(batch_bytes: u64, logs: usize) -> Topic {
    Topic { batch_bytes, ..Topic::new(Keep::Always, logs) }
}

fn shard_with(topics: &[Topic]) -> Shard {
    let mut shard = Shard::new(UNLIMITED, LARGE_DISK, topics);
    shard.cache_bytes = 256 * MIB;
    shard
}

#[test]
fn small_batches_are_copied_from_the_cache_in_spare_time() {
    for batch_bytes in [1 << 10, 4 << 10, 16 << 10] {
        let mut shard = shard_with(&[topic(batch_bytes, 6); 4]);
        let it =
            run(&format!("batches of {batch_bytes}"), &mut shard, LOAD, [20, 500], assert_within_allowance);
        assert!(it.forced + it.held == 0 && it.read_again < it.copied / 20, "{it:?}");
        assert!(shard.replay_rate(1) >= 100, "{} MB/s", shard.replay_rate(1));
    }
}

#[test]
fn nothing_is_copied_that_buys_too_little() {
    let short_lived = Topic { keep: Keep::Seconds(300), ..topic(2 << 10, 6) };
    for (what, topic, is_on) in [
        ("large batches", topic(64 << 10, 6), true),
        ("small writes", topic(2 << 10, 3000), true),
        ("short lives", short_lived, true),
        ("turned off", topic(2 << 10, 6), false),
    ] {
        let mut shard = shard_with(&[topic]);
        shard.sorts_for_reads = is_on;
        assert_eq!(run(what, &mut shard, LOAD, [0, 20], |_| {}).copied, 0, "{what}");
    }
}

/// The copies of the busy logs leave files that only the quiet logs keep.
#[test]
fn producers_never_pay_for_the_dead_bytes_of_copies() {
    let mut shard = shard_with(&[Topic { weight: 1000, ..topic(8 << 10, 12) }, topic(8 << 10, 100)]);
    let it = run("busy and quiet logs", &mut shard, LOAD, [0, 200], assert_within_allowance);
    assert!(it.forced == 0 && shard.replay_rate(1) >= 100, "{} MB/s, {it:?}", shard.replay_rate(1));
}

#[test]
fn copies_that_cannot_keep_up_leave_few_extents() {
    let mut shard = shard_with(&[topic(2 << 10, 12)]);
    for rate in [80_000_000, 80_000_000, DISK_RATE, LOAD].repeat(60) {
        shard.step(1, rate);
    }
    let extents: usize = shard.logs[0].segments.iter().map(|it| it.layout.extents().len()).sum();
    assert!(shard.figures.copied > 0 && shard.figures.forced == 0, "{:?}", shard.figures);
    assert!(extents as u64 <= 16 + shard.logs[0].bytes / (24 * MIB), "{extents} extents");
}

#[test]
fn the_history_of_a_full_load_is_sorted_later_and_a_topic_that_was_read_even_among_thousands() {
    for (others, unread) in [(18, 100..126), (2000, 0..30)] {
        let mut shard = shard_with(&[Topic { weight: 3, ..topic(8 << 10, 6) }, topic(8 << 10, others)]);
        assert_eq!(run("full load", &mut shard, DISK_RATE, [0, 15], |_| {}).copied, 0);
        shard.logs[..6].iter_mut().for_each(|log| log.was_read = true);
        shard.create_topic(Topic { weight: 1 << 30, ..topic(256 << 10, 1) });
        let it = run("and then", &mut shard, LOAD / 2, [0, 60], assert_within_allowance);
        let rates = [1, 2].map(|topic| shard.replay_rate(topic));
        assert!(it.forced == 0 && rates[0] >= 100 && unread.contains(&rates[1]), "{rates:?} MB/s, {it:?}");
    }
}

#[test]
fn the_commits_of_a_coordinator_lie_together_at_full_load() {
    let commits = Topic { keep: Keep::Compacted, ..topic(1 << 10, 1) };
    let mut shard = shard_with(&[
        commits,
        Topic { weight: 2, ..topic(64 << 10, 1) },
        Topic { weight: 24, keep: Keep::Seconds(200), ..topic(16 << 10, 8) },
    ]);
    let it = run("commits beside full load", &mut shard, DISK_RATE, [0, 190], |_| {});
    assert!(shard.logs[0].bytes > 100 * MIB && it.copied <= shard.logs[0].bytes, "{it:?}");
    assert!(shard.replay_rate(1) * 2 * 1_000_000 >= DISK_RATE, "{} MB/s", shard.replay_rate(1));
}

#[test]
fn a_small_topic_that_was_read_causes_no_copy_of_large_batches() {
    for (keep, is_copied) in [(Keep::Always, false), (Keep::Seconds(86_400), true)] {
        let mut shard = shard_with(&[
            Topic { keep, ..topic(1 << 10, 1) },
            Topic { keep, weight: 2000, ..topic(256 << 10, 2) },
        ]);
        shard.logs[0].was_read = true;
        let it = run(&format!("a small topic, {keep:?}"), &mut shard, LOAD, [0, 60], |_| {});
        assert!(it.copied <= shard.logs[0].bytes && (it.copied > 0) == is_copied, "{it:?}");
    }
}

#[test]
fn a_log_that_has_its_stream_to_itself_is_copied_only_if_its_batches_are_tiny() {
    let is_copied = |batch_bytes| {
        run("one log", &mut shard_with(&[topic(batch_bytes, 1)]), LOAD, [0, 10], |_| {}).copied > 0
    };
    assert_eq!([1 << 10, 4 << 10].map(is_copied), [true, false]);
}
