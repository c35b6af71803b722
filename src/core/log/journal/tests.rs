use super::*;
use crate::segment::SegmentHeader;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::random::Random;
use ringlog_base::{PartitionIndex, TopicId};

const SIZE: usize = 40 * BLOCK_BYTES;

fn partition(index: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([3; 16]), partition: PartitionIndex(index) }
}

/// What recovery finds in a journal.
struct JournalContent {
    /// The entries to replay, oldest first.
    entries: Vec<Entry>,
    newest: EntryPlace,
    lost: LostEntries,
}

/// A journal in memory.
struct Model {
    file: Vec<u8>,
    builder: EntryBuilder,
    ring: Ring,
    /// The sequence number and the bytes of each entry so far.
    written: BTreeMap<u64, Vec<u8>>,
    random: Random,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut builder = EntryBuilder::default();
        builder.begin();
        let mark = JournalMark { journal: 9, sequence: 1 };
        let first = builder.finish(EntryPlace { mark, oldest: 2, position: 0 }).to_vec();
        let mut file = vec![0; SIZE];
        file[..first.len()].copy_from_slice(&first);
        let newest = Entry::decode(&file, 0).unwrap();
        let ring = Ring::after(newest.place, SIZE as u64);
        Model { file, builder, ring, written: BTreeMap::new(), random: Random::new(seed) }
    }

    /// Writes an entry with one record. Returns false if there is no room.
    fn write(&mut self, len: usize, oldest: u64) -> bool {
        self.builder.begin();
        let mark = self.ring.next();
        let payload = vec![u8::try_from(mark.sequence % 251).unwrap(); len];
        if len > 0 {
            if self.builder.room_with(1, len) > self.ring.largest() {
                return false;
            }
            let index = i32::try_from(mark.sequence % 5).unwrap();
            let segment = SegmentHeader::plain(partition(index), 7, 8);
            self.builder.push(&segment, mark.sequence * 100, |bytes| bytes.extend_from_slice(&payload));
        }
        let position = self.ring.place(self.builder.size()).expect("there is room");
        let bytes = self.builder.finish(EntryPlace { mark, oldest, position });
        let at = usize::try_from(position).unwrap();
        self.file[at..at + bytes.len()].copy_from_slice(bytes);
        self.ring.release(oldest);
        self.written.insert(mark.sequence, payload);
        true
    }

    fn entries(&self, range: std::ops::Range<u64>) -> impl Iterator<Item = Entry> {
        range
            .step_by(BLOCK_BYTES)
            .filter_map(|at| Entry::decode(&self.file[usize::try_from(at).unwrap()..], at))
    }

    fn find(&self) -> JournalContent {
        let mut survey = Survey::default();
        self.entries(0..SIZE as u64).for_each(|entry| survey.note_entry(&entry));
        let newest = survey.newest().unwrap().last;
        let runs = survey.runs().into_iter();
        let mut entries: Vec<_> = runs.flat_map(|run| self.entries(run.first.position..run.end)).collect();
        let mut tally = Tally::new(newest);
        entries.iter().for_each(|entry| tally.note_entry(entry));
        entries.retain(|entry| entry.place.mark.sequence >= newest.oldest);
        JournalContent { entries, newest, lost: tally.lost }
    }

    /// Whether the content has exactly the entries from `oldest` on.
    fn check(&self, content: &JournalContent, oldest: u64) {
        let found: Vec<_> = content.entries.iter().map(|entry| entry.place.mark.sequence).collect();
        let newest = *self.written.last_key_value().unwrap().0;
        assert_eq!(found, (oldest..=newest).collect::<Vec<_>>());
        for entry in &content.entries {
            let wanted = &self.written[&entry.place.mark.sequence];
            assert_eq!(
                entry.records.iter().map(|record| &record.bytes[..]).collect::<Vec<_>>().concat(),
                *wanted
            );
        }
    }
}

#[test]
fn what_is_needed_is_found_after_every_entry() {
    ringlog_seeds::Seeds::new(4, 50).run(|seed| {
        let mut model = Model::new(seed);
        let mut oldest = 2;
        for _ in 0..300 {
            let newest = model.ring.next().sequence;
            oldest += model.random.next_u64() % (newest - oldest + 1);
            let len = usize::try_from(model.random.next_u64()).unwrap_or(0) % (6 * BLOCK_BYTES) + 1;
            if !model.write(len, oldest) {
                // An entry without records always fits if it releases older entries.
                if oldest == model.ring.oldest() {
                    oldest += 1;
                }
                model.write(0, oldest);
            }
            let content = model.find();
            assert_eq!(content.lost, LostEntries::default());
            model.check(&content, oldest);
        }
        assert!(model.written.len() > 200);
    });
}

#[test]
fn an_entry_with_a_wrong_bit_is_never_taken() {
    let mut model = Model::new(1);
    for _ in 0..5 {
        assert!(model.write(3 * BLOCK_BYTES, 2));
    }
    let last = model.find().newest;
    let at = usize::try_from(last.position).unwrap();
    for byte in [0, 9, 13, 20, 90, 2 * BLOCK_BYTES] {
        model.file[at + byte] ^= 4;
        let content = model.find();
        assert_eq!((content.newest.mark.sequence, content.lost.count), (last.mark.sequence - 1, 0), "{byte}");
        model.file[at + byte] ^= 4;
    }
}

#[test]
fn a_progress_file_with_a_wrong_bit_says_nothing() {
    let durable = JournalMark { journal: 9, sequence: 70 };
    let progress = Progress { durable, size: 1 << 26, shards: 4, is_closed: true };
    let mut bytes = progress.encode();
    assert_eq!(Progress::decode(&bytes), Some(progress));
    for bit in 0..bytes.len() * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(Progress::decode(&bytes), None);
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
}

#[test]
fn damage_before_the_newest_entry_names_the_partitions() {
    let mut model = Model::new(1);
    for _ in 0..6 {
        assert!(model.write(BLOCK_BYTES, 2));
    }
    // Entries 2 to 7 have two blocks each, and follow the first entry.
    let block = |sequence: usize| BLOCK_BYTES * (1 + (sequence - 2) * 2);
    model.file[block(4)..block(4) + 100].fill(7);
    let lost = model.find().lost;
    assert_eq!(lost, LostEntries { count: 1, partitions: [partition(4)].into(), others: false });
    model.file[block(5)..block(5) + 100].fill(7);
    let lost = model.find().lost;
    assert_eq!(lost, LostEntries { count: 2, partitions: [partition(0)].into(), others: true });
}
