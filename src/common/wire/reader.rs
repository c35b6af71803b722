//! Decodes Kafka's primitive types from a shared buffer, with limits on lengths and memory.
//!
//! Source: the protocol guide's "Protocol Primitive Types" and KIP-482 (compact lengths, tagged fields).

use super::text::Str;
use bytes::{Buf, Bytes};
use ringlog_base::limits::{DECODED_BYTES_MAX, REQUEST_ELEMENT_BYTES, STRING_BYTES_MAX, TAGGED_FIELDS_MAX};
use ringlog_base::{PartitionIndex, TopicId, TopicPartition};
use std::any::TypeId;
use std::fmt;

/// Bytes that each tagged field of a client's request counts towards the memory limit. Unknown fields use no memory,
/// but are counted because skipping them takes time.
const TAG_BYTES: usize = 16;

/// Bytes that each element of an `int8` array in a client's request counts. Share consumers send one for each record.
/// It gets no call and no entry in the response, so it is counted for the time to read it.
const INT8_BYTES: usize = 8;

/// What each array element of a client's request counts towards the memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElementBytes {
    /// For an `int32` or a string. A string also counts with its length.
    pub value: usize,
    /// For any other element.
    pub structure: usize,
}

impl ElementBytes {
    /// Enough for a call and an entry of the response, which all elements hold at the same time.
    pub const DEFAULT: Self = ElementBytes { value: REQUEST_ELEMENT_BYTES, structure: REQUEST_ELEMENT_BYTES };
}

/// Why bytes can't be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The buffer ends before the value does.
    Truncated,
    /// A length is negative where null isn't allowed, or larger than the remaining bytes.
    Length,
    /// A varint is too long for its type.
    Varint,
    /// A string isn't valid UTF-8.
    Utf8,
    /// There are more tagged fields than `limits::TAGGED_FIELDS_MAX`, their tags are out of order, or a field's size is
    /// wrong.
    Tags,
    /// The schema doesn't allow the value.
    Value,
    /// Bytes are left after the value.
    Trailing,
    /// The schema doesn't know this version.
    Version,
    /// The arrays take more memory than the reader allows.
    Elements,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DecodeError::Truncated => "the bytes end before the value",
            DecodeError::Length => "a length is negative or exceeds the remaining bytes",
            DecodeError::Varint => "a varint is too long for its type",
            DecodeError::Utf8 => "a string is not UTF-8",
            DecodeError::Tags => "the tagged fields are malformed or too many",
            DecodeError::Value => "a value is outside its range",
            DecodeError::Trailing => "bytes are left after the value",
            DecodeError::Version => "the version is unknown",
            DecodeError::Elements => {
                "the request has too many elements; send them in several requests, or raise memory.bytes if they are \
                 existing groups"
            },
        })
    }
}

impl std::error::Error for DecodeError {}

/// A cursor over one frame. Decoded strings and byte strings share the frame's buffer.
#[derive(Clone, Debug)]
pub struct Reader {
    bytes: Bytes,
    /// Memory that array elements may still take, in bytes.
    memory_left: usize,
    /// In a client's request, the total length of the strings in the enclosing structures, such as the topic name
    /// around a partition (see `for_client`). `None` in other data.
    pub(crate) enclosing_text: Option<usize>,
    element_bytes: &'static ElementBytes,
}

