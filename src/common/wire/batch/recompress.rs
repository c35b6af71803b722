//! Converts batches to the codec that a topic's `compression.type` asks for. Only the compressed data and the header
//! fields that depend on it change. Offsets, timestamps and sequence numbers stay the same.

use super::header::{BatchMeta, CRC_DATA_START, Codec, LENGTH_END, put_codec, put_crc};
use crate::compress::{CompressError, Compressor, DecompressLimits, decompressor};
use bytes::Bytes;
use ringlog_base::job::Interrupt;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use std::io::BufRead;

/// The compression that a topic asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    pub codec: Codec,
    /// The compression level. `None` for the codec's default, and for codecs without levels.
    pub level: Option<i32>,
}

/// Converts a whole, valid batch to another codec. Returns the new batch and its header. The data is converted in small
/// pieces, and the result is limited to about `bytes_max` while it grows, because a few bytes can decompress to very
/// many.
///
/// # Errors
/// The records don't decompress within the limits, the result is larger than `bytes_max`, or `interrupt` has stopped
/// the work.
pub fn recompress(
    batch: &[u8],
    to: Compression,
    bytes_max: usize,
    interrupt: Interrupt<'_>,
) -> Result<(Bytes, BatchMeta), CompressError> {
    let from = BatchMeta::read(batch).and_then(|meta| meta.codec()).ok_or(CompressError::Damaged)?;
    let (header, records) = batch.split_at(BATCH_HEADER_BYTES);
    let mut source = decompressor(from, records, DecompressLimits::STORED, interrupt)?;
    let mut out = Compressor::with_level(to.codec, to.level, (from == Codec::None).then_some(records.len()));
    loop {
        let bytes = source.fill_buf()?;
        if bytes.is_empty() {
            break;
        }
        if out.len() > bytes_max {
            return Err(CompressError::TooLarge);
        }
        out.write(bytes);
        let count = bytes.len();
        source.consume(count);
    }
    let payload = out.finish();
    if BATCH_HEADER_BYTES + payload.len() > bytes_max {
        return Err(CompressError::TooLarge);
    }
    let mut new = Vec::with_capacity(BATCH_HEADER_BYTES + payload.len());
    new.extend_from_slice(header);
    new.extend_from_slice(&payload);
    let length = i32::try_from(new.len() - LENGTH_END).map_err(|_| CompressError::TooLarge)?;
    new[LENGTH_END - 4..LENGTH_END].copy_from_slice(&length.to_be_bytes());
    put_codec(&mut new, to.codec);
    let crc = crc32c::crc32c(&new[CRC_DATA_START..]);
    put_crc(&mut new, crc);
    let meta = BatchMeta::read(&new).ok_or(CompressError::TooLarge)?;
    Ok((new.into(), meta))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, ClientRules, TRANSACTIONAL, records, validate_client_batch};
    use ringlog_base::job::NEVER;

    const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

    fn batch(codec: Codec) -> Bytes {
        let mut builder = BatchBuilder::new(codec, 1000).producer(7, 1, 40).attributes(TRANSACTIONAL);
        for nth in 0..60_u8 {
            let value = vec![nth; usize::from(nth) * 900];
            builder = builder.record(1000 + i64::from(nth), Some(&[nth]), Some(&value));
        }
        builder.build()
    }

    #[test]
    fn only_the_codec_changes() {
        for from in CODECS {
            for to in CODECS {
                for level in [None, Some(1), Some(9)] {
                    let old = batch(from);
                    let (new, meta) =
                        recompress(&old, Compression { codec: to, level }, usize::MAX, NEVER).unwrap();
                    let before = BatchMeta::read(&old).unwrap();
                    let attributes = TRANSACTIONAL | to.bits();
                    let expected = BatchMeta { bytes: new.len(), crc: meta.crc, attributes, ..before };
                    assert_eq!(meta, expected, "{from:?} to {to:?}");
                    assert_eq!(records(&new).unwrap(), records(&old).unwrap(), "{from:?} to {to:?}");
                    assert!(validate_client_batch(&new, &ClientRules { zstd_allowed: true }).is_ok());
                }
            }
        }
    }

    #[test]
    fn a_result_beyond_the_bound_is_given_up() {
        let plain = batch(Codec::None);
        for from in CODECS {
            let to = Compression { codec: Codec::None, level: None };
            assert_eq!(
                recompress(&batch(from), to, plain.len() - 1, NEVER),
                Err(CompressError::TooLarge),
                "{from:?}"
            );
            assert_eq!(
                recompress(&batch(from), to, plain.len(), NEVER).map(|(new, _)| new),
                Ok(plain.clone())
            );
        }
    }

    #[test]
    fn a_higher_level_compresses_harder() {
        for codec in [Codec::Gzip, Codec::Zstd] {
            let to = |level| Compression { codec, level };
            let size = |level| recompress(&batch(Codec::None), to(level), usize::MAX, NEVER).unwrap().0.len();
            assert!(size(Some(9)) <= size(Some(1)), "{codec:?}");
        }
    }
}
