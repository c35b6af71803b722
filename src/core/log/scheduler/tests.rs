//! Runs the scheduler against disks that ration their operations or their bytes.

use super::*;

const FLUSH: Duration = Duration::from_micros(200);
const SLICE: Duration = Duration::from_millis(100);

/// A shard that commits as often as its scheduler and its disk allow.
#[derive(Default)]
struct Shard {
    scheduler: DiskScheduler,
    now: Duration,
    /// The current slice of the disk's time, and the commits in it.
    slice: (u128, u64),
}

impl Shard {
    /// Simulates commits of `bytes` each. The disk allows `ration` commits per time slice, and hangs for `noise` at
    /// the start of each slice. Returns the commits per second, and the percentage of the time spent in stalls.
    fn run(&mut self, seconds: u64, bytes: usize, ration: u64, noise: Duration) -> (u64, u64) {
        let (end, before) = (self.now + Duration::from_secs(seconds), self.scheduler.own);
        while self.now < end {
            let began = self.now.max(self.scheduler.next_commit());
            self.scheduler.begin_commit(began);
            self.now = began;
            if self.slice == (began.as_micros() / SLICE.as_micros(), ration) {
                self.now = SLICE * u32::try_from(self.slice.0 + 1).unwrap();
            }
            let slice = self.now.as_micros() / SLICE.as_micros();
            if slice != self.slice.0 {
                (self.slice, self.now) = ((slice, 0), self.now + noise);
            }
            self.slice.1 += 1;
            self.now += FLUSH + transfer_time(bytes, 1 << 30);
            let totals = self.scheduler.note_commit(bytes, began, self.now);
            if self.scheduler.is_window_over(self.now) {
                self.scheduler.end_window(self.now, vec![totals], 0);
            }
        }
        let own = self.scheduler.own;
        ((own.commits - before.commits) / seconds, (own.stalled_us - before.stalled_us) / seconds / 10_000)
    }
}

#[test]
fn commits_stay_just_below_a_ration_of_operations_until_it_is_lifted() {
    let mut shard = Shard::default();
    assert!(shard.run(1, 4096, 150, Duration::ZERO).1 > 20, "the first commits run into the limit");
    let (rate, stalled_percent) = shard.run(20, 4096, 150, Duration::ZERO);
    assert!((1300..=1500).contains(&rate) && stalled_percent <= 2, "{rate} a second, {stalled_percent} %");
    shard.run(20, 4096, u64::MAX, Duration::ZERO);
    assert_eq!(shard.scheduler.commits_per_second_max(), None);
}

#[test]
fn commits_of_100_kib_can_use_up_a_ration_of_operations() {
    let mut shard = Shard::default();
    shard.run(1, 100 << 10, 70, Duration::ZERO);
    let (rate, stalled_percent) = shard.run(20, 100 << 10, 70, Duration::ZERO);
    assert!(rate >= 600 && stalled_percent <= 2, "{rate} a second, {stalled_percent} %");
}

#[test]
fn stalls_with_another_cause_cost_few_commits() {
    let (rate, _) = Shard::default().run(20, 4096, u64::MAX, SLICE / 4);
    let undisturbed = Shard::default().run(1, 4096, u64::MAX, Duration::ZERO).0;
    assert!(rate * 100 > undisturbed * 75 * 9 / 10, "{rate} of {undisturbed} a second");
}

#[test]
fn only_large_commits_keep_the_disk_busy() {
    for (bytes, load) in [(4096, DiskLoad::Light), (1 << 20, DiskLoad::Busy)] {
        let mut shard = Shard::default();
        shard.run(1, bytes, u64::MAX, Duration::ZERO);
        assert_eq!(shard.scheduler.load(), load);
        assert!(shard.scheduler.read_bytes_max().is_some());
        for window in 1..=2 {
            shard.scheduler.end_window(shard.now + WINDOW * window, vec![shard.scheduler.own], 0);
        }
        assert_eq!((shard.scheduler.load(), shard.scheduler.read_bytes_max()), (DiskLoad::Idle, None));
    }
}

