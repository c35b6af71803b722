//! Reads and changes the settings of topics, groups and brokers.

use super::{Operation, Outcome, Recipient, api};
use ringlog_wire::Str;
use ringlog_wire::generated::describe_configs_request::DescribeConfigsResource;
pub use ringlog_wire::generated::describe_configs_response::DescribeConfigsResourceResult as Setting;
use ringlog_wire::generated::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ringlog_wire::generated::{
    DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, ListConfigResourcesRequest, ListConfigResourcesResponse,
};

/// Operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// The resource type of groups.
const GROUP: i8 = 32;

/// The most topics in one DescribeConfigs request, which keeps it below the limits of brokers.
pub const REQUEST_TOPICS_MAX: usize = 1000;

/// The source of a value that nobody has set (`DEFAULT_CONFIG`).
pub const DEFAULT_SOURCE: i8 = 5;

/// A topic, group or broker that has settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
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
            Resource::Group(name) => (GROUP, name.clone()),
            Resource::Broker(id) => (4, id.map(|id| id.to_string()).unwrap_or_default()),
            Resource::Loggers(id) => (8, id.to_string()),
        }
    }

    /// The broker to ask about the resource. Only a broker itself knows its settings.
    fn recipient(&self) -> Recipient {
        match self {
            Resource::Broker(Some(id)) | Resource::Loggers(id) => Recipient::Broker(*id),
            _ => Recipient::AnyBroker,
        }
    }

    fn asked(&self, keys: Option<&[&str]>) -> DescribeConfigsResource {
        let (resource_type, name) = self.key();
        let configuration_keys = keys.map(|keys| keys.iter().map(|key| (*key).into()).collect());
        DescribeConfigsResource { resource_type, resource_name: name.into(), configuration_keys }
    }

    /// The source of the values that are set at this resource. Values from a lower source take precedence.
    #[must_use]
    pub fn source(&self) -> i8 {
        match self {
            Resource::Topic(_) => 1,
            Resource::Broker(Some(_)) => 2,
            Resource::Broker(None) => 3,
            Resource::Loggers(_) => 6,
            Resource::Group(_) => 8,
        }
    }

    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Resource::Topic(name) => format!("topic {name}"),
            Resource::Group(name) => format!("group {name}"),
            Resource::Broker(Some(id)) => format!("broker {id}"),
            Resource::Broker(None) => "all brokers".to_owned(),
            Resource::Loggers(id) => format!("the loggers of broker {id}"),
        }
    }
}

/// The value of the setting with this name.
#[must_use]
pub fn value_of<'a>(settings: &'a [Setting], name: &str) -> Option<&'a str> {
    settings.iter().find(|setting| &*setting.name == name)?.value.as_deref()
}

/// Some settings of a resource or, without `keys`, all. Each has the value that applies.
pub fn describe(
    resource: &Resource,
    keys: Option<&[&str]>,
    include_documentation: bool,
) -> Operation<Vec<Setting>> {
    let resources = vec![resource.asked(keys)];
    let request = DescribeConfigsRequest { resources, include_synonyms: false, include_documentation };
    let (api, subject) = (api::DESCRIBE_CONFIGS, resource.text());
    Operation::new(api, resource.recipient(), request, move |mut it: DescribeConfigsResponse, reply| {
        let Some(result) = it.results.pop() else { return Ok(Vec::new()) };
        reply.check(&subject, result.error_code, result.error_message.as_ref()).map(|()| result.configs)
    })
}

/// The groups that have settings of their own, whether or not they exist.
pub fn list_groups() -> Operation<Vec<Str>> {
    let request = ListConfigResourcesRequest { resource_types: vec![GROUP] };
    Operation::new(
        api::LIST_CONFIG_RESOURCES,
        Recipient::AnyBroker,
        request,
        |it: ListConfigResourcesResponse, reply| {
            reply.check("the groups with settings", it.error_code, None)?;
            Ok(it.config_resources.into_iter().map(|it| it.resource_name).collect())
        },
    )
}

/// The name of a topic, and settings of it.
pub type TopicSettings = (String, Vec<Setting>);

/// Some settings of each topic or, without `keys`, all, as the broker that is responsible for `view` sees them.
pub fn describe_topics(
    view: &Resource,
    topics: &[String],
    keys: &[&str],
    include_synonyms: bool,
) -> Operation<Vec<Outcome<TopicSettings>>> {
    let keys = Some(keys).filter(|keys| !keys.is_empty());
    let resources = topics.iter().map(|topic| Resource::Topic(topic.clone()).asked(keys)).collect();
    let request = DescribeConfigsRequest { resources, include_synonyms, include_documentation: false };
    Operation::new(api::DESCRIBE_CONFIGS, view.recipient(), request, |it: DescribeConfigsResponse, reply| {
        let outcomes = it.results.into_iter().map(|it| {
            reply.check(&format!("topic {}", it.resource_name), it.error_code, None)?;
            Ok((it.resource_name.to_string(), it.configs))
        });
        Ok(outcomes.collect())
    })
}

/// Changes settings of a resource. A setting without a value returns to its default.
pub fn alter(resource: &Resource, changes: &[(&str, Option<&str>)], validate_only: bool) -> Operation<()> {
    let config = |&(name, value): &(&str, Option<&str>)| AlterableConfig {
        name: name.into(),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: value.map(Into::into),
    };
    let ((resource_type, name), configs) = (resource.key(), changes.iter().map(config).collect());
    let resources = vec![AlterConfigsResource { resource_type, resource_name: name.into(), configs }];
    let request = IncrementalAlterConfigsRequest { resources, validate_only };
    let (api, subject) = (api::INCREMENTAL_ALTER_CONFIGS, resource.text());
    Operation::new(api, resource.recipient(), request, move |it: IncrementalAlterConfigsResponse, reply| {
        it.responses.iter().try_for_each(|it| reply.check(&subject, it.error_code, it.error_message.as_ref()))
    })
}
