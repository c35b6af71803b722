//! Shows and changes the settings and the mode of a subject, a context or the whole registry.

use super::contents::{Object, scope_path};
use super::{RegistryFlags, warn};
use crate::report::{Cell, Report, Table};
use crate::settings::Assignment;
use clap::Args;
use ringlog_schemas::{Api as _, Refusal, RegistryClient};
use serde_json::{Value, json};

#[derive(Clone, Debug, Args)]
pub struct Settings {
    /// Name of a subject, or a context such as :.eu: [default: the whole registry].
    subject: Option<String>,
    /// Which changes are accepted: none, backward, forward or full; or one of these three with -transitive, which
    /// compares with all versions.
    #[arg(long, value_parser = ringlog_declared::level)]
    level: Option<String>,
    /// Whether schemas and settings may be changed.
    #[arg(long, ignore_case = true, value_parser = ["readwrite", "readonly", "readonly_override", "import"])]
    mode: Option<String>,
    /// Change another setting, such as normalize=true. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<Assignment>,
    /// First remove the own settings and the own mode, so that the defaults hold.
    #[arg(long)]
    reset: bool,
    #[command(flatten)]
    pub(super) registry: RegistryFlags,
}

pub(super) fn run(client: &mut RegistryClient, flags: &Settings) -> Result<Report, String> {
    let scope = flags.subject.as_deref().unwrap_or_default();
    if scope.strip_prefix(":.").is_some_and(|rest| !rest.contains(':')) {
        return Err(format!("the name of a context ends with a colon, as in {scope}:"));
    }
    let (config_path, mode_path) = (scope_path("config", scope)?, scope_path("mode", scope)?);
    let value = |text: &str| match serde_json::from_str(text) {
        Ok(value @ (Value::Object(_) | Value::Bool(_))) => value,
        _ => Value::from(text),
    };
    let mut config = Object::from_iter(flags.set.iter().map(|it| (it.name.clone(), value(&it.value))));
    config.extend(flags.level.iter().map(|level| ("compatibility".to_owned(), level.as_str().into())));
    // Without `force`, a scope that has schemas refuses the mode IMPORT.
    let (mut changes, forced_path) = (Vec::new(), format!("{mode_path}?force=true"));
    if flags.reset {
        // The registry's own mode can't be removed.
        let open = ("PUT", &mode_path, Some(json!({ "mode": "READWRITE" })));
        changes = vec![
            if scope.is_empty() { open } else { ("DELETE", &mode_path, None) },
            ("DELETE", &config_path, None),
        ];
    }
    changes.extend((!config.is_empty()).then(|| ("PUT", &config_path, Some(config.into()))));
    if let Some(mode) = flags.mode.as_deref().map(str::to_uppercase) {
        // Settings can't be changed while the mode is read-only.
        let at = if mode == "READWRITE" && !flags.reset { 0 } else { changes.len() };
        changes.insert(at, ("PUT", &forced_path, Some(json!({ "mode": mode }))));
    }
    for (done, (method, path, body)) in changes.into_iter().enumerate() {
        match client.call::<Value>(method, path, body.as_ref()) {
            Err(Refusal { status: Some(404 | 405), .. }) if method == "DELETE" => {}
            Err(refusal) if done > 0 => {
                return Err(format!("only some settings were changed: {}", refusal.message));
            }
            answer => {
                warn(&serde_json::from_value::<Vec<String>>(answer?["warnings"].clone()).unwrap_or_default())
            }
        }
    }
    let mut config: Object = client.get(&format!("{config_path}?defaultToGlobal=true"))?;
    let mode: Value = client.find(&format!("{mode_path}?defaultToGlobal=true"))?.unwrap_or_default();
    let level = config.remove("compatibilityLevel").unwrap_or_default();
    let report = Report::default().fact("level", level.as_str()).fact("mode", mode["mode"].as_str());
    let mut table = Table::new("settings", &["setting", "value"]);
    config
        .into_iter()
        .for_each(|(name, value)| table.row([name.into(), Cell::Formatted(value.to_string(), value)]));
    Ok(if table.rows.is_empty() { report } else { report.table(table) })
}
