//! Record batches in format version 2 (KIP-98), as sent to clients and stored in segments.

mod batch_iter;
mod builder;
mod crc_shift;
mod filter_records;
mod header;
mod key_reader;
mod marker;
mod recompress;
mod record_source;
mod records;
mod search;
mod split;
mod template;
mod validate;
mod whole_crc;

#[cfg(test)]
mod tests;

pub use batch_iter::{BatchIter, iter_batches};
pub use builder::BatchBuilder;
pub use filter_records::{BatchRewriter, without_records};
pub use header::{
    BatchMeta, BatchTimestamps, CONTROL, CRC_DATA_START, Codec, TRANSACTIONAL, patch_offsets,
    rewrite_timestamps,
};
pub use key_reader::{KeyReader, KeyedRecord};
pub use marker::EndMarker;
pub use recompress::{Compression, recompress};
pub use records::{
    Cut, Record, RecordError, RecordHeaders, RecordView, records, visit_record_starts, visit_records,
    window_bytes,
};
pub use search::{SearchProgress, TimestampSearch};
pub use split::SplitBatch;
pub use template::{
    BatchHeaderFields, BatchTemplate, CompressedRecords, RecordShape, replace_producer, seal_compressed,
};
pub use validate::{
    BatchContents, BatchError, ClientRules, InvalidRecord, RecordRequirements, ValidBatch,
    find_invalid_records, validate_client_batch, validate_client_batch_until, validate_client_records,
};
pub use whole_crc::crc_of_whole;
