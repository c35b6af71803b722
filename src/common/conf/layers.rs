//! The layers of the configuration. Later ones win: defaults, measurements of this machine, the profile, the file,
//! environment variables, flags.

use super::import::RollCall;
use super::keys::{BROKER_KEYS, ConfigKey, ConfigType, key, nearest};
use super::listeners::LISTENER_KEYS;
use super::tokens::OAUTHBEARER;
use super::{address, kafka_names};
use ringlog_base::SortedMap;
use std::fmt;

/// The layer that a value comes from, in order of rising precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueSource {
    /// The default in the table of settings.
    Default,
    /// A default of the container image.
    Image,
    /// Derived from a measurement of this machine. The string is the path of the file with the measurement.
    Measured(String),
    /// A profile, by name.
    Profile(String),
    /// A file, by path.
    File(String),
    /// An environment variable, by name.
    Environment(String),
    /// A command-line flag.
    Flag(String),
}

impl fmt::Display for ValueSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ValueSource::Default => f.write_str("default"),
            ValueSource::Image => f.write_str("default of the image"),
            ValueSource::Measured(path) => write!(f, "measured, see {path}"),
            ValueSource::Profile(name) => write!(f, "profile {name}"),
            ValueSource::File(path) => write!(f, "file {path}"),
            ValueSource::Environment(name) => write!(f, "environment variable {name}"),
            ValueSource::Flag(name) => write!(f, "flag {name}"),
        }
    }
}

/// The built-in profiles: name and TOML text.
pub const PROFILES: &[(&str, &str)] = &[
    ("balanced", include_str!("../../../config/profiles/balanced.toml")),
    ("dev", include_str!("../../../config/profiles/dev.toml")),
    ("latency", include_str!("../../../config/profiles/latency.toml")),
    ("test", include_str!("../../../config/profiles/test.toml")),
    ("throughput", include_str!("../../../config/profiles/throughput.toml")),
];

/// A short name of the environment variable for `log.level`.
const LOG_LEVEL_VARIABLE: &str = "RINGLOG_LOG";

/// Values with their sources. A later layer replaces the values of an earlier one.
#[derive(Clone, Default)]
pub struct ConfigLayers {
    values: SortedMap<&'static str, (String, ValueSource)>,
    /// The overrides of listeners, by scope and setting. A scope is `LISTENER` or `LISTENER.MECHANISM`, in lower case.
    listener_values: SortedMap<(String, &'static str), (String, ValueSource)>,
    problems: Vec<String>,
    hints: Vec<String>,
    /// The folders that `find_own_stores` has found.
    pub(super) own_stores: Vec<String>,
    /// What a container with Kafka's settings must ask its neighbours before it starts.
    pub roll_call: Option<RollCall>,
    /// The text that such a container must write to `peer.secret.file` before it starts.
    pub derived_peer_secret: Option<String>,
    /// Whether such a container is a sole voter with both roles, whose settings don't show whether further brokers will come.
    pub(super) may_stay_alone: bool,
}

/// Properties files and lists of variables keep quotes, which their authors rarely mean.
fn wrong_value(name: &str, value: &str, source: &ValueSource, why: &str) -> String {
    let is_quoted = ['"', '\''].iter().any(|it| value.starts_with(*it) && value.ends_with(*it));
    let advice = if is_quoted { "; the quotes are part of the value, so remove them" } else { "" };
    format!("{name} = {value} ({source}): {why}{advice}")
}

/// Omits the values, because some are secret.
impl fmt::Debug for ConfigLayers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigLayers").finish_non_exhaustive()
    }
}

impl ConfigLayers {
    /// Adds the values of a built-in profile.
    pub fn add_profile(&mut self, name: &str) {
        match PROFILES.iter().find(|(known, _)| *known == name) {
            Some((_, text)) => self.add_toml(text, &ValueSource::Profile(name.to_owned())),
            None => {
                let known: Vec<&str> = PROFILES.iter().map(|(name, _)| *name).collect();
                self.problems.push(format!("profile {name}: unknown; the profiles are {}", known.join(", ")));
            }
        }
    }

