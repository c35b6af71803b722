//! Decompresses snappy: xerial's framing, as Java's clients write it, or one raw block, as librdkafka and franz-go do.
//!
//! The library decompresses a block as a whole. A raw block may be as large as its batch, so `LargeBlock` decompresses
//! it piece by piece (`format_description.txt` in snappy's sources).

use super::{CompressError, XERIAL, interrupted};
use ringlog_base::limits::DECOMPRESS_MEMORY_MAX;
use std::io::{self, Read};
use std::ops::Range;

/// The bytes of a large block that are examined between two calls of the interrupt.
const PIECE_BYTES: usize = 64 * 1024;

/// Snappy's best ratio is 64 bytes from a copy of three bytes.
const RATIO_MAX: usize = 22;

/// Most encoders refer to no more than this much of their earlier output.
const WINDOW_BYTES_MIN: usize = 64 * 1024;

/// The blocks after xerial's header. Only its signature counts, as in the clients: Redpanda has written the two versions
/// that follow it as little-endian.
fn framed_blocks(bytes: &[u8]) -> Option<&[u8]> {
    const SIGNATURE_BYTES: usize = 8;
    bytes.get(XERIAL.len()..).filter(|_| bytes.starts_with(&XERIAL[..SIGNATURE_BYTES]))
}

/// An upper bound for the output of one block. Only the first blocks are looked at, because there may be millions.
pub(super) fn largest_block_bytes(bytes: &[u8]) -> usize {
    const EXAMINED_BLOCKS_MAX: usize = 4096;
    let claimed = |block: &[u8]| snap::raw::decompress_len(block).unwrap_or(0);
    let Some(mut rest) = framed_blocks(bytes) else { return claimed(bytes) };
    let next_block = || {
        let (length, blocks) = rest.split_first_chunk::<4>()?;
        let (block, later) = blocks.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        rest = later;
        Some(block)
    };
    let largest = std::iter::from_fn(next_block).take(EXAMINED_BLOCKS_MAX).map(claimed).max();
    largest.unwrap_or(0).max(rest.len().saturating_mul(RATIO_MAX))
}

pub(super) struct SnappyBlocks<B, I> {
    bytes: B,
    window_bytes_max: usize,
    interrupt: I,
    /// Position of the next block.
    at: usize,
    framed: bool,
    large: Option<LargeBlock>,
    /// A whole block, or the window of a large block.
    output: Vec<u8>,
    unread: Range<usize>,
}

impl<B: AsRef<[u8]>, I: Fn() -> bool> SnappyBlocks<B, I> {
    pub(super) fn new(bytes: B, window_bytes_max: usize, interrupt: I) -> Self {
        let framed = framed_blocks(bytes.as_ref()).is_some();
        let at = if framed { XERIAL.len() } else { 0 };
        SnappyBlocks {
            bytes,
            window_bytes_max,
            interrupt,
            at,
            framed,
            large: None,
            output: Vec::new(),
            unread: 0..0,
        }
    }

    /// Begins the next block. Returns false at the end. The claimed length is checked before memory is allocated for it
    /// (see CVE-2023-34455).
    fn next_block(&mut self) -> Result<bool, CompressError> {
        let rest = &self.bytes.as_ref()[self.at..];
        if rest.is_empty() {
            return Ok(false);
        }
        let (head, length) = if self.framed {
            let length = rest.first_chunk::<4>().ok_or(CompressError::Damaged)?;
            (4, usize::try_from(u32::from_be_bytes(*length)).map_err(|_| CompressError::Damaged)?)
        } else {
            (0, rest.len())
        };
        let block = rest[head..].get(..length).ok_or(CompressError::Damaged)?;
        let claimed = snap::raw::decompress_len(block).map_err(|_| CompressError::Damaged)?;
        if claimed > block.len().saturating_mul(RATIO_MAX) {
            return Err(CompressError::TooLarge);
        }
        let end = self.at + head + length;
        if claimed > DECOMPRESS_MEMORY_MAX {
            // The elements follow the varint with the claimed length.
            let varint_bytes = 1 + block.iter().take_while(|byte| **byte >= 0x80).count();
            self.large = Some(LargeBlock::new(self.at + head + varint_bytes..end, claimed));
        } else {
            self.output.resize(claimed, 0);
            let decompressed = snap::raw::Decoder::new().decompress(block, &mut self.output);
            decompressed.map_err(|_| CompressError::Damaged)?;
            self.unread = 0..claimed;
        }
        self.at = end;
        Ok(true)
    }

