//! Runs the planners against a model of a shard, and checks what they promise together. Sizes and rates are real, and a
//! step takes from a second at full load to an hour on an idle broker. `--nocapture` shows the figures.
//!
//! | module | duty |
//! |---|---|
//! | `logs` | topics and their logs, with the exact place of each fragment |
//! | `disk` | the files, their space, and the check that nothing needed is freed |
//! | `shard` | asks the planners, and performs their answers |
//! | `readers` | what copies buy for readers, and what they cost |
//! | `scale` | the memory and the start of a shard that has 10 TB |

mod disk;
mod logs;
mod readers;
mod scale;
mod shard;

use super::{FILE_AGE_MAX, Limits};
use crate::journal::STREAMS;
use logs::{Keep, Topic};
use ringlog_base::random::Random;
use ringlog_seeds::Seeds;
use shard::{DISK_RATE, Figures, Shard};
use std::time::Duration;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const LARGE_DISK: u64 = 4000 * GIB;
const UNLIMITED: u64 = u64::MAX;

/// The space that doesn't grow with the records: the fixed part of the allowance, and for each stream the open file and
/// the next one. That is at most 2.125 GiB.
fn fixed_bytes(limits: &Limits, live_bytes: u64) -> u64 {
    limits.allowance(0, 0) + 2 * STREAMS as u64 * limits.new_file_bytes(live_bytes)
}

/// Offers `rate` bytes per second for some seconds that let the logs fill, and then for some with a check after each.
/// Returns the figures of the second part.
fn run(
    what: &str,
    shard: &mut Shard,
    rate: u64,
    [filling, checked]: [u64; 2],
    check: impl Fn(&Shard),
) -> Figures {
    (0..filling).for_each(|_| shard.step(1, rate));
    assert_eq!(std::mem::take(&mut shard.figures).full, 0, "{what}: the disk was full");
    let (mut used, mut dead) = (0.0_f64, 0.0_f64);
    for _ in 0..checked {
        shard.step(1, rate);
        used = used.max(shard.disk.used_bytes as f64 / shard.retained_bytes() as f64);
        dead = dead.max(shard.disk.dead_bytes() as f64 / shard.allowance() as f64);
        check(shard);
    }
    let it = shard.figures;
    println!(
        "{what}: {} MB/s, {:.3} written and {:.3} copied per byte, held for {} s, {} MB retained, in up to {used:.2} \
         times the space, up to {dead:.2} of the allowance dead, deleted records gone after {:?}",
        it.appended / it.seconds / 1_000_000,
        it.written as f64 / it.appended as f64,
        it.copied as f64 / it.appended as f64,
        it.held,
        shard.retained_bytes() / 1_000_000,
        shard.disk.erasure_max(shard.now),
    );
    assert_eq!(it.full, 0, "{what}: the disk was full");
    it
}

#[test]
fn records_of_one_lifetime_are_written_once_and_never_wait() {
    let kinds = [Keep::Always, Keep::Seconds(60), Keep::Bytes(GIB), Keep::Trimmed(60)];
    for (keep, batch_bytes) in kinds.map(|it| (it, 16 << 10)).into_iter().chain([(kinds[1], 4 << 10)]) {
        let mut shard = Shard::new(UNLIMITED, LARGE_DISK, &[Topic { batch_bytes, ..Topic::new(keep, 8) }]);
        let it = run(&format!("{keep:?}, {batch_bytes}"), &mut shard, DISK_RATE, [80, 120], |_| {});
        assert!(it.written * 10 <= it.appended * 11 && it.held == 0, "{keep:?}: {it:?}");
    }
}