    /// Adds the values in TOML text. Dotted keys and nested tables are equivalent.
    pub fn add_toml(&mut self, text: &str, source: &ValueSource) {
        // In TOML, `auto.balance` and `auto.balance.max.bytes.per.second` exclude each other unless they are quoted.
        let quoted = |line: &str| match line.split_once('=') {
            Some((name, value)) if key(name.trim()).is_some() => format!("\"{}\" ={value}", name.trim()),
            _ => line.to_owned(),
        };
        let text = &String::from_iter(text.split_inclusive('\n').map(quoted));
        match text.parse::<toml::Table>() {
            Ok(table) => self.table("", &table, source),
            // The error's own text would quote the line, which may have a secret.
            Err(error) => {
                let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
                let line = 1 + before.matches('\n').count();
                self.problems.push(format!("{source}, line {line}: {}", error.message()));
            }
        }
    }

    fn table(&mut self, prefix: &str, table: &toml::Table, source: &ValueSource) {
        for (name, value) in table {
            let name = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
            match value {
                toml::Value::Table(inner) => self.table(&name, inner, source),
                toml::Value::String(text) => match crate::text::check(text) {
                    Ok(text) => self.set(&name, text, source.clone()),
                    Err(why) => self.problems.push(format!("{name} ({source}): {why}")),
                },
                toml::Value::Integer(_) | toml::Value::Boolean(_) => {
                    self.set(&name, &value.to_string(), source.clone())
                }
                _ => self
                    .problems
                    .push(format!("{name} ({source}): must be a string, a whole number, true or false")),
            }
        }
    }

    /// Sets one value. Records a problem instead if the setting is unknown or the value invalid.
    pub fn set(&mut self, name: &str, value: &str, source: ValueSource) {
        if has_reference(name, value) {
            return self.problems.push(format!("{name} ({source}): {NO_REFERENCES}"));
        }
        if let Some((listener, key)) = listener_key(name) {
            return match key.kind.check(value) {
                Ok(()) => {
                    let of = (listener.to_lowercase(), key.name);
                    self.listener_values.insert(of, (value.to_owned(), source));
                }
                Err(why) => self.problems.push(wrong_value(name, value, &source, &why)),
            };
        }
        match key(name) {
            None => self.problems.push(format!("{name} ({source}): unknown key{}", unknown_key_hint(name))),
            Some(key) => {
                let plain =
                    if key.kind == ConfigType::Address { address::strip_plaintext(value) } else { value };
                match key.kind.check(plain) {
                    Ok(()) => drop(self.values.insert(key.name, (plain.to_owned(), source))),
                    Err(why) => self.problems.push(wrong_value(name, value, &source, &why)),
                }
            }
        }
    }

    /// Adds a value that was derived from a measurement, unless the setting was configured explicitly. Returns whether
    /// the value was added.
    pub fn add_measured(&mut self, name: &str, value: &str, path: &str) -> bool {
        let is_free = self.value(name).1 == ValueSource::Default;
        if is_free {
            self.set(name, value, ValueSource::Measured(path.to_owned()));
        }
        is_free
    }

    /// Adds values from environment variables. Their names are RINGLOG_ and the setting's name in capitals, with _ for
    /// dots. A variable that matches no setting causes only a hint, because container platforms set variables that are
    /// named after services.
    pub fn add_environment(&mut self, variables: impl Iterator<Item = (String, String)>) {
        for (variable, value) in variables.filter(|(name, _)| name.starts_with("RINGLOG_")) {
            let spelled = |name: &&str| {
                format!("RINGLOG_{}", name.to_uppercase().replace('.', "_")) == variable
                    || *name == "log.level" && variable == LOG_LEVEL_VARIABLE
            };
            if let Some(name) = BROKER_KEYS.iter().map(|key| key.name).find(spelled) {
                self.set(name, &value, ValueSource::Environment(variable));
            } else if let Some(name) = override_in_variable(&variable) {
                self.set(&name, &value, ValueSource::Environment(variable));
            } else {
                self.hints.push(unknown_variable_hint(&variable));
            }
        }
    }