#[test]
fn reads_are_smaller_beside_small_commits() {
    let [small, large] = [4096, 1 << 20].map(|bytes| {
        let mut shard = Shard::default();
        shard.run(1, bytes, u64::MAX, Duration::ZERO);
        shard.scheduler.read_bytes_max().unwrap()
    });
    assert!(small < READ_BYTES_MAX && large >= READ_BYTES_MAX, "{small} and {large}");
}

#[test]
fn reads_overlap_only_if_producers_keep_the_core_busy_and_leave_the_disk_time() {
    for (megabytes, cpu_percent, overlaps) in
        [(40, 80, true), (40, 50, false), (1, 90, false), (120, 80, false)]
    {
        let mut scheduler = DiskScheduler::default();
        let totals = CommitTotals { commits: 500, bytes: megabytes * 1_000_000, ..CommitTotals::default() };
        scheduler.end_window(Duration::from_secs(1), vec![totals], cpu_percent);
        assert_eq!(scheduler.read_bytes_max() > Some(READ_BYTES_MAX), overlaps, "{megabytes} MB/s");
    }
}

#[test]
fn the_readers_of_all_shards_count_as_traffic() {
    let mut scheduler = DiskScheduler::default();
    let totals = scheduler.note_read(1000);
    scheduler.end_window(WINDOW, vec![totals, totals], 0);
    assert_eq!((scheduler.traffic().read_bytes_per_second, scheduler.load()), (8000, DiskLoad::Light));
}

#[test]
fn the_commits_of_other_shards_count_too() {
    let (mut scheduler, own) = (DiskScheduler::default(), CommitTotals::default());
    let other = CommitTotals { commits: 100, bytes: 100 << 20, busy_us: micros(WINDOW), ..own };
    scheduler.end_window(WINDOW, vec![own, other], 0);
    assert_eq!(scheduler.load(), DiskLoad::Busy);
    assert_eq!(scheduler.pause_after(Background::Compaction, 0, 1, WINDOW, WINDOW + FLUSH), FLUSH * 9);
}

#[test]
fn all_shards_divide_the_limit_of_the_first() {
    let (mut scheduler, first) =
        (DiskScheduler::default(), CommitTotals { limit: 1000, ..CommitTotals::default() });
    scheduler.end_window(WINDOW, vec![first, scheduler.own], 0);
    let own = scheduler.note_commit(4096, WINDOW, WINDOW + FLUSH);
    scheduler.end_window(WINDOW * 2, vec![CommitTotals { commits: 100, ..first }, own], 0);
    assert_eq!(scheduler.commit_interval(), Duration::from_millis(2));
}

#[test]
fn work_that_can_wait_keeps_to_its_limits_on_an_idle_disk() {
    let mut scheduler = DiskScheduler::default();
    scheduler.end_window(WINDOW, vec![CommitTotals { spare_bytes: 1, ..scheduler.own }; 2], 0);
    let pauses = [(55_000_000, 0), (0, 330), (55_000_000, 0)].map(|(bytes, operations)| {
        let pause =
            scheduler.pause_after(Background::Spare, bytes, operations, Duration::ZERO, Duration::ZERO);
        pause.as_secs_f32().round()
    });
    assert_eq!(pauses, [1.0, 1.0, 2.0], "two shards divide the bytes and the operations");
}

#[test]
fn stalls_beside_little_optional_work_leave_the_spare_time_as_it_is() {
    let (mut scheduler, mut totals) = (DiskScheduler::default(), CommitTotals::default());
    for window in 1..=60 {
        totals.commits += 150;
        totals.bytes += 10_000_000;
        totals.spare_bytes += 1_500_000;
        totals.stalled_us += micros(WINDOW) / 2;
        scheduler.end_window(WINDOW * window, vec![totals], 50);
    }
    assert_eq!(scheduler.traffic().spare_bytes_per_second / 1_000_000, 70);
}

