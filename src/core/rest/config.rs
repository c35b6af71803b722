//! The settings of subjects and contexts. They are stored as the JSON object that `GET /config` gives.

use crate::call::{Call, action, check_scope, describe, enclosing, is_context};
use crate::compatibility::shortened;
use crate::contract::{self, stored_object};
use crate::outcome::{Code, Decided, Outcome};
use crate::protocol::Access;
use ringlog_registry::{Name, Step, context_of, qualify};
use serde_json::{Value, json};

const BYTES_MAX: usize = 64 << 10;
const LEVEL: &str = "compatibilityLevel";
const LEVELS: [&str; 7] =
    ["NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE"];

impl Call<'_> {
    pub(crate) fn get_config(&self, name: &str) -> Decided<String> {
        let scope = self.scope_to_read(name)?;
        if self.target.flag("defaultToGlobal") {
            let mut config = self.config_in_effect(&scope);
            config[LEVEL] = level_of(&config).into();
            return Ok(config.to_string());
        }
        if !is_context(&scope) && self.registry.config(&scope).is_none() {
            return Err(Code::NoConfig.stop(format!("Subject '{scope}' has no settings of its own.")));
        }
        Ok(self.own_config_with_level(&scope).to_string())
    }

    pub(crate) fn put_config(&self, name: &str) -> Decided<Outcome> {
        let scope = self.scope_to_configure(name, action::CONFIG)?;
        self.require_writable(&scope)?;
        let mut warnings = Vec::new();
        let config = updated(self.own_config(&scope), self.body.object()?, &scope, &mut warnings)?;
        // Otherwise a user could redirect the requests of somebody with more rights.
        if let Some(target) = self.body.object()?["alias"].as_str().filter(|it| !it.is_empty()) {
            self.require(Access::Configure, &qualify(context_of(&scope), target), action::CONFIG)?;
        }
        // A client writes `compatibility`, and reads `compatibilityLevel`.
        let members = config.as_object().into_iter().flatten();
        let mut answer: Value = members
            .map(|(key, value)| (if key == LEVEL { "compatibility" } else { key }, value.clone()))
            .collect();
        if !warnings.is_empty() {
            answer["warnings"] = json!(shortened(warnings));
        }
        Ok(self.set_config(scope, &config, &answer))
    }

    pub(crate) fn delete_config(&self, name: &str) -> Decided<Outcome> {
        let scope = self.scope_to_configure(name, action::CONFIG)?;
        if !is_context(&scope) && self.registry.config(&scope).is_none() {
            return Err(Code::NoSubject.stop(format!("Subject '{scope}' has no settings of its own.")));
        }
        self.require_writable(&scope)?;
        let answer = self.own_config_with_level(&scope);
        Ok(self.set_config(scope, &json!({}), &answer))
    }

    fn set_config(&self, scope: Name, config: &Value, answer: &Value) -> Outcome {
        let audit = (action::CONFIG, &*scope, json!({"from": self.own_config(&scope), "to": config}));
        Outcome::Propose(self.change(vec![config_step(scope.clone(), config)], audit, answer.to_string()))
    }

    /// Everybody may read the settings and the mode of the default context, because tools ask for them before all else.
    pub(crate) fn scope_to_read(&self, name: &str) -> Decided<Name> {
        let scope = self.qualify(name);
        if !scope.is_empty() {
            self.require(Access::Read, &scope, action::READ)?;
        }
        Ok(scope)
    }

    pub(crate) fn scope_to_configure(&self, name: &str, action: &'static str) -> Decided<Name> {
        let scope = self.depend_on(self.qualify(name));
        self.require(Access::Configure, &scope, action)?;
        check_scope(&scope)?;
        Ok(scope)
    }

    fn own_config(&self, scope: &str) -> Value {
        stored_object(self.registry.config(scope).unwrap_or("{}"))
    }

    fn own_config_with_level(&self, scope: &str) -> Value {
        let mut config = self.own_config(scope);
        config[LEVEL] = level_of(&self.config_in_effect(scope)).into();
        config
    }

    /// A subject takes each setting that it lacks from its context.
    pub(crate) fn config_in_effect(&self, scope: &str) -> Value {
        let mut config = self.own_config(&enclosing(scope));
        for (key, value) in self.own_config(scope).as_object().into_iter().flatten() {
            config[key] = value.clone();
        }
        config
    }

    /// The subject that this one stands for. An alias of an alias isn't followed.
    pub(crate) fn alias_of(&self, subject: &str) -> Option<Name> {
        let config = self.registry.config(subject).filter(|config| config.contains("\"alias\":"))?;
        Some(qualify(context_of(subject), stored_object(config)["alias"].as_str()?))
    }
}

pub(crate) fn level_of(config: &Value) -> &str {
    config[LEVEL].as_str().unwrap_or("BACKWARD")
}

pub(crate) fn config_step(scope: Name, config: &Value) -> Step {
    Step::SetConfig { scope, config: (*config != json!({})).then(|| config.to_string().into()) }
}

/// Lays a client's settings over `config`. Null leaves a setting as it is, and an empty text or object removes it.
pub(crate) fn updated(
    mut config: Value,
    sent: &Value,
    scope: &str,
    warnings: &mut Vec<String>,
) -> Decided<Value> {
    let members = sent.as_object().into_iter().flatten();
    // In reverse, `compatibility` comes after `compatibilityLevel`, which a client may have kept from its last read.
    for (key, value) in members.rev().filter(|(key, value)| !value.is_null() && *key != "subject") {
        let key = if key == "compatibility" { LEVEL } else { key };
        match setting(key, value, scope).map_err(|why| Code::BadConfig.stop(why))? {
            Some(value) if value == "" || value == json!({}) => {
                config.as_object_mut().map(|members| members.remove(key));
            }
            Some(value) => config[key] = value,
            None => warnings
                .push(format!("The setting {key} has no effect on {}, and is left out.", describe(scope))),
        }
    }
    if config.to_string().len() > BYTES_MAX {
        return Err(Code::TooLarge.stop(format!("Settings may have at most {} KiB.", BYTES_MAX >> 10)));
    }
    Ok(config)
}

/// The value to store, or `None` if the setting would have no effect.
fn setting(key: &str, value: &Value, scope: &str) -> Result<Option<Value>, String> {
    let one_of = |words: &[&str]| {
        let word = words.iter().find(|word| value.as_str().is_some_and(|it| it.eq_ignore_ascii_case(word)));
        word.map(|word| Value::from(*word))
            .ok_or_else(|| format!("The {key} is one of {}.", words.join(", ")))
    };
    Ok(Some(match key {
        LEVEL => one_of(&LEVELS)?,
        "compatibilityPolicy" => one_of(&["STRICT", "LENIENT"])?,
        "normalize" | "validateNewSchemas" | "strict" => {
            let flag = value.as_bool().or_else(|| value.as_str()?.parse().ok());
            flag.ok_or_else(|| format!("The setting {key} is true or false."))?.into()
        }
        "alias" if is_context(scope) => return Ok(None),
        "alias" | "compatibilityGroup" => {
            value.as_str().ok_or_else(|| format!("The setting {key} is a string."))?.into()
        }
        "defaultMetadata" | "overrideMetadata" => contract::metadata(value)?,
        "defaultRuleSet" | "overrideRuleSet" => contract::rule_set(value)?,
        _ => return Ok(None),
    }))
}
