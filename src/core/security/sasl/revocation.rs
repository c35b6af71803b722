//! Identifies the user or delegation token behind a SASL session, so that the session can be ended when that credential
//! is revoked.

use ringlog_base::SortedSet;
use ringlog_base::limits::USER_BYTES_MAX;
use ringlog_wire::Str;
use std::fmt;

/// The user or delegation token that a client names when it logs in by PLAIN or SCRAM. It needn't exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Account {
    User(Str),
    /// A delegation token, by its ID.
    Token(Str),
}

impl Account {
    /// Copies a name that a client has sent, truncated to `USER_BYTES_MAX`. No existing user or token has a longer
    /// name.
    pub(super) fn new(name: &str, is_token: bool) -> Self {
        let name = name[..name.floor_char_boundary(USER_BYTES_MAX)].into();
        if is_token { Account::Token(name) } else { Account::User(name) }
    }
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Account::User(name) => write!(f, "user {name}"),
            Account::Token(id) => write!(f, "delegation token {id}"),
        }
    }
}

/// The users and delegation tokens whose sessions must end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revocation {
    pub users: SortedSet<Str>,
    /// The IDs of delegation tokens.
    pub tokens: SortedSet<Str>,
}

impl Revocation {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.users.is_empty() && self.tokens.is_empty()
    }

    pub(super) fn covers(&self, account: &Account) -> bool {
        match account {
            Account::User(name) => self.users.contains(name),
            Account::Token(id) => self.tokens.contains(id),
        }
    }
}
