//! One line of the audit log, and the interface through which shards write it.

use ringlog_base::ErrorCode;
use ringlog_base::escape::printable_json;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::pin::Pin;
use std::time::Duration;

/// Clients control the length of names and details, so longer ones are truncated.
const NAME_BYTES_MAX: usize = 1024;
const DETAILS_BYTES_MAX: usize = 64 << 10;

/// The client IDs of admin tools: our commands, our console, Java's admin client (which appends a number) and rpk.
/// A change that one of them makes is never treated as routine client traffic.
const ADMIN_CLIENTS: [&str; 4] = ["ringlog-cli", "console", "adminclient-", "rpk"];

/// Each stream has its own files and its own share of the space, so a flood of refusals can't push out changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stream {
    #[default]
    Changes,
    /// Frequent changes by applications that look like an operator's, such as offset commits from outside a group.
    Routine,
    /// Failed logins, refused operations, and changes that have failed.
    Refusals,
}

/// Who has asked for something.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Author {
    /// A principal. Empty for a failed login that names no known user.
    pub user: String,
    pub host: String,
    /// The client ID.
    pub client: String,
}

impl Author {
    #[must_use]
    pub fn new(user: &str, host: &str, client: &str) -> Self {
        Author { user: cut(user), host: cut(host), client: cut(client) }
    }

    /// A part of the broker, such as `Mirror:old`.
    #[must_use]
    pub fn inside(user: &str) -> Self {
        Author::new(user, "", "")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// RFC 3339 in UTC. The log sets this and `broker`.
    pub time: String,
    pub broker: i32,
    #[serde(flatten)]
    pub author: Author,
    pub action: String,
    pub name: String,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub details: Value,
    /// `OK`, `UNKNOWN`, or the name of an error.
    pub result: String,
    /// The number of such events that have no line of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    #[serde(skip)]
    pub stream: Stream,
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

impl Entry {
    pub const OK: &str = "ok";
    /// The change may have taken effect, wholly or in part.
    pub const UNKNOWN: &str = "unknown";

    #[must_use]
    pub fn change(action: &str, name: &str, details: Value) -> Self {
        let (action, name, result) = (action.to_owned(), cut(name), Self::UNKNOWN.to_owned());
        Entry { action, name, details, result, ..Entry::default() }
    }

    #[must_use]
    pub fn routine(action: &str, name: &str, details: Value) -> Self {
        Entry { stream: Stream::Routine, ..Entry::change(action, name, details) }
    }

    #[must_use]
    pub fn failed_login(listener: &str, why: &str) -> Self {
        Entry {
            result: "failed".to_owned(),
            stream: Stream::Refusals,
            ..Entry::change("log-in", listener, json!({ "why": why }))
        }
    }

    #[must_use]
    pub fn by(self, author: &Author) -> Self {
        let is_operator = ADMIN_CLIENTS
            .iter()
            .any(|it| author.client == *it || it.ends_with('-') && author.client.starts_with(it));
        let stream =
            if self.stream == Stream::Routine && is_operator { Stream::Changes } else { self.stream };
        Entry { author: author.clone(), stream, ..self }
    }

    /// Sets the result from the error codes of the change's parts. Only a change that failed completely counts as a
    /// refusal.
    #[must_use]
    pub fn ended(mut self, codes: impl IntoIterator<Item = i16>) -> Self {
        let codes: Vec<i16> = codes.into_iter().collect();
        let error = codes.iter().find(|code| **code != 0).map(|code| ErrorCode::from_code(*code));
        self.result = match error {
            None => Self::OK.to_owned(),
            Some(None | Some(ErrorCode::RequestTimedOut | ErrorCode::UnknownServerError)) => {
                Self::UNKNOWN.to_owned()
            }
            Some(Some(error)) if codes.contains(&0) => format!("partly {}", error.name()),
            Some(Some(error)) => {
                self.stream = Stream::Refusals;
                error.name().to_owned()
            }
        };
        self
    }

    /// The entry of something that an ACL has refused.
    #[must_use]
    pub fn denied(self) -> Self {
        Entry { result: "denied".to_owned(), stream: Stream::Refusals, ..self }
    }

    /// The entry as one line of JSON. Control characters are escaped, so it is safe to print on a terminal.
    #[must_use]
    pub fn into_line(mut self) -> String {
        let details = self.details.to_string();
        if details.len() > DETAILS_BYTES_MAX {
            self.details = json!({ "cut": details[..details.floor_char_boundary(DETAILS_BYTES_MAX)] });
        }
        format!("{}\n", printable_json(&serde_json::to_string(&self).expect("an entry has only text keys")))
    }
}

/// The longest that a request waits for its lines. A hung disk must not block requests that don't need it.
pub const PATIENCE: Duration = Duration::from_millis(400);

/// Completes when some lines are durable, or when their disk has taken too long.
pub type Written = Pin<Box<dyn Future<Output = ()>>>;

/// Complete lines of the log, and the cursor of the next page if there is one.
pub type Page = Result<(Vec<u8>, Option<String>), String>;

/// A shard's access to its node's audit log.
pub trait AuditLog {
    /// Records that changes are about to be made. After a crash, they appear with the result `unknown`. Returns the
    /// number to pass to `write`.
    fn announce(&self, entries: Vec<Entry>) -> (u64, Written);

    /// Writes entries, and withdraws the announcement `announced`. Returns `None` if there is nothing to wait for.
    fn write(&self, entries: Vec<Entry>, announced: Option<u64>) -> Option<Written>;

    /// Reads the page at `cursor`; an empty cursor means the first page. Skips files that end before `since_ms`.
    fn read(&self, cursor: String, since_ms: i64) -> Pin<Box<dyn Future<Output = Page>>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_that_has_failed_wholly_is_a_refusal() {
        let ended = |codes: &[i16]| {
            let it = Entry::change("delete-offsets", "g", Value::Null).ended(codes.iter().copied());
            (it.result, it.stream)
        };
        assert_eq!(ended(&[0, 0]), ("ok".into(), Stream::Changes));
        assert_eq!(ended(&[0, 3]), ("partly UNKNOWN_TOPIC_OR_PARTITION".into(), Stream::Changes));
        assert_eq!(ended(&[7]), ("unknown".into(), Stream::Changes));
        assert_eq!(ended(&[3, 3]), ("UNKNOWN_TOPIC_OR_PARTITION".into(), Stream::Refusals));
    }

    #[test]
    fn names_stay_text_within_one_line() {
        let name = "a\"\n\u{1b}[2J\u{9b}\u{202e}";
        let entry =
            Entry::change("delete-group", name, json!(name.repeat(20_000))).by(&Author::new(name, "", name));
        let line = entry.into_line();
        assert!(
            line.len() < 3 * DETAILS_BYTES_MAX && line.trim_end().chars().all(|it| it.is_ascii_graphic())
        );
        let read: Entry = serde_json::from_str(&line).unwrap();
        assert_eq!([read.name, read.author.user], [name, name]);
    }
}
