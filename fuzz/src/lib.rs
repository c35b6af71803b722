//! The fuzz targets. There is one for each decoder of bytes that come from a socket or a disk, and for what decides who
//! a client is.
//!
//! A target panics if its decoder does, or if a decoded value can't be encoded again. If a CRC protects the bytes, the
//! target also tries them with the correct CRC, because a fuzzer doesn't find it by chance. Such input can come from
//! another version of Ringlog or from a malicious client. `tests/counted/fuzz_smoke.rs` runs the same functions.

pub mod disk;
pub mod journal;
pub mod mutate;
pub mod schemas;
pub mod security;
pub mod seeds;
pub mod share;
pub mod tier;
pub mod wire;

#[derive(Clone, Copy)]
pub struct FuzzTarget {
    /// The name in `cargo fuzz run`, and of the folder in the corpus.
    pub name: &'static str,
    /// Runs the target with one input.
    pub body: fn(&[u8]),
    /// Bytes that the target may allocate: per byte of input, and in addition for any input.
    pub memory: (usize, usize),
}

const fn target(name: &'static str, body: fn(&[u8]), per_byte: usize, at_least: usize) -> FuzzTarget {
    FuzzTarget { name, body, memory: (per_byte, at_least) }
}

/// Memory limit of a decompressor: its largest output, twice more while the buffer grows, and its own state.
const DECOMPRESSED: usize = 3 * ringlog_base::limits::DECOMPRESSED_BYTES_MAX + (16 << 20);

pub const TARGETS: &[FuzzTarget] = &[
    target("request", wire::request, 256, 64 << 10),
    target("response", wire::response, 256, 64 << 10),
    target("batch", wire::batch, 64, DECOMPRESSED),
    target("decompress_gzip", wire::decompress_gzip, 16, DECOMPRESSED),
    target("decompress_snappy", wire::decompress_snappy, 16, DECOMPRESSED),
    target("decompress_lz4", wire::decompress_lz4, 16, DECOMPRESSED),
    target("decompress_zstd", wire::decompress_zstd, 16, DECOMPRESSED),
    target("peer", wire::peer, 256, 64 << 10),
    target("sasl", security::sasl, 256, 64 << 10),
    target("certificate", security::certificate, 256, 64 << 10),
    target("key_store", security::key_store, 256, 64 << 10),
    target("acl_host", security::acl_host, 256, 64 << 10),
    target("http_login", security::http_login, 256, 64 << 10),
    target("scan", disk::scan, 8, 64 << 10),
    target("segment_header", disk::segment_header, 8, 64 << 10),
    target("checkpoint", disk::checkpoint, 64, 64 << 10),
    target("journal", disk::journal, 256, 64 << 10),
    target("journal_files", journal::journal_files, 256, 64 << 10),
    target("quorum_message", disk::quorum_message, 256, 64 << 10),
    target("record", disk::record, 256, 64 << 10),
    target("share_state", share::share_state, 1024, 512 << 10),
    target("tier", tier::blob, 256, 64 << 10),
    target("avro_schema", schemas::avro_schema, 1024, 256 << 10),
    target("avro_payload", schemas::avro_payload, 1024, 256 << 10),
    target("json_schema", schemas::json_schema, 1024, 1 << 20),
    target("protobuf_schema", schemas::protobuf_schema, 1024, 512 << 10),
    target("protobuf_payload", schemas::protobuf_payload, 1024, 512 << 10),
    target("config", disk::config, 256, 256 << 10),
];
