//! The compression codecs of record batches. Clients' batches are decompressed to check their records, and normally
//! stored as they were sent. The broker compresses only its own records, batches that compaction rewrites, and batches
//! that a topic's `compression.type` converts to another codec.

mod snappy;
mod steps;

use super::batch::Codec;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use ringlog_base::job::{Interrupt, NEVER};
use ringlog_base::limits::{
    DECOMPRESS_MEMORY_MAX, DECOMPRESSED_BYTES_MAX, FRAME_BYTES_MAX, ZSTD_WINDOW_LOG_MAX,
};
use snappy::SnappyBlocks;
use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, Read, Write};
pub(crate) use steps::StepDecompressor;

/// Why data can't be decompressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressError {
    /// The data isn't valid for the codec.
    Damaged,
    /// The data exceeds its `DecompressLimits`.
    TooLarge,
    /// The caller has stopped the work, because it takes too long.
    Interrupted,
}

impl fmt::Display for CompressError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CompressError::Damaged => "the compressed data is damaged",
            CompressError::TooLarge => "the data is too large when decompressed",
            CompressError::Interrupted => "decompressing the data takes too long",
        })
    }
}

impl std::error::Error for CompressError {}

impl From<io::Error> for CompressError {
    /// The codecs report all errors as I/O errors. A `CompressError` inside one is unwrapped, and any other error means
    /// damaged data.
    fn from(error: io::Error) -> Self {
        let own = error.get_ref().and_then(|inner| inner.downcast_ref::<CompressError>());
        own.copied().unwrap_or(CompressError::Damaged)
    }
}

/// What decompressing one batch may cost. Clients choose both, whatever the size of the compressed batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecompressLimits {
    /// The size of the decompressed records.
    pub bytes_max: usize,
    /// The earlier output that the decoder keeps in memory.
    pub window_bytes_max: usize,
}

impl DecompressLimits {
    /// What every topic allows.
    pub const LOWEST: Self = Self::of_topic(0);

    /// For a batch from a log. It was within the limits of its topic when it arrived, but these may be lower now.
    pub const STORED: Self = Self::of_topic(usize::MAX);

    /// The limits of a topic with this `max.message.bytes`. Clients apply their own size limit before they compress,
    /// so a window of this size is enough for them. It at most doubles the memory of whoever holds such a batch.
    #[must_use]
    pub const fn of_topic(batch_bytes_max: usize) -> Self {
        const RATIO: usize = 8;
        const fn larger(one: usize, other: usize) -> usize {
            if one > other { one } else { other }
        }
        let bytes = if batch_bytes_max < FRAME_BYTES_MAX { batch_bytes_max } else { FRAME_BYTES_MAX };
        DecompressLimits {
            bytes_max: larger(RATIO * bytes, DECOMPRESSED_BYTES_MAX),
            window_bytes_max: larger(bytes, DECOMPRESS_MEMORY_MAX),
        }
    }
}

/// The header of xerial's framing for snappy: signature, version 1, compatible with version 1.
const XERIAL: &[u8] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
const XERIAL_BLOCK: usize = 32 * 1024;
/// The buffer size for decompressed bytes, in addition to the decoder's own memory.
const READ_BYTES: usize = 32 * 1024;
/// The compressed bytes that a decoder gets at a time. Even the worst input of this size decodes in a few milliseconds.
const GZIP_PIECE_BYTES: usize = 2 * 1024;
const ZSTD_PIECE_BYTES: usize = 16 * 1024;

/// Decompresses all records of a batch at once, which takes as much memory as the records are long. `decompressor`
/// does it as a stream.
///
/// # Errors
/// The data is damaged, or exceeds `DecompressLimits::LOWEST`.
pub fn decompress(codec: Codec, bytes: &[u8]) -> Result<Cow<'_, [u8]>, CompressError> {
    if codec == Codec::None {
        return Ok(Cow::Borrowed(bytes));
    }
    let mut out = Vec::new();
    let bound = DECOMPRESSED_BYTES_MAX as u64 + 1;
    decompressor(codec, bytes, DecompressLimits::LOWEST, NEVER)?
        .take(bound)
        .read_to_end(&mut out)
        .map_err(CompressError::from)?;
    if out.len() > DECOMPRESSED_BYTES_MAX { Err(CompressError::TooLarge) } else { Ok(out.into()) }
}

