//! Decompression bombs: small batches that become huge, sent by Produce, which reads every record, and looked up by
//! ListOffsets.

use super::attack;
use crate::broker::client::{LIST_OFFSETS, TestClient, list_offset_request};
use crate::broker::{Launch, TestDir};
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_base::limits::{BATCH_HEADER_BYTES, DECOMPRESSED_BYTES_MAX};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::io::Write;

/// A batch whose records are replaced by `payload`.
fn with_payload(codec: Codec, payload: &[u8]) -> Bytes {
    let model = BatchBuilder::new(codec, 800).record(800, None, None).record(1000, None, None).build();
    let mut batch = model[..BATCH_HEADER_BYTES].to_vec();
    batch.extend_from_slice(payload);
    let length = i32::try_from(batch.len() - 12).expect("small");
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

/// One encoded record, whose value is `size` zeros.
fn encode_record(size: usize) -> Vec<u8> {
    let mut body = vec![0, 0, 0, 1];
    varint(&mut body, size);
    body.resize(body.len() + size, 0);
    body.push(0);
    let mut whole = Vec::new();
    varint(&mut whole, body.len());
    whole.append(&mut body);
    whole
}

/// Writes a non-negative number as a zig-zag varint.
fn varint(into: &mut Vec<u8>, value: usize) {
    let mut rest = value << 1;
    while rest >= 0x80 {
        into.push(u8::try_from(rest & 0x7f).expect("7 bits") | 0x80);
        rest >>= 7;
    }
    into.push(u8::try_from(rest).expect("7 bits"));
}

/// Bombs in every codec. They grow up to a thousandfold when decompressed, and exceed the limit.
fn bombs() -> Vec<(&'static str, Bytes)> {
    let plain = encode_record(DECOMPRESSED_BYTES_MAX);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).expect("writing to memory succeeds");
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(&plain).expect("writing to memory succeeds");
    let mut zstd = zstd::stream::write::Encoder::new(Vec::new(), 3).expect("an encoder");
    zstd.window_log(27).expect("a window of 128 MiB");
    zstd.write_all(&plain).expect("writing to memory succeeds");
    // A snappy block that claims a larger size than its input can produce.
    let mut snappy = vec![0x80, 0x80, 0x80, 0x18];
    snappy.resize(900_000, 0xfe);
    vec![
        ("gzip", with_payload(Codec::Gzip, &gzip.finish().expect("the end"))),
        ("lz4", with_payload(Codec::Lz4, &lz4.finish().expect("the end"))),
        ("zstd", with_payload(Codec::Zstd, &zstd.finish().expect("the end"))),
        ("snappy", with_payload(Codec::Snappy, &snappy)),
    ]
}

/// Batches that decompress to a large size within the limit. Each has a long record, followed by the record that a
/// lookup finds.
fn long_batches() -> Vec<(&'static str, Bytes)> {
    let value = vec![0; 40 << 20];
    let codecs =
        [("gzip", Codec::Gzip), ("lz4", Codec::Lz4), ("zstd", Codec::Zstd), ("snappy", Codec::Snappy)];
    let batch =
        |codec| BatchBuilder::new(codec, 800).record(800, None, Some(&value)).record(1000, None, None);
    codecs.map(|(name, codec)| (name, batch(codec).build())).into()
}

/// A large record and the record that a lookup finds, as clients compress them that don't write small blocks.
#[test]
fn what_the_topic_allows_arrives_and_is_searched() {
    let records = |bytes| {
        let batch = BatchBuilder::new(Codec::None, 800).record(800, None, Some(&vec![0; bytes]));
        batch.record(1000, None, None).build().slice(BATCH_HEADER_BYTES..)
    };
    let zstd = |plain: &[u8], window_log, size| {
        let mut zstd = zstd::stream::write::Encoder::new(Vec::new(), 1).expect("an encoder");
        zstd.window_log(window_log).and_then(|()| zstd.set_pledged_src_size(size)).expect("valid settings");
        zstd.write_all(plain).expect("writing to memory succeeds");
        with_payload(Codec::Zstd, &zstd.finish().expect("the end"))
    };
    let plain = records(12_000_000);
    // One snappy block with a single literal.
    let mut snappy = Vec::new();
    varint(&mut snappy, plain.len() / 2);
    snappy[0] |= u8::from(plain.len() % 2 == 1);
    snappy.push(63 << 2);
    snappy.extend(u32::try_from(plain.len() - 1).expect("small").to_le_bytes().iter().chain(&plain));
    let batches = [
        ("snappy", with_payload(Codec::Snappy, &snappy)),
        ("window", zstd(&plain, 27, None)),
        ("single-segment", zstd(&plain, 27, Some(plain.len() as u64))),
        ("long", zstd(&records(DECOMPRESSED_BYTES_MAX), 20, None)),
    ];
    let dir = TestDir::new("large-windows");
    let broker = Launch::new(&dir).start();
    let mut client = broker.client();
    client.create_topic("default", 1, &[]);
    for (name, batch) in batches {
        client.create_topic(name, 1, &[("max.message.bytes", "15000000")]);
        let mut produce = |topic| client.produce(topic, 0, batch.clone()).expect("an answer").0;
        assert_eq!(
            [produce(name), produce("default")],
            [ErrorCode::None, ErrorCode::MessageTooLarge],
            "{name}"
        );
        assert_eq!(client.list_offset(name, 0, 900).expect("an answer"), (ErrorCode::None, 1), "{name}");
    }
    broker.stop();
}

#[test]
fn decompression_bombs_are_refused() {
    let bombs = bombs();
    attack("bombs", |broker| {
        let mut client = broker.client();
        client.create_topic("bombs", 1, &[("max.message.bytes", "4000000")]);
        for (name, bomb) in &bombs {
            let (error, _) = client.produce("bombs", 0, bomb.clone()).expect("an answer");
            assert_eq!(error, ErrorCode::MessageTooLarge, "{name} of {} bytes", bomb.len());
        }
    });
}

#[test]
fn looking_into_long_batches_takes_little() {
    let batches = long_batches();
    attack("look-ups", |broker| {
        let mut client = broker.client();
        for (name, batch) in &batches {
            let topic = format!("long-{name}");
            client.create_topic(&topic, 1, &[("max.message.bytes", "4000000")]);
            let (error, _) = client.produce(&topic, 0, batch.clone()).expect("an answer");
            assert_eq!(error, ErrorCode::None, "{name} of {} bytes", batch.len());
            // Several lookups at the same time, as from several clients.
            let mut clients: Vec<TestClient> = (0..4).map(|_| broker.client()).collect();
            for client in &mut clients {
                client.send(LIST_OFFSETS, &list_offset_request(&topic, 0, 900)).expect("a request");
            }
            for client in &mut clients {
                assert_eq!(
                    client.receive_listed_offset().expect("an answer"),
                    (ErrorCode::None, 1),
                    "{name}"
                );
            }
            let beyond = client.list_offset(&topic, 0, 1001).expect("an answer");
            assert_eq!(beyond, (ErrorCode::None, -1), "{name}: no record is later");
        }
    });
}
