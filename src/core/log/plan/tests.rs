//! Tests of each planner alone. `model` has them together.

use super::*;
use crate::journal::{ChainId, FileId};
use crate::layout::{Extent, Layout, Location};
use ringlog_base::random::Random;
use ringlog_base::{SortedMap, TopicId};
use ringlog_seeds::Seeds;

const MIB: u64 = 1 << 20;
const FILE_BYTES: u32 = 32 << 20;

fn limits() -> Limits {
    Limits::new(u64::MAX, 64 << 20, 1 << 40)
}

fn id(stream: u8, number: u32) -> FileId {
    ChainId { run: 1, shard: 0, stream }.file(number)
}

fn file(id: FileId, end: u32) -> JournalFile {
    JournalFile {
        id,
        state: FileState::Covered,
        end,
        freed: 0,
        bytes: end.into(),
        erase_by_ms: None,
        others: None,
    }
}

#[test]
fn limits_follow_the_smallest_of_the_settings_and_the_disk() {
    let file_bytes = |journal, disk| Limits::new(journal, 0, disk).file_bytes;
    assert_eq!([file_bytes(u64::MAX, 1 << 40), file_bytes(8 * MIB, 1 << 40)], [32 * MIB, 2 * MIB]);
    assert_eq!(
        [file_bytes(u64::MAX, 256 * MIB), file_bytes(u64::MAX, 0), file_bytes(0, 0)],
        [4 * MIB, MIB, 16 << 10]
    );
    assert_eq!([0, 4096 * MIB, 1 << 44].map(|live| limits().new_file_bytes(live) / MIB), [32, 64, 256]);
    assert_eq!(Limits::new(8 * MIB, 0, 1 << 40).new_file_bytes(1 << 44), 2 * MIB);
}

/// What `survey` should say of one file, found extent by extent.
fn use_of(file: &JournalFile, files: &[JournalFile], extents: &[(Extent, bool)]) -> FileUse {
    let (mut it, mut bytes, mut fragments) = (FileUse { first: u32::MAX, ..FileUse::default() }, 0.0, 0.0);
    for (extent, is_live) in
        extents.iter().filter(|(extent, _)| extent.overlaps(&(file.id.at(0)..file.id.end())))
    {
        let within = |file: &JournalFile| {
            [extent.addresses.start, extent.addresses.end]
                .map(|at| at.clamp(file.id.at(0), file.id.at(file.end)).position)
        };
        let ([from, to], length) =
            (within(file), files.iter().map(within).map(|[from, to]| to - from).sum::<u32>());
        it.pinned_from = Some(it.pinned_from.unwrap_or(from).min(from));
        if *is_live {
            let share = f64::from(to - from) / f64::from(length.max(1));
            (bytes, fragments) =
                (bytes + extent.bytes() as f64 * share, fragments + extent.fragments as f64 * share);
            (it.extents, it.first) = (it.extents + 1, it.first.min(from));
        }
    }
    FileUse { bytes: bytes as u64, fragments: fragments as u64, ..it }
}

#[test]
fn a_survey_agrees_with_looking_at_each_extent_for_each_file() {
    Seeds::new(300, 20_000).run(|seed| {
        let random = &mut Random::new(seed);
        let mut below = |bound| random.below(bound) as u32;
        // Some files are gone, and some extents end at the very start of a file, or after its end.
        let ids = (0..2).flat_map(|stream| (0..8).map(move |number| id(stream, number)));
        let mut files: Vec<_> = ids.map(|id| file(id, 600 + below(400))).collect();
        files.retain(|_| below(5) > 0);
        let mut extents = Vec::new();
        for _ in 0..below(12) {
            let (first, length) = (id(below(2) as u8, below(8)), below(4));
            let start = first.at(below(2) * below(500));
            let end = first
                .chain
                .file(first.number + length)
                .at([0, 500 + below(100), u32::MAX][below(3) as usize]);
            let extent = Extent {
                positions: 0..below(9000).into(),
                addresses: start..end,
                fragments: below(900).into(),
            };
            extents.extend((start < end).then_some((extent, below(4) > 0)));
        }
        for (file, found) in
            files.iter().zip(survey(&files, extents.iter().map(|(extent, is_live)| (extent, *is_live))))
        {
            let expected = use_of(file, &files, &extents);
            assert_eq!(found, FileUse { bytes: found.bytes, fragments: found.fragments, ..expected });
            assert!(
                found.bytes.abs_diff(expected.bytes) <= 1
                    && found.fragments.abs_diff(expected.fragments) <= 1
            );
        }
    });
}