/// The most memory that the window of a decoder takes for this data, if that exceeds `DECOMPRESS_MEMORY_MAX`. Otherwise 0.
#[must_use]
pub fn large_window_bytes(codec: Codec, bytes: &[u8], limits: DecompressLimits) -> usize {
    let window_bytes = match codec {
        Codec::None | Codec::Gzip | Codec::Lz4 => 0,
        Codec::Snappy => snappy::largest_block_bytes(bytes),
        Codec::Zstd => usize::try_from(zstd_window_bytes(bytes)).unwrap_or(usize::MAX),
    };
    Some(window_bytes.min(limits.window_bytes_max)).filter(|it| *it > DECOMPRESS_MEMORY_MAX).unwrap_or(0)
}

/// Decompresses the records of a batch as a stream, which takes little memory regardless of their size.
///
/// # Errors
/// The codec rejects the start of the data. Later damage is reported by the reader, and so is data that needs a
/// larger window than `limits` allow. The reader also fails when `interrupt` returns true. The caller limits the output.
pub fn decompressor<'a>(
    codec: Codec,
    bytes: &'a [u8],
    limits: DecompressLimits,
    interrupt: Interrupt<'a>,
) -> Result<impl BufRead + 'a, CompressError> {
    let decoder = decoder(codec, bytes, limits, interrupt)?;
    Ok(BufReader::with_capacity(READ_BYTES, InterruptedReader { decoder, interrupt }))
}

/// Creates a decoder that calls `interrupt` between pieces of its input. After an interruption, the next read
/// continues.
///
/// Gzip and zstd data may consist of many small blocks, each with a new Huffman table and no output, so a single read
/// could take seconds. A large snappy block is examined before its first output. Otherwise the time of a read is
/// proportional to its output.
fn decoder<'a>(
    codec: Codec,
    bytes: impl AsRef<[u8]> + 'a,
    limits: DecompressLimits,
    interrupt: impl Fn() -> bool + 'a,
) -> Result<Box<dyn Read + 'a>, CompressError> {
    let pieces = |bytes, piece_bytes, interrupt| Pieces { bytes, piece_bytes, at: 0, end: 0, interrupt };
    Ok(match codec {
        Codec::None => Box::new(Cursor::new(bytes)),
        Codec::Gzip => {
            Box::new(flate2::bufread::MultiGzDecoder::new(pieces(bytes, GZIP_PIECE_BYTES, interrupt)))
        }
        Codec::Snappy => Box::new(SnappyBlocks::new(bytes, limits.window_bytes_max, interrupt)),
        Codec::Lz4 if !lz4_has_end(bytes.as_ref()) => return Err(CompressError::Damaged),
        Codec::Lz4 => Box::new(FrameDecoder::new(Cursor::new(bytes))),
        Codec::Zstd => {
            zstd(zstd_window_bytes(bytes.as_ref()), limits, pieces(bytes, ZSTD_PIECE_BYTES, interrupt))?
        }
    })
}

/// The I/O error that interrupts a decoder. The decoders keep their state after an error of this kind.
fn interrupted() -> io::Error {
    io::Error::new(io::ErrorKind::WouldBlock, CompressError::Interrupted)
}

struct InterruptedReader<'a> {
    decoder: Box<dyn Read + 'a>,
    interrupt: Interrupt<'a>,
}

impl Read for InterruptedReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if (self.interrupt)() { Err(interrupted()) } else { self.decoder.read(into) }
    }
}

/// The input of a decoder, which gets one piece at a time.
struct Pieces<B, I> {
    bytes: B,
    piece_bytes: usize,
    at: usize,
    /// The end of the current piece.
    end: usize,
    interrupt: I,
}

impl<B: AsRef<[u8]>, I: Fn() -> bool> BufRead for Pieces<B, I> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let bytes = self.bytes.as_ref();
        if self.at == self.end && self.end < bytes.len() {
            if self.at > 0 && (self.interrupt)() {
                return Err(interrupted());
            }
            self.end = bytes.len().min(self.at + self.piece_bytes);
        }
        Ok(&bytes[self.at..self.end])
    }

    fn consume(&mut self, bytes: usize) {
        self.at += bytes;
    }
}

impl<B: AsRef<[u8]>, I: Fn() -> bool> Read for Pieces<B, I> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(into)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

const LZ4_MAGIC: [u8; 4] = 0x184D_2204_u32.to_le_bytes();
/// Position of the flags in an LZ4 frame.
const LZ4_FLAGS_AT: usize = 4;

