use super::*;
use crate::block::tests::{KEY, block};
use crate::contents::{Contents, Label};
use crate::cover::{Cover, Part, Rebuilt};
use crate::index::tests::entry;
use crate::{Entry, ResultTime};
use ringlog_base::{NodeId, Offset, SortedMap, TopicId};
use ringlog_cluster::{ClusterState, Location, ObjectId, PartitionEntry, Summary, TierHead, TierStatus};

/// A snapshot of epoch 5 from the time 1000. Its topic has the offsets below 3, and keeps records for 100 ms.
fn snapshot(complete_ms: i64) -> Snapshot {
    let mut state = ClusterState::new("c");
    let configs = [("remote.storage.enable", "true"), ("cleanup.policy", "delete"), ("retention.ms", "100")];
    let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let head = TierHead {
        all: Summary::empty(3),
        manifest: Some(Location::default()),
        complete_ms,
        ..TierHead::empty(0)
    };
    let records = [
        MetadataRecord::Topic { id: KEY.topic, name: "t".into(), configs },
        MetadataRecord::Partition {
            topic: KEY.topic,
            entry: PartitionEntry::new(vec![NodeId(1)], vec![NodeId(1)]),
        },
        MetadataRecord::TierStatus(TierStatus { epoch: 5, epoch_min: 4, ..TierStatus::default() }),
        MetadataRecord::TierHead { partition: KEY, head: Box::new(head) },
    ];
    records.iter().for_each(|it| state.apply(it));
    Snapshot { written_ms: 1000, interval: Default::default(), defaults: Vec::new(), state }
}

/// A block with one offset, in an object of its own.
fn label(start: Offset, epoch: u64) -> Label {
    let location = Location {
        object: ObjectId { epoch, random: start.unsigned_abs() },
        len: 100,
        ..Location::default()
    };
    Label { entry: Entry { location, ..entry(start) }, ..Label::of(&block(0, 1, &[]), &[], 0) }
}

