//! Access to the generated codec of a message, and to the independent one in the kafka-protocol crate.

use super::schema::{MessageSchema, MessageType};
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestKind, ResponseKind};
use ringlog_wire::generated::{Run, with_other, with_request, with_response};
use ringlog_wire::{Decode, DecodeError, Encode, EncodeError, Reader, Writer};
use std::fmt::Debug;

/// An encoded message, or the field that the version can't carry.
type Written = Result<Vec<u8>, EncodeError>;

/// The type-erased operations on a message that the round trips need.
#[derive(Clone, Copy)]
pub(crate) struct MessageCodec {
    /// Decodes all bytes and drops the value. Trailing bytes are an error.
    pub(crate) check: fn(&Bytes, i16) -> Result<(), DecodeError>,
    /// Decodes the bytes in one version and encodes the value in another.
    pub(crate) recode: fn(&Bytes, i16, i16) -> Result<Written, DecodeError>,
    /// Whether two encodings decode to the same value.
    pub(crate) same: fn(&Bytes, &Bytes, i16) -> Result<bool, DecodeError>,
}

fn decode_to_end<M: Decode>(bytes: &Bytes, version: i16) -> Result<M, DecodeError> {
    let mut reader = Reader::new(bytes.clone());
    let value = M::decode(&mut reader, version)?;
    reader.finish()?;
    Ok(value)
}

struct SelectCodec;

impl Run for SelectCodec {
    type Out = MessageCodec;
    fn run<M: Decode + Encode + Default + PartialEq + Debug>(self) -> MessageCodec {
        MessageCodec {
            check: |bytes, version| decode_to_end::<M>(bytes, version).map(drop),
            recode: |bytes, from, to| {
                let mut writer = Writer::new();
                let written = decode_to_end::<M>(bytes, from)?.encode(&mut writer, to);
                Ok(written.map(|()| writer.into_pieces().concat()))
            },
            same: |one, other, version| {
                Ok(decode_to_end::<M>(one, version)? == decode_to_end::<M>(other, version)?)
            },
        }
    }
}

/// The generated codec of a message.
pub(crate) fn generated(message: &MessageSchema) -> MessageCodec {
    let found = match message.role {
        MessageType::Request => with_request(message.key, SelectCodec),
        MessageType::Response => with_response(message.key, SelectCodec),
        MessageType::Other => with_other(&message.name, SelectCodec),
    };
    found.unwrap_or_else(|| panic!("the codec has no {:?} {}", message.role, message.name))
}

/// Decodes a message to its end with the kafka-protocol crate, and encodes it again. Returns `None` if the crate
/// doesn't know the API or the version.
pub(crate) fn recode_with_kafka_protocol(
    message: &MessageSchema,
    bytes: &Bytes,
    version: i16,
) -> Option<Result<Vec<u8>, String>> {
    let key = ApiKey::try_from(message.key).ok()?;
    let (mut rest, mut out) = (bytes.clone(), BytesMut::new());
    let done = if message.role == MessageType::Request {
        RequestKind::decode(key, &mut rest, version).and_then(|value| value.encode(&mut out, version))
    } else {
        ResponseKind::decode(key, &mut rest, version).and_then(|value| value.encode(&mut out, version))
    };
    match done {
        Err(error) => {
            let text = format!("{error:#}");
            (!text.contains("version not supported by this message type")).then_some(Err(text))
        }
        Ok(()) if !rest.is_empty() => Some(Err(format!("{} bytes are left over", rest.len()))),
        Ok(()) => Some(Ok(out.to_vec())),
    }
}