/// Whether the blocks of an LZ4 frame refer to earlier blocks. The Java client rejects such frames.
#[must_use]
pub fn has_linked_lz4_blocks(frame: &[u8]) -> bool {
    const INDEPENDENT_BLOCKS: u8 = 1 << 5;
    let flags = frame.get(LZ4_FLAGS_AT).filter(|_| frame.starts_with(&LZ4_MAGIC));
    flags.is_some_and(|flags| flags & INDEPENDENT_BLOCKS == 0)
}

/// Whether an LZ4 frame has an end mark. Clients fail on a frame without one, but this decoder would accept it as a
/// short frame.
fn lz4_has_end(frame: &[u8]) -> bool {
    const CONTENT_CHECKSUM: u8 = 1 << 2;
    let Some(flags) = frame.get(LZ4_FLAGS_AT) else { return false };
    let behind = if flags & CONTENT_CHECKSUM == 0 { 0 } else { 4 };
    frame.len().checked_sub(behind).is_some_and(|end| frame[..end].ends_with(&[0; 4]))
}

/// A zstd decoder allocates its window as data fills it. Clients with high compression levels declare windows above the
/// memory limit, but fill only a small part. Such data is accepted if it is one frame that decompresses to no more than
/// the limit.
fn zstd<'a>(
    window_bytes: u64,
    limits: DecompressLimits,
    input: impl BufRead + 'a,
) -> Result<Box<dyn Read + 'a>, CompressError> {
    let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
    if window_bytes <= DECOMPRESS_MEMORY_MAX as u64 {
        decoder.window_log_max(DECOMPRESS_MEMORY_MAX.ilog2())?;
        return Ok(Box::new(decoder));
    }
    decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
    let fits = window_bytes <= limits.window_bytes_max as u64;
    let left = if fits { usize::MAX } else { limits.window_bytes_max };
    Ok(Box::new(LimitedReader { inner: decoder.single_frame(), left }))
}

/// The window size that a zstd frame's header declares (RFC 8878, 3.1.1.1.2). A frame of a single segment declares only
/// the size of its content, which is also its window. 0 if the header is damaged, which the decoder reports.
fn zstd_window_bytes(frame: &[u8]) -> u64 {
    const SINGLE_SEGMENT: u8 = 1 << 5;
    match frame.get(4..6) {
        Some(&[flags, window]) if flags & SINGLE_SEGMENT == 0 => {
            (8 + u64::from(window & 7)) << (7 + (window >> 3))
        }
        _ => zstd::zstd_safe::get_frame_content_size(frame).ok().flatten().unwrap_or(0),
    }
}

/// A reader that fails when it would return more than `left` bytes.
struct LimitedReader<R> {
    inner: R,
    left: usize,
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let got = self.inner.read(into)?;
        self.left = self.left.checked_sub(got).ok_or_else(|| io::Error::other(CompressError::TooLarge))?;
        Ok(got)
    }
}

#[must_use]
pub fn compress(codec: Codec, bytes: &[u8]) -> Vec<u8> {
    let mut compressor = Compressor::with_level(codec, None, Some(bytes.len()));
    compressor.write(bytes);
    compressor.finish()
}

/// Compresses a batch's records as a stream.
pub struct Compressor(Encoder);

