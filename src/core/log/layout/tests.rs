//! Compares a layout with a plain list of its fragments, and tests the pages of its index.

use super::*;
use crate::checkpoint::{Checkpoint, SegmentInfo, StoredSegment};
use crate::journal::ChainId;
use bytes::Bytes;
use ringlog_base::random::Random;
use ringlog_base::{PartitionIndex, TopicId, TopicPartition};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};

const KEY: TopicPartition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(3) };
const ID: PageId = PageId { partition: KEY, base_offset: 100, number: 0 };

/// A layout with its index file, and the truth.
#[derive(Clone)]
struct Segment {
    layout: Layout,
    index_file: Vec<u8>,
    /// The entry of each fragment, and whether the fragment is sorted.
    fragments: Vec<(IndexEntry, bool)>,
    /// The next address in each of two chains.
    tails: [Address; 2],
    stream: usize,
    next_offset: Offset,
}

fn address(entry: &IndexEntry) -> Address {
    entry.location.unwrap().address
}

impl Segment {
    fn new() -> Self {
        let tails = [0, 1].map(|stream| ChainId { run: 1, shard: 0, stream }.start());
        let (layout, next_offset) = (Layout::new(ID.base_offset), ID.base_offset);
        Segment { layout, index_file: Vec::new(), fragments: Vec::new(), tails, stream: 0, next_offset }
    }

    /// Appends a batch of one or more fragments, between those of other logs.
    fn append(&mut self, random: &mut Random, template: BatchMeta) {
        self.stream ^= usize::from(random.chance(3));
        let (position, timestamp_before) = (self.layout.end(), self.layout.largest_timestamp());
        let lens: Vec<u32> =
            (0..[1, 1, 1, 3][random.below(4) as usize]).map(|_| 1 + random.below(20_000) as u32).collect();
        let (bytes, max_timestamp) =
            (lens.iter().sum::<u32>() as usize, self.next_offset + random.below(50).cast_signed());
        for (index, len) in lens.into_iter().enumerate() {
            let tail = &mut self.tails[self.stream];
            *tail = if random.chance(10) {
                tail.file.next().at(56)
            } else {
                tail.plus(random.below(2) as usize * 999)
            };
            let (location, at) =
                (Location { address: *tail, len, crc: random.next_u64() as u32 }, self.layout.end());
            *tail = location.end();
            let (offset, begins_batch) = (self.next_offset, index == 0);
            self.fragments.push((
                IndexEntry { position: at, offset, timestamp_before, begins_batch, location: Some(location) },
                false,
            ));
            self.layout.push(location);
            if begins_batch {
                self.layout.note_batch(
                    &BatchMeta { base_offset: offset, bytes, max_timestamp, ..template },
                    position,
                );
            }
        }
        self.next_offset += 1 + random.below(5).cast_signed();
    }

    /// Finds a stretch of an extent as the sorter does. The extent may have no fragment at the wanted addresses.
    fn find_stretch(&self, random: &mut Random) -> Option<Sorted> {
        let extent =
            self.layout.extents().get(random.below(self.layout.extents().len() as u64 + 1) as usize)?;
        let (first, last) = (extent.files().start().number, extent.files().end().number);
        let file =
            extent.addresses.start.chain().file(first + random.below((last - first + 1).into()) as u32);
        let wanted = file.at(0)..[file.at(30_000), file.end(), file.next().end()][random.below(3) as usize];
        let fragments =
            || self.fragments.iter().map(|it| &it.0).filter(|it| extent.positions.contains(&it.position));
        let [from, to] = [wanted.start, wanted.end].map(|at| fragments().find(|it| address(it) >= at));
        let position = |it: Option<&IndexEntry>| it.map_or(extent.positions.end, |it| it.position);
        let addresses = wanted.start..to.map_or(extent.addresses.end, address);
        extent.overlaps(&wanted).then(|| Sorted { positions: position(from)..position(to), addresses })
    }

    fn sort(&mut self, stretch: Sorted) {
        let released = self.layout.note_sorted(stretch.clone()).expect("the extent is there");
        for (entry, is_sorted) in
            self.fragments.iter_mut().filter(|it| stretch.positions.contains(&it.0.position))
        {
            assert_has(&released, entry);
            *is_sorted = true;
        }
        assert!(stretch.positions.is_empty() || self.layout.note_sorted(stretch).is_none());
    }

    fn page(&self, number: u32) -> Page {
        let bytes = &self.index_file[number as usize * PAGE_BYTES..][..PAGE_BYTES];
        Page::decode(&Bytes::copy_from_slice(bytes), PageId { number, ..ID }).unwrap()
    }

    /// A batch boundary at or after a position.
    fn boundary(&self, random: &mut Random, least: u64) -> u64 {
        let from = self.fragments.len().saturating_sub(random.below(2) as usize * random.below(40) as usize);
        let next = self.fragments[from..].iter().find(|(it, _)| it.begins_batch && it.position >= least);
        next.map_or(self.layout.end(), |(it, _)| it.position)
    }