macro_rules! fixed {
    ($($(#[$doc:meta])* $name:ident -> $type:ty, $get:ident, $len:literal;)*) => {
        $($(#[$doc])*
        ///
        /// # Errors
        /// `Truncated`.
        #[inline]
        pub fn $name(&mut self) -> Result<$type, DecodeError> {
            if self.bytes.len() < $len {
                return Err(DecodeError::Truncated);
            }
            Ok(self.bytes.$get())
        })*
    };
}

impl Reader {
    /// Creates a reader without a memory limit for arrays. Use it only for bytes that this broker wrote, or whose size
    /// is otherwise bounded.
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        Reader { bytes, memory_left: usize::MAX, enclosing_text: None, element_bytes: &ElementBytes::DEFAULT }
    }

    /// Reads a message of another node. Its arrays may take at most `limits::DECODED_BYTES_MAX` of memory.
    #[must_use]
    pub fn for_request(bytes: Bytes) -> Self {
        Reader { memory_left: DECODED_BYTES_MAX, ..Reader::new(bytes) }
    }

    /// Reads what a client has sent. Processing it may take at most `limits::DECODED_BYTES_MAX` of memory.
    ///
    /// A string counts with its length, and an array element as `limits::REQUEST_ELEMENT_BYTES`. If the strings around
    /// an element are longer than that, the element counts with their length, because the broker repeats them for each
    /// element: a group's ID in each offset record, a topic's name in each error message.
    #[must_use]
    pub fn for_client(bytes: Bytes) -> Self {
        Reader { enclosing_text: Some(0), ..Reader::for_request(bytes) }
    }

    /// The memory that the rest of the message may take.
    #[must_use]
    pub fn memory_left(&self) -> usize {
        self.memory_left
    }

    /// Lowers the memory that the rest of the message may take.
    pub fn limit_memory(&mut self, bytes: usize) {
        self.memory_left = self.memory_left.min(bytes);
    }

    /// Raises the memory that the rest of the message may take.
    pub fn allow_memory(&mut self, bytes: usize) {
        self.memory_left = self.memory_left.saturating_add(bytes);
    }

    /// Lets the elements of a client's request count less. Long strings around them still raise that in proportion.
    pub fn count_elements_as(&mut self, bytes: &'static ElementBytes) {
        self.element_bytes = bytes;
    }

    /// What each element of an array counts, if the array begins here.
    #[inline]
    pub(crate) fn element_bytes(&self, element: TypeId, size: usize) -> usize {
        let Some(text) = self.enclosing_text else { return size };
        let bytes = match element {
            id if id == TypeId::of::<i8>() => return INT8_BYTES,
            id if id == TypeId::of::<i32>() || id == TypeId::of::<Str>() => self.element_bytes.value,
            _ => self.element_bytes.structure,
        };
        bytes * text.max(REQUEST_ELEMENT_BYTES) / REQUEST_ELEMENT_BYTES
    }

    /// Counts bytes against the memory limit.
    ///
    /// # Errors
    /// `Elements`.
    #[inline]
    pub fn count(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.memory_left = self.memory_left.checked_sub(bytes).ok_or(DecodeError::Elements)?;
        Ok(())
    }

    /// The number of bytes that are left.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// The remaining bytes, which share the buffer.
    #[must_use]
    pub fn rest(&self) -> Bytes {
        self.bytes.clone()
    }

    /// Checks that everything was read.
    ///
    /// # Errors
    /// `Trailing`.
    pub fn finish(&self) -> Result<(), DecodeError> {
        if self.bytes.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }

    fixed! {
        /// `int8`
        i8 -> i8, get_i8, 1;
        /// `int16`
        i16 -> i16, get_i16, 2;
        /// `uint16`
        u16 -> u16, get_u16, 2;
        /// `int32`
        i32 -> i32, get_i32, 4;
        /// `uint32`
        u32 -> u32, get_u32, 4;
        /// `int64`
        i64 -> i64, get_i64, 8;
        /// `float64`
        f64 -> f64, get_f64, 8;
    }

    /// `bool`: any byte but 0 is true, as in Kafka.
    ///
    /// # Errors
    /// `Truncated`.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        Ok(self.i8()? != 0)
    }

    /// `uuid`: 16 bytes.
    ///
    /// # Errors
    /// `Truncated`.
    #[inline]
    pub fn uuid(&mut self) -> Result<[u8; 16], DecodeError> {
        let mut id = [0; 16];
        if self.bytes.len() < id.len() {
            return Err(DecodeError::Truncated);
        }
        self.bytes.copy_to_slice(&mut id);
        Ok(id)
    }

    /// Decodes what `Writer::topic_partition` wrote.
    ///
    /// # Errors
    /// `Truncated`.
    pub fn topic_partition(&mut self) -> Result<TopicPartition, DecodeError> {
        Ok(TopicPartition { topic: TopicId(self.uuid()?), partition: PartitionIndex(self.i32()?) })
    }

    /// Decodes an unsigned varint of at most 32 bits (KIP-482).
    ///
    /// # Errors
    /// `Truncated`, `Varint`.
    #[inline]
    pub fn uvarint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0u32;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.u8()?;
            if shift == 28 && byte > 0x0f {
                return Err(DecodeError::Varint);
            }
            value |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Varint)
    }

    #[inline]
    fn u8(&mut self) -> Result<u8, DecodeError> {
        if self.bytes.is_empty() { Err(DecodeError::Truncated) } else { Ok(self.bytes.get_u8()) }
    }

    /// The next `len` bytes, which share the buffer.
    ///
    /// # Errors
    /// `Truncated`.
    #[inline]
    pub fn take(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        if self.bytes.len() < len {
            return Err(DecodeError::Truncated);
        }
        Ok(self.bytes.split_to(len))
    }

    /// Decodes a nullable length. In the compact form (`flexible`) it is an unsigned varint with the length plus one,
    /// and 0 for null. Otherwise `read` decodes an integer of fixed width, which is -1 for null.
    fn nullable_length(
        &mut self,
        flexible: bool,
        read: fn(&mut Reader) -> Result<i32, DecodeError>,
    ) -> Result<Option<usize>, DecodeError> {
        let length = if flexible { i64::from(self.uvarint()?) - 1 } else { i64::from(read(self)?) };
        if length == -1 {
            return Ok(None);
        }
        let length = usize::try_from(length).map_err(|_| DecodeError::Length)?;
        if length > self.bytes.len() {
            return Err(DecodeError::Length);
        }
        Ok(Some(length))
    }

    /// `NULLABLE_STRING`, or `COMPACT_NULLABLE_STRING` where `flexible`.
    ///
    /// # Errors
    /// `Truncated`, `Length`, `Varint`, `Utf8`, `Elements`.
    pub fn nullable_string(&mut self, flexible: bool) -> Result<Option<Str>, DecodeError> {
        match self.nullable_length(flexible, |r| r.i16().map(i32::from))? {
            None => Ok(None),
            // Kafka rejects overlong strings too. A string that arrived with a compact length might have to be sent
            // with a 16-bit length.
            Some(length) if length > STRING_BYTES_MAX => Err(DecodeError::Length),
            Some(length) => {
                if let Some(text) = &mut self.enclosing_text {
                    *text += length;
                    self.count(length)?;
                }
                Str::from_utf8(self.bytes.split_to(length)).map(Some).ok_or(DecodeError::Utf8)
            }
        }
    }

    /// `STRING`, or `COMPACT_STRING` where `flexible`.
    ///
    /// # Errors
    /// As `nullable_string`; `Length` for null.
    pub fn string(&mut self, flexible: bool) -> Result<Str, DecodeError> {
        self.nullable_string(flexible)?.ok_or(DecodeError::Length)
    }

    /// `NULLABLE_BYTES` or `RECORDS`, or their compact forms where `flexible`. Shares the buffer.
    ///
    /// # Errors
    /// `Truncated`, `Length`, `Varint`.
    pub fn nullable_bytes(&mut self, flexible: bool) -> Result<Option<Bytes>, DecodeError> {
        let length = self.nullable_length(flexible, Reader::i32)?;
        Ok(length.map(|length| self.bytes.split_to(length)))
    }

    /// `BYTES`, or `COMPACT_BYTES` where `flexible`. Shares the buffer.
    ///
    /// # Errors
    /// As `nullable_bytes`; `Length` for null.
    pub fn bytes(&mut self, flexible: bool) -> Result<Bytes, DecodeError> {
        self.nullable_bytes(flexible)?.ok_or(DecodeError::Length)
    }

    /// Decodes the length of an array, which is `None` for null. An element takes at least one byte, so a length above
    /// the number of remaining bytes is rejected before memory is reserved for it.
    ///
    /// # Errors
    /// `Truncated`, `Length`, `Varint`.
    pub fn array_len(&mut self, flexible: bool) -> Result<Option<usize>, DecodeError> {
        self.nullable_length(flexible, Reader::i32)
    }

    /// Decodes one element of an array whose length the caller has read and counted.
    ///
    /// # Errors
    /// The errors of the element's decoder.
    pub fn element<T: crate::Decode>(&mut self, version: i16) -> Result<T, DecodeError> {
        let enclosing_text = self.enclosing_text;
        let element = T::decode(self, version);
        self.enclosing_text = enclosing_text;
        element
    }

    /// Decodes the tagged fields of a structure (KIP-482). `field` gets each tag with a reader over the field's bytes,
    /// and returns whether it knows the tag. Unknown tags are skipped.
    ///
    /// # Errors
    /// `Tags` if there are too many fields, if tags are out of order, or if a known field doesn't fill its size.
    /// Otherwise the errors of `field`.
    pub fn tagged_fields(
        &mut self,
        mut field: impl FnMut(u32, &mut Reader) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        let count = self.uvarint()?;
        if usize::try_from(count).map_or(true, |count| count > TAGGED_FIELDS_MAX) {
            return Err(DecodeError::Tags);
        }
        let mut last = None;
        for _ in 0..count {
            let tag = self.uvarint()?;
            if last.is_some_and(|last| tag <= last) {
                return Err(DecodeError::Tags);
            }
            last = Some(tag);
            let size = usize::try_from(self.uvarint()?).map_err(|_| DecodeError::Length)?;
            self.count(self.enclosing_text.map_or(0, |_| TAG_BYTES))?;
            let mut value = Reader { bytes: self.take(size)?, ..*self };
            let known = field(tag, &mut value)?;
            self.memory_left = value.memory_left;
            if known && value.remaining() != 0 {
                return Err(DecodeError::Tags);
            }
        }
        Ok(())
    }

    /// Skips the tagged fields of a structure whose schema has none.
    ///
    /// # Errors
    /// As `tagged_fields`.
    pub fn skip_tagged_fields(&mut self) -> Result<(), DecodeError> {
        self.tagged_fields(|_, _| Ok(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::array;

    fn reader(bytes: &'static [u8]) -> Reader {
        Reader::new(Bytes::from_static(bytes))
    }

    #[test]
    fn varints_are_bounded() {
        assert_eq!(reader(&[0xff, 0xff, 0xff, 0xff, 0x0f]).uvarint(), Ok(u32::MAX));
        assert_eq!(reader(&[0xff, 0xff, 0xff, 0xff, 0x1f]).uvarint(), Err(DecodeError::Varint));
        assert_eq!(reader(&[0x80]).uvarint(), Err(DecodeError::Truncated));
        assert_eq!(reader(&[0xac, 0x02]).uvarint(), Ok(300));
    }

    #[test]
    fn a_claimed_length_beyond_the_bytes_is_refused() {
        assert_eq!(reader(&[0x7f, 0xff, 0xff, 0xff]).nullable_bytes(false), Err(DecodeError::Length));
        assert_eq!(reader(&[0x7f, 0xff, 0xff, 0xff]).array_len(false), Err(DecodeError::Length));
        assert_eq!(reader(&[0x7f, 0xff]).nullable_string(false), Err(DecodeError::Length));
        assert_eq!(reader(&[0xff, 0xfe]).nullable_string(false), Err(DecodeError::Length));
    }

    #[test]
    fn elements_are_paid_for_in_tagged_fields_as_well() {
        let mut request = Reader::for_request(Bytes::from_static(&[1, 3, 1, 9]));
        assert_eq!(request.count(DECODED_BYTES_MAX - 10), Ok(()));
        let spend = |_, value: &mut Reader| value.i8().and_then(|_| value.count(8)).map(|()| true);
        assert_eq!(request.tagged_fields(spend), Ok(()));
        assert_eq!(request.count(3), Err(DecodeError::Elements));
        assert_eq!(reader(&[]).count(usize::MAX), Ok(()), "only requests have this limit");
    }

    #[test]
    fn an_element_of_a_client_counts_with_the_strings_around_it() {
        // Two topics with three partitions each.
        let cost = |name: &str| {
            let mut writer = crate::Writer::new();
            writer.array_len(Some(2), true);
            for _ in 0..2 {
                writer.string(name, true);
                writer.array_len(Some(3), true);
                writer.raw(&[0; 3 * size_of::<i32>()]);
            }
            let mut request = Reader::for_client(writer.into_pieces().concat().into());
            let topic = |r: &mut Reader| r.string(true).and_then(|_| array(r, true, Reader::i32));
            array(&mut request, true, topic).expect("a valid message");
            DECODED_BYTES_MAX - request.memory_left()
        };
        assert_eq!(cost("orders"), 2 * (6 + 4 * REQUEST_ELEMENT_BYTES));
        assert_eq!(cost(&"x".repeat(1000)), 2 * (REQUEST_ELEMENT_BYTES + 4 * 1000));
        let mut tags = Reader::for_client(Bytes::from_static(&[2, 1, 0, 2, 0]));
        tags.limit_memory(TAG_BYTES);
        assert_eq!(tags.skip_tagged_fields(), Err(DecodeError::Elements));
    }

    #[test]
    fn an_array_beyond_the_limit_is_refused_before_its_first_element() {
        let mut request = Reader::for_client(Bytes::from_static(&[4, 1, 2, 3]));
        request.limit_memory(2 * REQUEST_ELEMENT_BYTES);
        assert_eq!(array(&mut request, true, Reader::bool), Err(DecodeError::Elements));
        assert_eq!(request.remaining(), 3);
    }

    #[test]
    fn null_is_minus_one_or_compact_zero() {
        assert_eq!(reader(&[0xff, 0xff]).nullable_string(false), Ok(None));
        assert_eq!(reader(&[0]).nullable_string(true), Ok(None));
        assert_eq!(reader(&[1]).nullable_string(true), Ok(Some(Str::EMPTY)));
        assert_eq!(reader(&[0]).string(true), Err(DecodeError::Length));
    }

    #[test]
    fn no_string_is_longer_than_the_old_length_can_say() {
        let longest = [&[0x80, 0x80, 0x02][..], &[b'a'; 32767]].concat();
        assert!(Reader::new(longest.into()).string(true).is_ok());
        let longer = [&[0x81, 0x80, 0x02][..], &[b'a'; 32768]].concat();
        assert_eq!(Reader::new(longer.into()).string(true), Err(DecodeError::Length));
    }

    #[test]
    fn tagged_fields_are_skipped_ordered_and_counted() {
        let mut seen = vec![];
        let fields = |tag: u32, value: &mut Reader, seen: &mut Vec<u32>| {
            seen.push(tag);
            if tag == 1 { value.i8().map(|_| true) } else { Ok(false) }
        };
        assert_eq!(reader(&[2, 1, 1, 9, 5, 2, 0, 0]).tagged_fields(|t, v| fields(t, v, &mut seen)), Ok(()));
        assert_eq!(seen, [1, 5]);
        assert_eq!(
            reader(&[1, 1, 2, 9, 9]).tagged_fields(|t, v| fields(t, v, &mut seen)),
            Err(DecodeError::Tags)
        );
        assert_eq!(reader(&[2, 5, 0, 5, 0]).skip_tagged_fields(), Err(DecodeError::Tags));
        assert_eq!(reader(&[0xff, 0xff, 0x03]).skip_tagged_fields(), Err(DecodeError::Tags));
    }
}
