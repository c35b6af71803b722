//! Arrays and record sets in generated messages.

use super::{DecodeError, Reader};
use bytes::Bytes;
use ringlog_base::limits::DECODED_BYTES_MAX;
use std::any::TypeId;

/// The count of an array can't be trusted. The whole array is allocated in advance only if it takes at most this much
/// memory for each byte that is left to decode. Any other array grows as its elements are decoded.
const RESERVED_PER_BYTE: usize = 16;

/// Decodes a nullable array.
pub fn nullable_array<T: 'static>(
    reader: &mut Reader,
    flexible: bool,
    mut element: impl FnMut(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Option<Vec<T>>, DecodeError> {
    let Some((count, capacity)) = begin_array(reader, flexible, TypeId::of::<T>(), size_of::<T>())? else {
        return Ok(None);
    };
    let mut list = Vec::with_capacity(capacity);
    let enclosing_text = reader.enclosing_text;
    for _ in 0..count {
        list.push(element(reader)?);
        reader.enclosing_text = enclosing_text;
    }
    Ok(Some(list))
}

/// Returns the number of elements, and the capacity to allocate. This part is compiled once for all types of elements.
fn begin_array(
    reader: &mut Reader,
    flexible: bool,
    element: TypeId,
    size: usize,
) -> Result<Option<(usize, usize)>, DecodeError> {
    let Some(count) = reader.array_len(flexible)? else { return Ok(None) };
    // The elements are counted first, so a long array is either refused at once or, as a rule, allocated once.
    reader.count(count.saturating_mul(reader.element_bytes(element, size)))?;
    let reserved = reader.remaining().saturating_mul(RESERVED_PER_BYTE).min(DECODED_BYTES_MAX);
    Ok(Some((count, if count.saturating_mul(size) <= reserved { count } else { 0 })))
}

/// Decodes an array that can't be null.
pub fn array<T: 'static>(
    reader: &mut Reader,
    flexible: bool,
    element: impl FnMut(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    nullable_array(reader, flexible, element)?.ok_or(DecodeError::Length)
}

/// A record set. Its slices follow each other on the wire and are never copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records(pub Vec<Bytes>);

impl Records {
    /// The total length of all slices.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl From<Bytes> for Records {
    fn from(slice: Bytes) -> Self {
        Records(vec![slice])
    }
}
