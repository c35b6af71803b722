//! Remembers across restarts by when each file of the journal must be gone.
//!
//! The deadlines are stored in one block, which is overwritten and so needs no space. Neighbouring files share the
//! earliest of their deadlines if the block can't list them one by one.

use crate::codec::{framed, put_signed, read_signed, unframed};
use crate::journal::FileId;
use bytes::Bytes;
use ringlog_base::Order;
use ringlog_base::limits::BLOCK_BYTES;
use std::ops::RangeInclusive;

const MAGIC: &[u8; 8] = b"RINGERA\x01";

/// A range takes at most 40 bytes.
const RANGES_MAX: usize = 100;

/// Ranges of files, in order, each with a deadline by the wall clock, in ms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Erasures(Vec<(RangeInclusive<FileId>, i64)>);

impl Erasures {
    /// Summarizes the deadlines of files, which must come in order.
    #[must_use]
    pub fn of(deadlines: &[(FileId, i64)]) -> Self {
        assert!(deadlines.is_sorted_by_key(|(file, _)| file), "the files are in order");
        // Ranges end where merging would cost most: between chains, at files without a deadline, and at leaps in time.
        let cost = |index: usize| {
            let [(file, before), (next, after)] = [deadlines[index - 1], deadlines[index]];
            (
                file.chain != next.chain,
                next.number.abs_diff(file.number).saturating_sub(1),
                after.abs_diff(before),
                index,
            )
        };
        let mut cuts: Vec<_> =
            (1..deadlines.len()).map(cost).filter(|it| (it.0, it.1, it.2) != (false, 0, 0)).collect();
        cuts.order();
        let mut ends: Vec<usize> = cuts.iter().rev().take(RANGES_MAX - 1).map(|cut| cut.3).collect();
        ends.push(deadlines.len());
        ends.order();
        let mut from = 0;
        let range = |end: usize| {
            let files = &deadlines[std::mem::replace(&mut from, end)..end];
            Some((files.first()?.0..=files.last()?.0, files.iter().map(|(_, deadline)| *deadline).min()?))
        };
        Erasures(ends.into_iter().filter_map(range).collect())
    }

    /// The deadline of a file, if it has one.
    #[must_use]
    pub fn deadline(&self, file: FileId) -> Option<i64> {
        let range = self.0.get(self.0.partition_point(|(files, _)| *files.end() < file));
        range.filter(|(files, _)| files.contains(&file)).map(|(_, deadline)| *deadline)
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        for (files, deadline) in &self.0 {
            files.start().encode(&mut body);
            files.end().encode(&mut body);
            put_signed(&mut body, *deadline);
        }
        let block = framed(MAGIC, &body);
        assert!(block.len() <= BLOCK_BYTES, "the ranges fit into a block");
        block
    }

    /// Decodes what `encode` wrote. `None` if the bytes are damaged.
    #[must_use]
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let (r, mut ranges) = (&mut unframed(MAGIC, bytes).ok()?, Vec::new());
        while r.remaining() > 0 {
            ranges.push((FileId::decode(r).ok()?..=FileId::decode(r).ok()?, read_signed(r).ok()?));
        }
        Some(Erasures(ranges))
    }
}
