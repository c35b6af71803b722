//! Fuzz targets for bytes that are received from a socket.

use bytes::Bytes;
use ringlog_api::{Client, RequestHeader};
use ringlog_base::LeaderEpoch;
use ringlog_peer::query::EncodedAnswer;
use ringlog_peer::{PeerReply, PeerRequestKind, read_reply, read_request, write_reply, write_request};
use ringlog_wire::batch::{
    BatchMeta, BatchTimestamps, ClientRules, Codec, RecordError, SearchProgress, TimestampSearch,
    iter_batches, patch_offsets, records, rewrite_timestamps, validate_client_batch,
};
use ringlog_wire::compress::{compress, decompress};
use ringlog_wire::generated::{ResponseHeader, Run, SCHEMAS, with_request, with_response};
use ringlog_wire::{Decode, Encode, Reader, Str, Writer};
use std::fmt::Debug;
use std::rc::Rc;

/// Decodes a body. If that succeeds, the value must encode, decode again, and encode to the same bytes.
struct RoundTrip {
    reader: Reader,
    version: i16,
}

impl Run for RoundTrip {
    type Out = ();
    fn run<M: Decode + Encode + Default + PartialEq + Debug>(mut self) {
        let Ok(value) = M::decode(&mut self.reader, self.version) else { return };
        let first = encode_body(&value, self.version);
        let again = M::decode(&mut Reader::new(first.clone()), self.version);
        let again = again.unwrap_or_else(|error| panic!("{error}: {value:?} was written as {first:02x?}"));
        assert_eq!(encode_body(&again, self.version), first, "{value:?}");
    }
}

fn encode_body<M: Encode + Debug>(value: &M, version: i16) -> Bytes {
    let mut writer = Writer::new();
    let done = value.encode(&mut writer, version);
    done.unwrap_or_else(|error| panic!("{error}: {value:?}"));
    writer.into_pieces().concat().into()
}

/// A request: the header, then the body for its API key and version.
pub fn request(data: &[u8]) {
    let client = Rc::new(Client::anonymous(Str::EMPTY, ""));
    let Ok((header, reader)) = RequestHeader::parse(Bytes::copy_from_slice(data), &client) else { return };
    with_request(header.api_key, RoundTrip { reader, version: header.version });
}

/// A response: two bytes that select the API and the version, then header and body.
pub fn response(data: &[u8]) {
    let [key, version, rest @ ..] = data else { return };
    let schema = SCHEMAS[usize::from(*key) % SCHEMAS.len()];
    let version = schema.min + i16::from(*version) % (schema.max - schema.min + 1);
    let flexible = version >= schema.flexible_from && schema.key != 18;
    let mut reader = Reader::new(Bytes::copy_from_slice(rest));
    if ResponseHeader::decode(&mut reader, i16::from(flexible)).is_ok() {
        with_response(schema.key, RoundTrip { reader, version });
    }
}

/// A record batch, as given and with its length, magic byte and CRC corrected.
pub fn batch(data: &[u8]) {
    check_batch(data);
    if data.len() < 61 {
        return;
    }
    let mut corrected = data.to_vec();
    let length = i32::try_from(corrected.len() - 12).expect("inputs are small");
    corrected[8..12].copy_from_slice(&length.to_be_bytes());
    corrected[16] = 2;
    let crc = crc32c::crc32c(&corrected[21..]);
    corrected[17..21].copy_from_slice(&crc.to_be_bytes());
    check_batch(&corrected);
}

fn check_batch(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    let walked: usize = iter_batches(data).map(|(_, meta)| meta.bytes).sum();
    assert!(walked <= data.len());
    let found = records(data);
    if let Ok(found) = &found {
        let first = found
            .first()
            .map_or(SearchProgress::Nothing, |it| SearchProgress::Found(it.offset, it.timestamp));
        assert_eq!(search_any_timestamp(&bytes), Ok(first));
    }
    let Ok(valid) = validate_client_batch(&bytes, &ClientRules { zstd_allowed: true }) else { return };
    // Fewer bytes than a batch may follow. They are ignored.
    let data = &data[..valid.meta.bytes];
    if valid.meta.codec() == Some(Codec::None) {
        let count = usize::try_from(valid.meta.count).expect("a valid batch has records");
        assert_eq!(found.expect("valid records read").len(), count);
    }
    let mut placed = data.to_vec();
    patch_offsets(&mut placed, 5, LeaderEpoch(3));
    rewrite_timestamps(&mut placed, BatchTimestamps { append_time: true, max_timestamp: 7 });
    let meta = BatchMeta::read(&placed).expect("it has a header");
    assert!(meta.crc_fits(&placed) && meta.is_append_time() && meta.base_offset == 5);
}

/// Returns what a search for any timestamp finds.
fn search_any_timestamp(batch: &Bytes) -> Result<SearchProgress, RecordError> {
    let mut search = TimestampSearch::new(batch.clone(), i64::MIN, i64::MIN)?;
    loop {
        match search.step()? {
            SearchProgress::More => {}
            end => return Ok(end),
        }
    }
}

/// A frame between nodes: a byte that selects the kind, then a request, or the response to that kind of request.
pub fn peer(data: &[u8]) {
    let [choice, rest @ ..] = data else { return };
    let frame = Bytes::copy_from_slice(rest);
    let without_length = |pieces: Vec<Bytes>| Bytes::from(pieces.concat()).slice(4..);
    let kind =
        usize::from(*choice).checked_sub(1).map(|nth| PeerRequestKind::ALL[nth % PeerRequestKind::ALL.len()]);
    match kind {
        None => {
            let Ok((header, request)) = read_request(frame) else { return };
            let written = without_length(write_request(&request, header.correlation));
            assert_eq!(read_request(written), Ok((header, request)));
        }
        Some(kind) => {
            let Ok((correlation, reply)) = read_reply(frame, |_| Some(kind)) else { return };
            if let PeerReply::OperatorQuery(answers) = &reply {
                for answer in answers.iter().map(EncodedAnswer::decode) {
                    assert_eq!(answer.encode().decode(), answer);
                }
            }
            let written = without_length(write_reply(&reply, correlation));
            assert_eq!(read_reply(written, |_| Some(kind)), Ok((correlation, reply)));
        }
    }
}

/// Decompresses the input. The result must be the same after another round of compression.
fn check_decompression(codec: Codec, data: &[u8]) {
    let Ok(plain) = decompress(codec, data) else { return };
    if plain.len() <= 1 << 16 {
        let again = compress(codec, &plain);
        assert_eq!(decompress(codec, &again).expect("our own data decompresses"), plain);
    }
}

pub fn decompress_gzip(data: &[u8]) {
    check_decompression(Codec::Gzip, data);
}

/// Snappy, raw and framed.
pub fn decompress_snappy(data: &[u8]) {
    check_decompression(Codec::Snappy, data);
}

/// LZ4 frames.
pub fn decompress_lz4(data: &[u8]) {
    check_decompression(Codec::Lz4, data);
}

pub fn decompress_zstd(data: &[u8]) {
    check_decompression(Codec::Zstd, data);
}