/// Logs lose their segments at different times, so each leaves half a segment of dead bytes on average. That exceeds the
/// allowance if a log keeps fewer than two closed segments, and then even records of one lifetime are copied.
#[test]
fn logs_of_few_segments_are_copied_but_producers_keep_most_of_the_disk() {
    for (keep, is_copied) in
        [(Keep::Bytes(GIB), false), (Keep::Bytes(GIB / 4), true), (Keep::Compacted, true)]
    {
        let mut shard =
            Shard::new(UNLIMITED, LARGE_DISK, &[Topic { segment_bytes: GIB / 3, ..Topic::new(keep, 8) }]);
        let it = run(&format!("{keep:?} in large segments"), &mut shard, DISK_RATE, [100, 60], |_| {});
        assert_eq!((it.copied > 0, it.held), (is_copied, 0), "{it:?}");
        assert!(it.appended / it.seconds >= DISK_RATE * 6 / 10, "{it:?}");
    }
}

#[test]
fn two_lifetimes_take_little_more_than_their_records_and_are_not_copied() {
    let (short, long) = ([Keep::Seconds(30), Keep::Bytes(GIB / 2), Keep::Trimmed(30)], Keep::Seconds(300));
    for short in short {
        let mut shard = Shard::new(UNLIMITED, LARGE_DISK, &[Topic::new(short, 4), Topic::new(long, 4)]);
        let it = run(&format!("{short:?} and {long:?}"), &mut shard, DISK_RATE, [320, 200], |shard| {
            let most = shard.retained_bytes() * 13 / 10 + fixed_bytes(&shard.limits, shard.disk.live_bytes);
            assert!(shard.disk.used_bytes <= most, "{} > {most}", shard.disk.used_bytes);
        });
        assert!(it.copied * 20 <= it.appended && it.held == 0, "{it:?}");
        assert!(it.appended / it.seconds >= 110_000_000, "{it:?}");
    }
}

/// Topics of which each lives `factor` times as long as the one before.
fn lifetimes(count: u32, shortest: i64, factor: f64) -> Vec<Topic> {
    let seconds = |index| (shortest as f64 * factor.powf(f64::from(index))) as i64;
    (0..count).map(|index| Topic::new(Keep::Seconds(seconds(index)), 1)).collect()
}

/// The planner acts once the allowance is exceeded, and by then each log may have lost another segment.
fn assert_within_allowance(shard: &Shard) {
    let segments: u64 = shard.logs.iter().map(|log| log.topic.segment_bytes).sum();
    let (dead, most) = (shard.disk.dead_bytes(), shard.allowance() + segments);
    assert!(dead <= most, "{dead} bytes are dead, and {most} are allowed");
}

#[test]
fn more_lifetimes_than_streams_stay_within_the_allowance() {
    // If the longest lives have the streams, the others can share one without any copying.
    let mut shard = Shard::new(UNLIMITED, LARGE_DISK, &lifetimes(6, 5, 2.2));
    let it = run("6 lifetimes", &mut shard, DISK_RATE, [260, 150], assert_within_allowance);
    assert!(it.copied * 50 <= it.appended, "{it:?}");

    let mut shard = Shard::new(UNLIMITED, LARGE_DISK, &lifetimes(12, 4, 2.0));
    let it = run(
        "12 lifetimes, a third of the load",
        &mut shard,
        DISK_RATE / 3,
        [1, 400],
        assert_within_allowance,
    );
    assert!(it.copied > 0 && it.held == 0, "{it:?}");
}

/// Sorting takes a third of a busy disk. If that is too little, producers keep the rest for as long as there is space.
#[test]
fn dead_bytes_that_outrun_sorting_never_fill_the_disk_and_go_when_the_load_does() {
    for disk_bytes in [LARGE_DISK, 16 * GIB] {
        let mut shard = Shard::new(UNLIMITED, disk_bytes, &lifetimes(12, 4, 2.0));
        let it = run(
            &format!("12 lifetimes on {} GiB", disk_bytes / GIB),
            &mut shard,
            DISK_RATE,
            [1, 350],
            |_| {},
        );
        assert!(disk_bytes < LARGE_DISK || it.appended / it.seconds >= DISK_RATE * 6 / 10, "{it:?}");
        run("and then", &mut shard, DISK_RATE / 10, [200, 10], assert_within_allowance);
    }
}