    /// The value of a setting and its source.
    #[must_use]
    pub fn value(&self, name: &str) -> (&str, ValueSource) {
        match self.values.get(name) {
            Some((value, source)) => (value, source.clone()),
            None => (key(name).map_or("", |key| key.default), ValueSource::Default),
        }
    }

    /// Whether any secret setting got its value from this source.
    #[must_use]
    pub fn has_secret_of(&self, source: &ValueSource) -> bool {
        let is_secret = |name: &str| key(name).is_some_and(|key| key.kind == ConfigType::Secret);
        let of_listeners = self.listener_values.iter().map(|((_, name), value)| (name, value));
        let mut all = self.values.iter().chain(of_listeners);
        all.any(|(name, (value, from))| from == source && !value.is_empty() && is_secret(name))
    }

    /// The value of a setting for one listener: the listener's override if it has one, or else the broker-wide value.
    #[must_use]
    pub(super) fn listener_value(&self, listener: &str, name: &str) -> &str {
        if name.starts_with(TOKEN_PREFIX) {
            return self.mechanism_value(listener, OAUTHBEARER, name);
        }
        self.own_listener_value(listener, name).unwrap_or_else(|| self.value(name).0)
    }

    /// Like `listener_value`, but `listener.name.LISTENER.MECHANISM.KEY` comes first.
    #[must_use]
    pub(super) fn mechanism_value(&self, listener: &str, mechanism: &str, name: &str) -> &str {
        let own = self.own_listener_value(&format!("{listener}.{mechanism}"), name);
        own.or_else(|| self.own_listener_value(listener, name)).unwrap_or_else(|| self.value(name).0)
    }

    /// The listener's override of a setting, if it has one.
    #[must_use]
    pub(super) fn own_listener_value(&self, listener: &str, name: &str) -> Option<&str> {
        let all = self.listener_values.iter();
        let own = all.filter(|((scope, key), (_, source))| *key == name && is_scope(scope, source, listener));
        own.max_by_key(|(_, (_, source))| source).map(|(_, (value, _))| value.as_str())
    }

    /// All listener-specific overrides, with their full names.
    pub(super) fn own_listener_values(&self) -> impl Iterator<Item = (String, &str, &ValueSource)> {
        self.listener_values.iter().map(|((listener, name), (value, source))| {
            (format!("{LISTENER_PREFIX}{listener}.{name}"), value.as_str(), source)
        })
    }

    /// Messages about possible mistakes, which don't prevent the start.
    #[must_use]
    pub fn hints(&self) -> &[String] {
        &self.hints
    }

    pub fn add_hint(&mut self, hint: String) {
        self.hints.push(hint);
    }

    /// The name of a setting, with the environment variable that has set it, if there is one.
    #[must_use]
    pub fn name_with_variable(&self, name: &str) -> String {
        match self.value(name).1 {
            source @ ValueSource::Environment(_) => format!("{name} ({source})"),
            _ => name.to_owned(),
        }
    }

    /// Adds the environment variable to a problem that begins with the name of a setting.
    pub(super) fn with_variable(&self, problem: String) -> String {
        let (name, rest) = problem.split_at(problem.find([':', ' ']).unwrap_or(0));
        if rest.contains("(environment variable") { problem } else { self.name_with_variable(name) + rest }
    }

    /// Records a problem that concerns a whole source, such as a file, and not one setting.
    pub fn add_problem(&mut self, problem: String) {
        self.problems.push(problem);
    }

