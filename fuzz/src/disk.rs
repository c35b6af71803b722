//! Fuzz targets for bytes that are read from a disk.

use super::journal::KEY;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, NodeId};
use ringlog_cluster::MetadataRecord;
use ringlog_conf::{BROKER_KEYS, BrokerConf, ConfigLayers, ValueSource, explain};
use ringlog_log::checkpoint::Checkpoint;
use ringlog_log::scan::Scan;
use ringlog_log::segment::{SegmentHeader, SegmentName};
use ringlog_quorum::{check_message, encode_log, read_log};
use ringlog_wire::batch::BatchMeta;
use ringlog_wire::{Reader, Writer};

/// Scans the batches of a segment as recovery does, first as given, then with all CRCs corrected.
pub fn scan(data: &[u8]) {
    scan_all(data);
    let mut corrected = data.to_vec();
    let mut position = 0;
    while let Some(meta) =
        BatchMeta::read(&corrected[position..]).filter(|meta| position + meta.bytes <= corrected.len())
    {
        let crc = crc32c::crc32c(&corrected[position + 21..position + meta.bytes]);
        corrected[position + 17..position + 21].copy_from_slice(&crc.to_be_bytes());
        position += meta.bytes;
    }
    scan_all(&corrected);
}

fn scan_all(data: &[u8]) {
    let base = data.first_chunk().map_or(0, |head| i64::from_be_bytes(*head)).max(0);
    for at_end in [false, true] {
        let mut scan = Scan {
            next_offset: base,
            epoch: LeaderEpoch(-1),
            epoch_max: LeaderEpoch(i32::MAX),
            has_offset_gaps: false,
        };
        let mut position = 0;
        while let Ok(meta) = scan.take(&data[position..], at_end) {
            position += meta.bytes;
            assert!(position <= data.len() && scan.next_offset > meta.base_offset);
        }
    }
}

/// Decodes a segment header, as given and with its CRC corrected. Then parses the whole input as the name of a segment.
pub fn segment_header(data: &[u8]) {
    let corrected = |used: usize| {
        let mut corrected = data.to_vec();
        if let Some(covered) = data.get(..used).filter(|_| data.len() >= used + 4) {
            corrected[used..used + 4].copy_from_slice(&crc32c::crc32c(covered).to_be_bytes());
        }
        corrected
    };
    // The length without the CRC of a plain header, and of one that compaction wrote.
    for block in [data, &corrected(44), &corrected(76)] {
        if let Some(header) = SegmentHeader::decode(block) {
            assert_eq!(SegmentHeader::decode(&header.encode()), Some(header));
        }
    }
    let name = std::str::from_utf8(data).unwrap_or_default();
    if let Some(read) = SegmentName::parse(name) {
        assert_eq!(read.file_name(), name);
    }
}

/// Corrects the length and the CRC in a frame that has a magic number, these two, and a body.
pub(super) fn with_correct_frame(data: &[u8]) -> Vec<u8> {
    let mut corrected = data.to_vec();
    if let Some(length) = data.len().checked_sub(16) {
        corrected[8..12].copy_from_slice(&u32::try_from(length).expect("inputs are small").to_be_bytes());
        corrected[12..16].copy_from_slice(&crc32c::crc32c(&data[16..]).to_be_bytes());
    }
    corrected
}

/// A partition's checkpoint, as given and with its length and CRC corrected.
pub fn checkpoint(data: &[u8]) {
    for bytes in [data, &with_correct_frame(data)] {
        if let Ok(checkpoint) = Checkpoint::decode(Bytes::copy_from_slice(bytes), KEY) {
            assert_eq!(Checkpoint::decode(checkpoint.encode(KEY).into(), KEY), Ok(checkpoint));
        }
    }
}

/// The metadata log, as given and as a single frame with a correct CRC.
pub fn journal(data: &[u8]) {
    let mut corrected = u32::try_from(data.len()).expect("inputs are small").to_be_bytes().to_vec();
    let chained = [&[0; 4], data].concat();
    corrected.extend(crc32c::crc32c(&chained).to_be_bytes());
    corrected.extend(chained);
    // The ID of the node that owns the journal follows the version.
    let node =
        |at: usize| data.get(at..at + 4).map_or(0, |id| i32::from_be_bytes(id.try_into().expect("four")));
    for (bytes, node) in [(data, node(13)), (&corrected, node(1))] {
        let Ok(log) = read_log(&Bytes::copy_from_slice(bytes), NodeId(node)) else { continue };
        let again = read_log(&encode_log(&log, NodeId(node)), NodeId(node)).expect("our own frame reads");
        assert_eq!((&again.entries, &again.snapshot), (&log.entries, &log.snapshot));
        assert_eq!((again.term, again.vote, again.last()), (log.term, log.vote, log.last()));
    }
}

/// A message between voters of the coordinators' quorum.
pub fn quorum_message(data: &[u8]) {
    if let Ok(Some(again)) = check_message(&Bytes::copy_from_slice(data)) {
        assert_eq!(check_message(&again), Ok(Some(again)));
    }
}

/// A record of the cluster metadata.
pub fn record(data: &[u8]) {
    let Ok(record) = MetadataRecord::decode(&mut Reader::new(Bytes::copy_from_slice(data))) else { return };
    let mut writer = Writer::new();
    record.encode(&mut writer);
    let again = MetadataRecord::decode(&mut Reader::new(writer.into_pieces().concat().into()));
    assert_eq!(again, Ok(record));
}

/// A configuration file. Everything that loads is checked, and every key is explained.
pub fn config(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let mut layers = ConfigLayers::default();
    layers.add_toml(text, &ValueSource::File("fuzz.toml".to_owned()));
    for key in BROKER_KEYS {
        explain(&layers, Some(key.name)).expect("a known key is explained");
    }
    let problems = !layers.problems().is_empty();
    let checked = BrokerConf::check(layers, 4 << 30);
    assert!(!problems || checked.is_err(), "a configuration with problems isn't accepted");
}
