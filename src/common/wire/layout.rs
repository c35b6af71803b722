//! Ringlog's own binary formats, in Kafka's flexible primitives. Each layout is stated once, and both its encoder and its
//! decoder follow from that statement.
//!
//! A package declares a `Format`, and lists its types in `structs!`, `enums!` and `values!`. Fields are encoded in the
//! order of the list, each by the format's codec for its type. `field: Other` chooses the codec `Other` instead.

use crate::collections::array;
use crate::{DecodeError, Reader, Str, Writer};
use bytes::Bytes;
use ringlog_base::{
    BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, ProducerEpoch, ProducerId,
    TopicId,
};

pub type Decoded<T> = Result<T, DecodeError>;

/// One encoding of `T`. A marker type implements the trait, so that `T` can have several encodings, and can belong to
/// another package.
pub trait Codec<T> {
    fn put(w: &mut Writer, value: &T);

    /// # Errors
    /// The first problem that is found in the bytes.
    fn get(r: &mut Reader) -> Decoded<T>;
}

/// A family of layouts. Every format is a codec for integers, IDs, strings, lists and tuples.
pub trait Format {
    /// The integer that tells the variants of an enum apart.
    type Code;
    /// Whether each struct ends with tagged fields, so that a later build can add a field.
    const HAS_TAGS: bool = false;
    /// Whether a decoded `Str` or `Bytes` is a copy. A slice would keep the whole frame in memory.
    const DETACHES: bool = false;

    /// Decodes a list.
    ///
    /// # Errors
    /// The errors of `get`, a false length, or the reader's memory limit.
    fn list<T: 'static>(r: &mut Reader, get: fn(&mut Reader) -> Decoded<T>) -> Decoded<Vec<T>> {
        array(r, true, get)
    }
}

/// Implements codecs from one expression that encodes and one that decodes. `Type as Other` implements the codec `Other`
/// instead of the format's own.
#[macro_export]
macro_rules! values {
    ($format:ty; $($type:ty $(as $codec:ty)?: |$w:pat_param, $value:pat_param| $put:expr, |$r:pat_param| $get:expr;)*) => {
        $(impl $crate::layout::Codec<$type> for $crate::codec_or!($($codec,)? $format) {
            fn put($w: &mut $crate::Writer, $value: &$type) {
                $put
            }

            fn get($r: &mut $crate::Reader) -> $crate::layout::Decoded<$type> {
                $get
            }
        })*
    };
}

/// Implements codecs for structs. `Type as Other` states a second layout of the type, as the codec `Other`.
///
/// In a format with tags, fields may follow a semicolon. They are tagged by their position, and older builds skip them.
#[macro_export]
macro_rules! structs {
    ($format:ty; $($type:ty $(as $codec:ty)? { $($field:ident $(: $with:ty)?),* $(; $($added:ident),+)? })*) => {
        $crate::values! { $format; $($type $(as $codec)?:
            |w, value| {
                $(<$crate::codec_or!($($with,)? $format)>::put(w, &value.$field);)*
                $($crate::layout::put_added::<$format>(w, &[$((
                    !$crate::layout::is_default(&value.$added),
                    &|w| <$format>::put(w, &value.$added),
                )),+]);)?
                if $crate::has_empty_tags!($format $($(, $added)+)?) {
                    w.no_tagged_fields();
                }
            },
            |r| {
                type Struct = $type;
                let value = Struct {
                    $($field: <$crate::codec_or!($($with,)? $format)>::get(r)?,)*
                    $($($added: Default::default(),)+)?
                };
                $(
                    let mut value = value;
                    $crate::layout::get_added(r, &mut [$(&mut |r| <$format>::get(r).map(|it| value.$added = it)),+])?;
                )?
                if $crate::has_empty_tags!($format $($(, $added)+)?) {
                    r.skip_tagged_fields()?;
                }
                Ok(value)
            };
        )* }
    };
}