#[test]
fn a_disk_that_topics_fill_to_80_percent_never_fills() {
    Seeds::new(3, 100).run(|seed| {
        let random = &mut Random::new(seed);
        let (disk_bytes, count) = ((2 * GIB) << random.below(4), 1 + random.below(8));
        let shares: Vec<u64> = (0..count).map(|_| 1 << random.below(4)).collect();
        // A log keeps up to one segment more than `retention.bytes`.
        let topic = |share: &u64| {
            let bytes = disk_bytes * 8 / 10 * share / shares.iter().sum::<u64>() / 2;
            let (weight, segment_bytes) = (1 << random.below(5), bytes / 8);
            Topic { weight, segment_bytes, ..Topic::new(Keep::Bytes(bytes - segment_bytes), 2) }
        };
        let mut shard = Shard::new(UNLIMITED, disk_bytes, &shares.iter().map(topic).collect::<Vec<_>>());
        let what = format!("{count} topics on {} GiB", disk_bytes / GIB);
        run(&what, &mut shard, DISK_RATE, [disk_bytes / DISK_RATE, 300], |_| {});
    });
}

/// Equal topics fill 98 % of the disk, and one of them is deleted. A topic has too little of each file to make it sparse, or
/// has half.
#[test]
fn deleting_a_topic_on_a_nearly_full_disk_frees_its_space_and_stops_no_producer() {
    for (topics, rate) in [(2, 20_000_000), (10, 2_000_000)] {
        let mut shard = Shard::new(UNLIMITED, 16 * GIB, &vec![Topic::new(Keep::Always, 1); topics]);
        while shard.disk.free_bytes() > 16 * GIB / 50 {
            shard.step(1, DISK_RATE);
        }
        let deleted = shard.logs[0].bytes;
        shard.delete_topic(1);
        let it = run(&format!("one of {topics} topics deleted"), &mut shard, rate, [0, 300], |_| {});
        assert!(it.held == 0 && it.appended >= rate * 300 * 97 / 100, "{it:?}");
        assert!(
            shard.disk.dead_bytes() < deleted / 2,
            "{} of {deleted} bytes are left",
            shard.disk.dead_bytes()
        );
    }
}

/// The slack is the time in a spare file, and the time to sort what becomes due at once. That takes long only with many
/// more lifetimes than streams.
#[test]
fn deleted_records_leave_by_their_deadline_at_full_load() {
    for (topics, sorting_seconds) in [(lifetimes(2, 20, 10.0), 5), (lifetimes(8, 5, 3.0), 90)] {
        let mut shard = Shard::new(UNLIMITED, LARGE_DISK, &topics);
        shard.erase_within = Duration::from_secs(60);
        let most = shard.erase_within + FILE_AGE_MAX + Duration::from_secs(sorting_seconds);
        run(&format!("{} lifetimes, erased", topics.len()), &mut shard, DISK_RATE, [1, 450], |shard| {
            assert!(shard.disk.erasure_max(shard.now) <= most, "{:?}", shard.disk.erasure_max(shard.now));
        });
    }
}

#[test]
fn deleted_records_leave_a_lightly_used_broker_within_about_a_minute() {
    for rate in [0, 2000, 200_000, 4_000_000, 10_000_000] {
        let short = Topic { segment_ms: 20_000, ..Topic::new(Keep::Seconds(45), 2) };
        let mut shard = Shard::new(UNLIMITED, LARGE_DISK, &[short, Topic::new(Keep::Always, 2)]);
        let doomed = shard.create_topic(Topic::new(Keep::Always, 2));
        (0..4).for_each(|_| shard.step(1, DISK_RATE));
        for second in 0..400 {
            shard.step(1, rate);
            match second {
                1 => shard.delete_topic(doomed),
                2 => shard.restart(),
                _ => {}
            }
        }
        let took = shard.disk.erasure_max(shard.now);
        println!("{rate} bytes/s: deleted records gone after {took:?}");
        assert!(took > FILE_AGE_MAX && took <= 2 * FILE_AGE_MAX + Duration::from_secs(10), "{took:?}");
    }
}

