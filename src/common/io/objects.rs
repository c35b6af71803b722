//! An object store, such as Amazon S3.

use crate::LocalBoxFuture;
use bytes::Bytes;
use std::fmt;
use std::ops::Range;

/// A call to a store. It takes as long as its bytes keep moving, and fails if they stall.
/// A call that has failed may still take effect, also later.
pub type ObjectCall<'a, T> = LocalBoxFuture<'a, Result<T, ObjectError>>;

/// One place in an object store. Names are relative to the place, and have the form `FOLDER/NAME`.
///
/// Reads and listings must show every object whose `put` has succeeded. Conditional writes aren't needed.
pub trait ObjectStore {
    /// Stores the concatenated pieces durably. The object appears as a whole or not at all.
    fn put(&self, name: String, pieces: Vec<Bytes>) -> ObjectCall<'_, ()>;

    /// Reads a range of bytes, or with `None` the whole object. The result shares its memory with nothing else.
    fn get(&self, name: String, range: Option<Range<u64>>) -> ObjectCall<'_, Bytes>;

    /// Deletes objects. A missing object is no error.
    fn delete(&self, names: Vec<String>) -> ObjectCall<'_, ()>;

    /// Begins to list a folder.
    fn list(&self, folder: &'static str) -> Box<dyn Listing + '_>;

    /// Limits the uploads of the whole process, including those in progress.
    fn limit_uploads(&self, bytes_per_second: u64);
}

/// The objects of a folder, in any order.
pub trait Listing {
    /// The names and sizes of the next objects; empty at the end. Must not be called after the end or an error.
    fn next(&mut self) -> ObjectCall<'_, Vec<(String, u64)>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectErrorKind {
    NotFound,
    /// The store doesn't accept the credentials, or they lack a permission.
    Denied,
    /// The bytes differ from those that were written.
    Damaged,
    /// The store can't be reached, is too slow, or reports any other error.
    Unavailable,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectError {
    pub kind: ObjectErrorKind,
    /// The object's name, or the store's own message.
    pub detail: String,
}

impl ObjectErrorKind {
    pub fn because(self, detail: impl Into<String>) -> ObjectError {
        ObjectError { kind: self, detail: detail.into() }
    }
}

impl ObjectError {
    /// Whether the store has answered, but without the bytes that were written. Other errors say nothing about the object.
    #[must_use]
    pub fn is_loss(&self) -> bool {
        matches!(self.kind, ObjectErrorKind::NotFound | ObjectErrorKind::Damaged)
    }
}

impl fmt::Display for ObjectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            ObjectErrorKind::NotFound => "the store lacks an object or the bucket",
            ObjectErrorKind::Denied => "the store denies access",
            ObjectErrorKind::Damaged => "an object is damaged",
            ObjectErrorKind::Unavailable => "a request to the store has failed",
        };
        write!(f, "{what}: {}", self.detail)
    }
}

impl From<ObjectError> for String {
    fn from(error: ObjectError) -> String {
        error.to_string()
    }
}
