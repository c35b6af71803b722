//! `ringlog config describe` and `alter`: show and change the settings of topics, groups and running brokers.

use super::confirm::TopicConfirmFlags;
use super::report::Report;
use super::retention;
use super::session::{BrokerFlags, Session};
use super::settings::{Assignment, Changes, Resource, parse_setting, settings_table};
use clap::Args;
use ringlog_client::ClientError;

/// Selects the topic, group or broker whose settings are shown or changed.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
pub struct ResourceFlags {
    /// Settings of this topic.
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Settings of this group, which needn't exist yet.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Settings of the broker with this ID.
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Settings of all brokers that have no value of their own.
    #[arg(long)]
    all_brokers: bool,
    /// Log levels of the broker with this ID. A restart forgets their changes.
    #[arg(long, value_name = "ID")]
    loggers: Option<i32>,
}

impl ResourceFlags {
    fn resource(&self) -> Resource {
        match (&self.topic, &self.group, self.loggers) {
            (Some(name), ..) => Resource::Topic(name.clone()),
            (_, Some(name), _) => Resource::Group(name.clone()),
            (.., Some(id)) => Resource::Loggers(id),
            _ => Resource::Broker(self.broker),
        }
    }
}

#[derive(Clone, Debug, Args)]
pub struct DescribeConfig {
    #[command(flatten)]
    resource: ResourceFlags,
    /// Show settings with their default value, too.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct AlterConfig {
    #[command(flatten)]
    resource: ResourceFlags,
    /// Change a setting. Durations and sizes may have units, such as 7d or 10GiB.
    #[arg(long, value_name = "NAME=VALUE", required_unless_present = "unset", value_parser = parse_setting)]
    set: Vec<Assignment>,
    /// Reset a setting to its default.
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
    #[command(flatten)]
    confirm: TopicConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

pub(crate) async fn describe(session: &mut Session, flags: &DescribeConfig) -> Result<Report, ClientError> {
    let configs = session.settings(&flags.resource.resource()).await?;
    Ok(Report::default().table(settings_table(&configs, flags.all)))
}

pub(crate) async fn alter(session: &mut Session, flags: &AlterConfig) -> Result<Report, ClientError> {
    let resource = flags.resource.resource();
    let changes = Changes { set: flags.set.clone(), reset: flags.unset.clone() };
    if let Some(preview) = retention::review(session, &resource, &changes, &flags.confirm).await? {
        return Ok(preview);
    }
    session.change_settings(&resource, &changes).await?;
    Ok(Report::default().fact("changed", resource.text()))
}