fn random_topic(random: &mut Random) -> Topic {
    let keep = match random.below(6) {
        0 => Keep::Compacted,
        1 => Keep::Trimmed(10 << random.below(6)),
        2 => Keep::Bytes((64 * MIB) << random.below(6)),
        3 => Keep::Always,
        _ => Keep::Seconds(10 << random.below(16)),
    };
    Topic {
        weight: 1 << (2 * random.below(5)),
        batch_bytes: 2048 << (3 * random.below(3)),
        segment_bytes: (64 * MIB) << random.below(4),
        segment_ms: 60_000 << random.below(12),
        ..Topic::new(keep, 1 + random.below(3) as usize)
    }
}

fn run_weeks(seed: u64) -> Figures {
    let random = &mut Random::new(seed);
    let journal_bytes = [UNLIMITED, UNLIMITED, 2 * GIB][random.below(3) as usize];
    let disk_bytes = (8 * GIB) << random.below(3);
    let (mut shard, mut topics) = (Shard::new(journal_bytes, disk_bytes, &[]), Vec::new());
    shard.erase_within = Duration::from_secs(60 << (5 * random.below(3)));
    // The time in which sorting, at its share of a busy disk, can copy all that the disk has room for.
    let slack = FILE_AGE_MAX + Duration::from_secs(6 * disk_bytes / DISK_RATE);
    let mut latest = Duration::ZERO;
    while shard.now < Duration::from_hours(3 * 7 * 24) {
        while topics.len() < 3 || (topics.len() < 8 && random.chance(30)) {
            topics.push(shard.create_topic(random_topic(random)));
        }
        if random.chance(25) {
            shard.delete_topic(topics.swap_remove(random.below(topics.len() as u64) as usize));
        }
        if random.chance(25) {
            shard.restart();
        }
        let (seconds, rate) = match random.below(6) {
            0 | 1 => (1, DISK_RATE),
            2 => (4, 30_000_000),
            3 => (20, 3_000_000),
            4 => (1200, 10_000),
            _ => (3600, 0),
        };
        for _ in 0..30 + random.below(60) {
            // Long steps would hide how soon deleted records leave, so time passes slowly while any wait.
            let is_waiting = shard.disk.oldest_deletion(shard.now).is_some();
            shard.step(if is_waiting { seconds.min(20) } else { seconds }, rate);
            // The operator keeps the topics below 80 % of the disk.
            if shard.retained_bytes() > disk_bytes * 3 / 4 {
                let largest = shard.logs.iter().max_by_key(|log| log.bytes).unwrap().topic_number;
                topics.retain(|it| *it != largest);
                shard.delete_topic(largest);
            }
            latest = latest.max(shard.disk.erasure_max(shard.now).saturating_sub(shard.erase_within));
            assert!(latest <= slack, "deleted records have stayed {latest:?} too long");
        }
    }
    println!("{} GiB, erased up to {latest:?} late: {:?}", disk_bytes / GIB, shard.figures);
    assert_eq!(shard.figures.full, 0, "the disk was full");
    assert!(shard.figures.freed_files > 0, "no file was freed");
    shard.figures
}

#[test]
fn weeks_of_mixed_loads_lose_nothing_and_keep_the_deadlines() {
    let outcomes = Seeds::new(2, 100).run(run_weeks);
    outcomes.assert_mean_above(1000.0, "freed files", |it| it.freed_files);
    outcomes.assert_mean_above(1000.0, "copied MiB", |it| it.copied / MIB);
}
