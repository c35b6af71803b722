//! One attempt at a request: its names, the user's rights, and what it has read.

use crate::body::Body;
use crate::inquiry::Knowledge;
use crate::outcome::{Change, Code, Decided, Stop};
use crate::protocol::{Access, Response, Rights};
use crate::target::Target;
use ringlog_base::SortedSet;
use ringlog_registry::{
    Name, Proposal, Registry, Schema, SchemaKey, Step, Version, context_of, context_scope, qualify,
};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::sync::Arc;

const NAME_BYTES_MAX: usize = 1024;
/// In Confluent's registry, all contexts inherit from this one.
pub(crate) const GLOBAL_SCOPE: &str = ":.__GLOBAL:";

/// The actions of the audit log.
pub(crate) mod action {
    pub(crate) const READ: &str = "schema.read";
    pub(crate) const REGISTER: &str = "schema.register";
    pub(crate) const DELETE: &str = "schema.delete";
    pub(crate) const CONFIG: &str = "schema.config";
    pub(crate) const MODE: &str = "schema.mode";
    pub(crate) const IMPORT: &str = "schema.import";
}

pub(crate) struct Call<'a> {
    pub(crate) registry: &'a Registry,
    pub(crate) rights: &'a dyn Rights,
    pub(crate) target: &'a Target,
    pub(crate) body: &'a Body,
    pub(crate) knowledge: &'a Knowledge,
    pub(crate) is_fresh: bool,
    /// The scopes whose fingerprints guard a proposal.
    pub(crate) dependencies: RefCell<SortedSet<Name>>,
}

impl<'a> Call<'a> {
    /// Goes on only if the broker has every change that was committed before the request arrived.
    pub(crate) fn fresh(&self) -> Decided<()> {
        if self.is_fresh { Ok(()) } else { Err(Stop::CatchUp) }
    }

    pub(crate) fn qualify(&self, name: &str) -> Name {
        qualify(self.target.context.as_deref().unwrap_or("."), name)
    }

    pub(crate) fn depend_on(&self, scope: Name) -> Name {
        self.dependencies.borrow_mut().insert(scope.clone());
        scope
    }

    /// The subject that a name in the path stands for, which may be an alias. A user who may read neither doesn't learn
    /// the target's name from the denial.
    pub(crate) fn subject(&self, name: &str) -> Name {
        let subject = self.depend_on(self.qualify(name));
        match self.alias_of(&subject) {
            Some(target) if self.may_read(&subject) || self.may_read(&target) => self.depend_on(target),
            _ => subject,
        }
    }

    pub(crate) fn live_versions(&self, subject: &str) -> impl DoubleEndedIterator<Item = Version> + use<'a> {
        self.registry.versions(subject).filter(|version| !version.is_deleted)
    }

    pub(crate) fn schema_of(&self, subject: &str, version: Version) -> &'a Arc<Schema> {
        self.registry.schema(&SchemaKey::of(subject, version.id)).expect("a version keeps its schema")
    }

    pub(crate) fn may_read(&self, scope: &str) -> bool {
        self.rights.allows(Access::Read, scope)
    }

    /// Whoever may read a schema needs all that it refers to, directly or not.
    pub(crate) fn may_read_version(&self, subject: &str, number: i32) -> bool {
        if self.may_read(subject) {
            return true;
        }
        let mut seen = SortedSet::new();
        let mut open = Vec::from_iter(self.registry.referrers(subject, number));
        while let Some(key) = open.pop() {
            if seen.insert(key) {
                for (holder, version) in self.registry.holders(key) {
                    if self.may_read(holder) {
                        return true;
                    }
                    open.extend(self.registry.referrers(holder, version.number));
                }
            }
        }
        false
    }

    pub(crate) fn require(&self, access: Access, scope: &str, action: &'static str) -> Decided<()> {
        if self.rights.allows(access, scope) {
            return Ok(());
        }
        let verb = match access {
            Access::Read => "read",
            Access::Register => "register schemas in",
            Access::Delete => "delete from",
            Access::Configure => "configure",
        };
        Err(denial(action, scope, &format!("You may not {verb} {}.", describe(scope))))
    }

    /// A change that rests on all that the attempt has read.
    pub(crate) fn change(
        &self,
        steps: Vec<Step>,
        audit: (&'static str, &str, Value),
        answer: String,
    ) -> Change {
        let dependencies = self.dependencies.borrow();
        let expected = dependencies.iter().map(|it| (it.clone(), self.registry.fingerprint(it))).collect();
        Change {
            proposal: Proposal { expected, steps, ..Proposal::default() },
            conflict: Code::NotPermitted,
            audit: (audit.0, audit.1.to_owned(), audit.2),
            report: Box::new(|_, _| Some(answer)),
        }
    }
}

pub(crate) fn denial(action: &'static str, name: &str, message: &str) -> Stop {
    Stop::Fail(Response {
        audit: Some((action, name.to_owned(), json!({}))),
        ..Code::Denied.response(message)
    })
}

/// The scope of the context to which a subject or scope belongs.
pub(crate) fn enclosing(scope: &str) -> String {
    context_scope(context_of(scope))
}

pub(crate) fn is_context(scope: &str) -> bool {
    scope == enclosing(scope)
}

pub(crate) fn describe(scope: &str) -> String {
    match scope {
        "" => "the default context".to_owned(),
        _ if is_context(scope) => format!("the context {}", context_of(scope)),
        _ => format!("the subject {scope}"),
    }
}

/// Checks a name before anything is stored under it.
pub(crate) fn check_scope(scope: &str) -> Decided<()> {
    let why = if scope.len() > NAME_BYTES_MAX {
        format!("The name of a subject may have at most {NAME_BYTES_MAX} bytes, with its context.")
    } else if scope.contains(char::is_control) {
        format!("The name {scope:?} has a control character.")
    } else if scope.starts_with(":*:") || scope.starts_with(GLOBAL_SCOPE) {
        "Nothing is stored for all contexts at once. Name one of them.".to_owned()
    } else {
        return Ok(());
    };
    Err(Code::BadSubject.stop(why))
}

pub(crate) fn check_subject(subject: &str) -> Decided<()> {
    if is_context(subject) {
        return Err(Code::BadSubject.stop("The subject has no name."));
    }
    check_scope(subject)
}

pub(crate) fn no_subject(subject: &str) -> Stop {
    Code::NoSubject.stop(format!("Subject '{subject}' not found."))
}

pub(crate) fn no_version(subject: &str, version: &str) -> Stop {
    Code::NoVersion.stop(format!("Version {version} not found in the subject {subject}."))
}

/// The number of a version in a path, or `None` for the latest.
pub(crate) fn version_number(text: &str) -> Decided<Option<i32>> {
    match text.parse() {
        Ok(number @ 1..) => Ok(Some(number)),
        Ok(-1) => Ok(None),
        _ if text.eq_ignore_ascii_case("latest") => Ok(None),
        _ => Err(Code::BadVersion.stop(format!("A version is a positive number or 'latest', not '{text}'."))),
    }
}
