//! Decompresses a batch in steps between which the shard does other work. A step has a limit on its input as well as on
//! its output.

use super::{CompressError, DecompressLimits, decoder};
use crate::batch::Codec;
use bytes::Bytes;
use ringlog_base::limits::DECOMPRESS_STEP_BYTES;
use std::cell::Cell;
use std::io::{self, BufRead, Read};
use std::rc::Rc;

/// The buffer holds the output of one step, plus the first fields of a record that begins at the end of that output.
const BUFFER_BYTES: usize = DECOMPRESS_STEP_BYTES + 256;

/// Maximum number of pieces of compressed input that one call of `prepare_step` decodes, which bounds its time.
const PIECES_PER_STEP: usize = 2;

pub(crate) struct StepDecompressor {
    decoder: Box<dyn Read>,
    /// The pieces of input that the decoder has begun in this step.
    pieces: Rc<Cell<usize>>,
    /// The buffer grows as needed, because most batches are small. `at..end` is unread.
    buffer: Vec<u8>,
    at: usize,
    end: usize,
    /// The result of decompression, once it has ended. An error is reported only after the bytes before it have been
    /// read.
    outcome: Option<io::Result<()>>,
}

impl StepDecompressor {
    pub(crate) fn new(codec: Codec, bytes: Bytes) -> Result<Self, CompressError> {
        let (pieces, buffer) = (Rc::new(Cell::new(0)), vec![0; (bytes.len() + 256).min(BUFFER_BYTES)]);
        let begun = pieces.clone();
        let decoder = decoder(codec, bytes, DecompressLimits::STORED, move || {
            begun.replace(begun.get() + 1) >= PIECES_PER_STEP
        })?;
        Ok(StepDecompressor { decoder, pieces, buffer, at: 0, end: 0, outcome: None })
    }

    /// Decompresses up to `DECOMPRESS_STEP_BYTES` ahead. Returns false if the caller must call again before it reads.
    pub(crate) fn prepare_step(&mut self) -> bool {
        self.buffer.copy_within(self.at..self.end, 0);
        (self.at, self.end) = (0, self.end - self.at);
        self.pieces.set(0);
        while self.end < BUFFER_BYTES && self.outcome.is_none() {
            if self.end == self.buffer.len() {
                self.buffer.resize((4 * self.end).min(BUFFER_BYTES), 0);
            }
            match self.decoder.read(&mut self.buffer[self.end..]) {
                Ok(0) => self.outcome = Some(Ok(())),
                Ok(bytes) => self.end += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                Err(error) => self.outcome = Some(Err(error)),
            }
        }
        true
    }

    #[cold]
    fn refill(&mut self) -> io::Result<()> {
        while self.at == self.end {
            match &mut self.outcome {
                None => _ = self.prepare_step(),
                Some(Ok(())) => break,
                Some(Err(error)) => return Err(std::mem::replace(error, error.kind().into())),
            }
        }
        Ok(())
    }
}

impl BufRead for StepDecompressor {
    #[inline]
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.at == self.end {
            self.refill()?;
        }
        Ok(&self.buffer[self.at..self.end])
    }

    fn consume(&mut self, bytes: usize) {
        self.at += bytes;
    }
}

impl Read for StepDecompressor {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(into)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compress::{GZIP_PIECE_BYTES, ZSTD_PIECE_BYTES, compress};

    #[test]
    fn input_that_yields_little_takes_many_steps() {
        for (codec, piece_bytes) in [(Codec::Gzip, GZIP_PIECE_BYTES), (Codec::Zstd, ZSTD_PIECE_BYTES)] {
            // With many tiny frames, the input is split within frame headers, data and checksums.
            let frame = compress(codec, b"ab");
            let frames = 20 * piece_bytes / frame.len();
            let mut source = StepDecompressor::new(codec, frame.repeat(frames).into()).unwrap();
            let mut plain = Vec::new();
            let steps = std::iter::from_fn(|| (!source.prepare_step()).then_some(())).count();
            source.read_to_end(&mut plain).unwrap();
            assert!(steps >= 18 / PIECES_PER_STEP, "{codec:?}: {steps}");
            assert!(plain == b"ab".repeat(frames), "{codec:?}");
        }
    }
}
