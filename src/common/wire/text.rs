//! Strings that share the buffer of the frame in which they arrived.

use bytes::Bytes;
use std::fmt;

/// A UTF-8 string that shares the buffer it was decoded from. Cloning only increases a reference count.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Str(Bytes);

impl Str {
    pub const EMPTY: Str = Str(Bytes::new());

    #[must_use]
    pub const fn from_static(text: &'static str) -> Self {
        Str(Bytes::from_static(text.as_bytes()))
    }

    /// The string in these bytes. `None` if they aren't valid UTF-8.
    #[must_use]
    pub fn from_utf8(bytes: Bytes) -> Option<Self> {
        std::str::from_utf8(&bytes).is_ok().then_some(Str(bytes))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        // The bytes were checked when the string was created. Checking them again takes a few ns for a name, and avoids
        // `unsafe`.
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    /// A copy that doesn't keep the frame in memory, for strings that outlive the request, such as a topic's name in a
    /// table.
    #[must_use]
    pub fn detached(&self) -> Self {
        Str(Bytes::copy_from_slice(&self.0))
    }
}

impl std::ops::Deref for Str {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl std::borrow::Borrow<str> for Str {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl From<&str> for Str {
    fn from(text: &str) -> Self {
        Str(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl From<String> for Str {
    fn from(text: String) -> Self {
        Str(Bytes::from(text))
    }
}

impl fmt::Display for Str {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for Str {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl PartialEq<str> for Str {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

impl PartialEq<&str> for Str {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}
