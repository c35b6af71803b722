//! The identity of a client.

use ringlog_wire::Str;
use std::fmt;

/// The identity of a client, in Apache Kafka's form: `User:alice`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Principal(Str);

impl Principal {
    /// A client that hasn't authenticated.
    pub const ANONYMOUS: Principal = Principal(Str::from_static("User:ANONYMOUS"));

    /// The principal of a broker's console (`docs/guide/console.md`). ACLs decide what the console may do. No client
    /// can have the principal type `Console`, so no user shares the console's rights.
    pub const CONSOLE: Principal = Principal(Str::from_static("Console:local"));

    /// The principal of an authenticated user.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Principal(format!("User:{name}").into())
    }

    /// Takes a principal in its full form, such as `User:alice`.
    #[must_use]
    pub fn from_text(text: Str) -> Self {
        Principal(text)
    }

    #[must_use]
    pub fn text(&self) -> Str {
        self.0.clone()
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the type is `User`, as for every client of a listener.
    #[must_use]
    pub fn is_user(&self) -> bool {
        self.0.starts_with("User:")
    }

    /// The name without its type.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.split_once(':').map_or("", |(_, name)| name)
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
