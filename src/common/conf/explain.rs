//! The output of `ringlog config explain`, and the sample configuration file.

use super::keys::{BROKER_KEYS, ConfigType};
use super::layers::{ConfigLayers, listener_key, unknown_key_hint};
use std::fmt::Write;

impl std::fmt::Display for ConfigType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ConfigType::Int { min: i64::MIN, max: i64::MAX } => f.write_str("whole number"),
            ConfigType::Int { min, max: i64::MAX } => write!(f, "whole number from {min}"),
            ConfigType::Int { min, max } => write!(f, "whole number from {min} to {max}"),
            ConfigType::IntOr { or, min, max } => write!(f, "whole number from {min} to {max}, or {or}"),
            ConfigType::Bool => f.write_str("true or false"),
            ConfigType::Text => f.write_str("text"),
            ConfigType::Secret => f.write_str("text that is never shown"),
            ConfigType::Address => f.write_str("HOST:PORT"),
            ConfigType::OneOf(words) => write!(f, "one of {}", words.join(", ")),
            ConfigType::ListOf(words) => write!(f, "some of {}", words.join(", ")),
            ConfigType::Ratio => f.write_str("fraction from 0 to 1"),
            ConfigType::Replicas => f.write_str("* or PARTITION:BROKER,..."),
            ConfigType::Voters => f.write_str("ID@HOST:PORT,..."),
            ConfigType::Listeners => f.write_str("NAME://HOST:PORT,..."),
            ConfigType::AddressCounts => f.write_str("IP_ADDRESS:COUNT,..."),
            ConfigType::LogLevels => f.write_str("LEVEL,LOGGER=LEVEL,..."),
        }
    }
}

/// Explains one setting, or all: its value, its source, the valid values and what it does.
///
/// # Errors
/// The setting is unknown. The message suggests the most similar name.
pub fn explain(layers: &ConfigLayers, wanted: Option<&str>) -> Result<String, String> {
    let mut out = String::new();
    for key in BROKER_KEYS.iter().filter(|key| wanted.is_none_or(|wanted| wanted == key.name)) {
        let (value, source) = layers.value(key.name);
        let shown = shown(key.kind, value);
        let _ = writeln!(out, "{} = {shown}  ({source})\n    {}\n    {}", key.name, key.kind, key.doc);
    }
    for (name, value, source) in layers.own_listener_values() {
        if wanted.is_none_or(|wanted| wanted == name) {
            let kind = listener_key(&name).map_or(ConfigType::Secret, |(_, key)| key.kind);
            let _ = writeln!(out, "{name} = {}  ({source})", shown(kind, value));
        }
    }
    if out.is_empty() {
        let wanted = wanted.unwrap_or_default();
        return Err(format!("{wanted}: unknown key{}", unknown_key_hint(wanted)));
    }
    Ok(out)
}

fn shown(kind: ConfigType, value: &str) -> &str {
    match kind {
        _ if value.is_empty() => "\"\"",
        ConfigType::Secret => "(hidden)",
        _ => value,
    }
}

/// A configuration file with every setting commented out at its default, and its explanation.
#[must_use]
pub fn sample() -> String {
    let mut out = String::from(
        "# Every setting of Ringlog with its default. Generated from src/common/conf/keys.rs; a test compares them.\n",
    );
    for key in BROKER_KEYS {
        let quoted =
            !matches!(key.kind, ConfigType::Int { .. } | ConfigType::IntOr { .. } | ConfigType::Bool);
        let value = if quoted { format!("\"{}\"", key.default) } else { key.default.to_owned() };
        let _ = write!(out, "\n# {}\n# ({})\n#{} = {value}\n", key.doc, key.kind, key.name);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_file_is_current() {
        let there = include_str!("../../../config/ringlog.toml");
        assert!(there == sample(), "config/ringlog.toml must read:\n{}", sample());
    }

    #[test]
    fn the_password_of_a_listener_is_a_secret_too() {
        let (mut layers, source) = (ConfigLayers::default(), super::super::ValueSource::File("f".into()));
        layers.set("listener.name.out.ssl.keystore.location", "/k.jks", source.clone());
        assert!(!layers.has_secret_of(&source));
        layers.set("listener.name.out.ssl.keystore.password", "geheim", source.clone());
        let text = explain(&layers, None).unwrap();
        assert!(layers.has_secret_of(&source) && text.contains("/k.jks") && !text.contains("geheim"));
    }

    #[test]
    fn a_key_is_explained_with_value_and_source() {
        let text = explain(&ConfigLayers::default(), Some("num.partitions")).unwrap();
        assert!(text.starts_with("num.partitions = 1  (default)"), "{text}");
        assert!(
            explain(&ConfigLayers::default(), Some("num.partition"))
                .unwrap_err()
                .contains("did you mean num.partitions")
        );
        assert_eq!(
            explain(&ConfigLayers::default(), None).unwrap().matches("(default)").count(),
            BROKER_KEYS.len()
        );
    }
}
