//! Settings of topics, groups and brokers, as `ringlog topic` and `ringlog config` read and change them.

use super::report::{Cell, Table};
use super::session::Session;
use super::units::setting_text;
use ringlog_client::{ClientError, api};
use ringlog_wire::generated::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use ringlog_wire::generated::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse,
};
use ringlog_wire::generated::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ringlog_wire::generated::incremental_alter_configs_response::IncrementalAlterConfigsResponse;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

/// Operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// The most topics in one DescribeConfigs request, which keeps it below the limits of brokers.
const REQUEST_TOPICS_MAX: usize = 1000;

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

/// A topic, group or broker that has settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Topic(String),
    Group(String),
    /// The settings of one broker or, with `None`, the defaults for all brokers.
    Broker(Option<i32>),
    /// The log levels of a broker.
    Loggers(i32),
}

impl Resource {
    /// The resource type and resource name, as DescribeConfigs and IncrementalAlterConfigs expect them.
    fn key(&self) -> (i8, String) {
        match self {
            Resource::Topic(name) => (2, name.clone()),
            Resource::Group(name) => (32, name.clone()),
            Resource::Broker(id) => (4, id.map(|id| id.to_string()).unwrap_or_default()),
            Resource::Loggers(id) => (8, id.to_string()),
        }
    }

    /// The source of the values that are set at this resource. Values from a lower source take precedence.
    pub(crate) fn source(&self) -> i8 {
        match self {
            Resource::Topic(_) => 1,
            Resource::Broker(Some(_)) => 2,
            Resource::Broker(None) => 3,
            Resource::Loggers(_) => 6,
            Resource::Group(_) => 8,
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Resource::Topic(name) => format!("topic {name}"),
            Resource::Group(name) => format!("group {name}"),
            Resource::Broker(Some(id)) => format!("broker {id}"),
            Resource::Broker(None) => "all brokers".to_owned(),
            Resource::Loggers(id) => format!("the loggers of broker {id}"),
        }
    }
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

    /// Finds a setting that is both set and reset, or set twice. Brokers would reject the request without saying which
    /// setting is at fault.
    fn repeated(&self) -> Option<&str> {
        let mut seen = BTreeSet::new();
        self.names().find(|name| !seen.insert(*name))
    }

    fn entries(&self) -> Vec<AlterableConfig> {
        let entry = |name: &str, config_operation, value: Option<&str>| AlterableConfig {
            name: name.into(),
            config_operation,
            value: value.map(Into::into),
        };
        let set = self.set.iter().map(|it| entry(&it.name, SET, Some(&it.value)));
        set.chain(self.reset.iter().map(|name| entry(name, DELETE, None))).collect()
    }
}

impl Session {
    /// Requests the settings of a topic or broker. A broker's settings are requested from that broker.
    pub(crate) async fn settings(
        &mut self,
        resource: &Resource,
    ) -> Result<Vec<DescribeConfigsResourceResult>, ClientError> {
        let (resource_type, name) = resource.key();
        let asked =
            DescribeConfigsResource { resource_type, resource_name: name.into(), configuration_keys: None };
        let request = DescribeConfigsRequest { resources: vec![asked], ..DescribeConfigsRequest::default() };
        let id = self.responsible(resource).await?;
        let broker = self.broker(id).await?;
        let mut answer: DescribeConfigsResponse = broker.call(api::DESCRIBE_CONFIGS, &request).await?;
        match answer.results.pop() {
            Some(result) if result.error_code == 0 => Ok(result.configs),
            Some(result) => {
                let message = result.error_message.as_deref();
                Err(broker.refused(api::DESCRIBE_CONFIGS, &resource.text(), result.error_code, message))
            }
            None => Ok(Vec::new()),
        }
    }

    /// Requests some settings of topics with their synonyms, from the broker that is responsible for `view`. Topics
    /// that the broker refuses to describe are left out.
    pub(crate) async fn topic_settings(
        &mut self,
        view: &Resource,
        topics: &[String],
        keys: &[&str],
    ) -> Result<BTreeMap<String, Vec<DescribeConfigsResourceResult>>, ClientError> {
        let asked = |topic: &String| {
            let (resource_type, name) = Resource::Topic(topic.clone()).key();
            let configuration_keys = Some(keys.iter().map(|key| (*key).into()).collect());
            DescribeConfigsResource { resource_type, resource_name: name.into(), configuration_keys }
        };
        let mut found = BTreeMap::new();
        for topics in topics.chunks(REQUEST_TOPICS_MAX) {
            let resources = topics.iter().map(asked).collect();
            let request =
                DescribeConfigsRequest { resources, include_synonyms: true, include_documentation: false };
            let id = self.responsible(view).await?;
            let answer: DescribeConfigsResponse =
                self.broker(id).await?.call(api::DESCRIBE_CONFIGS, &request).await?;
            let described = answer.results.into_iter().filter(|result| result.error_code == 0);
            found.extend(described.map(|result| (result.resource_name.to_string(), result.configs)));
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
        if let Some(name) = changes.repeated() {
            let why = format!("{name} is given twice; name each setting once");
            return Err(ClientError::Missing { what: "settings", why });
        }
        let (resource_type, name) = resource.key();
        let resources = vec![AlterConfigsResource {
            resource_type,
            resource_name: name.into(),
            configs: changes.entries(),
        }];
        let request = IncrementalAlterConfigsRequest { resources, validate_only };
        let id = self.responsible(resource).await?;
        let broker = self.broker(id).await?;
        let answer: IncrementalAlterConfigsResponse =
            broker.call(api::INCREMENTAL_ALTER_CONFIGS, &request).await?;
        match answer.responses.first() {
            Some(result) if result.error_code != 0 => {
                let message = result.error_message.as_deref();
                let what = api::INCREMENTAL_ALTER_CONFIGS;
                Err(broker.refused(what, &resource.text(), result.error_code, message))
            }
            _ => Ok(()),
        }
    }

    /// The broker to ask about a resource.
    async fn responsible(&mut self, resource: &Resource) -> Result<i32, ClientError> {
        match resource {
            Resource::Broker(Some(id)) | Resource::Loggers(id) => Ok(*id),
            _ => self.any_broker_id().await,
        }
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

const DEFAULT: i8 = 5;

/// Builds a table of settings. With `all`, it includes the settings that have their default value.
pub(crate) fn settings_table(configs: &[DescribeConfigsResourceResult], all: bool) -> Table {
    let mut table = Table::new("settings", &["name", "value", "source"]);
    for config in configs.iter().filter(|config| all || config.config_source != DEFAULT) {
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
        assert_eq!(Changes { set: set.clone(), reset: vec!["c".to_owned()] }.repeated(), None);
        assert_eq!(Changes { set, reset: vec!["b".to_owned()] }.repeated(), Some("b"));
    }
}
