//! Converts the `server.properties` of Apache Kafka into a configuration for Ringlog, and reports what is different.

mod bitnami;
mod cluster;
mod given;
mod nodes;
mod security;
mod users;
mod variables;

pub use given::Container;
pub use nodes::{RollCall, RollCallPart};

use super::broker::BrokerConf;
use super::jaas::LoginModule;
use super::kafka_names::{Counterpart, counterpart};
use super::keys::{BROKER_KEYS, ConfigKey, ConfigType, key};
use super::layers::{ConfigLayers, LISTENER_PREFIX, NO_REFERENCES, ValueSource, has_reference, listener_key};
use super::properties::parse_properties;
use ringlog_base::{Order, SortedMap};
use std::cell::RefCell;
use std::fmt::Write;
use std::path::Path;

/// The suffix that is appended to Kafka's data directory to name Ringlog's data directory. The directories are
/// siblings, because Kafka doesn't start if its directory contains a folder that isn't a partition.
const DATA_SUFFIX: &str = "-ringlog";

/// The name by which error messages refer to the generated configuration file.
const SOURCE: &str = "import";

const HEADER: &str = "# Converted by `ringlog config import` from the server.properties of an Apache Kafka.\n\
                      # `ringlog config explain --config FILE` explains every setting.\n";

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The configuration file.
    pub config: String,
    /// A report for the operator: what differs from Kafka, and what is left to do.
    pub report: String,
}

/// Converts the text of a `server.properties`. `host` is the name of this machine, if known. As in Kafka, it is
/// advertised to clients if the file specifies no other host.
///
/// # Errors
/// The text isn't in the format of `java.util.Properties`, or has settings that can neither be converted nor left out.
pub fn import_properties(text: &[u8], host: &str) -> Result<Imported, String> {
    let kafka = parse_properties(text)?;
    let mut import = Import::new(&kafka, host);
    import.cluster(false);
    import.data_dir();
    import.authorization();
    import.times();
    for (name, value) in &kafka {
        import.setting(name, value);
    }
    import.drop_unused_overrides();
    let refusals = import.refusals.take();
    if !refusals.is_empty() {
        return Err(format!(
            "nothing is converted. Change these settings in a copy of the file:\n  {}",
            refusals.join("\n  ")
        ));
    }
    Ok(Imported { config: import.config(), report: import.report() })
}

struct Import<'a> {
    kafka: &'a SortedMap<String, String>,
    /// The name of this machine; empty if unknown.
    host: &'a str,
    /// The Ringlog settings that have been generated so far.
    settings: SortedMap<String, String>,
    /// Kafka's settings that have been imported so far.
    done: Vec<&'a str>,
    /// Settings with another name or value than in Kafka's file.
    changed: Vec<String>,
    /// Settings that are omitted because Ringlog doesn't need them.
    unneeded: Vec<String>,
    /// Settings that are omitted although the operator may depend on them.
    missing: Vec<String>,
    /// The things that the operator still has to configure.
    open: Vec<String>,
    /// The reasons why the import is refused; empty if it succeeds.
    refusals: RefCell<Vec<String>>,
}

impl<'a> Import<'a> {
    fn new(kafka: &'a SortedMap<String, String>, host: &'a str) -> Self {
        Import {
            kafka,
            host,
            settings: SortedMap::new(),
            done: Vec::new(),
            changed: Vec::new(),
            unneeded: Vec::new(),
            missing: Vec::new(),
            open: Vec::new(),
            refusals: RefCell::default(),
        }
    }

