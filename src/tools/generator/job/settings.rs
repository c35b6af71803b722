//! A job's settings as text, before parsing. Each problem names the source of the value, and suggests a correction for
//! a mistyped key.

use super::keys::{KEYS, key};
use ringlog_base::SortedMap;
use ringlog_conf::nearest;

/// Checked values by key, and the problems found so far.
#[derive(Clone, Debug, Default)]
pub struct JobSettings {
    values: SortedMap<&'static str, String>,
    problems: Vec<String>,
}

impl JobSettings {
    /// Sets one value. `source` says in messages where the value comes from.
    pub fn set(&mut self, name: &str, value: &str, source: &str) {
        match key(name) {
            None => self.problems.push(unknown(name, source)),
            Some(key) => match key.kind.check(value) {
                Ok(()) => drop(self.values.insert(key.name, value.to_owned())),
                Err(why) => self.problems.push(format!("{name} = {value:?} ({source}): {why}")),
            },
        }
    }

    /// Sets all keys of a TOML table. Numbers and booleans need no quotes.
    pub fn add_toml(&mut self, table: &toml::Table, source: &str) {
        for (name, value) in table {
            match value {
                toml::Value::String(text) => self.set(name, text, source),
                toml::Value::Integer(_) | toml::Value::Float(_) | toml::Value::Boolean(_) => {
                    self.set(name, &value.to_string(), source);
                }
                toml::Value::Array(list) if list.iter().all(toml::Value::is_str) => {
                    let texts: Vec<&str> = list.iter().filter_map(toml::Value::as_str).collect();
                    self.set(name, &texts.join(","), source);
                }
                _ => {
                    self.problems.push(format!("{name} ({source}): must be a string, a number or a boolean"))
                }
            }
        }
    }

    /// The value of a key, or its default.
    #[must_use]
    pub fn value(&self, name: &str) -> &str {
        let default = || key(name).map_or("", |key| key.default);
        self.values.get(name).map_or_else(default, String::as_str)
    }

    /// Whether the key was set explicitly.
    #[must_use]
    pub fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// These settings, overridden by those of `over`.
    #[must_use]
    pub fn with(&self, over: &JobSettings) -> JobSettings {
        let mut all = self.clone();
        all.values.extend(over.values.clone());
        all.problems.extend(over.problems.iter().cloned());
        all
    }

    /// All values that were set explicitly, for reports.
    pub fn set_values(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.values.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// Adds a problem that concerns a whole source of settings, such as an unreadable file.
    pub fn problem(&mut self, problem: String) {
        self.problems.push(problem);
    }

    /// All problems found so far.
    #[must_use]
    pub fn problems(&self) -> &[String] {
        &self.problems
    }
}

fn unknown(name: &str, source: &str) -> String {
    let hint = nearest(name, KEYS.iter().map(|key| key.name));
    let hint = hint.map_or_else(String::new, |near| format!("; did you mean {near}?"));
    format!("{name} ({source}): unknown key{hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_values_win_and_problems_have_places() {
        let mut base = JobSettings::default();
        let text = "rate = 5000\nbatchh = \"1KiB\"\nacks = \"2\"\ngate = [\"p99<5ms\", \"loss=0\"]\n[x]\n";
        base.add_toml(&text.parse().unwrap(), "job.toml");
        let mut flags = JobSettings::default();
        flags.set("rate", "10k", "--rate");
        let all = base.with(&flags);
        assert_eq!((all.value("rate"), all.value("in-flight")), ("10k", "5"));
        assert_eq!(all.value("gate"), "p99<5ms,loss=0");
        let problems = all.problems().join("\n");
        for part in ["batchh (job.toml): unknown key; did you mean batch?", "acks = \"2\"", "x (job.toml)"] {
            assert!(problems.contains(part), "{problems}");
        }
    }
}
