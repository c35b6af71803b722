use super::*;
use ringlog_base::{LeaderEpoch, ProducerEpoch, ProducerId};
use ringlog_wire::batch::{BatchBuilder, BatchRewriter, Codec, EndMarker, patch_offsets};

const NOW: i64 = 1 << 40;

/// A log in which each record has its offset as its timestamp. Producer 0 is aborted.
#[derive(Default)]
struct Log {
    batches: Vec<(BatchMeta, Bytes)>,
    waiting: Vec<Offset>,
    end: Offset,
    reads: usize,
}

impl Log {
    fn push(&mut self, batch: Bytes) {
        let meta = BatchMeta::read(&batch).unwrap();
        self.end = meta.last_offset() + 1;
        self.batches.push((meta, batch));
    }

    /// Appends a batch, of which compaction has left the records that `kept` selects.
    fn write(&mut self, producer: i64, codec: Codec, kept: &[bool], value: &[u8]) {
        let offsets = (self.end..).take(kept.len());
        let builder = BatchBuilder::new(codec, self.end).producer(producer, 0, 0);
        let builder = offsets.clone().fold(builder, |it, offset| it.record(offset, Some(b"k"), Some(value)));
        let mut batch = builder.build_at(self.end, LeaderEpoch(0));
        if kept.contains(&false) {
            let mut rewriter = BatchRewriter::new(&batch, kept.to_vec(), None).unwrap();
            batch = std::iter::repeat_with(|| rewriter.step().unwrap()).flatten().next().unwrap().into();
        }
        self.waiting
            .extend(offsets.zip(kept).filter(|(_, kept)| **kept && producer != 0).map(|(offset, _)| offset));
        self.push(batch);
    }

    fn mark(&mut self) {
        let marker = EndMarker { committed: true, coordinator_epoch: 0 };
        let mut batch = marker.build(ProducerId(1), ProducerEpoch(0), 0).to_vec();
        patch_offsets(&mut batch, self.end, LeaderEpoch(0));
        self.push(batch.into());
    }

    fn bounds(&self) -> Bounds {
        Bounds { start: 0, stable: self.end, end: self.end, dense_from: self.end, counted_bytes_max: 1 << 20 }
    }

    /// Reads what the census asks for.
    fn count(&mut self, census: &mut Census, committed: Offset, bounds: Bounds) -> Lag {
        loop {
            let count = census.count(committed, bounds, NOW);
            let Some(Read { offsets, bytes_max }) = count.next_read else { return count.lag };
            let mut bytes = Vec::new();
            for (meta, batch) in self.batches.iter().filter(|(it, _)| it.last_offset() >= offsets.start) {
                if meta.base_offset >= offsets.end
                    || !bytes.is_empty() && bytes.len() + batch.len() > bytes_max
                {
                    break;
                }
                bytes.extend_from_slice(batch);
            }
            self.reads += 1;
            if !census.add(&offsets, &bytes.into(), &mut |meta, _| meta.producer_id.0 == 0) {
                census.add_absent(offsets);
            }
        }
    }

    fn expected(&self, committed: Offset, stable: Offset) -> Lag {
        let waiting = Vec::from_iter(self.waiting.iter().filter(|it| **it >= committed));
        let ready = waiting.iter().filter(|it| committed > stable || ***it < stable).count();
        let age_ms = waiting.first().map_or(0, |it| NOW.abs_diff(**it));
        Lag {
            records: waiting.len().try_into().unwrap(),
            ready: ready.try_into().unwrap(),
            age_ms,
            ..Lag::NONE
        }
    }
}

#[test]
fn every_reader_gets_the_number_and_the_age_of_its_records() {
    let mut log = Log::default();
    for codec in [Codec::None, Codec::Zstd] {
        log.write(1, codec, &[false, true, false, true, true, false], b"v");
        log.end += 3;
        log.write(0, codec, &[true; 3], b"v");
        log.write(1, codec, &[true; 2], b"v");
        log.write(0, codec, &[true; 2], b"v");
        log.mark();
        log.mark();
    }
    let dense_from = log.end;
    log.write(1, Codec::Lz4, &[true; 4], b"v");
    for (stable, dense_from) in
        [(log.end, log.end), (log.end, dense_from), (12, dense_from), (dense_from, dense_from)]
    {
        let (bounds, mut census) = (Bounds { stable, dense_from, ..log.bounds() }, Census::default());
        // The readers come in an order that makes their stretches overlap in every way.
        for (nth, committed) in (0..200).map(|it| it * 17 % 45 - 1).enumerate() {
            assert_eq!(
                log.count(&mut census, committed, bounds),
                log.expected(committed, stable),
                "{committed} {bounds:?}"
            );
            if nth % 7 == 0 {
                census.tidy();
            }
        }
    }
}

#[test]
fn a_lag_without_markers_takes_one_read_and_a_repeated_question_none() {
    let (mut log, mut census) = (Log::default(), Census::default());
    log.write(1, Codec::None, &[true; 10], b"v");
    let bounds = Bounds { start: 4, stable: 1 << 50, end: 1 << 50, dense_from: 0, ..log.bounds() };
    for _ in 0..3 {
        let lag = log.count(&mut census, 2, bounds);
        assert_eq!(
            (lag.records, lag.is_estimate, lag.age_ms, log.reads),
            ((1 << 50) - 4, false, NOW.abs_diff(4), 1)
        );
        census.tidy();
    }
    census.tidy();
    assert_eq!(census.stretches(), 0, "nobody asks any more");
}

#[test]
fn a_long_lag_is_estimated_from_few_reads() {
    let (mut log, mut census) = (Log::default(), Census::default());
    for nth in 0..6000 {
        log.write(i64::from(nth < 2000 || nth % 2 == 0), Codec::None, &[true; 3], &[0; 2000]);
        log.mark();
    }
    let lag = log.count(&mut census, 0, log.bounds());
    assert!(lag.is_estimate && (11_400..12_600).contains(&lag.records) && lag.is_age_known, "{lag:?}");
    assert!(log.reads <= 20, "{}", log.reads);
    let near_end = log.end - 400;
    assert_eq!(log.count(&mut census, near_end, log.bounds()), log.expected(near_end, log.end));
}

#[test]
fn a_lag_of_0_is_never_an_estimate() {
    let (mut log, mut census) = (Log::default(), Census::default());
    (0..100).for_each(|_| log.write(0, Codec::None, &[true], &[0; 100_000]));
    assert!(census.count(0, log.bounds(), NOW).lag.is_estimate);
    assert_eq!(log.count(&mut census, 0, log.bounds()), Lag::NONE);
    census.tidy();
    assert_eq!(census.stretches(), 1);
    census.forget(50..51);
    assert!(census.count(0, log.bounds(), NOW).lag.records > 0);
}

#[test]
fn a_timestamp_in_the_future_tells_no_age() {
    let (mut log, mut census) = (Log::default(), Census::default());
    log.write(1, Codec::None, &[true; 10], b"v");
    log.count(&mut census, 5, log.bounds());
    assert_eq!([4, 5].map(|now_ms| census.count(5, log.bounds(), now_ms).lag.is_age_known), [false, true]);
}
