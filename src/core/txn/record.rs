//! Records of `__transaction_state` in Kafka's format: a version of two bytes, then a message of that schema.

use super::state::Txn;
use bytes::Bytes;
use ringlog_wire::generated::{TransactionLogKey, TransactionLogValue};
use ringlog_wire::{Decode, DecodeError, Encode, Reader, Str, Writer};

/// A record to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnRecord {
    /// The encoded transactional ID.
    pub key: Bytes,
    /// The encoded state; `None` for a tombstone.
    pub value: Option<Bytes>,
}

/// The versions that are written: those of Kafka 4 with transaction.version 1 or higher.
const KEY_VERSION: i16 = 0;
const VALUE_VERSION: i16 = 1;

fn encode_versioned(version: i16, message: &impl Encode) -> Bytes {
    let mut writer = Writer::new();
    writer.i16(version);
    message.encode(&mut writer, version).expect("the version supports every field that is set");
    writer.into_pieces().concat().into()
}

fn key(id: &Str) -> Bytes {
    encode_versioned(KEY_VERSION, &TransactionLogKey { transactional_id: id.clone() })
}

/// The record of a transactional ID's state.
pub(super) fn state_record(txn: &Txn) -> TxnRecord {
    TxnRecord { key: key(&txn.id), value: Some(encode_versioned(VALUE_VERSION, &txn.value())) }
}

/// The record that removes a transactional ID.
pub(super) fn tombstone(id: &Str) -> TxnRecord {
    TxnRecord { key: key(id), value: None }
}

/// Decodes a record to the transactional ID and its state, which is `None` for a tombstone. Returns `None` for a key of
/// a later version.
///
/// # Errors
/// The bytes are invalid for their version.
pub(super) fn decode_record(
    key: Bytes,
    value: Option<Bytes>,
) -> Result<Option<(Str, Option<TransactionLogValue>)>, DecodeError> {
    let mut reader = Reader::new(key);
    if reader.i16()? != KEY_VERSION {
        return Ok(None);
    }
    let TransactionLogKey { transactional_id } = Decode::decode(&mut reader, KEY_VERSION)?;
    let value = match value {
        None => None,
        Some(bytes) => {
            let mut reader = Reader::new(bytes);
            let version = reader.i16()?;
            Some(TransactionLogValue::decode(&mut reader, version)?)
        }
    };
    Ok(Some((transactional_id, value)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Protocol;
    use crate::state::State;
    use ringlog_base::{ProducerEpoch, ProducerId};

    fn example() -> Txn {
        let mut txn = Txn::new("t".into(), ProducerId(5), 60_000);
        txn.state = State::Ongoing;
        txn.epoch = ProducerEpoch(3);
        txn.partitions = [("a".into(), 1), ("a".into(), 2), ("b".into(), 0)].into();
        (txn.started_ms, txn.updated_ms) = (7, 9);
        txn
    }

    #[test]
    fn records_have_kafkas_bytes() {
        let record = state_record(&example());
        assert_eq!(&record.key[..], b"\0\0\0\x01t");
        let fixed = b"\0\x01\0\0\0\0\0\0\0\x05\0\x03\0\0\xea\x60\x01";
        let partitions = b"\x03\x02a\x03\0\0\0\x01\0\0\0\x02\0\x02b\x02\0\0\0\0\0";
        let times = b"\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x07\0";
        assert_eq!(record.value.as_deref(), Some(&[&fixed[..], partitions, times].concat()[..]));
        assert_eq!(tombstone(&"t".into()).key, record.key);
    }

    #[test]
    fn fields_of_version_1_are_tagged() {
        let mut txn = example();
        (txn.previous, txn.next, txn.protocol) = (ProducerId(4), ProducerId(6), Protocol::V2);
        let value = state_record(&txn).value.unwrap();
        let tags = b"\x03\0\x08\0\0\0\0\0\0\0\x04\x01\x08\0\0\0\0\0\0\0\x06\x02\x02\0\x02";
        assert!(value.ends_with(tags), "{value:?}");
    }

    #[test]
    fn encoded_records_are_decoded() {
        let mut txn = example();
        (txn.previous, txn.next, txn.protocol) = (ProducerId(4), ProducerId(6), Protocol::V2);
        for state_now in State::ALL {
            txn.state = *state_now;
            if txn.state == State::Empty {
                txn.partitions.clear();
            } else {
                txn.partitions = example().partitions;
            }
            let TxnRecord { key, value } = state_record(&txn);
            let (id, value) = decode_record(key, value).unwrap().unwrap();
            assert_eq!(Txn::from_record(id, value.unwrap()), Some(txn.clone()));
        }
        let TxnRecord { key, value } = tombstone(&txn.id);
        assert_eq!(decode_record(key, value), Ok(Some(("t".into(), None))));
        assert_eq!(decode_record(Bytes::from_static(b"\0\x09zz"), None), Ok(None));
        assert!(decode_record(Bytes::from_static(b"\0\0"), None).is_err());
    }
}
