//! `ringlog config describe` and `alter`: show and change the settings of topics and running brokers.

use super::report::Report;
use super::session::{BrokerFlags, Session};
use super::settings::{Assignment, Changes, Resource, settings_table};
use clap::Args;
use ringlog_client::ClientError;

/// Selects the topic or broker whose settings are shown or changed.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
pub struct ResourceFlags {
    /// Settings of this topic.
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Settings of the broker with this ID.
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Settings of all brokers that have no value of their own.
    #[arg(long)]
    all_brokers: bool,
}

impl ResourceFlags {
    fn resource(&self) -> Resource {
        match &self.topic {
            Some(name) => Resource::Topic(name.clone()),
            None => Resource::Broker(self.broker),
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
    /// Change a setting.
    #[arg(long, value_name = "NAME=VALUE", required_unless_present = "unset")]
    set: Vec<Assignment>,
    /// Reset a setting to its default.
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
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
    session.change_settings(&resource, &changes).await?;
    Ok(Report::default().fact("changed", resource.text()))
}
