//! Records with their headers.

use ringlog_base::{Offset, SortedMap};
use ringlog_wire::Records;
use ringlog_wire::batch::{RecordView, iter_batches, visit_records};

#[derive(Debug)]
pub(super) struct Record {
    pub(super) offset: Offset,
    pub(super) key: Option<Vec<u8>>,
    /// The number of the batch or transaction, with which each value begins.
    pub(super) write: Option<u64>,
    pub(super) headers: SortedMap<String, String>,
}

/// Decodes the records of a response, without the markers.
pub(super) fn decode(records: Option<&Records>) -> SortedMap<Offset, Record> {
    let (bytes, mut found) = (records.map(|it| it.0.concat()).unwrap_or_default(), SortedMap::new());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut add = |RecordView { offset, key, value, headers, .. }: RecordView<'_>| {
        let record = Record {
            offset,
            key: key.map(<[u8]>::to_vec),
            write: value.and_then(<[u8]>::first_chunk).map(|bytes| u64::from_be_bytes(*bytes)),
            headers: headers.map(|(name, value)| (text(name), text(value.unwrap_or_default()))).collect(),
        };
        assert!(found.insert(offset, record).is_none(), "a response has the offset {offset} twice");
    };
    for (at, meta) in iter_batches(&bytes).filter(|(_, meta)| !meta.is_control()) {
        let batch = &bytes[at..at + meta.bytes];
        assert!(meta.crc_fits(batch), "the CRC of a batch matches");
        visit_records(batch, &mut add).expect("a batch that can be read");
    }
    found
}
