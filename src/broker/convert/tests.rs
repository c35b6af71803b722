//! Converts small directories in the formats of 0.2.0. `ci/ops/upgrade` converts those of the real program.

use super::*;
use crate::old::{CHECKPOINT_MAGIC, ENTRY_MAGIC, HEAD_MAGIC};
use ringlog_base::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use ringlog_log::producers::ProducerStates;
use ringlog_log::segment::SegmentHeader;
use ringlog_wire::Writer;
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::collections::BTreeMap;

const KEY: TopicPartition = TopicPartition { topic: TopicId([3; 16]), partition: PartitionIndex(1) };
const HEADER: SegmentHeader = SegmentHeader::plain(KEY, 0, 5);
const JOURNAL: i64 = 0xfeed;
const BLOCK: i64 = 4096;
const DATA: &str = "journal-0.000000000000feed.000000000007.data";
const ROOMY: u64 = 1 << 30;

fn batch(offset: Offset, value: u8) -> Vec<u8> {
    BatchBuilder::new(Codec::None, 1)
        .record(1, None, Some(&[value; 30]))
        .build_at(offset, LeaderEpoch(2))
        .to_vec()
}

fn len(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap().to_be_bytes()
}

/// The position of the batch with this offset.
fn position(offset: Offset) -> i64 {
    BLOCK + offset * i64::try_from(batch(0, 0).len()).unwrap()
}

fn numbers(numbers: &[i64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

fn padded(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    bytes
}

fn framed(magic: &[u8; 8], body: &[u8]) -> Vec<u8> {
    padded([magic, &len(body)[..], &crc32c::crc32c(body).to_be_bytes(), body].concat())
}

/// The entry with this index, which has one batch.
fn entry(index: i64, offset: Offset, value: u8) -> Vec<u8> {
    let (data, one) = (batch(offset, value), 1_u32.to_be_bytes());
    let part =
        [&KEY.topic.0[..], &one, &numbers(&[0, 5]), &[0], &numbers(&[position(offset), offset + 1])].concat();
    let directory = [&one[..], &part, &one, &[0, 0], &len(&data), &[0; 12]].concat();
    let place = numbers(&[JOURNAL, 7, index * BLOCK, index * BLOCK]);
    let fields = [&crc32c::crc32c(&data).to_be_bytes()[..], &place, &len(&data), &len(&directory)].concat();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&fields), &directory);
    padded([&ENTRY_MAGIC[..], &crc.to_be_bytes(), &fields, &data, &directory].concat())
}

fn head(is_closed: bool) -> Vec<u8> {
    framed(HEAD_MAGIC, &numbers(&[JOURNAL, 100, 5 * BLOCK, 0, 1, is_closed.into()]))
}

/// A checkpoint whose segment ends at offset 1.
fn checkpoint(durable: Offset, marks: &[i64]) -> Vec<u8> {
    let (mut w, producers) = (Writer::new(), ProducerStates::default());
    [0, durable].into_iter().for_each(|it| w.i64(it));
    w.array_len(Some(0), true);
    producers.encode(&mut w);
    w.array_len(Some(1), true);
    [0, 1, position(1), 1, 5, 0, durable].into_iter().for_each(|it| w.i64(it));
    producers.encode_undo_log(&mut w);
    w.bool(false);
    marks.iter().for_each(|it| w.i64(*it));
    framed(CHECKPOINT_MAGIC, &w.into_pieces().concat())
}

fn segment(values: &[u8]) -> Vec<u8> {
    let batches = (0..).zip(values).flat_map(|(offset, value)| batch(offset, *value));
    padded(HEADER.encode().into_iter().chain(batches).collect())
}

/// A log directory that is removed when it is dropped.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).unwrap();
    }
}