enum Encoder {
    None(Vec<u8>),
    Gzip(flate2::write::GzEncoder<Vec<u8>>),
    Snappy(Box<SnappyEncoder>),
    Lz4(Box<FrameEncoder<Vec<u8>>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

const MEMORY: &str = "writing to memory doesn't fail";

impl Compressor {
    /// Starts with the codec's default level.
    #[must_use]
    pub fn new(codec: Codec) -> Self {
        Self::with_level(codec, None, None)
    }

    /// Starts with a level of gzip (1 to 9) or zstd (-131,072 to 22). The other codecs have no levels. If the caller
    /// knows how many bytes it will write, zstd prepares no larger window and tables than these need.
    ///
    /// # Panics
    /// Never: an encoder that writes to memory doesn't fail, and zstd accepts every number as a level.
    #[must_use]
    pub fn with_level(codec: Codec, level: Option<i32>, plain_bytes: Option<usize>) -> Self {
        let gzip = level.and_then(|level| u32::try_from(level).ok()).filter(|level| *level <= 9);
        let gzip = gzip.map_or_else(flate2::Compression::default, flate2::Compression::new);
        Compressor(match codec {
            Codec::None => Encoder::None(Vec::new()),
            Codec::Gzip => Encoder::Gzip(flate2::write::GzEncoder::new(Vec::new(), gzip)),
            Codec::Snappy => Encoder::Snappy(Box::new(SnappyEncoder::new())),
            Codec::Lz4 => {
                // As in Kafka's clients. Each reader allocates a whole block, however small the batch is.
                let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
                Encoder::Lz4(Box::new(FrameEncoder::with_frame_info(frame, Vec::new())))
            }
            Codec::Zstd => Encoder::Zstd(
                zstd_encoder(level.unwrap_or(0), plain_bytes).expect("zstd accepts every level"),
            ),
        })
    }

    /// Compresses the next bytes.
    ///
    /// # Panics
    /// These are more bytes than `with_level` was told.
    pub fn write(&mut self, bytes: &[u8]) {
        match &mut self.0 {
            Encoder::None(out) => out.extend_from_slice(bytes),
            Encoder::Gzip(encoder) => encoder.write_all(bytes).expect(MEMORY),
            Encoder::Snappy(encoder) => encoder.write(bytes),
            Encoder::Lz4(encoder) => encoder.write_all(bytes).expect(MEMORY),
            Encoder::Zstd(encoder) => encoder.write_all(bytes).expect(MEMORY),
        }
    }

    /// Compressed bytes so far, without those that the encoder still buffers.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "no caller needs to know whether the output is empty")]
    pub fn len(&self) -> usize {
        match &self.0 {
            Encoder::None(out) => out.len(),
            Encoder::Snappy(encoder) => encoder.out.len(),
            Encoder::Gzip(encoder) => encoder.get_ref().len(),
            Encoder::Lz4(encoder) => encoder.get_ref().len(),
            Encoder::Zstd(encoder) => encoder.get_ref().len(),
        }
    }

    /// Ends the stream and returns the compressed data.
    ///
    /// # Panics
    /// Fewer bytes were written than `with_level` was told.
    pub fn finish(&mut self) -> Vec<u8> {
        match std::mem::replace(&mut self.0, Encoder::None(Vec::new())) {
            Encoder::None(out) => out,
            Encoder::Gzip(encoder) => encoder.finish().expect(MEMORY),
            Encoder::Snappy(encoder) => encoder.finish(),
            Encoder::Lz4(encoder) => encoder.finish().expect(MEMORY),
            Encoder::Zstd(encoder) => encoder.finish().expect(MEMORY),
        }
    }
}

/// The highest levels of zstd take hundreds of megabytes for a stream of unknown size. Their tables are limited to what
/// a batch can fill.
fn zstd_encoder(
    level: i32,
    plain_bytes: Option<usize>,
) -> io::Result<zstd::stream::write::Encoder<'static, Vec<u8>>> {
    use zstd::stream::raw::CParameter::{ChainLog, HashLog, WindowLog};
    let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), level)?;
    encoder.set_pledged_src_size(plain_bytes.map(|bytes| bytes as u64))?;
    if level >= 9 {
        [WindowLog(22), HashLog(20), ChainLog(20)]
            .into_iter()
            .try_for_each(|limit| encoder.set_parameter(limit))?;
    }
    Ok(encoder)
}

/// Writes snappy in xerial's framing.
struct SnappyEncoder {
    encoder: snap::raw::Encoder,
    /// The bytes that don't fill a block yet.
    pending: Vec<u8>,
    /// The library needs room for its worst case, which is zeroed only once.
    packed: Vec<u8>,
    out: Vec<u8>,
}

impl SnappyEncoder {
    fn new() -> Self {
        let encoder = snap::raw::Encoder::new();
        SnappyEncoder { encoder, pending: Vec::new(), packed: Vec::new(), out: XERIAL.to_vec() }
    }

