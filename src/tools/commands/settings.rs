//! Settings of topics, groups and brokers, as `ringlog topic` and `ringlog config` read and change them.

use super::report::{Cell, Table};
use super::session::Session;
use super::units::{plain_value, setting_text};
pub(crate) use ringlog_admin::settings::Resource;
use ringlog_admin::settings::{self, DEFAULT_SOURCE, REQUEST_TOPICS_MAX, Setting};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;
use std::str::FromStr;

/// `NAME=VALUE`, as users write settings and headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) name: String,
    pub(crate) value: String,
}

impl FromStr for Assignment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                Ok(Assignment { name: name.to_owned(), value: value.to_owned() })
            }
            _ => Err("must be NAME=VALUE".to_owned()),
        }
    }
}

/// Parses `NAME=VALUE`, and converts a value such as `7d` or `10GiB` to the setting's unit.
pub(crate) fn parse_setting(text: &str) -> Result<Assignment, String> {
    let Assignment { name, value } = text.parse()?;
    Ok(Assignment { value: plain_value(&name, &value)?, name })
}

/// Changes of settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    pub(crate) set: Vec<Assignment>,
    /// Settings that are reset to their defaults.
    pub(crate) reset: Vec<String>,
}

impl Changes {
    pub(crate) fn are_none(&self) -> bool {
        self.set.is_empty() && self.reset.is_empty()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.set.iter().map(|it| it.name.as_str()).chain(self.reset.iter().map(String::as_str))
    }

    /// The names with their new values. Fails if a setting is both set and reset, or set twice. Brokers would take the
    /// last value, or reject the request without saying which setting is at fault.
    pub(crate) fn entries(&self) -> Result<Vec<(&str, Option<&str>)>, ClientError> {
        let mut seen = SortedSet::new();
        if let Some(name) = self.names().find(|name| !seen.insert(*name)) {
            let why = format!("{name} is given twice; name each setting once");
            return Err(ClientError::Missing { what: "settings", why });
        }
        let set = self.set.iter().map(|it| (it.name.as_str(), Some(it.value.as_str())));
        Ok(set.chain(self.reset.iter().map(|name| (name.as_str(), None))).collect())
    }
}

impl Session {
    /// Requests the settings of a topic or broker. A broker's settings are requested from that broker.
    pub(crate) async fn settings(&mut self, resource: &Resource) -> Result<Vec<Setting>, ClientError> {
        self.run(settings::describe(resource, None, false)).await
    }

    /// Requests some settings of topics with their synonyms, from the broker that is responsible for `view`. Topics
    /// that the broker refuses to describe are left out.
    pub(crate) async fn topic_settings(
        &mut self,
        view: &Resource,
        topics: &[String],
        keys: &[&str],
    ) -> Result<SortedMap<String, Vec<Setting>>, ClientError> {
        let mut found = SortedMap::new();
        for topics in topics.chunks(REQUEST_TOPICS_MAX) {
            found.extend(
                self.run(settings::describe_topics(view, topics, keys, true)).await?.into_iter().flatten(),
            );
        }
        Ok(found)
    }

    /// Changes settings of a topic or broker.
    pub(crate) async fn change_settings(
        &mut self,
        resource: &Resource,
        changes: &Changes,
    ) -> Result<(), ClientError> {
        self.send_changes(resource, changes, false).await
    }

    /// Fails if the cluster would refuse the changes.
    pub(crate) async fn check_settings(
        &mut self,
        resource: &Resource,
        changes: &Changes,
    ) -> Result<(), ClientError> {
        self.send_changes(resource, changes, true).await
    }

    async fn send_changes(
        &mut self,
        resource: &Resource,
        changes: &Changes,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        self.run(settings::alter(resource, &changes.entries()?, validate_only)).await
    }
}

/// Where a value comes from (`DescribeConfigsResponse.ConfigSource`).
fn source(code: i8) -> &'static str {
    match code {
        1 => "topic",
        2 => "broker",
        3 => "all brokers",
        4 => "configuration file",
        5 => "default",
        6 => "broker logger",
        7 => "client metrics",
        8 => "group",
        _ => "unknown",
    }
}

/// Builds a table of settings. With `all`, it includes the settings that have their default value.
pub(crate) fn settings_table(configs: &[Setting], all: bool) -> Table {
    let mut table = Table::new("settings", &["name", "value", "source"]);
    for config in configs.iter().filter(|config| all || config.config_source != DEFAULT_SOURCE) {
        let value = match &config.value {
            _ if config.is_sensitive => "(hidden)".into(),
            Some(value) => match setting_text(&config.name, value) {
                Some(text) => Cell::Formatted(format!("{value} ({text})"), value.to_string().into()),
                None => Cell::Text(value.to_string()),
            },
            None => Cell::Missing,
        };
        table.row([config.name.to_string().into(), value, source(config.config_source).into()]);
    }
    table.rows.sort_by_cached_key(|row| row[0].to_string());
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_may_have_any_value() {
        let parsed: Assignment = "a=b=c".parse().unwrap();
        assert_eq!((parsed.name.as_str(), parsed.value.as_str()), ("a", "b=c"));
        assert!("a=".parse::<Assignment>().is_ok());
        assert!("=a".parse::<Assignment>().is_err() && "a".parse::<Assignment>().is_err());
    }

    #[test]
    fn a_setting_that_is_named_twice_is_found() {
        let set = vec!["a=1".parse().unwrap(), "b=1".parse().unwrap()];
        assert!(Changes { set: set.clone(), reset: vec!["c".to_owned()] }.entries().is_ok());
        let repeated = Changes { set, reset: vec!["b".to_owned()] };
        assert!(repeated.entries().unwrap_err().to_string().contains("b is given twice"));
    }
}