impl Scratch {
    /// A log of three batches, of which the first is in the segment file. The journal also has a batch of an earlier
    /// log of the partition, and two batches that were truncated.
    fn new(name: &str) -> Self {
        let it = Scratch(std::env::temp_dir().join(format!("ringlog-convert-{name}-{}", std::process::id())));
        std::fs::create_dir_all(it.0.join(KEY.to_string())).unwrap();
        let entries = [entry(0, 0, 9), entry(1, 1, 2), entry(2, 2, 9), entry(3, 3, 9), entry(4, 2, 3)];
        it.write(DATA, &entries.concat());
        it.write("journal-0", &head(true));
        it.write("journal-0.summaries", b"not needed");
        it.write(&segment_name(), &segment(&[1]));
        it.write(&format!("{KEY}/checkpoint"), &checkpoint(3, &[JOURNAL, BLOCK, 4 * BLOCK, 0, position(2)]));
        it
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        std::fs::write(self.0.join(name), bytes).unwrap();
    }

    fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let names = list(&self.0).unwrap().into_iter().flat_map(|name| match list(&self.0.join(&name)) {
            Ok(inner) => inner.iter().map(|inner| format!("{name}/{inner}")).collect(),
            Err(_) => vec![name],
        });
        names.map(|name| (name.clone(), std::fs::read(self.0.join(name)).unwrap())).collect()
    }

    fn convert(&self, last_use: LastUse) -> BTreeMap<String, Vec<u8>> {
        Conversion::plan(&self.0, last_use, ROOMY).unwrap().run().unwrap();
        let mut files = self.files();
        let [one, other] =
            MANIFEST_FILE_NAMES.map(|name| Manifest::decode(&files.remove(name).unwrap().into()));
        assert!(
            one == other
                && one.is_some_and(|it| it == Manifest { journal: it.journal, ..Manifest::default() })
        );
        files
    }

    fn refusal(&self, last_use: LastUse, free_bytes: u64) -> String {
        let before = self.files();
        let why = Conversion::plan(&self.0, last_use, free_bytes).unwrap_err();
        assert_eq!(self.files(), before);
        why
    }
}

fn segment_name() -> String {
    format!("{KEY}/{}", SegmentName::plain(0).file_name())
}

/// The durable offset of a converted checkpoint, and the end of its segment.
fn ends(file: &[u8]) -> (Offset, Offset, i64) {
    let checkpoint = Checkpoint::decode(file.to_vec().into(), KEY).unwrap();
    let last = checkpoint.segments[0].info;
    (checkpoint.durable, last.next_offset, last.end.cast_signed())
}

#[test]
fn only_the_valid_part_of_the_backlog_is_copied_and_the_checkpoint_gets_the_exact_end() {
    let dir = Scratch::new("backlog");
    assert!(has_old_files(&dir.0));
    let files = dir.convert(LastUse::Stopped);
    assert_eq!(files[&segment_name()], segment(&[1, 2, 3]));
    assert_eq!(ends(&files[&format!("{KEY}/checkpoint")]), (3, 3, position(3)));
    assert!(files.contains_key(&format!("{KEY}/checkpointed")) && files.len() == 3, "{:?}", files.keys());
    assert!(!has_old_files(&dir.0));
}

#[test]
fn a_conversion_goes_on_after_each_of_its_steps() {
    let expected = Scratch::new("whole").convert(LastUse::Stopped);
    let steps: [fn(&Conversion) -> io::Result<()>; 6] = [
        |it| it.mark_logs(it.backlog.as_ref().unwrap()),
        |it| it.backlog.as_ref().unwrap().copy(),
        |it| replace(&it.dir, MANIFEST_FILE_NAMES[0], &Manifest::default().encode()),
        Conversion::write_manifests,
        Conversion::remove_journal,
        Conversion::rewrite_checkpoints,
    ];
    for done in 0..=steps.len() {
        let dir = Scratch::new("interrupted");
        let conversion = Conversion::plan(&dir.0, LastUse::Stopped, ROOMY).unwrap();
        steps[..done].iter().for_each(|step| step(&conversion).unwrap());
        assert_eq!(dir.convert(LastUse::Converting), expected, "{done}");
    }
}

