//! Contexts, subjects and scopes.
//!
//! A *context* counts its own IDs. Its name begins with a dot, and `.` is the default context. A subject of another context is
//! *qualified* by it, as in `:.eu:orders`. A *scope* has settings and a mode: it is a subject, a context (`:.eu:`), or
//! the empty name for the default context.

use std::sync::Arc;

pub type Name = Arc<str>;

const DEFAULT_CONTEXT: &str = ".";

/// The name of a context. The default one is `None`, so that most keys are compared without following a pointer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Context(Option<Name>);

impl From<&str> for Context {
    fn from(name: &str) -> Self {
        Context((name != DEFAULT_CONTEXT).then(|| name.into()))
    }
}

impl std::ops::Deref for Context {
    type Target = str;

    fn deref(&self) -> &str {
        self.0.as_deref().unwrap_or(DEFAULT_CONTEXT)
    }
}

/// An ID, with the context in which it counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SchemaKey {
    pub context: Context,
    pub id: i32,
}

impl SchemaKey {
    /// The ID in the context of a subject or scope.
    #[must_use]
    pub fn of(subject: &str, id: i32) -> Self {
        SchemaKey { context: context_of(subject).into(), id }
    }
}

fn split(subject: &str) -> Option<(&str, &str)> {
    subject.strip_prefix(':').filter(|rest| rest.starts_with('.'))?.split_once(':')
}

/// The context of a subject or scope.
#[must_use]
pub fn context_of(subject: &str) -> &str {
    split(subject).map_or(DEFAULT_CONTEXT, |(context, _)| context)
}

/// The scope of a whole context. The context's subjects begin with it.
#[must_use]
pub fn context_scope(context: &str) -> String {
    if context == DEFAULT_CONTEXT { String::new() } else { format!(":{context}:") }
}

/// The name under which the registry keeps a subject. One that names no context belongs to `context`.
#[must_use]
pub fn qualify(context: &str, subject: &str) -> Name {
    let (context, name) = split(subject).unwrap_or((context, subject));
    (context_scope(context) + name).into()
}

/// The usual subjects of a topic's keys and values.
#[must_use]
pub fn subjects_of(topic: &str) -> [Name; 2] {
    ["-key", "-value"].map(|suffix| [topic, suffix].concat().into())
}

/// The topic whose ACLs guard a subject, and with which a mirror copies it: `orders` for `orders-key` and `orders-value`, and
/// else the subject's own name. The context doesn't count.
#[must_use]
pub fn topic_of(subject: &str) -> &str {
    let name = split(subject).map_or(subject, |(_, name)| name);
    name.strip_suffix("-value").or_else(|| name.strip_suffix("-key")).unwrap_or(name)
}
