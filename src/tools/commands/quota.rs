//! `ringlog quota`: lists, sets and removes the quotas of users, client IDs and addresses (KIP-546).

use super::advice::check;
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use super::units::{parse_setting, size_text};
use clap::{Args, Subcommand};
use ringlog_client::{ClientError, api};
use ringlog_wire::Str;
use ringlog_wire::generated::alter_client_quotas_request::{EntityData, EntryData, OpData};
use ringlog_wire::generated::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
};
use std::collections::BTreeMap;

/// The types of an entity's parts, in the order of the table's columns.
const TYPES: [&str; 3] = ["user", "client-id", "ip"];

/// Whose quotas are meant: a name for each type that the entity has, or `None` for the default of the type.
type Entity = BTreeMap<String, Option<String>>;

type Quotas = BTreeMap<String, f64>;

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
        let given =
            TYPES.into_iter().zip(parts).filter(|(_, (name, is_default))| name.is_some() || *is_default);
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
    let value = quota.value.parse::<f64>().ok().filter(|value| value.is_finite() && *value > 0.0);
    Ok((quota.name, value.ok_or("must be a number above 0")?))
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
            let (entity, quotas) = (entity.required_entity()?, quotas.iter().cloned().collect());
            alter(session, &entity, &quotas, false).await?;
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
            alter(session, &entity, &quotas, true).await?;
            Ok(Report::default().fact("removed", quotas.len()).table(table(&[(entity, quotas)].into())))
        }
    }
}

async fn all(session: &mut Session) -> Result<BTreeMap<Entity, Quotas>, ClientError> {
    let request = DescribeClientQuotasRequest { components: Vec::new(), strict: false };
    let (what, code) =
        (api::DESCRIBE_CLIENT_QUOTAS, |answer: &DescribeClientQuotasResponse| answer.error_code);
    let (answer, broker) = session.call_controller(what, &request, code).await?;
    check(what, &broker, "the quotas", answer.error_code, answer.error_message.as_deref())?;
    let mut found = BTreeMap::new();
    for entry in answer.entries.iter().flatten() {
        let parts = entry.entity.iter();
        let entity =
            parts.map(|it| (it.entity_type.to_string(), it.entity_name.as_deref().map(str::to_owned)));
        found
            .insert(entity.collect(), entry.values.iter().map(|it| (it.key.to_string(), it.value)).collect());
    }
    Ok(found)
}

async fn alter(
    session: &mut Session,
    entity: &Entity,
    quotas: &Quotas,
    remove: bool,
) -> Result<(), ClientError> {
    let part = |(kind, name): (&String, &Option<String>)| EntityData {
        entity_type: kind.as_str().into(),
        entity_name: name.as_deref().map(Str::from),
    };
    let ops = quotas.iter().map(|(name, value)| OpData { key: name.as_str().into(), value: *value, remove });
    let entry = EntryData { entity: entity.iter().map(part).collect(), ops: ops.collect() };
    let request = AlterClientQuotasRequest { entries: vec![entry], validate_only: false };
    let code = |answer: &AlterClientQuotasResponse| answer.entries.first().map_or(0, |it| it.error_code);
    let (answer, broker) = session.call_controller(api::ALTER_CLIENT_QUOTAS, &request, code).await?;
    let message = answer.entries.first().and_then(|entry| entry.error_message.as_deref());
    check(api::ALTER_CLIENT_QUOTAS, &broker, "the quotas", code(&answer), message)
}

fn table(found: &BTreeMap<Entity, Quotas>) -> Table {
    let mut table = Table::new("quotas", &["user", "client id", "ip", "quota", "value"]);
    for (entity, quotas) in found {
        for (name, value) in quotas {
            let [user, client, ip] =
                TYPES.map(|kind| entity.get(kind).map(|name| name.as_deref().unwrap_or("(default)")).into());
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