#[test]
fn what_only_the_old_program_can_handle_is_refused() {
    let refusal = |name: &str, bytes: &[u8]| {
        let dir = Scratch::new("refused");
        dir.write(name, bytes);
        dir.refusal(LastUse::Stopped, ROOMY)
    };
    assert_eq!(refusal("journal-0", &head(false)), NOT_CLEAN);
    assert!(refusal("journal-0", &[0; 8192]).contains("before 0.2.0"));
    assert!(refusal("progress-0", &[]).contains("before 0.2.0"));
    assert!(refusal("journal-0", &[0; 4096]).contains("journal-0 is damaged"));
    let mut flipped = head(true);
    flipped[20] ^= 1;
    assert!(refusal("journal-0", &flipped).contains("journal-0 is damaged"));
    assert!(refusal(&DATA.replace("-0", "-1"), &[]).contains("no journal has the file"));
    assert!(refusal("manifest", &[]).contains("a later version"));
    let dir = Scratch::new("refused");
    assert_eq!(dir.refusal(LastUse::Crashed, ROOMY), NOT_CLEAN);
    std::fs::remove_file(dir.0.join(segment_name())).unwrap();
    assert!(dir.refusal(LastUse::Stopped, SPARE_BYTES).contains("needs 2 MiB of free space"));
    let whole = &dir.files()[DATA];
    for at in [BLOCK_BYTES + 20, BLOCK_BYTES + 100, 4 * BLOCK_BYTES + 160] {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        dir.write(DATA, &flipped);
        assert!(dir.refusal(LastUse::Stopped, ROOMY).contains("damaged or missing entries"), "{at}");
    }
}

#[test]
fn a_log_that_is_ahead_of_its_checkpoint_keeps_its_batches() {
    let (dir, name) = (Scratch::new("ahead"), format!("{KEY}/checkpoint"));
    dir.write(&name, &checkpoint(2, &[JOURNAL, BLOCK]));
    let files = dir.convert(LastUse::Stopped);
    assert_eq!(files[&segment_name()], segment(&[1, 2, 3]));
    assert_eq!(ends(&files[&name]), (2, 2, position(2)));
    assert!(files.contains_key(&format!("{KEY}/3.durable")));
}

#[test]
fn a_young_log_that_is_only_in_the_journal_gets_a_checkpoint() {
    let (dir, name) = (Scratch::new("young"), format!("{KEY}/checkpoint"));
    [&name, &segment_name()].into_iter().for_each(|name| std::fs::remove_file(dir.0.join(name)).unwrap());
    let files = dir.convert(LastUse::Stopped);
    assert_eq!(files[&segment_name()], segment(&[9, 2, 3]));
    assert_eq!(Checkpoint::decode(files[&name].clone().into(), KEY), Ok(Checkpoint::default()));
    assert!(files.contains_key(&format!("{KEY}/3.durable")));
}

#[test]
fn damage_in_a_log_stays_visible_and_logs_that_were_set_aside_are_converted() {
    let dir = Scratch::new("damage");
    [DATA, "journal-0"].into_iter().for_each(|name| std::fs::remove_file(dir.0.join(name)).unwrap());
    let (lost, aside) = (TopicPartition { partition: PartitionIndex(2), ..KEY }, format!("{KEY}.diverged-3"));
    for folder in [&lost.to_string(), &aside] {
        std::fs::create_dir(dir.0.join(folder)).unwrap();
        dir.write(&format!("{folder}/{}", SegmentName::plain(0).file_name()), &segment(&[1, 2]));
    }
    dir.write(&format!("{aside}/checkpoint"), &checkpoint(2, &[]));
    let files = dir.convert(LastUse::Stopped);
    assert_eq!(ends(&files[&format!("{KEY}/checkpoint")]), (3, 1, position(1)), "two batches are missing");
    assert_eq!(ends(&files[&format!("{aside}/checkpoint")]), (2, 2, position(2)));
    assert!(files.contains_key(&format!("{lost}/checkpointed")), "the checkpoint is known to be lost");
}
