//! A contiguous range of a segment whose bytes are in many buffers: cached chunks, cached windows, and new reads.

use bytes::Bytes;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_wire::batch::BatchMeta;
use std::collections::VecDeque;

/// Contiguous pieces of a segment. If the log was written in small flushes, a fetch may consist of thousands of them,
/// so they are found by binary search.
#[derive(Debug)]
pub struct Rope {
    start: u64,
    /// The position and bytes of each piece. No piece is empty.
    pieces: VecDeque<(u64, Bytes)>,
    end: u64,
}

impl Rope {
    #[must_use]
    pub fn at(start: u64) -> Self {
        Rope { start, pieces: VecDeque::new(), end: start }
    }

    #[must_use]
    pub fn start(&self) -> u64 {
        self.start
    }

    #[must_use]
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Adds a piece. It must begin at or before the end of the rope.
    pub fn push(&mut self, position: u64, bytes: &Bytes) {
        let skip = usize::try_from(self.end - position).expect("pieces are small");
        if skip < bytes.len() {
            self.pieces.push_back((self.end, bytes.slice(skip..)));
            self.end = position + bytes.len() as u64;
        }
    }

    /// Adds a piece at the end.
    pub fn append(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            let position = self.end;
            self.end += bytes.len() as u64;
            self.pieces.push_back((position, bytes));
        }
    }

    /// Releases the pieces before a position, so that a scan doesn't keep the whole segment in memory.
    pub fn release(&mut self, position: u64) {
        while self.pieces.front().is_some_and(|(at, piece)| at + piece.len() as u64 <= position) {
            self.pieces.pop_front();
        }
        self.start = self.start.max(position.min(self.end));
    }

    /// The index of the piece that contains a position.
    fn index_of(&self, position: u64) -> usize {
        self.pieces.partition_point(|(at, _)| *at <= position).saturating_sub(1)
    }

    /// The bytes between two positions, as slices of the pieces.
    #[must_use]
    pub fn slices(&self, from: u64, to: u64) -> Vec<Bytes> {
        assert!(self.start <= from && from <= to && to <= self.end, "the rope has these bytes");
        let mut slices = Vec::new();
        for (at, piece) in self.pieces.range(self.index_of(from).min(self.pieces.len())..) {
            let (low, high) = (from.max(*at), to.min(at + piece.len() as u64));
            if low >= high {
                break;
            }
            let index = |position: u64| usize::try_from(position - at).expect("pieces are small");
            slices.push(piece.slice(index(low)..index(high)));
        }
        slices
    }

    /// The header of the batch at a position. `None` if the rope doesn't have all of it.
    #[must_use]
    pub fn header(&self, position: u64) -> Option<BatchMeta> {
        let end = position + BATCH_HEADER_BYTES as u64;
        if position < self.start || end > self.end {
            return None;
        }
        let (at, piece) = self.pieces.get(self.index_of(position))?;
        let index = usize::try_from(position - at).expect("pieces are small");
        if end <= at + piece.len() as u64 {
            return BatchMeta::read(&piece[index..]);
        }
        BatchMeta::read(&self.slices(position, end).concat())
    }
}

/// The batches of a read, each with its header.
pub struct Batches {
    rope: Rope,
    /// The header of each batch, and its position among the bytes.
    pub headers: Vec<(BatchMeta, u64)>,
}

impl Batches {
    /// `pieces` are whole batches, cut at any bytes.
    #[must_use]
    pub fn new(pieces: Vec<Bytes>) -> Self {
        let (mut rope, mut headers, mut position) = (Rope::at(0), Vec::new(), 0);
        pieces.into_iter().for_each(|piece| rope.append(piece));
        while let Some(meta) = rope.header(position).filter(|meta| position + meta.bytes as u64 <= rope.end())
        {
            headers.push((meta, position));
            position += meta.bytes as u64;
        }
        Batches { rope, headers }
    }

    /// The bytes between two positions, without a copy.
    #[must_use]
    pub fn slices(&self, positions: std::ops::Range<u64>) -> Vec<Bytes> {
        self.rope.slices(positions.start, positions.end)
    }

    /// One batch in one piece.
    #[must_use]
    pub fn whole(&self, (meta, position): &(BatchMeta, u64)) -> Bytes {
        match self.slices(*position..position + meta.bytes as u64).as_slice() {
            [only] => only.clone(),
            pieces => pieces.concat().into(),
        }
    }
}

/// The first batches whose total size is at most `max_bytes`.
#[must_use]
pub fn batches_within(pieces: Vec<Bytes>, max_bytes: usize) -> Vec<Bytes> {
    let mut rope = Rope::at(0);
    for piece in pieces {
        rope.push(rope.end(), &piece);
    }
    let mut end = 0;
    while let Some(meta) = rope.header(end) {
        let next = end + meta.bytes as u64;
        if next > rope.end() || next > max_bytes as u64 {
            break;
        }
        end = next;
    }
    rope.slices(0, end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::batch::{BatchBuilder, Codec};

    /// A rope over `bytes` from position 100 on, in pieces of `piece` bytes that overlap by 3.
    fn rope(bytes: &Bytes, piece: usize) -> Rope {
        let mut rope = Rope::at(100);
        while rope.end() < 100 + bytes.len() as u64 {
            let at = usize::try_from(rope.end() - 100).unwrap().saturating_sub(3);
            rope.push(100 + at as u64, &bytes.slice(at..bytes.len().min(at + piece)));
        }
        rope
    }

    #[test]
    fn any_range_comes_back_from_any_pieces() {
        let bytes: Bytes = (0..200_u8).collect::<Vec<_>>().into();
        for piece in [4, 7, 50, 500] {
            let rope = rope(&bytes, piece);
            for from in (0..200_u64).step_by(3) {
                for to in (from..200).step_by(7) {
                    let found = rope.slices(100 + from, 100 + to).concat();
                    assert_eq!(found, bytes[usize::try_from(from).unwrap()..usize::try_from(to).unwrap()]);
                }
            }
        }
    }

    #[test]
    fn headers_are_found_across_pieces_and_after_a_release() {
        let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[1; 300])).build();
        let two: Bytes = [&batch[..], &batch[..]].concat().into();
        let second = 100 + batch.len() as u64;
        for piece in [10, 64, 1000] {
            let mut rope = rope(&two, piece);
            assert_eq!(rope.header(second), BatchMeta::read(&batch));
            rope.release(second);
            assert_eq!((rope.header(second), rope.header(100)), (BatchMeta::read(&batch), None));
            assert_eq!(rope.slices(second, rope.end()).concat(), batch);
            assert!(rope.pieces.iter().map(|(_, piece)| piece.len()).sum::<usize>() < batch.len() + piece);
        }
    }

    #[test]
    fn batches_that_fit_are_kept_whole_wherever_pieces_end() {
        let batch = BatchBuilder::new(Codec::None, 0).record(0, None, Some(&[7; 100])).build();
        let all = [&batch[..]; 3].concat();
        for piece in [1, 60, 61, 100, batch.len(), batch.len() + 1, all.len()] {
            let pieces = || all.chunks(piece).map(Bytes::copy_from_slice).collect::<Vec<_>>();
            for fits in 0..=all.len() {
                let kept = batches_within(pieces(), fits).concat();
                assert_eq!(kept, all[..fits / batch.len() * batch.len()], "{piece} {fits}");
            }
        }
    }
}