fn with_survey<T>(look: impl FnOnce(&mut Survey<'_>) -> T) -> T {
    let objects = &[(label(0, 1).entry.location.object, 100), (label(1, 1).entry.location.object, 99)].into();
    look(&mut Survey {
        snapshot: &snapshot(500),
        objects,
        positions: SortedMap::new(),
        options: &Options::default(),
    })
}

/// The plan for a partition whose offsets have these blocks.
fn judge(blocks: &[Option<Entry>], indexed: &[Entry], labels: &[Label]) -> Planned {
    let parts = (0..).zip(blocks).map(|(start, it)| Part {
        offsets: start..start + 1,
        block: *it,
        needs_copy: false,
    });
    let cover = Cover { parts: parts.collect(), copy: 0, gapless_ms: 0, complete_ms: 0 };
    with_survey(|survey| {
        let (head, _) = survey.origin(KEY, &[]);
        let rebuilt = Rebuilt {
            key: KEY,
            head,
            cover,
            manifest: Default::default(),
            kept: 0,
            state: None,
            gaps: Vec::new(),
        };
        survey.judge(rebuilt, indexed, labels, None)
    })
}

#[test]
fn later_deletions_count_and_times_from_a_wrong_clock_do_not() {
    let labels = [(2, 4), (3, 4), (4, 5)].map(|(start, epoch)| Label {
        tier: Some(start - 3..start),
        complete_ms: 900,
        ..label(start, epoch)
    });
    let (head, labels) = with_survey(|it| it.origin(KEY, &labels));
    assert_eq!((head.start, Vec::from_iter(labels.iter().map(|it| it.complete_ms))), (1, vec![0, 900, 900]));
}

#[test]
fn a_block_counts_only_if_its_object_has_all_of_it() {
    with_survey(|survey| {
        assert_eq!([0, 1, 2].map(|start| survey.is_usable(&label(start, 1).entry)), [true, false, false]);
        let sound = label(0, 1).entry;
        assert!(!survey.is_usable(&Entry { merges: Entry::GIVEN_UP, ..sound }));
        survey.positions.insert(sound.location.object, vec![50]);
        assert!(!survey.is_usable(&sound), "it is erased");
    });
}

#[test]
fn a_gap_is_a_loss_unless_an_earlier_restore_has_given_it_up() {
    let [first, second, third] = [0, 1, 2].map(|start| label(start, 1).entry);
    let planned =
        judge(&[None, None, Some(third)], &[first, Entry { merges: Entry::GIVEN_UP, ..second }, third], &[]);
    assert_eq!(planned.lost, [(0..1, Some(first.location.object))]);
    assert_eq!((planned.given_up.len(), &planned.given_up[0], planned.gapless_ms), (1, &(1..2), 0));
    assert_eq!(judge(&[first, second, third].map(Some), &[], &[]).gapless_ms, 500);
}

#[test]
fn recent_objects_are_set_aside_unless_all_their_blocks_return() {
    let state = &mut snapshot(500).state;
    let foreign = Label { partition: TopicPartition { topic: TopicId([9; 16]), ..KEY }, ..label(7, 5) };
    let labels = [label(2, 3), label(3, 5), label(5, 5), foreign];
    let objects = labels.iter().map(|it| (it.entry.location.object, 100)).collect();
    let (mut recent, candidates) = Recent::new(state, &objects, &[]);
    assert_eq!(candidates.len(), 3);
    for label in &labels[1..] {
        recent.add(
            state,
            0,
            label.entry.location.object,
            Contents { labels: vec![label.clone()], is_partial: false },
        );
    }
    let blocks = [entry(0), entry(1), labels[0].entry, labels[1].entry].map(Some);
    let partitions = [(KEY, judge(&blocks, &[], &recent.labels[&KEY]))].into();
    assert!(recent.labels_with_gaps(&partitions).is_empty());
    recent.conclude(&partitions, state);
    assert_eq!(
        (Vec::from_iter(recent.used), recent.unknown_bytes),
        (vec![labels[1].entry.location.object], 100)
    );
    assert_eq!((partitions[&KEY].left_out_end, state.tier().head(KEY).unwrap().all.bytes), (Some(6), 400));
}

#[test]
fn records_that_would_expire_at_once_are_named_or_kept() {
    let partitions = [(KEY, judge(&[0, 1, 2].map(|it| Some(entry(it))), &[], &[]))].into();
    let mut options = Options { now_ms: 102, ..Options::default() };
    let (pinned, expiring) = keep_retention(&mut snapshot(500), &partitions, &options);
    assert_eq!((pinned.len(), expiring[0].bytes, expiring[0].total_bytes), (0, 200, 300));
    options.keeps_expired = true;
    let mut kept = snapshot(500);
    assert_eq!(
        keep_retention(&mut kept, &partitions, &options),
        (vec![("t".into(), "retention.ms", -1)], vec![])
    );
    assert_eq!(kept.state.topic("t").unwrap().configs["retention.ms"], "-1");
}

#[test]
fn positions_go_back_to_before_a_partition_without_a_complete_upload() {
    assert_eq!(ResultTime::of(&snapshot(500)).ms(None), 500);
    let incomplete = snapshot(0);
    let time = ResultTime::of(&incomplete);
    let empty = |written_ms| Snapshot { written_ms, state: ClusterState::new("c"), ..snapshot(0) };
    assert!(!time.is_known() && !time.precedes_unknown(&incomplete) && time.precedes_unknown(&empty(1)));
    assert_eq!([None, Some(&empty(700)), Some(&empty(1001))].map(|it| time.ms(it)), [0, 700, 0]);
}

#[test]
fn an_undo_gives_the_former_owner_a_new_generation_once() {
    let [old, new] = [1, 2].map(|generation| Claim { generation, random: generation.into() });
    let mut claims = SortedSet::from([old, new]);
    assert_eq!(Undo::claim_to_fence(&claims, None), Ok(Some(new)));
    assert_eq!(Undo::claim_to_fence(&claims, Some(7)), Err(NO_RESTORE));
    assert!(Undo::new(&claims, None, Some(new), Vec::new(), 3).is_err());
    assert!(!Undo::new(&claims, None, Some(old), Vec::new(), 3).unwrap().has_run);
    let (epochs, ends) = (old.first_epoch()..new.first_epoch(), SortedMap::from([(KEY, 9)]));
    let takeover =
        Takeover { from: old, continues: 1, epochs, used: SortedSet::new(), ends, lost: Vec::new() };
    let undo = Undo::new(&claims, None, Some(new), vec![takeover], 3).unwrap();
    assert_eq!(
        (undo.claim, undo.has_run, undo.takeover.ends[&KEY]),
        (Claim { generation: 3, ..old }, true, 9)
    );
    assert!(undo.takeover.abandons(new.first_epoch()) && !undo.takeover.abandons(old.first_epoch()));
    claims.insert(undo.claim);
    assert_eq!([None, Some(1)].map(|to| Undo::claim_to_fence(&claims, to)), [Ok(None); 2]);
}

#[test]
fn a_new_cluster_gets_the_defaults_that_it_lacks_before_its_topics() {
    let defaults = Snapshot::DEFAULTS.map(|name| (name.to_owned(), "1".to_owned())).into();
    let all = Vec::from_iter(
        proposals(&Snapshot { defaults, ..snapshot(500) }, &|name, _| name != "log.retention.ms").flatten(),
    );
    let [Command::EditConfigs { edits, .. }, Command::Tier(TierCommand::RestoreTopic { heads, .. })] =
        &all[..]
    else {
        panic!("{all:?}")
    };
    assert_eq!(edits[..], [("log.retention.ms".to_owned(), ConfigEdit::Set("1".to_owned()))]);
    assert_eq!(heads[0].map(|it| it.end()), Some(3));
}