    /// Makes progress towards up to `bytes` of output. Returns false at the end.
    fn advance(&mut self, bytes: usize) -> Result<bool, CompressError> {
        let Some(large) = self.large.as_mut().filter(|large| large.left > 0) else {
            return self.next_block();
        };
        let input = &self.bytes.as_ref()[..large.end];
        if large.examined == large.end {
            self.unread = large.decompress(input, &mut self.output, bytes)?;
        } else if (self.interrupt)() {
            return Err(CompressError::Interrupted);
        } else {
            large.examine(input, self.window_bytes_max)?;
        }
        Ok(true)
    }
}

impl<B: AsRef<[u8]>, I: Fn() -> bool> Read for SnappyBlocks<B, I> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && !into.is_empty() {
            match self.advance(into.len()) {
                Ok(true) => {}
                Ok(false) => return Ok(0),
                Err(CompressError::Interrupted) => return Err(interrupted()),
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        let count = (&self.output[self.unread.clone()]).read(into)?;
        self.unread.start += count;
        Ok(count)
    }
}

/// A part of a block's output.
#[derive(Clone, Copy)]
struct Element {
    bytes: usize,
    /// How far back the output is that the element repeats. `None` if its bytes follow in the input.
    distance: Option<usize>,
}

impl Element {
    /// Decodes the element at a position, and moves the position behind its header.
    fn read(input: &[u8], at: &mut usize) -> Result<Self, CompressError> {
        let mut number = |width: usize| {
            let bytes = input.get(*at..*at + width).ok_or(CompressError::Damaged)?;
            *at += width;
            Ok::<_, CompressError>(bytes.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
        };
        let tag = number(1)?;
        let (bytes, distance) = match (tag & 3, tag >> 2) {
            (0, upper @ ..60) => (upper + 1, None),
            (0, upper) => (number(upper - 59)? + 1, None),
            (1, upper) => (4 + (upper & 7), Some((upper >> 3) << 8 | number(1)?)),
            (2, upper) => (upper + 1, Some(number(2)?)),
            (_, upper) => (upper + 1, Some(number(4)?)),
        };
        Ok(Element { bytes, distance })
    }
}

/// A block that is read twice. It doesn't declare its window, so the first pass finds that, and checks the elements.
struct LargeBlock {
    /// The positions in the input of the first pass, of the second pass, and of the block's end.
    examined: usize,
    at: usize,
    end: usize,
    examined_output: usize,
    window_bytes: usize,
    /// The output that the second pass has yet to write, and where it continues in the window, which is a ring.
    left: usize,
    to: usize,
    /// What is left of the element at which the second pass has stopped.
    element: Element,
}

impl LargeBlock {
    fn new(Range { start, end }: Range<usize>, claimed: usize) -> Self {
        LargeBlock {
            examined: start,
            at: start,
            end,
            examined_output: 0,
            window_bytes: WINDOW_BYTES_MIN,
            left: claimed,
            to: 0,
            element: Element { bytes: 0, distance: None },
        }
    }

    fn examine(&mut self, input: &[u8], window_bytes_max: usize) -> Result<(), CompressError> {
        let piece_end = self.end.min(self.examined + PIECE_BYTES);
        let (mut at, mut output) = (self.examined, self.examined_output);
        while at < piece_end {
            let Element { bytes, distance } = Element::read(input, &mut at)?;
            match distance {
                None => at += bytes,
                Some(distance) if distance == 0 || distance > output => return Err(CompressError::Damaged),
                Some(distance) if distance > window_bytes_max => return Err(CompressError::TooLarge),
                Some(distance) => self.window_bytes = self.window_bytes.max(distance),
            }
            output += bytes;
        }
        if at > self.end || at == self.end && output != self.left {
            return Err(CompressError::Damaged);
        }
        (self.examined, self.examined_output) = (at, output);
        Ok(())
    }