    /// All problems that were found.
    #[must_use]
    pub fn problems(&self) -> &[String] {
        &self.problems
    }
}

/// The prefix of a listener-specific setting.
pub(super) const LISTENER_PREFIX: &str = "listener.name.";

/// The prefix of the settings for bearer tokens.
pub(super) const TOKEN_PREFIX: &str = "sasl.oauthbearer.";

pub(super) const NO_REFERENCES: &str = "references of the form ${...} aren't resolved; give the value itself";

/// Whether a value has a reference for one of Kafka's config providers (`${file:PATH:KEY}`, KIP-297), or a variable of a
/// template. Taken literally, a reference to a secret would be a secret that anybody can guess.
pub(super) fn has_reference(name: &str, value: &str) -> bool {
    // In mapping rules, `${name}` is a group of the regular expression.
    let has_groups = name.ends_with("ssl.principal.mapping.rules");
    let mut inner = value.split("${").skip(1).filter_map(|rest| rest.split_once('}'));
    inner.any(|(inner, _)| !has_groups || inner.contains(':'))
}

/// Whether `given`, the `LISTENER` or `LISTENER.MECHANISM` part of an override from `source`, matches `scope`. An
/// environment variable has underscores instead of dots and hyphens.
pub(super) fn is_scope(given: &str, source: &ValueSource, scope: &str) -> bool {
    match source {
        ValueSource::Environment(_) => {
            given.replace(['.', '-'], "_").eq_ignore_ascii_case(&scope.replace(['.', '-'], "_"))
        }
        _ => given.eq_ignore_ascii_case(scope),
    }
}

/// The setting that a variable such as `RINGLOG_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH` stands for.
fn override_in_variable(variable: &str) -> Option<String> {
    let rest = variable.strip_prefix("RINGLOG_LISTENER_NAME_")?.to_lowercase();
    let split =
        |key: &&str| Some(format!("{}.{key}", rest.strip_suffix(&format!("_{}", key.replace('.', "_")))?));
    Some(format!("{LISTENER_PREFIX}{}", LISTENER_KEYS.iter().find_map(split).as_ref().unwrap_or(&rest)))
}

/// Splits `listener.name.NAME.KEY` into the listener's name and the setting. `None` if listeners can't override the
/// setting.
pub(super) fn listener_key(name: &str) -> Option<(&str, &'static ConfigKey)> {
    let rest = name.strip_prefix(LISTENER_PREFIX)?;
    LISTENER_KEYS.iter().find_map(|known| {
        let listener = rest.strip_suffix(known)?.strip_suffix('.').filter(|listener| !listener.is_empty())?;
        Some((listener, key(known)?))
    })
}

/// A hint for the message about an unknown setting: the counterpart of a Kafka setting, or the name that was probably
/// meant.
pub(super) fn unknown_key_hint(name: &str) -> String {
    if let Some(advice) = kafka_names::advice(name) {
        return format!("; {advice}");
    }
    let near = nearest(name, BROKER_KEYS.iter().map(|key| key.name));
    near.map_or_else(String::new, |near| format!("; did you mean {near}?"))
}

