use super::*;
use crate::block::tests::{KEY, block};
use ringlog_cluster::ObjectId;

const NOW_MS: i64 = 1_000_000;

/// A leader whose blocks have ten offsets each, and its store.
#[derive(Default)]
struct Bench {
    log: LeaderLog,
    facts: Facts,
    epoch: LeaderEpoch,
    manifest: Manifest,
    objects: u64,
    is_paused: bool,
}

impl Bench {
    fn new(is_compacted: bool) -> Self {
        Bench {
            log: LeaderLog { is_compacted, segment_bytes: 1 << 20, ..LeaderLog::default() },
            ..Bench::default()
        }
    }

    fn begin(&self) -> Upload {
        Upload::new(KEY, self.epoch, &self.log, self.facts.clone(), |_| std::iter::empty())
    }

    fn head(&self) -> TierHead {
        self.facts.base.unwrap()
    }

    fn location(&mut self) -> Location {
        self.objects += 1;
        Location { object: ObjectId { epoch: 1, random: self.objects }, ..Location::default() }
    }

    /// Lets the log grow to `end`, and uploads at most so many blocks. Returns the offsets at which they begin.
    fn upload(&mut self, end: Offset, blocks: usize) -> Vec<Offset> {
        (self.log.high_watermark, self.log.uploadable_end) = (end, end);
        self.facts.progress.end_interval(NOW_MS, end, end);
        let mut upload = self.begin();
        assert!(upload.needs_store());
        if upload.begin().is_some() {
            assert_eq!(upload.resume(self.manifest.clone(), &self.log), None);
        }
        let copy = LogCopy { id: self.objects + 1, ..LogCopy::default() };
        if upload.begin_blocks(&self.log, 1 << 20, copy).is_some() {
            upload.cut_first_block(&block(self.manifest.index.entries()[0].start, 1, &[]), NOW_MS);
        }
        let mut starts = Vec::new();
        let mut read = |upload: &mut Upload| {
            while starts.len() < blocks
                && let Some(BlockRead { offsets, beyond, .. }) = upload.next_read()
            {
                let whole = block(offsets.start, (beyond - offsets.start) / 10 + 1, &[]);
                let (block, bytes) = whole.cut(whole.offsets.clone());
                upload.add_block(&block, bytes, NOW_MS);
                starts.push(offsets.start);
            }
        };
        read(&mut upload);
        upload.begin_rewrite(self.is_paused, copy);
        read(&mut upload);
        let (blobs, _) = upload.take_blobs(&self.log);
        let placed = upload.place_blobs(&mut blobs.iter().map(|_| self.location()));
        assert_eq!(upload.trim(&upload.retention(|_| std::iter::empty())), None);
        if let Some((_, epoch)) =
            upload.encode_manifest(placed, Vec::new(), &Default::default(), 0, &Default::default())
        {
            self.manifest = upload.place_manifest(self.location(), epoch).1;
        }
        let change = upload.change(NOW_MS).unwrap();
        assert_eq!(change.base, self.facts.base.and_then(|it| it.manifest));
        assert!(upload.is_in(&change.head));
        self.is_paused = upload.facts().wants_rewrite;
        self.facts = Facts {
            base: Some(change.head),
            wants_rewrite: self.is_paused,
            is_copy_lost: false,
            ..self.facts.clone()
        };
        starts
    }
}

#[test]
fn an_upload_goes_on_at_the_head_and_states_a_time_only_when_it_has_caught_up() {
    let mut bench = Bench::new(false);
    bench.log.start = 20;
    assert_eq!((bench.upload(50, 2), bench.head().complete_ms), (vec![20, 30], 0));
    assert_eq!((bench.upload(50, 9), bench.head().complete_ms), (vec![40], NOW_MS));
    let idle = bench.begin();
    assert!(!idle.needs_store() && idle.change(NOW_MS).is_none());
    let wrong = idle.change(NOW_MS - CLOCK_TOLERANCE_MS - 1).unwrap();
    assert_eq!(wrong.head.complete_ms, 0, "the time came from a clock that was ahead");
}

#[test]
fn small_blocks_are_merged_unless_the_log_is_compacted_or_catches_up() {
    for (is_compacted, step_bytes, start) in
        [(false, None, 0), (true, None, 160), (false, Some(1 << 20), 160)]
    {
        let mut bench = Bench::new(is_compacted);
        bench.upload(160, 99);
        bench.facts.step_bytes = step_bytes;
        assert_eq!(bench.upload(170, 99), [start]);
    }
}

#[test]
fn a_backlog_takes_only_its_share_of_a_round() {
    let mut bench = Bench::new(false);
    bench.facts.step_bytes = Some(3500);
    assert_eq!(bench.upload(100, 99), [0, 10, 20]);
}

#[test]
fn expired_blocks_go_without_the_store_but_those_of_a_compacted_log_stay() {
    for (is_compacted, start) in [(false, 30), (true, 0)] {
        let mut bench = Bench::new(is_compacted);
        bench.upload(30, 9);
        (bench.facts.confirmed_limits, bench.facts.confirmed_ms) = ((Some(1), None), NOW_MS);
        let upload = bench.begin();
        assert!(!upload.needs_store());
        assert_eq!(upload.change(NOW_MS).map_or(0, |it| it.head.start), start);
    }
}

#[test]
fn a_deleted_front_is_cut_from_the_first_block() {
    let mut bench = Bench::new(false);
    bench.upload(20, 9);
    bench.facts.base = Some(bench.head().starting_at(1));
    assert!(!bench.begin().needs_store());
    bench.facts.cuts_first_block = true;
    assert!(bench.upload(20, 9).is_empty());
    assert_eq!(Vec::from_iter(bench.manifest.index.entries().iter().map(Entry::offsets)), [1..10, 10..20]);
}

#[test]
fn a_rewrite_replaces_the_copy_at_its_end_and_begins_again_with_another_leader() {
    let mut bench = Bench::new(true);
    bench.upload(40, 3);
    let old = bench.manifest.copy;
    bench.facts.wants_rewrite = true;
    assert_eq!(bench.upload(40, 2), [30, 0]);
    assert_eq!(bench.upload(40, 1), [10]);
    bench.epoch = LeaderEpoch(1);
    assert_eq!(bench.upload(40, 3), [0, 10, 20]);
    assert_eq!((bench.manifest.copy, bench.head().complete_ms), (old, 0));
    assert_eq!(bench.upload(40, 3), [30]);
    assert!(bench.manifest.copy != old && bench.manifest.rewrite.is_none() && !bench.is_paused);
    assert_eq!(bench.head().complete_ms, NOW_MS);
}

#[test]
fn a_lost_copy_is_filled_before_new_records_go_up() {
    let mut bench = Bench::new(true);
    bench.upload(20, 9);
    bench.facts.is_copy_lost = true;
    assert_eq!((bench.upload(30, 1), bench.head().has_gap()), (vec![0], true));
    assert_eq!((bench.upload(30, 9), bench.head().has_gap()), (vec![10], false));
    assert_eq!(bench.upload(30, 9), [20]);
    (bench.log.start, bench.facts.is_copy_lost) = (10, true);
    assert!(!bench.begin().needs_store(), "the local log can't replace the copy");
}

#[test]
fn offsets_are_skipped_only_at_the_committed_end() {
    let mut bench = Bench::new(false);
    bench.upload(20, 9);
    let (upload, head) = (bench.begin(), bench.head());
    assert!(upload.may_skip(20, Some(head)));
    assert!(
        !upload.may_skip(10, Some(head))
            && !upload.may_skip(20, Some(head.starting_at(30)))
            && !upload.may_skip(20, None)
    );
}
