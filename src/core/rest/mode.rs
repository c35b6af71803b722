//! The modes of subjects and contexts.

use crate::call::{Call, action, describe, enclosing, is_context};
use crate::outcome::{Code, Decided, Outcome};
use crate::protocol::Access;
use ringlog_registry::{Mode, Step, context_of};
use serde_json::{Value, json};

impl Call<'_> {
    pub(crate) fn get_mode(&self, name: &str) -> Decided<String> {
        let scope = self.scope_to_read(name)?;
        let mode = match self.registry.mode(&scope) {
            _ if is_context(&scope) || self.target.flag("defaultToGlobal") => self.mode_in_effect(&scope),
            Some(mode) => mode,
            None => return Err(Code::NoMode.stop(format!("Subject '{scope}' has no mode of its own."))),
        };
        Ok(json!({"mode": mode}).to_string())
    }

    pub(crate) fn put_mode(&self, name: &str) -> Decided<Outcome> {
        let scope = self.scope_to_configure(name, action::MODE)?;
        let mode = mode_in(self.body.object()?)?;
        if mode == Mode::Import && self.mode_in_effect(&scope) != Mode::Import && !self.target.flag("force") {
            // No fingerprint covers the subjects of a context.
            self.fresh()?;
            let is_live = |subject: &str| self.live_versions(subject).next_back().is_some();
            let mut subjects =
                self.registry.subjects(&scope).filter(|it| context_of(it) == context_of(&scope));
            if is_live(&scope) || (is_context(&scope) && subjects.any(|subject| is_live(subject))) {
                let why = format!("Import mode needs force=true, because {} has schemas.", describe(&scope));
                return Err(Code::NotPermitted.stop(why));
            }
        }
        let audit = (action::MODE, &*scope, json!({"from": self.registry.mode(&scope), "to": mode}));
        let step = Step::SetMode { scope: scope.clone(), mode: Some(mode) };
        Ok(Outcome::Propose(self.change(vec![step], audit, json!({"mode": mode}).to_string())))
    }

    pub(crate) fn delete_mode(&self, name: &str) -> Decided<Outcome> {
        let scope = self.scope_to_configure(name, action::MODE)?;
        let mode = self.registry.mode(&scope);
        if mode.is_none() && !is_context(&scope) {
            return Err(Code::NoSubject.stop(format!("Subject '{scope}' has no mode of its own.")));
        }
        let mut steps = vec![Step::SetMode { scope: scope.clone(), mode: None }];
        let is_recursive = is_context(&scope) && self.target.flag("recursive");
        if is_recursive {
            self.fresh()?;
            for subject in self.registry.scopes_with_mode().filter(|it| context_of(it) == context_of(&scope))
            {
                self.require(Access::Configure, subject, action::MODE)?;
                steps.push(Step::SetMode { scope: subject.clone(), mode: None });
            }
        }
        let audit = (action::MODE, &*scope, json!({"from": mode, "to": null, "recursive": is_recursive}));
        Ok(Outcome::Propose(self.change(steps, audit, json!({"mode": mode.unwrap_or_default()}).to_string())))
    }

    pub(crate) fn mode_in_effect(&self, scope: &str) -> Mode {
        match self.registry.mode(&enclosing(scope)) {
            Some(Mode::ReadOnlyOverride) => Mode::ReadOnlyOverride,
            inherited => self.registry.mode(scope).or(inherited).unwrap_or_default(),
        }
    }

    pub(crate) fn require_writable(&self, scope: &str) -> Decided<()> {
        if matches!(self.mode_in_effect(scope), Mode::ReadOnly | Mode::ReadOnlyOverride) {
            return Err(Code::NotPermitted
                .stop(format!("Nothing can change while {} is in read-only mode.", describe(scope))));
        }
        Ok(())
    }
}

pub(crate) fn mode_in(object: &Value) -> Decided<Mode> {
    let name = object["mode"].as_str().unwrap_or_default().to_ascii_uppercase();
    serde_json::from_value(name.into()).map_err(|_| {
        Code::BadMode.stop("The mode is one of READWRITE, READONLY, READONLY_OVERRIDE and IMPORT.")
    })
}
