//! `ringlog quota`: lists, sets and removes the quotas of users, client IDs and addresses (KIP-546).

use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use super::settings::parse_setting;
use super::units::size_text;
use clap::{Args, Subcommand};
use ringlog_admin::quotas::{ENTITY_TYPES, Entity, Quotas, alter, list, parse_value, tidied};
use ringlog_base::SortedMap;
use ringlog_client::ClientError;

#[derive(Clone, Debug, Subcommand)]
pub enum QuotaCommand {
    /// List the quotas. With flags, only the quotas that name this user, client ID or address.
    List {
        #[command(flatten)]
        entity: EntityFlags,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Limit what a user, a client ID, both together, or an address may use of each broker.
    Set {
        /// producer_byte_rate and consumer_byte_rate in bytes per second, such as 10MB; request_percentage;
        /// controller_mutation_rate; or connection_creation_rate for an address.
        #[arg(required = true, value_name = "QUOTA=VALUE", value_parser = parse_quota)]
        quotas: Vec<(String, f64)>,
        #[command(flatten)]
        entity: EntityFlags,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Remove quotas of a user, a client ID, both together, or an address.
    Remove {
        /// Names of the quotas. Without any, all of them.
        #[arg(value_name = "QUOTA")]
        quotas: Vec<String>,
        #[command(flatten)]
        entity: EntityFlags,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
}

#[derive(Clone, Debug, Args)]
pub struct EntityFlags {
    /// The quotas of this user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The quotas that hold for each user without quotas of its own.
    #[arg(long, conflicts_with = "user")]
    default_user: bool,
    /// The quotas of this client ID.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The quotas that hold for each client ID without quotas of its own.
    #[arg(long, conflicts_with = "client_id")]
    default_client_id: bool,
    /// The quotas of this IP address.
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
    /// The quotas that hold for each address without quotas of its own.
    #[arg(long, conflicts_with = "ip")]
    default_ip: bool,
}

impl EntityFlags {
    fn entity(&self) -> Entity {
        let parts = [
            (&self.user, self.default_user),
            (&self.client_id, self.default_client_id),
            (&self.ip, self.default_ip),
        ];
        let given = ENTITY_TYPES
            .into_iter()
            .zip(parts)
            .filter(|(_, (name, is_default))| name.is_some() || *is_default);
        given.map(|(kind, (name, _))| (kind.to_owned(), name.clone())).collect()
    }

    fn required_entity(&self) -> Result<Entity, ClientError> {
        let why = "name a --user, a --client-id or an --ip, or one of their defaults".to_owned();
        let entity = Some(self.entity()).filter(|entity| !entity.is_empty());
        entity.ok_or(ClientError::Missing { what: "nothing was changed", why })
    }
}

fn parse_quota(text: &str) -> Result<(String, f64), String> {
    let quota = parse_setting(text)?;
    parse_value(&quota.name, &quota.value).map(|value| (quota.name, value))
}

impl QuotaCommand {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        let (Self::List { brokers, .. } | Self::Set { brokers, .. } | Self::Remove { brokers, .. }) = self;
        brokers
    }
}

pub(crate) async fn run(session: &mut Session, command: &QuotaCommand) -> Result<Report, ClientError> {
    match command {
        QuotaCommand::List { entity, .. } => {
            let (wanted, mut found) = (entity.entity(), all(session).await?);
            found.retain(|entity, _| wanted.iter().all(|(kind, name)| entity.get(kind) == Some(name)));
            Ok(Report::default().table(table(&found)))
        }
        QuotaCommand::Set { quotas, entity, .. } => {
            let (entity, quotas) =
                (tidied(entity.required_entity()?), Quotas::from_iter(quotas.iter().cloned()));
            let changes: Vec<_> = quotas.iter().map(|(name, value)| (name.as_str(), Some(*value))).collect();
            session.run(alter(&entity, &changes, false)).await?;
            Ok(Report::default().fact("set", quotas.len()).table(table(&[(entity, quotas)].into())))
        }
        QuotaCommand::Remove { quotas: names, entity, .. } => {
            let entity = entity.required_entity()?;
            let mut quotas = all(session).await?.remove(&entity).unwrap_or_default();
            quotas.retain(|name, _| names.is_empty() || names.contains(name));
            if quotas.is_empty() || names.iter().any(|name| !quotas.contains_key(name)) {
                let why =
                    "there is no such quota; `ringlog quota list` shows the quotas that there are".to_owned();
                return Err(ClientError::Missing { what: "nothing was changed", why });
            }
            let changes: Vec<_> = quotas.keys().map(|name| (name.as_str(), None)).collect();
            session.run(alter(&entity, &changes, false)).await?;
            Ok(Report::default().fact("removed", quotas.len()).table(table(&[(entity, quotas)].into())))
        }
    }
}

async fn all(session: &mut Session) -> Result<SortedMap<Entity, Quotas>, ClientError> {
    Ok(session.run(list()).await?.into_iter().collect())
}

fn table(found: &SortedMap<Entity, Quotas>) -> Table {
    let mut table = Table::new("quotas", &["user", "client id", "ip", "quota", "value"]);
    for (entity, quotas) in found {
        for (name, value) in quotas {
            let [user, client, ip] = ENTITY_TYPES
                .map(|kind| entity.get(kind).map(|name| name.as_deref().unwrap_or("(default)")).into());
            let text = value.to_string();
            let value = match text.parse::<i64>() {
                Ok(rate) if name.ends_with("_byte_rate") => {
                    Cell::Formatted(size_text(rate) + "/s", rate.into())
                }
                Ok(number) => Cell::Formatted(text, number.into()),
                Err(_) => Cell::Formatted(text, (*value).into()),
            };
            table.row([user, client, ip, name.as_str().into(), value]);
        }
    }
    table
}