/// A volume with one ration of bytes for reads and writes. Producers write 40 MB/s, optional work takes all that it may, and
/// a reader, if there is one, gets the rest. Returns the MB/s of optional work and of the reader, and the share of the
/// windows in which optional work has exceeded the ration, in percent. The first half of an hour doesn't count.
fn share_ration(ration: u64, has_reader: bool) -> [u64; 3] {
    let (mut spare, written, mut sums) = (SpareTime::default(), 40_000_000, [0; 3]);
    for index in 0..14_400 {
        let wanted = if spare.exists() { spare.bytes_per_second() } else { 0 };
        let spare_bytes_per_second = wanted.min(ration - written);
        let read_bytes_per_second = u64::from(has_reader) * (ration - written - spare_bytes_per_second);
        let stalled_percent = 100 - (ration * 100).div_ceil(written + wanted).min(100);
        spare.update(
            &Window {
                bytes_per_second: written,
                read_bytes_per_second,
                spare_bytes_per_second,
                stalled_percent,
                shards: 1,
                ..Window::default()
            },
            false,
        );
        let figures = [
            spare_bytes_per_second / 1_000_000,
            read_bytes_per_second / 1_000_000,
            100 * u64::from(stalled_percent > 0),
        ];
        sums = std::array::from_fn(|nth| if index < 7200 { 0 } else { sums[nth] + figures[nth] });
    }
    sums.map(|sum| sum / 7200)
}

#[test]
fn optional_work_finds_the_spare_time_of_any_volume_and_leaves_it_to_readers() {
    for ration in [70, 125, 500] {
        let [spare, _, stalled_percent] = share_ration(ration * 1_000_000, false);
        assert!(
            spare >= ration * 85 / 100 - 40 && stalled_percent <= 1,
            "{ration}: {spare} MB/s, {stalled_percent} %"
        );
        let [_, read, _] = share_ration(ration * 1_000_000, true);
        assert!(read * 10 >= (ration - 40) * 8, "{ration}: {read} MB/s");
    }
}

#[test]
fn commits_make_room_for_background_work_within_a_ration_of_operations() {
    let mut shard = Shard::default();
    shard.run(5, 4096, 150, Duration::ZERO);
    shard.scheduler.note_operations(100);
    shard.run(1, 4096, 150, Duration::ZERO);
    assert_eq!(shard.scheduler.own.yielded, 50);
}