    fn truncate(&mut self, end: u64) {
        let mut pages = (0..self.layout.pages()).map(|number| (number, self.page(number)));
        let page = pages.rfind(|(_, page)| page.entries[0].position < end);
        let removed = self.layout.truncate(end, page);
        for (entry, _) in self.fragments.extract_if(.., |it| it.0.position >= end).filter(|it| !it.1) {
            assert_has(
                removed.iter().find(|extent| extent.positions.contains(&entry.position)).unwrap(),
                &entry,
            );
        }
    }

    /// Writes a checkpoint up to `end`. Returns the segment that a restart would make of it.
    fn checkpoint(&mut self, end: u64, inline_max: usize) -> Segment {
        let mut layout = self.layout.stored(end);
        self.index_file.truncate(layout.pages as usize * PAGE_BYTES);
        self.index_file.extend(layout.page_out(ID, end, inline_max));
        self.layout.note_paged(layout.pages, layout.paged_end);
        let segments = vec![StoredSegment { info: SegmentInfo { end, ..SegmentInfo::default() }, layout }];
        let decoded =
            Checkpoint::decode(Checkpoint { segments, ..Checkpoint::default() }.encode(KEY).into(), KEY)
                .unwrap();
        let layout = Layout::restore(
            ID.base_offset,
            end,
            self.layout.largest_timestamp(),
            &decoded.segments[0].layout,
        );
        let mut restarted = Segment { layout, ..self.clone() };
        restarted.fragments.retain(|(entry, _)| entry.position < end);
        restarted
    }

    fn check(&self) {
        let (layout, extents) = (&self.layout, self.layout.extents());
        assert_eq!(layout.end(), self.fragments.last().map_or(START, |last| last.0.end()));
        assert!(extents.iter().flat_map(|it| [it.positions.start, it.positions.end]).is_sorted());
        let unsorted = self.fragments.iter().filter(|it| !it.1).map(|(it, _)| it.end() - it.position);
        assert_eq!(extents.iter().map(Extent::bytes).sum::<u64>(), unsorted.sum());
        assert_eq!(layout.needs_file(), self.fragments.iter().any(|it| it.1));

        let mut index: Vec<IndexEntry> =
            (0..layout.pages()).flat_map(|number| self.page(number).entries).collect();
        index.extend(layout.entries_from(0).filter(|it| it.position >= layout.paged_end));
        assert!(index.is_sorted_by(|a, b| a.position < b.position && a.offset <= b.offset));
        assert!(index.is_sorted_by_key(|it| it.timestamp_before));
        let (mut found, mut last_batch) = (0, START);
        for (fragment, is_sorted) in &self.fragments {
            let entry = index.get(found).filter(|it| it.position == fragment.position);
            assert_eq!(layout.extent_at(fragment.position).is_none(), *is_sorted);
            if let Some(extent) = layout.extent_at(fragment.position) {
                assert_has(extent, fragment);
                assert_eq!(
                    entry.map(|it| it.location),
                    Some(fragment.location),
                    "a fragment in the journal has its entry"
                );
            }
            if fragment.begins_batch {
                assert!(
                    entry.is_none_or(|it| IndexEntry { location: fragment.location, ..*it } == *fragment),
                    "{entry:?}"
                );
                last_batch = if entry.is_some() { fragment.position } else { last_batch };
                assert!(fragment.position < last_batch + 4 * INTERVAL_BYTES, "a reader has little to skip");
                let near = layout.find(|it| it.offset <= fragment.offset).map(|it| it.position);
                assert!(near.is_none_or(|near| (last_batch..=fragment.position).contains(&near)), "{near:?}");
            }
            found += usize::from(entry.is_some());
        }
        assert_eq!(found, index.len(), "each entry is at a fragment");
    }
}

fn assert_has(extent: &Extent, fragment: &IndexEntry) {
    let location = fragment.location.unwrap();
    assert!(
        extent.addresses.start <= location.address && location.end() <= extent.addresses.end,
        "{extent:?} {fragment:?}"
    );
    assert!(extent.files().contains(&location.address.file));
}

#[test]
fn a_layout_knows_the_place_of_each_byte_through_all_that_happens_to_it() {
    let template = BatchMeta::read(&BatchBuilder::new(Codec::None, 0).record(0, None, None).build()).unwrap();
    let outcomes = Seeds::new(40, 5000).run(|seed| {
        let (random, mut it) = (&mut Random::new(seed), Segment::new());
        for _ in 0..80 {
            match random.below(12) {
                0..3 => (0..=random.below(6)).for_each(|_| it.append(random, template)),
                3..6 => {
                    let stretch = it.find_stretch(random);
                    // The extent may grow while it is sorted, and a checkpoint may take the new entries out of memory.
                    if random.chance(40) {
                        it.append(random, template);
                    }
                    if random.chance(20) {
                        it.checkpoint(it.layout.end(), 0);
                        it.layout.forget(true, |_| false);
                    }
                    stretch.into_iter().for_each(|stretch| it.sort(stretch));
                }
                6 => it.truncate(it.boundary(random, 0)),
                7..10 => {
                    let restarted =
                        it.checkpoint(it.boundary(random, it.layout.paged_end), random.below(9) as usize);
                    restarted.check();
                    it = if random.chance(30) { restarted } else { it };
                }
                _ => {
                    let cached_from = it.tails[0].file.number.saturating_sub(random.below(3) as u32);
                    it.layout.forget(true, |address| address.file.number > cached_from);
                }
            }
            it.check();
        }
        u64::from(it.layout.pages())
    });
    outcomes.assert_mean_above(2.0, "pages", |pages| *pages);
}

