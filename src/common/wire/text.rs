//! Strings that share the buffer of the frame in which they arrived.

use bytes::Bytes;
use bytestring::ByteString;
use std::fmt;

/// A UTF-8 string that shares the buffer it was decoded from. Cloning only increases a reference count.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Str(ByteString);

impl Str {
    pub const EMPTY: Str = Str(ByteString::new());

    #[must_use]
    pub const fn from_static(text: &'static str) -> Self {
        Str(ByteString::from_static(text))
    }

    /// The string in these bytes. `None` if they aren't valid UTF-8.
    #[must_use]
    pub fn from_utf8(bytes: Bytes) -> Option<Self> {
        ByteString::try_from(bytes).ok().map(Str)
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// A copy that doesn't keep the frame in memory, for strings that outlive the request, such as a topic's name in a
    /// table.
    #[must_use]
    pub fn detached(&self) -> Self {
        Str::from(self.as_str())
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
        Str(ByteString::from(text))
    }
}

impl From<String> for Str {
    fn from(text: String) -> Self {
        Str(ByteString::from(text))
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