/// Fills 64 files with batches of 32 KiB. `percent` gives the chance that a batch belongs to the observed segment. Returns
/// the segment's number of extents, and the percentage of its bytes that a survey assigns to wrong files.
fn survey_traffic(random: &mut Random, percent: impl Fn(u32) -> u64) -> (usize, u64) {
    let (mut layout, mut density, mut truth, len) =
        (Layout::new(0), Density::default(), [0; 64], FILE_BYTES / 1024);
    for batch in (0..64 * 1024).filter(|batch| random.chance(percent(*batch))) {
        let is_new = density.has_changed(&layout, len.into(), (batch * len).into(), FILE_BYTES.into());
        layout.push_beyond(
            Location { address: id(0, batch / 1024).at(batch % 1024 * len), len, crc: 0 },
            |_| !is_new,
        );
        truth[batch as usize / 1024] += u64::from(len);
    }
    let files = Vec::from_iter((0..64).map(|number| file(id(0, number), FILE_BYTES)));
    let uses = survey(&files, layout.extents().iter().map(|extent| (extent, true)));
    let misplaced: u64 = uses.iter().zip(truth).map(|(used, bytes)| used.bytes.saturating_sub(bytes)).sum();
    (layout.extents().len(), misplaced * 100 / layout.end())
}

#[test]
fn extents_follow_changes_of_the_traffic_and_stay_few() {
    Seeds::new(2, 100).run(|seed| {
        let random = &mut Random::new(seed);
        for shares in [[50, 50, 50, 50], [100, 100, 1, 1], [1, 1, 1, 100], [90, 0, 0, 90], [10, 80, 5, 40]] {
            let (extents, misplaced) = survey_traffic(random, |batch| shares[batch as usize >> 14]);
            assert!(
                extents <= 10 && misplaced <= 10,
                "{shares:?}: {extents} extents, {misplaced} % misplaced"
            );
        }
        for period in [50, 200, 1000, 3000] {
            let (extents, _) = survey_traffic(random, |batch| [100, 1][(batch / period % 2) as usize]);
            assert!(extents <= 30, "bursts of {period} batches cause {extents} extents");
        }
    });
}

#[test]
fn an_uneven_extent_causes_no_dead_bytes() {
    let found = plan(busy(100 * MIB), &files_with(&[[50; 20], [150; 20]].concat()));
    assert_eq!((found.space.dead_bytes, found.round), (0, None));
}

