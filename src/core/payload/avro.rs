//! Walks a payload in Avro's binary encoding.
//!
//! The time is linear in the payload, because every step takes bytes from it: a shape leaves out the fields that take none,
//! and skips chains of records that have only one field.

use crate::Misfit;
use serde::{Deserialize, Serialize};

/// Of records, arrays and maps inside each other. It bounds the stack.
const DEPTH_MAX: usize = 500;
/// Items without bytes could be countless, and a reader would try to hold them all. Java refuses more than this too.
const ITEMS_MAX: u64 = i32::MAX as u64;
/// A misfit names only the innermost fields.
const NAMES_MAX: usize = 16;

const TOO_SHORT: &str = "the payload ends too early";
const DAMAGED: &str = "the table of the schema's types is damaged";

/// The types of a schema. They refer to each other by their places in `types`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AvroShape {
    pub types: Vec<AvroType>,
    pub root: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AvroType {
    Boolean,
    Int,
    Long,
    /// This many bytes of any value: also a float, a double, a null, or a record that takes no bytes.
    Fixed(usize),
    Bytes,
    String,
    /// The number of symbols.
    Enum(usize),
    Array(usize),
    Map(usize),
    Union(Vec<usize>),
    /// The fields that take bytes, if there are at least two.
    Record(Vec<AvroField>),
    /// A record in which only one field takes bytes. `core` is the first type in that field that is no wrapper.
    Wrapper {
        field: AvroField,
        core: usize,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AvroField {
    pub name: String,
    pub of: usize,
}

impl AvroShape {
    /// Checks the bytes that follow the schema's ID.
    ///
    /// # Errors
    /// The first fault of the payload.
    pub fn check(&self, payload: &[u8]) -> Result<(), Misfit> {
        // For the schema "bytes", Confluent's serializers write the value without its length.
        if matches!(self.types.get(self.root), Some(AvroType::Bytes)) {
            return Ok(());
        }
        let mut walker =
            Walker { types: &self.types, cause: "bytes follow the end of the value", names: Vec::new() };
        if walker.value(self.root, payload, 0).is_some_and(<[u8]>::is_empty) {
            return Ok(());
        }
        if walker.names.len() > NAMES_MAX {
            walker.names.truncate(NAMES_MAX);
            walker.names.push("…");
        }
        walker.names.reverse();
        Err(Misfit { field: walker.names.join("."), cause: walker.cause.to_owned() })
    }
}

/// Its methods return the bytes after a value. At a fault they note the cause and return `None`, so that their results fit
/// in registers.
struct Walker<'s> {
    types: &'s [AvroType],
    cause: &'static str,
    /// The fields around the fault, the innermost first.
    names: Vec<&'s str>,
}

impl<'s> Walker<'s> {
    #[cold]
    fn fail<T>(&mut self, cause: &'static str) -> Option<T> {
        self.cause = cause;
        None
    }

    /// Simple values are the most, so they are checked inside the loop of their record or array.
    #[inline(always)]
    fn value<'p>(&mut self, mut of: usize, mut bytes: &'p [u8], depth: usize) -> Option<&'p [u8]> {
        loop {
            let Some(kind) = self.types.get(of) else { return self.fail(DAMAGED) };
            return match kind {
                AvroType::Boolean => match bytes {
                    [0 | 1, rest @ ..] => Some(rest),
                    [] => self.fail(TOO_SHORT),
                    _ => self.fail("the boolean is neither 0 nor 1"),
                },
                AvroType::Int => match self.varint(bytes)? {
                    (..=0xffff_ffff, rest) if bytes.len() - rest.len() <= 5 => Some(rest),
                    _ => self.fail("the number is too large for an int"),
                },
                AvroType::Long => Some(self.varint(bytes)?.1),
                AvroType::Fixed(size) => bytes.get(*size..).or_else(|| self.fail(TOO_SHORT)),
                AvroType::Bytes => Some(self.sized(bytes)?.1),
                AvroType::String => self.string(bytes),
                AvroType::Enum(count) => match self.natural(bytes)? {
                    (symbol, rest) if symbol < *count => Some(rest),
                    _ => self.fail("the enum has no such symbol"),
                },
                AvroType::Union(branches) => {
                    let (branch, rest) = self.natural(bytes)?;
                    let Some(branch) = branches.get(branch) else {
                        return self.fail("the union has no such branch");
                    };
                    (of, bytes) = (*branch, rest);
                    continue;
                }
                _ if depth == DEPTH_MAX => self.fail("the values are nested more than 500 levels deep"),
                AvroType::Array(of) => self.blocks(*of, false, bytes, depth + 1),
                AvroType::Map(of) => self.blocks(*of, true, bytes, depth + 1),
                AvroType::Record(fields) => self.record(fields, bytes, depth + 1),
                AvroType::Wrapper { field, core } => self.wrapper(field, *core, bytes, depth + 1),
            };
        }
    }

    fn record<'p>(&mut self, fields: &'s [AvroField], mut bytes: &'p [u8], depth: usize) -> Option<&'p [u8]> {
        for field in fields {
            match self.value(field.of, bytes, depth) {
                Some(rest) if rest.len() < bytes.len() => bytes = rest,
                Some(_) => return self.fail(DAMAGED),
                None => {
                    self.names.push(&field.name);
                    return None;
                }
            }
        }
        Some(bytes)
    }

    fn wrapper<'p>(
        &mut self,
        field: &'s AvroField,
        core: usize,
        bytes: &'p [u8],
        depth: usize,
    ) -> Option<&'p [u8]> {
        let rest = self.value(core, bytes, depth);
        if rest.is_none() {
            let inner = |outer: &&AvroField| match self.types.get(outer.of) {
                Some(AvroType::Wrapper { field, .. }) => Some(field),
                _ => None,
            };
            let mut chain = std::iter::successors(Some(field), inner).map(|it| it.name.as_str());
            let shown: Vec<_> = chain.by_ref().take(NAMES_MAX - 1).collect();
            self.names.extend(chain.next().map(|_| "…").into_iter().chain(shown.into_iter().rev()));
        }
        rest
    }

    fn blocks<'p>(
        &mut self,
        of: usize,
        has_keys: bool,
        mut bytes: &'p [u8],
        depth: usize,
    ) -> Option<&'p [u8]> {
        let mut items = 0;
        loop {
            let (zigzag, rest) = self.varint(bytes)?;
            if zigzag == 0 {
                return Some(rest);
            }
            let count = zigzag.div_ceil(2);
            items += count;
            if items > ITEMS_MAX {
                return self.fail("the array or map has more than 2^31 items");
            }
            // After a negative count comes the size of the block, by which readers skip it.
            let size = if zigzag % 2 == 1 { Some(self.natural(rest)?) } else { None };
            bytes = size.map_or(rest, |(_, block)| block);
            for _ in 0..count {
                let left = bytes.len();
                if has_keys {
                    bytes = self.string(bytes)?;
                }
                bytes = self.value(of, bytes, depth)?;
                if bytes.len() == left {
                    break;
                }
            }
            if size.is_some_and(|(size, block)| size != block.len() - bytes.len()) {
                return self.fail("a block of the array or map states a wrong size");
            }
        }
    }

    #[inline(always)]
    fn string<'p>(&mut self, bytes: &'p [u8]) -> Option<&'p [u8]> {
        let (text, rest) = self.sized(bytes)?;
        if text.is_ascii() || simdutf8::basic::from_utf8(text).is_ok() {
            Some(rest)
        } else {
            self.fail("the text isn't UTF-8")
        }
    }

    #[inline(always)]
    fn sized<'p>(&mut self, bytes: &'p [u8]) -> Option<(&'p [u8], &'p [u8])> {
        let (size, rest) = self.natural(bytes)?;
        rest.split_at_checked(size).or_else(|| self.fail(TOO_SHORT))
    }

    #[inline(always)]
    fn natural<'p>(&mut self, bytes: &'p [u8]) -> Option<(usize, &'p [u8])> {
        let (zigzag, rest) = self.varint(bytes)?;
        if zigzag % 2 == 1 {
            return self.fail("a length or an index is negative");
        }
        Some((usize::try_from(zigzag / 2).unwrap_or(usize::MAX), rest))
    }

    #[inline(always)]
    fn varint<'p>(&mut self, bytes: &'p [u8]) -> Option<(u64, &'p [u8])> {
        let (mut value, mut shift, mut bytes) = (0, 0, bytes);
        while let [byte, rest @ ..] = bytes {
            if shift == 63 && *byte > 1 {
                return self.fail("the number has more than 64 bits");
            }
            value |= u64::from(byte & 0x7f) << shift;
            if *byte < 0x80 {
                return Some((value, rest));
            }
            (shift, bytes) = (shift + 7, rest);
        }
        self.fail(TOO_SHORT)
    }
}