#[test]
fn a_sorted_or_paged_segment_gives_its_memory_back() {
    let template = BatchMeta::read(&BatchBuilder::new(Codec::None, 0).record(0, None, None).build()).unwrap();
    let (random, mut paged) = (&mut Random::new(1), Segment::new());
    (0..1000).for_each(|_| paged.append(random, template));
    let mut sorted = paged.clone();
    paged.checkpoint(paged.layout.end(), 0);
    paged.layout.forget(false, |_| true);
    assert_eq!(paged.layout.entries.len(), paged.fragments.len(), "readers of the cache need them");
    paged.layout.forget(false, |_| false);
    assert_eq!(paged.layout.memory_bytes(), 0);
    for Extent { positions, addresses, .. } in sorted.layout.extents().to_vec() {
        sorted.sort(Sorted { positions, addresses });
    }
    sorted.layout.forget(false, |_| false);
    assert!(sorted.layout.entries.len() as u64 <= sorted.layout.end() / INTERVAL_BYTES + 1);
    [paged, sorted].iter().for_each(Segment::check);
}

/// Entries with numbers of every size, which make pages of different lengths.
fn random_entries(random: &mut Random, count: u64) -> Vec<IndexEntry> {
    let (mut number, mut position) = (|| random.next_u64() >> random.below(64), START);
    let entry = |_| {
        let file = ChainId { run: number() as u32 % 2 * u32::MAX, shard: u16::MAX, stream: 3 }
            .file(number() as u32 % 2);
        let location = Location {
            address: file.at(number() as u32 / 2),
            len: 1 + number() as u32 % 99_999,
            crc: number() as u32,
        };
        let (offset, timestamp_before) = (number().cast_signed(), number().cast_signed().wrapping_neg());
        position += 100_000 + (number() >> 20);
        let (begins_batch, location) = (number() % 2 == 0, (number() % 4 > 0).then_some(location));
        IndexEntry { position, offset, timestamp_before, begins_batch, location }
    };
    (0..count).map(entry).collect()
}

#[test]
fn pages_round_trip_and_a_search_finds_the_right_one_with_few_reads() {
    Seeds::new(10, 1000).run(|seed| {
        let random = &mut Random::new(seed);
        let count = 1 + random.below(3000);
        let entries = random_entries(random, count);
        let end = entries[entries.len() - 1].end() + 1;
        let bytes = Bytes::from(Page::encode_all(ID, &entries, end));
        let decode =
            |number: u32| Page::decode(&bytes.slice(number as usize * PAGE_BYTES..), PageId { number, ..ID });
        let pages: Vec<Page> =
            (0..(bytes.len() / PAGE_BYTES) as u32).map(|number| decode(number).unwrap()).collect();
        assert!(pages.iter().flat_map(|page| &page.entries).eq(&entries));
        assert!(
            pages.iter().map(|it| it.end).eq(pages[1..].iter().map(|it| it.entries[0].position).chain([end]))
        );
        for position in
            pages.iter().flat_map(|it| [it.entries[0].position - 1, it.entries[0].position, it.end / 2])
        {
            let (count, is_before) = (pages.len() as u32, |it: &IndexEntry| it.position <= position);
            let expected = pages.iter().rposition(|page| is_before(&page.entries[0])).map(|it| it as u32);
            for guess in 0..count + 2 {
                let (mut search, mut best, mut reads) = (PageSearch::new(count, guess), None, 0);
                while let Some(number) = search.probe() {
                    best = if search.narrow(number, &pages[number as usize], is_before) {
                        Some(number)
                    } else {
                        best
                    };
                    reads += 1;
                }
                assert_eq!(best, expected);
                assert!(
                    reads <= if expected == Some(guess) { 2 } else { 3 + count.ilog2() },
                    "{reads} reads"
                );
            }
        }
    });
}

#[test]
fn a_page_with_a_flipped_bit_or_of_another_place_is_rejected() {
    let page = Page::encode_all(ID, &random_entries(&mut Random::new(1), 5), 1 << 60);
    let used = page.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for bit in 0..used * 8 {
        let mut flipped = page.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(Page::decode(&flipped.into(), ID).is_err(), "{bit}");
    }
    let partition = TopicPartition { partition: PartitionIndex(4), ..KEY };
    let ids = [ID, PageId { number: 1, ..ID }, PageId { base_offset: 0, ..ID }, PageId { partition, ..ID }];
    assert_eq!(ids.map(|id| Page::decode(&page.clone().into(), id).is_ok()), [true, false, false, false]);
}
