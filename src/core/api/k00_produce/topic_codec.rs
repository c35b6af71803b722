//! Looks up a topic's compression and batch size settings.

use crate::Context;
use ringlog_cluster::Topic;
use ringlog_wire::batch::{Codec, Compression};

/// The size of the largest batch that the topic accepts.
pub(super) fn batch_bytes_max(context: &Context<'_>, topic: &Topic) -> usize {
    let own = topic.configs.get("max.message.bytes").map(String::as_str);
    let bytes_max = own.unwrap_or_else(|| context.effective_conf().value("message.max.bytes"));
    bytes_max.parse().expect("checked when it was set")
}

/// The codec that `compression.type` names. `None` if the topic keeps the producer's codec.
pub(super) fn configured_codec(context: &Context<'_>, topic: &Topic) -> Option<Compression> {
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