#[test]
fn stored_deadlines_are_never_later_and_are_exact_while_they_fit() {
    Seeds::new(40, 2000).run(|seed| {
        let random = &mut Random::new(seed);
        // The largest numbers take the most space.
        let chain = |stream| ChainId { run: u32::MAX, shard: u16::MAX, stream };
        let all =
            (200..203).flat_map(|stream| (1..200).map(move |back| chain(stream).file(u32::MAX - 200 + back)));
        let percent = [10, 90][seed as usize % 2];
        let deadline = |id| random.chance(percent).then(|| (id, i64::MAX - random.below(5).cast_signed()));
        let deadlines: Vec<(FileId, i64)> = all.clone().filter_map(deadline).collect();
        let (exact, mut block) = (SortedMap::from_iter(deadlines.clone()), Erasures::of(&deadlines).encode());
        let stored = Erasures::decode(&block.clone().into()).unwrap();
        assert!(
            deadlines.iter().all(|(id, deadline)| stored.deadline(*id).is_some_and(|it| it <= *deadline))
        );
        assert!(exact.len() > 100 || all.clone().all(|id| stored.deadline(id) == exact.get(&id).copied()));
        let bit = random.below(block.len() as u64 * 8) as usize;
        block[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(Erasures::decode(&block.into()), None);
    });
}

#[test]
fn logs_that_fill_together_take_turns_for_their_checkpoints() {
    let (limits, mut planner) =
        (Limits { replay_fragments: 10_000, ..limits() }, CheckpointPlanner::default());
    let (mut firsts, mut count) = ([0; 100], 0);
    for appended in (100..=70_000).step_by(100) {
        let due = planner.due(&limits, appended, firsts.into_iter().zip(0..).collect::<Vec<(u64, usize)>>());
        assert!(due.len() <= 2 && due.iter().all(|log| appended - firsts[*log] > 2000), "{due:?}");
        due.iter().for_each(|log| firsts[*log] = appended);
        assert!(firsts.iter().all(|first| appended - first <= 9000));
        count += due.len();
    }
    assert!((950..=1000).contains(&count), "one for each log and period, not {count}");
    assert_eq!(planner.due(&limits, 70_000, vec![(60_500, 1), (69_000, 2), (0, 3)]), [3, 1], "overdue");
}

/// The streams of topics after a second in which each has had this many MiB, with this retention in seconds.
fn streams<const N: usize>(planner: &mut StreamPlanner, second: u64, topics: [(u64, i64); N]) -> [u8; N] {
    let logs = |(mib, seconds): (u64, i64)| TopicLogs {
        logs: 1,
        appended_bytes: mib * MIB,
        retention_ms: Some(seconds * 1000),
        ..TopicLogs::default()
    };
    let ids: [TopicId; N] = std::array::from_fn(|index| TopicId([index as u8; 16]));
    let topics = ids.into_iter().zip(topics.map(logs)).collect();
    planner.observe(Duration::from_secs(second), Duration::from_secs(1), &limits(), &topics);
    ids.map(|id| planner.stream_of(id))
}

#[test]
fn similar_lifetimes_share_a_stream_for_as_long_as_they_have_traffic() {
    let planner = &mut StreamPlanner::default();
    assert_eq!(streams(planner, 1, [(50, 60), (0, 70), (10, 600), (1, 6000)]), [1, 1, 2, 0]);
    assert_eq!(
        streams(planner, 2, [(50, 60), (0, 100), (10, 600), (0, 100)]),
        [1, 1, 2, 0],
        "only members stay"
    );
    let later =
        (3..40).map(|second| streams(planner, second, [(50, 60), (0, 200), (0, 600)])).collect::<Vec<_>>();
    assert_eq!((later[9], later[36], planner.is_open(2)), ([1, 0, 2], [1, 0, 0], false));
}

#[test]
fn the_longest_lives_get_the_streams_unless_others_have_much_more_traffic() {
    let streams = |rates: [u64; 5]| {
        let topics: [_; 5] = std::array::from_fn(|index| (rates[index], 10 << (2 * index)));
        streams(&mut StreamPlanner::default(), 1, topics)
    };
    assert_eq!(streams([12, 11, 10, 9, 8]), [0, 0, 3, 2, 1]);
    assert_eq!(streams([50, 50, 3, 3, 3]), [2, 1, 0, 0, 3]);
}

#[test]
fn a_compacted_topic_never_joins_the_stream_of_other_topics() {
    for (bytes, streams) in [(1000, [1, 0]), (10 * MIB, [1, 2])] {
        let bulk = TopicLogs {
            logs: 1,
            appended_bytes: 50 * MIB,
            retention_ms: Some(60_000),
            ..TopicLogs::default()
        };
        let compacted =
            TopicLogs { appended_bytes: bytes, compacted_segment: Some((1 << 40, 60_000)), ..bulk };
        let (mut planner, ids, second) =
            (StreamPlanner::default(), [0, 1].map(|it| TopicId([it; 16])), Duration::from_secs(1));
        planner.observe(second, second, &limits(), &ids.into_iter().zip([bulk, compacted]).collect());
        assert_eq!(ids.map(|id| planner.stream_of(id)), streams);
    }
}

#[test]
fn sorted_logs_take_turns_for_their_checkpoints_unless_space_is_needed() {
    let mut planner = CheckpointPlanner::default();
    let due = [(250, 250), (400, 250), (750, 250), (750, 0)].map(|(now, pause)| {
        planner.due_to_free(
            Duration::from_millis(now),
            Duration::from_millis(pause),
            vec![(9, 1), (5, 2), (7, 3)],
        )
    });
    assert_eq!(due, [vec![2], vec![], vec![2, 3], vec![2, 3, 1]]);
}

/// A trickle of records fills a quarter of each entry, and a round would visit every log.
#[test]
fn light_traffic_to_thousands_of_logs_causes_few_rounds() {
    let traffic = Traffic { has_spare_time: true, ..Traffic::default() };
    let (mut planner, (mut files, mut uses)) = (SpacePlanner::default(), files_with(&[25; 40]));
    uses.iter_mut().for_each(|used| used.extents = 3000);
    let rounds = [(0, None), (10, None), (20, Some(5000)), (700, Some(6000)), (800, Some(6000))].map(
        |(second, deadline)| {
            files[7].erase_by_ms = deadline;
            round(planner.plan(
                &limits(),
                &Situation { now: Duration::from_secs(second), traffic, ..busy(1 << 40) },
                &files,
                &uses,
            ))
            .is_some()
        },
    );
    assert_eq!(rounds, [false, false, true, false, true]);
}

/// Files of one chain, of which these percentages are live, in batches of 16 KiB.
fn files_with(percents: &[u64]) -> (Vec<JournalFile>, Vec<FileUse>) {
    let used = |percent: &u64| match u64::from(FILE_BYTES) * percent / 100 {
        0 => FileUse { first: u32::MAX, ..FileUse::default() },
        bytes => FileUse { bytes, fragments: bytes >> 14, extents: 1, first: 0, pinned_from: Some(0) },
    };
    (
        (0..percents.len() as u32).map(|number| file(id(0, number), FILE_BYTES)).collect(),
        percents.iter().map(used).collect(),
    )
}

fn busy(free_bytes: u64) -> Situation {
    let traffic = Traffic { written_bytes_per_second: 100 * MIB, ..Traffic::default() };
    Situation {
        now_ms: 1000,
        traffic,
        free_bytes,
        room: Room::of(&limits(), [0]),
        may_sort: true,
        sorts_for_reads: true,
        ..Situation::default()
    }
}

fn plan(now: Situation, (files, uses): &(Vec<JournalFile>, Vec<FileUse>)) -> SpacePlan {
    SpacePlanner::default().plan(&limits(), &now, files, uses)
}

/// The number of the file in which the round begins, and its pace.
fn round(plan: SpacePlan) -> Option<(u32, Pace)> {
    plan.round.map(|round| (round.addresses.start.file.number, round.pace))
}

#[test]
fn a_file_is_freed_when_no_log_no_checkpoint_and_no_restart_needs_it() {
    let mut it = files_with(&[0, 0, 0, 0, 100]);
    it.1[1].pinned_from = Some(0);
    (it.0[2].state, it.0[3].state) = (FileState::Replayed(0), FileState::Open(Duration::ZERO));
    let found = plan(busy(1 << 40), &it);
    assert_eq!((found.free, found.cover, found.close), (vec![id(0, 0)], vec![id(0, 2).end()], vec![]));
    it.0[3].erase_by_ms = Some(1000);
    assert_eq!(plan(busy(1 << 40), &it).close, [id(0, 3).chain]);
}

#[test]
fn a_busy_disk_sorts_only_for_space_and_for_deadlines() {
    let sparse = files_with(&[50, 40, 10, 40, 30, 30, 30, 30, 30]);
    assert_eq!(round(plan(busy(1 << 40), &files_with(&[50, 10, 100]))), None);
    assert_eq!(
        round(plan(Situation { traffic: Traffic::default(), ..busy(1 << 40) }, &sparse)),
        Some((2, Pace::Needed))
    );
    assert_eq!(round(plan(Situation { may_sort: false, ..busy(1 << 40) }, &sparse)), None);
    let idle = Situation { traffic: Traffic { has_spare_time: true, ..Traffic::default() }, ..busy(1 << 40) };
    let (mut planner, (files, uses)) = (SpacePlanner::default(), files_with(&[100, 100]));
    let rounds = [0, 2]
        .map(Duration::from_secs)
        .map(|now| round(planner.plan(&limits(), &Situation { now, ..idle }, &files, &uses)));
    assert_eq!(
        rounds,
        [None, Some((0, Pace::Spare))],
        "a broker that has just started waits for its clients"
    );
    let tiered = Situation { now: Duration::from_secs(4), tiered_bytes: uses[0].bytes + 1, ..idle };
    assert_eq!(round(planner.plan(&limits(), &tiered, &files, &uses)), None);
    let [short, full] = [100, 10].map(|mib| plan(busy(mib * MIB), &sparse));
    assert_eq!([short.append_bytes_max, full.append_bytes_max], [Some(32 * MIB), Some(0)]);
    assert_eq!(round(short), Some((2, Pace::Urgent)));
}

#[test]
fn a_full_disk_frees_deleted_records_from_any_file_and_copies_no_other_file() {
    let (mut it, full) = (files_with(&[97; 40]), Situation { is_nearly_full: true, ..busy(200 * MIB) });
    assert_eq!(round(plan(full, &it)), None);
    it.0[20..].iter_mut().for_each(|file| file.erase_by_ms = Some(i64::MAX));
    assert_eq!(round(plan(full, &it)), Some((20, Pace::Urgent)));
    assert_eq!(round(plan(busy(200 * MIB), &it)), None);
}

#[test]
fn appends_leave_a_file_for_each_stream_and_wait_only_for_a_while() {
    let (mut planner, (files, uses)) = (SpacePlanner::default(), files_with(&[50; 100]));
    let admitted = [(0, 140), (1, 120), (10, 120), (11, 120), (12, 140), (13, 120)].map(|(second, free)| {
        let (now, room) = (Duration::from_secs(second), Room::of(&limits(), [MIB, 0, MIB]));
        planner.plan(&limits(), &Situation { now, room, ..busy(free * MIB) }, &files, &uses).append_bytes_max
    });
    assert_eq!(admitted, [Some(10 * MIB), Some(0), Some(0), None, Some(10 * MIB), Some(0)]);
}

#[test]
fn sorting_takes_the_whole_disk_only_if_the_producers_are_about_to_fill_it() {
    let (it, fast) = (files_with(&[50; 1000]), busy(1000 * MIB));
    let slow = Situation { traffic: Traffic { written_bytes_per_second: MIB, ..Traffic::default() }, ..fast };
    assert_eq!(
        [slow, fast].map(|now| round(plan(now, &it))),
        [Some((0, Pace::Needed)), Some((0, Pace::Urgent))]
    );
}

#[test]
fn the_earliest_deadline_goes_first_unless_the_disk_is_about_to_be_full() {
    let mut it = files_with(&[50, 40, 10, 40, 30, 30, 30, 30, 30]);
    (it.0[0].erase_by_ms, it.0[3].erase_by_ms, it.0[2].erase_by_ms) = (Some(900), Some(800), Some(1001));
    assert_eq!(round(plan(busy(1 << 40), &it)), Some((3, Pace::Needed)));
    assert_eq!(round(plan(busy(100 * MIB), &it)), Some((2, Pace::Urgent)));
}

#[test]
fn a_file_is_read_in_one_pass_only_if_enough_of_it_is_wanted() {
    let is_dense = |percent| {
        let mut it = files_with(&[percent]);
        it.0[0].erase_by_ms = Some(0);
        plan(busy(1 << 40), &it).round.unwrap().source == Source::Pass
    };
    assert_eq!([15, 50].map(is_dense), [false, true]);
}

#[test]
fn a_full_disk_frees_whole_blocks_below_all_that_is_needed() {
    let mut it = files_with(&[10, 10, 10]);
    it.1.iter_mut().for_each(|used| (used.first, used.pinned_from) = (30_000, Some(20_000)));
    (it.0[0].freed, it.0[1].state) = (4096, FileState::Replayed(9000));
    it.0[2].others = Some(Others { bytes: 1, pinned_from: 0, turn: 0 });
    assert_eq!(
        plan(busy(MIB), &it).deallocate,
        [id(0, 0).at(4096)..id(0, 0).at(16_384), id(0, 1).at(0)..id(0, 1).at(8192)]
    );
    assert_eq!(plan(busy(1 << 40), &it).deallocate, []);
}

#[test]
fn shards_take_turns_in_one_shared_file_of_a_full_disk() {
    let [behind, ahead] = [40_000, 10_000].map(|first| {
        let mut it = files_with(&[1, 1]);
        it.1.iter_mut().for_each(|used| (used.first, used.pinned_from) = (20_000, Some(20_000)));
        for (file, first) in it.0.iter_mut().zip([first, 40_000]) {
            let turn = FileUse { first, ..FileUse::default() }.turn();
            file.others = Some(Others { bytes: 29 * MIB, pinned_from: first, turn });
            file.erase_by_ms = Some(i64::MAX);
        }
        plan(Situation { is_nearly_full: true, ..busy(MIB) }, &it)
    });
    assert_eq!([&behind, &ahead].map(|it| it.deallocate[0].end.position), [16_384, 8192]);
    assert_eq!(behind.round.unwrap().addresses.start, id(0, 0).at(20_000));
    assert!(ahead.awaits_turn && ahead.round.is_none());
}
