//! Iterates over the batches in a range of bytes by reading only their headers.

use super::header::BatchMeta;

/// An iterator over the whole batches in `bytes`: position and header of each. It ends before the first incomplete
/// batch.
#[derive(Clone, Debug)]
pub struct BatchIter<'a> {
    bytes: &'a [u8],
    position: usize,
}

#[must_use]
pub fn iter_batches(bytes: &[u8]) -> BatchIter<'_> {
    BatchIter { bytes, position: 0 }
}

impl BatchIter<'_> {
    /// The position after the last batch that was returned.
    #[must_use]
    pub fn position(&self) -> usize {
        self.position
    }
}

impl Iterator for BatchIter<'_> {
    type Item = (usize, BatchMeta);

    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.bytes.get(self.position..)?;
        let meta = BatchMeta::read(rest).filter(|meta| meta.bytes <= rest.len())?;
        let position = self.position;
        self.position += meta.bytes;
        Some((position, meta))
    }
}