/// Implements codecs for enums: the variant's code, then its fields. The code of a removed variant must not be reused.
///
/// A variant may have several lines, and the encoder takes the first line whose `if` holds. `19 / 2` stands for the code
/// 19, followed by the byte 2.
#[macro_export]
macro_rules! enums {
    ($format:ty; $($type:ident { $(
        $code:literal $(/ $subcode:literal)? $variant:ident
        $(($only:ident $(: $only_with:ty)?))?
        $({ $($field:ident $(: $with:ty)?),* })?
        $(if $guard:expr)?,
    )* })*) => {
        $crate::values! { $format; $($type:
            |w, value| match value {
                $($type::$variant $(($only))? $({ $($field),* })? $(if $guard)? => {
                    let code: <$format as $crate::layout::Format>::Code = $code;
                    <$format>::put(w, &code);
                    $(w.i8($subcode);)?
                    $(<$crate::codec_or!($($only_with,)? $format)>::put(w, $only);)?
                    $($(<$crate::codec_or!($($with,)? $format)>::put(w, $field);)*)?
                })*
            },
            |r| {
                let code: <$format as $crate::layout::Format>::Code = <$format>::get(r)?;
                Ok(match code {
                    $($code $(if $crate::layout::skip_byte_if(r, $subcode)?)? => $type::$variant
                        $((<$crate::codec_or!($($only_with,)? $format)>::get(r)?))?
                        $({ $($field: <$crate::codec_or!($($with,)? $format)>::get(r)?),* })?,
                    )*
                    _ => return Err($crate::DecodeError::Value),
                })
            };
        )* }
    };
}

/// The codec that a layout names, or else the format.
#[macro_export]
macro_rules! codec_or {
    ($codec:ty $(, $format:ty)?) => {
        $codec
    };
}

/// Whether a struct ends with tagged fields, of which this build knows no field.
#[macro_export]
macro_rules! has_empty_tags {
    ($format:ty) => {
        <$format as $crate::layout::Format>::HAS_TAGS
    };
    ($format:ty, $($added:ident),+) => {
        false
    };
}

pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

type PutField<'a> = &'a dyn Fn(&mut Writer);
type GetField<'a> = &'a mut dyn FnMut(&mut Reader) -> Decoded<()>;

