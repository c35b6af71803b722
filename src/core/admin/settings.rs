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

    fn altered(&self, changes: &Alterations<'_>) -> AlterConfigsResource {
        let config = |&(name, value): &(&str, Option<&str>)| AlterableConfig {
            name: name.into(),
            config_operation: if value.is_some() { SET } else { DELETE },
            value: value.map(Into::into),
        };
        let ((resource_type, name), configs) = (self.key(), changes.iter().map(config).collect());
        AlterConfigsResource { resource_type, resource_name: name.into(), configs }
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

/// The name of a topic or group, and settings of it.
pub type TopicSettings = (String, Vec<Setting>);

/// Some settings of each topic or, without `keys`, all, as the broker that is responsible for `view` sees them.
pub fn describe_topics(
    view: &Resource,
    topics: &[String],
    keys: &[&str],
    include_synonyms: bool,
) -> Operation<Vec<Outcome<TopicSettings>>> {
    let topics = Vec::from_iter(topics.iter().cloned().map(Resource::Topic));
    describe_each(view.recipient(), &topics, Some(keys).filter(|keys| !keys.is_empty()), include_synonyms)
}

/// Some settings of several topics or groups or, without `keys`, all.
pub fn describe_each(
    to: Recipient,
    resources: &[Resource],
    keys: Option<&[&str]>,
    include_synonyms: bool,
) -> Operation<Vec<Outcome<TopicSettings>>> {
    let resources = resources.iter().map(|it| it.asked(keys)).collect();
    let request = DescribeConfigsRequest { resources, include_synonyms, include_documentation: false };
    Operation::new(api::DESCRIBE_CONFIGS, to, request, |it: DescribeConfigsResponse, reply| {
        let outcomes = it.results.into_iter().map(|it| {
            reply.check(&subject(it.resource_type, &it.resource_name), it.error_code, None)?;
            Ok((it.resource_name.to_string(), it.configs))
        });
        Ok(outcomes.collect())
    })
}

fn subject(resource_type: i8, name: &str) -> String {
    format!("{} {name}", if resource_type == GROUP { "group" } else { "topic" })
}

/// Names of settings with their new values. A setting without a value returns to its default.
pub type Alterations<'a> = [(&'a str, Option<&'a str>)];

/// Changes settings of a resource.
pub fn alter(resource: &Resource, changes: &Alterations<'_>, validate_only: bool) -> Operation<()> {
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource.altered(changes)], validate_only };
    let (api, subject) = (api::INCREMENTAL_ALTER_CONFIGS, resource.text());
    Operation::new(api, resource.recipient(), request, move |it: IncrementalAlterConfigsResponse, reply| {
        it.responses.iter().try_for_each(|it| reply.check(&subject, it.error_code, it.error_message.as_ref()))
    })
}

/// Changes settings of several topics or groups.
pub fn alter_each(
    changes: &[(Resource, Box<Alterations<'_>>)],
    validate_only: bool,
) -> Operation<Vec<Outcome<()>>> {
    let resources = changes.iter().map(|(resource, changes)| resource.altered(changes)).collect();
    let (api, request) =
        (api::INCREMENTAL_ALTER_CONFIGS, IncrementalAlterConfigsRequest { resources, validate_only });
    Operation::new(api, Recipient::AnyBroker, request, |it: IncrementalAlterConfigsResponse, reply| {
        let outcomes = it.responses.iter().map(|it| {
            reply.check(
                &subject(it.resource_type, &it.resource_name),
                it.error_code,
                it.error_message.as_ref(),
            )
        });
        Ok(outcomes.collect())
    })
}
