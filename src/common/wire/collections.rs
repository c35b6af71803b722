//! Arrays and record sets in generated messages.

use super::{DecodeError, Reader};
use bytes::Bytes;

/// The most array elements for which memory is reserved in advance. The count in the message can't be trusted, so the
/// array then grows as elements are decoded.
const RESERVED_ELEMENTS: usize = 64;

/// Decodes a nullable array.
pub fn nullable_array<T: 'static>(
    reader: &mut Reader,
    flexible: bool,
    mut element: impl FnMut(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Option<Vec<T>>, DecodeError> {
    let Some(count) = reader.array_len(flexible)? else { return Ok(None) };
    let mut list = Vec::with_capacity(count.min(RESERVED_ELEMENTS));
    let enclosing_text = reader.enclosing_text;
    let element_bytes = reader.element_bytes::<T>();
    for _ in 0..count {
        reader.count(element_bytes)?;
        list.push(element(reader)?);
        reader.enclosing_text = enclosing_text;
    }
    Ok(Some(list))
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