    /// Writes up to `bytes` into the window, and returns where they are.
    fn decompress(
        &mut self,
        input: &[u8],
        window: &mut Vec<u8>,
        bytes: usize,
    ) -> Result<Range<usize>, CompressError> {
        let (size, begin) = (self.window_bytes, self.to % self.window_bytes);
        let (mut to, end) = (begin, size.min(begin + bytes.min(self.left)));
        // Only the pages that are written take memory, and no step has to clear or move the whole window.
        window.reserve_exact(size.saturating_sub(window.len()));
        window.resize(window.len().max(end), 0);
        while to < end {
            if self.element.bytes == 0 {
                self.element = Element::read(input, &mut self.at)?;
            }
            let mut count = self.element.bytes.min(end - to);
            if let Some(distance) = self.element.distance {
                let from = if distance <= to { to - distance } else { to + size - distance };
                count = count.min(size - from);
                if count <= distance {
                    window.copy_within(from..from + count, to);
                } else {
                    // The element repeats bytes that it writes itself.
                    (0..count).for_each(|nth| window[to + nth] = window[from + nth]);
                }
            } else {
                window[to..to + count].copy_from_slice(&input[self.at..self.at + count]);
                self.at += count;
            }
            self.element.bytes -= count;
            to += count;
        }
        (self.to, self.left) = (end, self.left - (end - begin));
        Ok(begin..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decompresses the elements of a block as those of a large one.
    fn in_pieces(elements: &[u8], claimed: usize, window_bytes_max: usize) -> Result<Vec<u8>, CompressError> {
        let mut blocks = SnappyBlocks::new(elements, window_bytes_max, || false);
        (blocks.at, blocks.large) = (elements.len(), Some(LargeBlock::new(0..elements.len(), claimed)));
        let mut plain = Vec::new();
        blocks.read_to_end(&mut plain)?;
        Ok(plain)
    }

    fn text(bytes: usize) -> Vec<u8> {
        let line =
            |nth: usize| format!("{} {}\n", nth.wrapping_mul(2_654_435_761) % 9973, "ab".repeat(nth % 50));
        (0..).flat_map(|nth| line(nth).into_bytes()).take(bytes).collect()
    }

    #[test]
    fn a_large_block_takes_a_small_window_and_can_be_interrupted() {
        let plain = text(DECOMPRESS_MEMORY_MAX + 1);
        let block = snap::raw::Encoder::new().compress_vec(&plain).unwrap();
        let calls = std::cell::Cell::new(0);
        let mut blocks =
            SnappyBlocks::new(&block, DECOMPRESS_MEMORY_MAX, || calls.replace(calls.get() + 1) == 2);
        let mut output = Vec::new();
        assert_eq!(blocks.read_to_end(&mut output).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        blocks.read_to_end(&mut output).unwrap();
        assert!(output == plain);
        assert_eq!(blocks.output.capacity(), WINDOW_BYTES_MIN);
    }

    #[test]
    fn the_versions_in_the_header_of_a_frame_are_ignored() {
        let (plain, mut output) = (text(100_000), Vec::new());
        let mut framed = crate::compress::compress(crate::batch::Codec::Snappy, &plain);
        let largest = largest_block_bytes(&framed);
        framed[8..16].copy_from_slice(&[1, 0, 0, 0, 1, 0, 0, 0]);
        SnappyBlocks::new(&framed, DECOMPRESS_MEMORY_MAX, || false).read_to_end(&mut output).unwrap();
        assert!(output == plain && largest_block_bytes(&framed) == largest);
    }

    #[test]
    fn the_window_is_as_large_as_the_farthest_copy() {
        let (literal, distance) = (text(100_000), 70_001_u32);
        let mut elements = [&[62 << 2], &99_999_u32.to_le_bytes()[..3], &literal].concat();
        let mut plain = literal;
        for _ in 0..3000 {
            elements.extend([63 << 2 | 3].into_iter().chain(distance.to_le_bytes()));
            plain.extend_from_within(plain.len() - distance as usize..plain.len() - distance as usize + 64);
        }
        assert_eq!(in_pieces(&elements, plain.len(), 70_000), Err(CompressError::TooLarge));
        assert!(in_pieces(&elements, plain.len(), 70_001) == Ok(plain));
    }

    #[test]
    fn damage_has_the_same_result_as_in_the_library() {
        let block = snap::raw::Encoder::new().compress_vec(&text(1500)).unwrap();
        for (at, value) in (2..block.len()).flat_map(|at| [0, 1, 2, 3, 0xf0, 0xff].map(|value| (at, value))) {
            let mut changed = block.clone();
            changed[at] = value;
            for damaged in [&changed[..], &changed[..=at]] {
                let expected = snap::raw::Decoder::new().decompress_vec(damaged).ok();
                assert!(in_pieces(&damaged[2..], 1500, usize::MAX).ok() == expected, "{value} at {at}");
            }
        }
    }
}
