//! Converts batches to the codec that their topic is configured for (`compression.type`).

use crate::Context;
use bytes::Bytes;
use ringlog_cluster::Topic;
use ringlog_wire::batch::{BatchError, BatchMeta, Codec, Compression, recompress};
use ringlog_wire::compress::CompressError;

/// Returns a valid batch in the form in which its topic stores it: unchanged, unless `compression.type` names a codec
/// other than the batch's. As in Apache Kafka, a batch that already has the right codec keeps its compression level,
/// and a batch that is too large as it arrived is rejected, however small it would become.
///
/// # Errors
/// The records don't decompress within the limits, or the batch is too large for the topic in its new codec.
pub(super) fn convert_to_topic_codec(
    context: &Context<'_>,
    topic: &Topic,
    bytes: &Bytes,
    meta: BatchMeta,
) -> Result<(Bytes, BatchMeta), BatchError> {
    let batch = bytes.slice(..meta.bytes);
    let Some(to) = configured_codec(context, topic).filter(|to| Some(to.codec) != meta.codec()) else {
        return Ok((batch, meta));
    };
    let own = topic.configs.get("max.message.bytes").map(String::as_str);
    let bytes_max = own.unwrap_or_else(|| context.effective_conf().value("message.max.bytes"));
    let bytes_max = bytes_max.parse().expect("checked when it was set");
    if batch.len() > bytes_max {
        // The partition rejects the batch.
        return Ok((batch, meta));
    }
    recompress(&batch, to, bytes_max).map_err(|error| match error {
        CompressError::TooLarge => BatchError::TooLarge,
        CompressError::Damaged => BatchError::Damaged,
    })
}

fn configured_codec(context: &Context<'_>, topic: &Topic) -> Option<Compression> {
    let own = |name: &str| topic.configs.get(name).map(String::as_str);
    let of_brokers = || {
        context.effective_conf().dynamic_value("compression.type").unwrap_or(&context.conf.compression_type)
    };
    let codec = match own("compression.type").unwrap_or_else(of_brokers) {
        "uncompressed" => Codec::None,
        "gzip" => Codec::Gzip,
        "snappy" => Codec::Snappy,
        "lz4" => Codec::Lz4,
        "zstd" => Codec::Zstd,
        _ => return None,
    };
    let level = match codec {
        Codec::Gzip => own("compression.gzip.level"),
        Codec::Zstd => own("compression.zstd.level"),
        _ => None,
    };
    Some(Compression { codec, level: level.and_then(|level| level.parse().ok()) })
}