/// The hint for an environment variable that matches no setting.
fn unknown_variable_hint(variable: &str) -> String {
    let name = variable.trim_start_matches("RINGLOG_").to_lowercase().replace('_', ".");
    let near = nearest(&name, BROKER_KEYS.iter().map(|key| key.name));
    let near = near.map(|near| format!("; did you mean RINGLOG_{}?", near.to_uppercase().replace('.', "_")));
    format!("environment variable {variable} sets nothing{}", near.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_layers_win() {
        let mut layers = ConfigLayers::default();
        assert_eq!(layers.value("num.partitions"), ("1", ValueSource::Default));
        layers.add_toml("[num]\npartitions = 3\n", &ValueSource::File("f".into()));
        assert_eq!(layers.value("num.partitions"), ("3", ValueSource::File("f".into())));
        layers.add_environment([("RINGLOG_NUM_PARTITIONS".to_owned(), "4".to_owned())].into_iter());
        layers.set("num.partitions", "5", ValueSource::Flag("--set".into()));
        assert_eq!(layers.value("num.partitions"), ("5", ValueSource::Flag("--set".into())));
        assert!(layers.problems().is_empty());
    }

    #[test]
    fn a_measured_value_replaces_only_a_default() {
        let mut layers = ConfigLayers::default();
        layers.set("fetch.disk.reads", "2", ValueSource::Profile("p".into()));
        assert!(
            !layers.add_measured("fetch.disk.reads", "8", "f") && layers.add_measured("shards", "3", "f")
        );
        assert_eq!(layers.value("fetch.disk.reads").0, "2");
        assert_eq!(layers.value("shards"), ("3", ValueSource::Measured("f".into())));
    }

    #[test]
    fn every_problem_is_named_with_its_place() {
        let mut layers = ConfigLayers::default();
        layers.add_toml(
            "num.partition = 3\nshards = 9999\nlisten = \"x\"\n",
            &ValueSource::File("f.toml".into()),
        );
        layers.set("log.dir", "/data", ValueSource::Flag("--set".into()));
        let problems = layers.problems().join("\n");
        for part in [
            "num.partition (file f.toml): unknown key; did you mean num.partitions?",
            "log.dir (flag --set): unknown key; Kafka's log.dir is data.dir here",
            "no more than 256",
            "HOST:PORT",
        ] {
            assert!(problems.contains(part), "{problems}");
        }
    }

    #[test]
    fn quotes_are_named_as_the_cause_of_a_wrong_value() {
        let blames_quotes = |value: &str| {
            let mut layers = ConfigLayers::default();
            layers.add_environment([("RINGLOG_NODE_ID".to_owned(), value.to_owned())].into_iter());
            layers.problems()[0].contains("quotes")
        };
        assert_eq!(["\"1\"", "'1'", "one"].map(blames_quotes), [true, true, false]);
    }

    #[test]
    fn a_mistyped_variable_causes_only_a_hint() {
        let mut layers = ConfigLayers::default();
        let set = ["RINGLOG_LISTN", "RINGLOG_LISTEN", "LISTN"];
        layers.add_environment(set.into_iter().map(|name| (name.to_owned(), "127.0.0.1:1".to_owned())));
        layers.add_environment([("RINGLOG_LOG".to_owned(), "debug".to_owned())].into_iter());
        assert_eq!(layers.value("log.level").0, "debug");
        let expected = ["environment variable RINGLOG_LISTN sets nothing; did you mean RINGLOG_LISTEN?"];
        assert_eq!((layers.hints(), layers.problems().len()), (&expected.map(str::to_owned)[..], 0));
    }

    #[test]
    fn every_profile_loads() {
        for (name, _) in PROFILES {
            let mut layers = ConfigLayers::default();
            layers.add_profile(name);
            assert_eq!(layers.problems(), [] as [String; 0], "{name}");
        }
    }

    #[test]
    fn a_reference_is_never_taken_for_a_value() {
        for (name, value, is_refused) in [
            ("delegation.token.secret.key", "${file:/hush:key}", true),
            ("delegation.token.secret.key", "a${hush}", true),
            ("delegation.token.secret.key", "}a${hush", false),
            ("listener.name.a.ssl.principal.mapping.rules", "${env:hush}", true),
            ("ssl.principal.mapping.rules", "RULE:CN=(?<n>.*)/${n}/", false),
        ] {
            let mut layers = ConfigLayers::default();
            layers.set(name, value, ValueSource::Flag("--set".into()));
            let problems = layers.problems().join("\n");
            assert!(problems.contains(NO_REFERENCES) == is_refused && !problems.contains("hush"), "{value}");
        }
    }
}