    /// Returns the value of a setting, and marks the setting as imported.
    fn take(&mut self, name: &'a str) -> Option<&'a str> {
        self.done.push(name);
        self.peek(name)
    }

    /// The value of a Kafka setting, unless it is empty. A config provider reference (`${...}`) makes the import fail.
    fn peek(&self, name: &str) -> Option<&'a str> {
        let value = self.kafka.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())?;
        if has_reference(name, value) {
            self.refuse(name, NO_REFERENCES);
            return None;
        }
        Some(value)
    }

    fn refuse(&self, name: &str, why: &str) {
        let (mut refusals, refusal) = (self.refusals.borrow_mut(), format!("{name}: {why}"));
        if !refusals.contains(&refusal) {
            refusals.push(refusal);
        }
    }

    fn set(&mut self, name: &str, value: impl Into<String>) {
        self.settings.insert(name.to_owned(), value.into());
    }

    fn data_dir(&mut self) {
        let single = self.take("log.dir");
        let Some(dirs) = self.take("log.dirs").or(single) else { return };
        let dirs: Vec<&str> = dirs.split(',').map(str::trim).filter(|dir| !dir.is_empty()).collect();
        let Some(first) = dirs.first() else { return };
        let key = if dirs.len() > 1 { "log.dirs" } else { "data.dir" };
        let beside: Vec<String> =
            dirs.iter().map(|dir| format!("{}{DATA_SUFFIX}", dir.trim_end_matches('/'))).collect();
        let mut all = dirs.iter().copied().chain(self.peek("metadata.log.dir"));
        if let Some(kafka) =
            all.find(|kafka| *kafka == "/" || beside.iter().any(|dir| Path::new(dir).starts_with(kafka)))
        {
            self.open.push(format!("{key}: name a folder that isn't in {kafka}, which has Kafka's files"));
            return;
        }
        let dir = beside.join(",");
        self.changed.push(format!(
            "log.dirs: {key} = {dir}, beside Kafka's folder, because neither can use the other's files. If {first} \
             is a disk of its own, choose another place. `ringlog mirror` copies topics from one cluster to the other"
        ));
        self.set(key, dir);
    }

    /// Converts settings whose name ends in a unit of time. If a setting is given in several units, the smallest unit
    /// wins.
    fn times(&mut self) {
        for (target, names) in [
            ("log.retention.ms", &["log.retention.minutes", "log.retention.hours"][..]),
            ("log.roll.ms", &["log.roll.hours"]),
        ] {
            let mut is_set = self.peek(target).is_some();
            for &name in names {
                let Some(value) = self.take(name) else { continue };
                let Some(Counterpart::InMilliseconds(_, unit)) = counterpart(name) else { continue };
                let ms = value.parse::<i64>().ok().and_then(|number| match number {
                    ..0 => Some(-1),
                    _ => number.checked_mul(unit),
                });
                match ms {
                    _ if is_set => {}
                    Some(ms) => {
                        self.changed.push(format!("{name} = {value}: {target} = {ms}"));
                        self.set(target, ms.to_string());
                        is_set = true;
                    }
                    None => self.missing.push(format!("{name} = {value}: isn't a time")),
                }
            }
        }
    }

    /// Imports a setting that doesn't depend on other settings.
    fn setting(&mut self, name: &'a str, value: &str) {
        if self.done.contains(&name) {
            return;
        }
        if let Some(key) = known_key(name) {
            let value = key.kind.normalize(value);
            match key.kind.check(&value) {
                _ if has_reference(name, &value) => self.refuse(name, NO_REFERENCES),
                _ if name.contains(char::is_uppercase) => {
                    self.refuse(
                        name,
                        "Kafka ignores a name that isn't in lower case, but Ringlog would apply it",
                    );
                }
                Ok(()) => self.set(name, value),
                Err(why) => self.invalid(name, key, &value, &why),
            }
            return;
        }
        match counterpart_of_listener(name) {
            Some(Counterpart::Renamed(_)) if has_reference(name, value) => self.refuse(name, NO_REFERENCES),
            Some(Counterpart::Renamed(key)) => {
                self.changed.push(format!("{name}: {key} = {value}"));
                self.set(key, value.trim());
            }
            Some(Counterpart::Always(only, _)) if value.trim() == only => {}
            _ if variables::GUARDS.contains(&name) && !value.trim().is_empty() => {
                self.refuse(name, "Ringlog has no such guard; remove the setting, and use ACLs");
            }
            Some(Counterpart::Always(only, why)) => {
                self.missing.push(format!("{name}: is always {only}, because {why}"));
            }
            Some(Counterpart::OfTopics(key)) => {
                self.missing.push(format!("{name} = {value}: set {key} for each topic instead"));
            }
            Some(Counterpart::Unneeded(why)) => self.unneeded.push(format!("{name}: {why}")),
            // The report leaves out the value, which may be a password.
            Some(Counterpart::Missing(why)) => {
                let users = if name.ends_with("sasl.jaas.config") {
                    LoginModule::parse_all(value).ok()
                } else {
                    None
                };
                let users =
                    Vec::from_iter(users.iter().flatten().flat_map(LoginModule::users).map(|(name, _)| name));
                let users = if users.is_empty() { String::new() } else { format!(": {}", users.join(", ")) };
                self.missing.push(format!("{name}: {why}{users}"));
            }
            Some(Counterpart::InMilliseconds(..)) | None => {
                self.missing.push(format!("{name}: neither Ringlog nor Apache Kafka 4.4 has such a setting"));
            }
        }
    }

    fn layers(&self) -> ConfigLayers {
        let mut layers = ConfigLayers::default();
        for (name, value) in &self.settings {
            layers.set(name, value, ValueSource::File(SOURCE.to_owned()));
        }
        layers
    }

    /// The configuration file, in the order of the table of settings.
    fn config(&self) -> String {
        let place = |name: &str| BROKER_KEYS.iter().position(|key| key.name == name).unwrap_or(usize::MAX);
        let mut settings: Vec<_> = self.settings.iter().collect();
        settings.order_by_key(|(name, _)| place(name));
        let mut out = HEADER.to_owned();
        for (name, value) in settings {
            let kind = known_key(name).map_or(ConfigType::Text, |key| key.kind);
            let is_bare =
                matches!(kind, ConfigType::Int { .. } | ConfigType::IntOr { .. } | ConfigType::Bool);
            let value = if is_bare { value.clone() } else { toml::Value::String(value.clone()).to_string() };
            // In TOML, `max.connections` can't be both a value and the table that has `max.connections.per.ip`.
            let is_below =
                |other: &String| name.strip_prefix(other).is_some_and(|rest| rest.starts_with('.'));
            let quote = if self.settings.keys().any(is_below) { "\"" } else { "" };
            let _ = writeln!(out, "{quote}{name}{quote} = {value}");
        }
        out
    }

    fn report(&self) -> String {
        // The amount of memory doesn't affect these checks, so any value will do.
        let lacking = BrokerConf::check(self.layers(), 0).err().unwrap_or_default();
        let has_secret = self.layers().has_secret_of(&ValueSource::File(SOURCE.to_owned()));
        let secret = has_secret.then(|| "the file has a secret: run `chmod 600` on it".to_owned());
        let open: Vec<String> = self.open.iter().chain(&lacking).chain(&secret).cloned().collect();
        let mut out = String::new();
        if self.kafka.keys().any(|name| name.starts_with("zookeeper."))
            && self.peek("process.roles").is_none()
        {
            out.push_str(
                "This file is for an Apache Kafka with ZooKeeper. Ringlog needs no ZooKeeper: its nodes keep the \
                 metadata themselves. For a cluster of several nodes, set cluster.id, peer.listen and \
                 coordinator.voters (config/cluster has an example).\n\n",
            );
        }
        for (title, lines) in [
            ("Changed:", &self.changed),
            ("Left out, because it isn't needed:", &self.unneeded),
            ("Left out, and it may matter:", &self.missing),
            ("To do before the first start:", &open),
        ] {
            if !lines.is_empty() {
                let _ = writeln!(out, "{title}");
                for line in lines {
                    let _ = writeln!(out, "  {line}");
                }
                out.push('\n');
            }
        }
        out
    }
}

/// Looks up a setting by name. The name may have the prefix of a single listener.
fn known_key(name: &str) -> Option<&'static ConfigKey> {
    listener_key(name).map(|(_, key)| key).or_else(|| key(name))
}

/// Like `counterpart`, also for settings of a single listener and mechanism, such as
/// `listener.name.outside.plain.sasl.jaas.config`.
fn counterpart_of_listener(name: &str) -> Option<Counterpart> {
    let Some(mut rest) = name.strip_prefix(LISTENER_PREFIX) else { return counterpart(name) };
    while let Some((_, shorter)) = rest.split_once('.') {
        if let Some(found) = counterpart(shorter) {
            return Some(found);
        }
        rest = shorter;
    }
    None
}

#[cfg(test)]
mod container_tests;
#[cfg(test)]
mod tests;
