//! Reads the result of a fetch as a read_committed client does.

use ringlog_base::{Order, SortedSet};
use ringlog_wire::batch::{BatchMeta, EndMarker, Record, iter_batches, records};
use ringlog_wire::generated::fetch_response::PartitionData;

/// Returns every batch with the records that a read_committed client delivers. Markers and aborted batches deliver no
/// records (`docs/internals/kafka-behaviour.md`, row 72). Like a client, this function knows aborted transactions only
/// from the response.
pub(super) fn committed_records(data: &PartitionData) -> Vec<(BatchMeta, Vec<Record>)> {
    let whole = data.records.as_ref().map(|records| records.0.concat()).unwrap_or_default();
    let mut aborted: Vec<_> = data.aborted_transactions.clone().unwrap_or_default();
    aborted.order_by_key(|aborted| std::cmp::Reverse(aborted.first_offset));
    let mut passed_over = SortedSet::new();
    let mut found = Vec::new();
    for (at, meta) in iter_batches(&whole) {
        let batch = &whole[at..at + meta.bytes];
        assert!(meta.crc_fits(batch), "the CRC of a batch matches");
        while let Some(one) = aborted.pop_if(|one| one.first_offset <= meta.last_offset()) {
            passed_over.insert(one.producer_id);
        }
        let ends_abort = EndMarker::read(batch).is_some_and(|marker| !marker.committed);
        if ends_abort {
            passed_over.remove(&meta.producer_id.0);
        }
        let counts = !meta.is_control() && !passed_over.contains(&meta.producer_id.0);
        let inside = if counts { records(batch).expect("a batch that can be read") } else { Vec::new() };
        found.push((meta, inside));
    }
    found
}