/// Encodes the tagged fields of a struct: those that are marked as set, each with its position as its tag.
pub fn put_added<F: Format>(w: &mut Writer, fields: &[(bool, PutField<'_>)]) {
    const { assert!(F::HAS_TAGS) };
    w.uvarint(fields.iter().map(|(is_set, _)| u32::from(*is_set)).sum());
    for (tag, (_, put)) in (0..).zip(fields).filter(|(_, (is_set, _))| *is_set) {
        let put = |w: &mut Writer| {
            put(w);
            Ok(())
        };
        w.tagged_field(tag, put).expect("a codec can't fail");
    }
}

/// Decodes what `put_added` has written.
///
/// # Errors
/// The first problem that is found in the bytes.
pub fn get_added(r: &mut Reader, fields: &mut [GetField<'_>]) -> Decoded<()> {
    r.tagged_fields(|tag, r| fields.get_mut(tag as usize).map_or(Ok(false), |get| get(r).map(|()| true)))
}

/// Skips the next byte if it is `byte`, and returns whether it was.
///
/// # Errors
/// `Truncated`.
pub fn skip_byte_if(r: &mut Reader, byte: i8) -> Decoded<bool> {
    Ok(r.clone().i8()? == byte && r.i8().is_ok())
}

/// The codec of a field that the layout doesn't have. The field is decoded as its default.
pub struct Absent;

impl<T: Default> Codec<T> for Absent {
    fn put(_: &mut Writer, _: &T) {}

    fn get(_: &mut Reader) -> Decoded<T> {
        Ok(T::default())
    }
}

/// Like `values!`, for every format. The brackets hold the type's parameters.
macro_rules! common {
    ($([$($param:ident),*] $type:ty: |$w:ident, $value:pat_param| $put:expr, |$r:ident| $get:expr;)*) => {
        $(impl<F: Format $(+ Codec<$param>)*, $($param: 'static),*> Codec<$type> for F {
            fn put($w: &mut Writer, $value: &$type) {
                $put
            }

            fn get($r: &mut Reader) -> Decoded<$type> {
                $get
            }
        })*
    };
}

common! {
    [] bool: |w, it| w.bool(*it), |r| r.bool();
    [] i8: |w, it| w.i8(*it), |r| r.i8();
    [] i16: |w, it| w.i16(*it), |r| r.i16();
    [] u16: |w, it| w.u16(*it), |r| r.u16();
    [] i32: |w, it| w.i32(*it), |r| r.i32();
    [] u32: |w, it| w.u32(*it), |r| r.u32();
    [] i64: |w, it| w.i64(*it), |r| r.i64();
    [] u64: |w, it| w.i64(it.cast_signed()), |r| Ok(r.i64()?.cast_unsigned());
    [] [u8; 16]: |w, it| w.uuid(it), |r| r.uuid();
    [] NodeId: |w, it| w.i32(it.0), |r| Ok(NodeId(r.i32()?));
    [] BrokerEpoch: |w, it| w.i64(it.0), |r| Ok(BrokerEpoch(r.i64()?));
    [] LeaderEpoch: |w, it| w.i32(it.0), |r| Ok(LeaderEpoch(r.i32()?));
    [] PartitionEpoch: |w, it| w.i32(it.0), |r| Ok(PartitionEpoch(r.i32()?));
    [] PartitionIndex: |w, it| w.i32(it.0), |r| Ok(PartitionIndex(r.i32()?));
    [] ProducerId: |w, it| w.i64(it.0), |r| Ok(ProducerId(r.i64()?));
    [] ProducerEpoch: |w, it| w.i16(it.0), |r| Ok(ProducerEpoch(r.i16()?));
    [] TopicId: |w, it| w.uuid(&it.0), |r| Ok(TopicId(r.uuid()?));
    [] ErrorCode: |w, it| w.i16(it.code()), |r| ErrorCode::from_code(r.i16()?).ok_or(DecodeError::Value);
    [] String: |w, it| w.string(it, true), |r| Ok(r.string(true)?.as_str().to_owned());
    [] Str: |w, it| w.string(it, true), |r| if F::DETACHES { Ok(r.string(true)?.detached()) } else { r.string(true) };
    [] Bytes:
        |w, it| w.nullable_bytes(Some(it), true),
        |r| if F::DETACHES { Ok(Bytes::copy_from_slice(&r.bytes(true)?)) } else { r.bytes(true) };
    [T] Box<T>: |w, it| F::put(w, &**it), |r| Ok(Box::new(F::get(r)?));
    [T] Vec<T>: |w, it| w.list(it, F::put), |r| F::list(r, F::get);
    [T] Option<T>:
        |w, it| {
            w.bool(it.is_some());
            if let Some(value) = it {
                F::put(w, value);
            }
        },
        |r| Ok(if r.bool()? { Some(F::get(r)?) } else { None });
    [A, B] (A, B): |w, (a, b)| { F::put(w, a); F::put(w, b) }, |r| Ok((F::get(r)?, F::get(r)?));
    [A, B, C] (A, B, C):
        |w, (a, b, c)| { F::put(w, a); F::put(w, b); F::put(w, c) },
        |r| Ok((F::get(r)?, F::get(r)?, F::get(r)?));
    [T, E] Result<T, E>:
        |w, it| {
            w.bool(it.is_ok());
            match it {
                Ok(value) => F::put(w, value),
                Err(error) => F::put(w, error),
            }
        },
        |r| Ok(if r.bool()? { Ok(F::get(r)?) } else { Err(F::get(r)?) });
}
