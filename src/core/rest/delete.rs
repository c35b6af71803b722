//! Deletes versions, subjects and contexts. The controller refuses to delete what a schema refers to.
//!
//! With `force`, which is Ringlog's own, a live version is deleted for good in one step, so a refusal leaves it live.

use crate::call::{Call, action, no_subject, no_version, version_number};
use crate::outcome::{Change, Code, Decided, Outcome};
use crate::protocol::Access;
use crate::target::context_name;
use ringlog_registry::{Name, Step, Version, context_of, context_scope};
use serde_json::{Value, json};

impl Call<'_> {
    pub(crate) fn delete_subject(&self, name: &str) -> Decided<Outcome> {
        let subject = self.subject_to_delete(name)?;
        let mut versions = Vec::from_iter(self.live_versions(&subject));
        if self.target.flag("permanent") {
            if !versions.is_empty() && !self.target.flag("force") {
                let why = format!("Subject '{subject}' must be soft-deleted before it is deleted for good.");
                return Err(Code::SubjectNotSoftDeleted.stop(why));
            }
            versions = self.registry.versions(&subject).collect();
        } else if versions.is_empty() {
            let why =
                format!("Subject '{subject}' was soft deleted. Set permanent=true to delete it for good.");
            return Err(Code::SubjectSoftDeleted.stop(why));
        }
        Ok(self.delete(&subject, &versions, versions.iter().map(|it| it.number).collect()))
    }

    pub(crate) fn delete_version(&self, name: &str, text: &str) -> Decided<Outcome> {
        let number = version_number(text)?;
        let subject = self.subject_to_delete(name)?;
        let version = match number {
            Some(number) => self.registry.version(&subject, number),
            None => self.registry.versions(&subject).max_by_key(|it| !it.is_deleted),
        };
        let version = version.ok_or_else(|| no_version(&subject, text))?;
        let it = format!("Version {} of {subject}", version.number);
        match (version.is_deleted, self.target.flag("permanent")) {
            (true, false) => Err(Code::VersionSoftDeleted
                .stop(format!("{it} was soft deleted. Set permanent=true to delete it for good."))),
            (false, true) if !self.target.flag("force") => Err(Code::VersionNotSoftDeleted
                .stop(format!("{it} must be soft-deleted before it is deleted for good."))),
            _ => Ok(self.delete(&subject, &[version], version.number.into())),
        }
    }

    /// A context exists only through its subjects, so all that is left to delete are its settings and its mode.
    pub(crate) fn delete_context(&self, name: &str) -> Decided<Outcome> {
        let context = context_name(name);
        let scope = self.scope_to_configure(&context_scope(&context), action::DELETE)?;
        self.fresh()?;
        if self.registry.subjects(&scope).any(|subject| context_of(subject) == context) {
            let why = format!("The context {context} still has subjects, which may be soft-deleted.");
            return Err(Code::ContextNotEmpty.stop(why));
        }
        let audit = (action::DELETE, &*scope, json!({}));
        Ok(Outcome::Propose(self.change(forget(&scope).into(), audit, "{}".to_owned())))
    }

    /// An alias isn't followed, so that nothing is deleted under another name.
    fn subject_to_delete(&self, name: &str) -> Decided<Name> {
        let subject = self.depend_on(self.qualify(name));
        self.require(Access::Delete, &subject, action::DELETE)?;
        self.registry.versions(&subject).next().ok_or_else(|| no_subject(&subject))?;
        self.require_writable(&subject)?;
        Ok(subject)
    }

    fn delete(&self, subject: &Name, versions: &[Version], answer: Value) -> Outcome {
        let is_permanent = self.target.flag("permanent");
        let mut steps = Vec::from_iter(versions.iter().map(|&Version { number, .. }| {
            let subject = subject.clone();
            if is_permanent { Step::Remove { subject, number } } else { Step::SoftDelete { subject, number } }
        }));
        if is_permanent && self.registry.versions(subject).nth(versions.len()).is_none() {
            steps.extend(forget(subject));
        }
        let (numbers, ids): (Vec<_>, Vec<_>) = versions.iter().map(|it| (it.number, it.id)).unzip();
        let details = json!({"versions": numbers, "ids": ids, "permanent": is_permanent});
        let change = self.change(steps, (action::DELETE, subject, details), answer.to_string());
        Outcome::Propose(Change { conflict: Code::Referenced, ..change })
    }
}

fn forget(scope: &Name) -> [Step; 2] {
    [
        Step::SetConfig { scope: scope.clone(), config: None },
        Step::SetMode { scope: scope.clone(), mode: None },
    ]
}