    fn write(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(XERIAL_BLOCK - self.pending.len()));
            if now.len() == XERIAL_BLOCK {
                self.write_block(now);
            } else {
                self.pending.extend_from_slice(now);
            }
            if self.pending.len() == XERIAL_BLOCK {
                self.write_pending();
            }
            bytes = later;
        }
    }

    fn write_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        self.write_block(&pending);
        pending.clear();
        self.pending = pending;
    }

    fn write_block(&mut self, block: &[u8]) {
        self.packed.resize(snap::raw::max_compress_len(block.len()), 0);
        let bytes = self.encoder.compress(block, &mut self.packed).expect("there is room for the worst case");
        self.out.extend_from_slice(&u32::try_from(bytes).expect("a block is small").to_be_bytes());
        self.out.extend_from_slice(&self.packed[..bytes]);
    }

    fn finish(mut self) -> Vec<u8> {
        if !self.pending.is_empty() {
            self.write_pending();
        }
        self.out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

    #[test]
    fn what_is_compressed_comes_back() {
        let plain: Vec<u8> = (0..200_000_u32).map(|nth| u8::try_from(nth % 251).unwrap()).collect();
        for codec in CODECS {
            assert_eq!(decompress(codec, &compress(codec, &plain)).unwrap(), plain, "{codec:?}");
        }
        let raw = snap::raw::Encoder::new().compress_vec(&plain).unwrap();
        assert_eq!(decompress(Codec::Snappy, &raw).unwrap(), plain, "raw snappy");
    }

    #[test]
    fn a_stream_may_be_written_in_pieces_of_any_size() {
        let plain: Vec<u8> = (0..200_000_u32).map(|nth| u8::try_from(nth * 7 % 251).unwrap()).collect();
        for codec in CODECS {
            for piece_bytes in [1000, XERIAL_BLOCK, 2 * XERIAL_BLOCK + 1] {
                let mut compressor = Compressor::new(codec);
                plain.chunks(piece_bytes).for_each(|piece| compressor.write(piece));
                assert!(decompress(codec, &compressor.finish()).unwrap() == plain, "{codec:?} {piece_bytes}");
            }
        }
    }

    #[test]
    fn every_codec_can_be_interrupted() {
        for codec in CODECS {
            let (packed, calls) = (compress(codec, &[0; 4 * READ_BYTES]), std::cell::Cell::new(0));
            let interrupt = || calls.replace(calls.get() + 1) >= 2;
            let mut plain = Vec::new();
            let error = decompressor(codec, &packed, DecompressLimits::LOWEST, &interrupt)
                .unwrap()
                .take(u64::MAX)
                .read_to_end(&mut plain);
            assert_eq!(error.map_err(CompressError::from), Err(CompressError::Interrupted), "{codec:?}");
            assert!(plain.len() < 4 * READ_BYTES, "{codec:?}");
        }
    }

    #[test]
    fn no_cut_passes_for_the_whole() {
        for codec in CODECS.into_iter().skip(1) {
            let whole = compress(codec, &[7; 1000]);
            for end in 1..whole.len() - 8 {
                let cut = decompress(codec, &whole[..end]);
                assert!(cut.is_err() || cut.unwrap().len() < 1000, "{codec:?} cut at {end}");
            }
        }
    }

    /// Compresses like a client that doesn't declare the content size.
    fn zstd_of_window(log: u32, plain: &[u8]) -> Vec<u8> {
        let mut zstd = zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap();
        zstd.window_log(log).unwrap();
        zstd.write_all(plain).unwrap();
        zstd.finish().unwrap()
    }

    #[test]
    fn a_window_or_block_that_takes_much_memory_is_refused() {
        let bound = DECOMPRESS_MEMORY_MAX.ilog2();
        let (fits, long) = (vec![0; DECOMPRESS_MEMORY_MAX], vec![0; DECOMPRESS_MEMORY_MAX + 1]);
        assert_eq!(decompress(Codec::Zstd, &zstd_of_window(bound, &long)).unwrap(), long);
        assert_eq!(decompress(Codec::Zstd, &zstd_of_window(bound + 1, &fits)).unwrap(), fits);
        let wide = zstd_of_window(bound + 1, &long);
        assert_eq!(decompress(Codec::Zstd, &wide), Err(CompressError::TooLarge));
        // The window limit applies to a second frame too.
        let two = [zstd_of_window(bound, b"first"), zstd_of_window(bound + 1, b"second")].concat();
        assert!(decompress(Codec::Zstd, &two).is_err());
        let mut widest = zstd_of_window(bound, b"little");
        assert_eq!(zstd_window_bytes(&widest), 1 << bound);
        widest[5] = u8::try_from((ZSTD_WINDOW_LOG_MAX - 10) << 3).unwrap();
        assert_eq!(*decompress(Codec::Zstd, &widest).unwrap(), *b"little");
        widest[5] = u8::try_from((ZSTD_WINDOW_LOG_MAX + 1 - 10) << 3).unwrap();
        assert!(decompress(Codec::Zstd, &widest).is_err());
        // A varint that claims 48 MiB, followed by some bytes.
        let snappy = [&[0x80, 0x80, 0x80, 0x18][..], &[0; 100]].concat();
        assert_eq!(decompress(Codec::Snappy, &snappy), Err(CompressError::TooLarge));
    }
}
