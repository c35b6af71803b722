//! Applies the batches of a log to a coordinator that is loading.
//!
//! Most records of `__consumer_offsets` are commits that a later commit replaces, and decoding a record costs much more
//! than finding its key. So only the last value of each key in a run of commits is applied, as after a compaction.

use bytes::Bytes;
use ringlog_base::{LookupMap, Offset, ProducerId, TopicPartition};
use ringlog_wire::DecodeError;
use ringlog_wire::batch::{BatchMeta, EndMarker, RecordView, visit_records};

/// A run ends when its records take this much memory. All coordinators of a shard may load at the same time.
const RUN_BYTES_MAX: usize = 512 << 10;

/// The memory of a held record besides its key and its value.
const HELD_BYTES: usize = 128;

/// State that is built from the records of a log.
pub(super) trait Replay {
    /// Applies one record. `transaction` is the producer of a transactional batch.
    fn apply(
        &mut self,
        transaction: Option<ProducerId>,
        key: Bytes,
        value: Option<Bytes>,
    ) -> Result<(), DecodeError>;

    fn apply_marker(&mut self, _meta: &BatchMeta, _marker: EndMarker) {}

    /// Whether a value for this key only replaces the key's earlier value, whatever other replaceable keys have.
    fn is_replaceable(_key: &[u8]) -> bool {
        false
    }
}

/// The last record of a key in the current run.
struct Held {
    offset: Offset,
    key: Bytes,
    value: Vec<u8>,
}

pub(super) struct Loader<M> {
    partition: TopicPartition,
    machine: M,
    run: Vec<Held>,
    /// The index of each key in `run`.
    indexes: LookupMap<Bytes, usize>,
    run_bytes: usize,
}

impl<M: Replay> Loader<M> {
    pub(super) fn new(partition: TopicPartition, machine: M) -> Self {
        Loader { partition, machine, run: Vec::new(), indexes: LookupMap::default(), run_bytes: 0 }
    }

    /// Takes the next batches. Returns the offset after them, or `None` if there was no batch. Records that can't be
    /// decoded are logged and skipped.
    pub(super) fn take(&mut self, mut bytes: &[u8]) -> Option<Offset> {
        let mut next = None;
        while let Some(meta) = BatchMeta::read(bytes) {
            let (batch, rest) = bytes.split_at(meta.bytes.min(bytes.len()));
            self.take_batch(&meta, batch);
            (bytes, next) = (rest, Some(meta.last_offset() + 1));
        }
        next
    }

    pub(super) fn finish(mut self) -> M {
        self.end_run();
        self.machine
    }

    fn take_batch(&mut self, meta: &BatchMeta, batch: &[u8]) {
        if meta.is_control() {
            if let Some(marker) = EndMarker::read(batch) {
                self.end_run();
                self.machine.apply_marker(meta, marker);
            }
            return;
        }
        let transaction = meta.is_transactional().then_some(meta.producer_id);
        // A batch is one change, so a part of a malformed batch must not take effect.
        let checked = visit_records(batch, |_| {});
        if let Err(error) =
            checked.and_then(|()| visit_records(batch, |it| self.take_record(transaction, it)))
        {
            let what = "skipped a batch of a coordinator's log that can't be decoded";
            tracing::error!(partition = %self.partition, %error, "{what}");
        }
    }

    fn take_record(&mut self, transaction: Option<ProducerId>, record: RecordView<'_>) {
        let RecordView { offset, key: Some(key), value, .. } = record else { return };
        match value {
            Some(value) if transaction.is_none() && M::is_replaceable(key) => self.hold(offset, key, value),
            _ => {
                self.end_run();
                self.apply(
                    offset,
                    transaction,
                    Bytes::copy_from_slice(key),
                    value.map(Bytes::copy_from_slice),
                );
            }
        }
    }

    fn hold(&mut self, offset: Offset, key: &[u8], value: &[u8]) {
        let index = self.indexes.get(key).copied().unwrap_or(self.run.len());
        if index == self.run.len() {
            let key = Bytes::copy_from_slice(key);
            self.run_bytes += key.len() + HELD_BYTES;
            self.indexes.insert(key.clone(), index);
            self.run.push(Held { offset, key, value: Vec::new() });
        }
        let held = &mut self.run[index];
        self.run_bytes -= held.value.capacity();
        held.offset = offset;
        value.clone_into(&mut held.value);
        self.run_bytes += held.value.capacity();
        if self.run_bytes >= RUN_BYTES_MAX {
            self.end_run();
        }
    }

    fn end_run(&mut self) {
        (self.indexes, self.run_bytes) = Default::default();
        for Held { offset, key, value } in std::mem::take(&mut self.run) {
            self.apply(offset, None, key, Some(value.into()));
        }
    }

    fn apply(&mut self, offset: Offset, transaction: Option<ProducerId>, key: Bytes, value: Option<Bytes>) {
        if let Err(error) = self.machine.apply(transaction, key, value) {
            let what = "skipped a record of a coordinator's log that can't be decoded";
            tracing::error!(partition = %self.partition, offset, %error, "{what}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};
    use ringlog_wire::batch::{BatchBuilder, Codec};

    /// Lists what is applied. Keys in lower case are replaceable.
    impl Replay for Vec<String> {
        fn apply(
            &mut self,
            _: Option<ProducerId>,
            key: Bytes,
            value: Option<Bytes>,
        ) -> Result<(), DecodeError> {
            self.push(String::from_utf8([key, value.unwrap_or_default()].concat()).unwrap());
            Ok(())
        }

        fn is_replaceable(key: &[u8]) -> bool {
            key[0].is_ascii_lowercase()
        }
    }

    fn loader() -> Loader<Vec<String>> {
        Loader::new(TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) }, Vec::new())
    }

    /// Each word is a batch: a letter for the key, and the value. A value that begins with `t` is in a transaction.
    fn applied(log: &str) -> String {
        const ATTRIBUTES: usize = 22;
        let mut loader = loader();
        for (key, value) in log.split(' ').map(|word| word.as_bytes().split_at(1)) {
            let kept = Some(value).filter(|it| !it.is_empty());
            let mut batch = BatchBuilder::new(Codec::None, 1).record(1, Some(key), kept).build().to_vec();
            batch[ATTRIBUTES] |= u8::from(value.starts_with(b"t")) << 4;
            loader.take(&batch).unwrap();
        }
        loader.finish().join(" ")
    }

    #[test]
    fn only_the_last_value_of_each_key_in_a_run_is_applied() {
        assert_eq!(applied("a11 b1 a2 b22 a3"), "a3 b22");
    }

    #[test]
    fn no_value_passes_a_tombstone_a_transaction_or_another_kind_of_record() {
        for log in ["a1 a a2", "a1 at2 at3 a4", "a1 G1 G2 a2"] {
            assert_eq!(applied(log), log);
        }
    }

    #[test]
    fn a_run_of_distinct_keys_takes_bounded_memory() {
        let mut loader = loader();
        for offset in 0..2000 {
            loader.hold(offset, offset.to_string().as_bytes(), &[b'v'; 1000]);
            assert!(loader.run.len() * 1000 < RUN_BYTES_MAX);
        }
        assert_eq!(loader.finish().len(), 2000);
    }
}