/// Producers that wait for their responses slow down beside optional work, which would then seem to have even more time.
#[test]
fn a_lull_in_full_load_is_no_spare_time_but_a_single_hiccup_is_soon_forgotten() {
    let mut spare = SpareTime::default();
    let exists = [1, 0, 1, 1, 1, 0, 0, 1, 0].map(|is_full| {
        spare.update(&Window::default(), is_full == 1);
        u8::from(spare.exists())
    });
    assert_eq!(exists, [0, 1, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn slow_flushes_leave_spare_time_unless_appends_pile_up_or_take_most_bytes() {
    for (commits, megabytes, cpu_percent, has_spare_time) in [
        (120, 10, 70, true),
        (120, 10, 99, false),
        (20, 10, 70, false),
        (20, 3, 10, false),
        (200, 22, 70, false),
    ] {
        let mut scheduler = DiskScheduler::default();
        let totals = CommitTotals {
            commits,
            bytes: megabytes << 20,
            busy_us: micros(WINDOW),
            ..CommitTotals::default()
        };
        scheduler.end_window(WINDOW, vec![totals], cpu_percent);
        assert_eq!(scheduler.traffic().has_spare_time, has_spare_time, "{totals:?}");
    }
}

#[test]
fn a_processor_that_others_fill_has_no_spare_time_beside_commits() {
    let (mut disk, ms) = (DiskScheduler::default(), Duration::from_millis);
    for (second, commits, waited, has_spare_time) in
        [(1, false, 450, true), (2, true, 50, true), (3, true, 450, false)]
    {
        let now = Duration::from_secs(second);
        let totals = if commits { disk.note_commit(4096, now - ms(1), now) } else { disk.note_read(0) };
        disk.end_window(now, vec![totals], disk.processor_percent(ms(300), ms(waited), ms(1000)));
        assert_eq!(disk.traffic().has_spare_time, has_spare_time, "{second}");
    }
}

/// Producers need 8 MB/s of a volume of 15. They wait for their responses, so their commits don't grow when they take longer.
#[test]
fn optional_work_leaves_a_slow_volume_although_it_delays_every_commit() {
    for (bytes, interval) in [(32_000, Duration::from_millis(4)), (200_000, Duration::from_millis(25))] {
        let (mut disk, mut now, mut delayed) = (DiskScheduler::default(), Duration::ZERO, Duration::ZERO);
        let mut optional_rate = 0;
        while now < Duration::from_secs(200) {
            let (began, took) = (now, if optional_rate > 7_000_000 { SLICE } else { FLUSH });
            now += took.max(interval);
            delayed += if took == SLICE { took } else { Duration::ZERO };
            let step = optional_rate.min(14_000_000) * micros(now - began) / 1_000_000;
            disk.pause_after(Background::Spare, usize::try_from(step).unwrap(), 0, began, now);
            let totals = disk.note_commit(bytes, began, began + took);
            if disk.is_window_over(now) {
                disk.end_window(now, vec![totals], 0);
                optional_rate = disk.traffic().spare_bytes_per_second;
            }
        }
        assert!(delayed < now / 10, "commits of {bytes} bytes: {delayed:?} of {now:?}");
    }
}

/// A scheduler after a second in which one shard has committed.
fn after_commits(megabytes: u64, busy_percent: u64, stalled_percent: u64) -> DiskScheduler {
    let mut scheduler = DiskScheduler::default();
    let (busy_us, stalled_us) = (busy_percent * 10_000, stalled_percent * 10_000);
    let totals = CommitTotals {
        commits: megabytes,
        bytes: megabytes * 1_000_000,
        busy_us,
        stalled_us,
        ..scheduler.own
    };
    scheduler.note_backlog(5_000_000);
    scheduler.end_window(Duration::from_secs(1), vec![totals], 10);
    scheduler
}

#[test]
fn compaction_repair_and_scrubbing_take_what_the_commits_leave() {
    let (began, took) = (Duration::from_secs(1), Duration::from_millis(1));
    let millis = |megabytes, busy_percent| {
        [Background::Compaction, Background::Repair, Background::Scrubbing].map(|work| {
            let mut scheduler = after_commits(megabytes, busy_percent, 0);
            scheduler.pause_after(work, 9_000_000, 1, began, began + took).as_millis()
        })
    };
    assert_eq!(millis(0, 0), [0, 0, 19]);
    assert_eq!(millis(40, 10), [79, 79, 400], "90 MB/s are spare, because the need is smoothed");
    assert_eq!(millis(120, 100), [9, 2, 1309]);
}

#[test]
fn batches_are_gathered_only_while_that_leaves_a_slow_disk_busy() {
    let millis = |(megabytes, busy_percent, stalled_percent), backlog| {
        after_commits(megabytes, busy_percent, stalled_percent)
            .gathering_time(backlog)
            .map(|it| it.as_millis())
    };
    let (steady, rationed, fast, half_used) = ((125, 100, 0), (125, 80, 70), (2000, 100, 0), (60, 40, 0));
    assert_eq!([1_000_000, 5_000_000, 50_000_000].map(|it| millis(steady, it)), [None, Some(30), Some(40)]);
    assert_eq!([rationed, fast, half_used].map(|it| millis(it, 5_000_000)), [Some(10), None, None]);
}
