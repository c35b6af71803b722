//! `ringlog schema`: the subjects of any registry that speaks Confluent's REST API.
//!
//! | file | duty |
//! |---|---|
//! | `subjects` | lists, shows, compares and deletes versions |
//! | `register` | registers or checks the schema in a file |
//! | `settings` | the level, the mode and other settings |
//! | `contents` | reads all that a registry has |
//! | `import` | copies another registry with its IDs |

pub(crate) mod contents;
pub(crate) mod import;
pub(crate) mod register;
mod settings;
mod subjects;

use crate::confirm::ConfirmFlags;
use crate::report::Report;
use crate::session::{BrokerFlags, Session};
use crate::target::HEADING;
use clap::{Args, Subcommand};
use ringlog_base::escape::printable;
use ringlog_schemas::{RegistryAccess, RegistryClient};

#[derive(Clone, Debug, Subcommand)]
pub enum SchemaCommand {
    /// List the subjects, or the versions of one.
    List {
        /// Name of the subject.
        subject: Option<String>,
        /// List soft-deleted versions too.
        #[arg(long)]
        deleted: bool,
        #[command(flatten)]
        registry: RegistryFlags,
    },
    /// Print a schema. With --json, also its ID, type and references.
    Show {
        /// Name of the subject.
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// Number of the version [default: the latest].
        version: Option<u32>,
        /// Print the schema with this ID. A subject then only chooses the context.
        #[arg(long, conflicts_with = "version")]
        id: Option<u32>,
        #[command(flatten)]
        registry: RegistryFlags,
    },
    /// Add the schema in a file to a subject, unless the subject has it already.
    Register(register::SchemaFile),
    /// Check whether a subject would accept the schema in a file. The exit status is 1 if it wouldn't.
    Check(register::SchemaFile),
    /// Show the difference between two versions of a subject.
    Diff {
        /// Name of the subject.
        subject: String,
        /// The old version [default: the one before the latest].
        old: Option<u32>,
        /// The new version [default: the latest].
        new: Option<u32>,
        #[command(flatten)]
        registry: RegistryFlags,
    },
    /// Soft-delete a subject or one version. Records with its IDs stay readable.
    Delete {
        /// Name of the subject.
        subject: String,
        /// Number of the version [default: all].
        version: Option<u32>,
        /// Delete for good. Records become unreadable, unless another subject has their ID.
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        confirm: ConfirmFlags,
        #[command(flatten)]
        registry: RegistryFlags,
    },
    /// Show or change the compatibility level, the mode and the other settings of a subject or of the registry.
    Settings(settings::Settings),
    /// Copy another registry into Ringlog's, with all IDs, versions, soft deletions, settings and modes.
    ///
    /// Nothing is changed unless the whole source was read and no ID or version has another meaning here. Repeat the
    /// command to catch up. New IDs begin at least 100,000 above the source's highest, so that it can go on for a while.
    /// The REST API doesn't list the settings of subjects without versions, such as aliases; the topic has them.
    Import(import::Import),
}

// The flags of the commands that use a schema registry. Clap would use a doc comment as the help of these commands.
#[derive(Clone, Debug, Args)]
pub struct RegistryFlags {
    /// The schema registry [default: the setting schema.registry.url]. The setting schema.registry.basic.auth.user.info
    /// has its USER:PASSWORD. Without that, a registry on a host of --bootstrap gets the login for the brokers.
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    schema_registry: Option<String>,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

impl RegistryFlags {
    /// `None` if nothing names a registry.
    pub(crate) fn access(&self) -> Result<Option<RegistryAccess>, String> {
        self.brokers.schema_registry(self.schema_registry.as_deref())
    }

    pub(crate) fn required(&self) -> Result<RegistryAccess, String> {
        let missing =
            "no schema registry is named; use --schema-registry URL, or the setting schema.registry.url";
        self.access()?.ok_or_else(|| missing.to_owned())
    }
}

impl SchemaCommand {
    pub(crate) fn registry(&self) -> &RegistryFlags {
        match self {
            Self::List { registry, .. }
            | Self::Show { registry, .. }
            | Self::Diff { registry, .. }
            | Self::Delete { registry, .. } => registry,
            Self::Register(flags) | Self::Check(flags) => &flags.registry,
            Self::Settings(flags) => &flags.registry,
            Self::Import(flags) => &flags.registry,
        }
    }
}

pub(crate) async fn run(session: &mut Session, command: &SchemaCommand) -> Report {
    let outcome = perform(session, command).await;
    outcome.unwrap_or_else(|problem| Report { problems: vec![problem], ..Report::default() })
}

async fn perform(session: &mut Session, command: &SchemaCommand) -> Result<Report, String> {
    let client = &mut RegistryClient::new(command.registry().required()?);
    let as_json = command.registry().brokers.json;
    match command {
        SchemaCommand::List { subject: None, deleted, .. } => subjects::list(client, *deleted),
        SchemaCommand::List { subject: Some(subject), deleted, .. } => {
            subjects::list_versions(client, subject, *deleted)
        }
        SchemaCommand::Show { subject, version, id, .. } => {
            subjects::show(client, subject.as_deref(), *version, *id, as_json)
        }
        SchemaCommand::Register(flags) => register::register(client, flags),
        SchemaCommand::Check(flags) => register::check(client, flags),
        SchemaCommand::Diff { subject, old, new, .. } => {
            subjects::diff(client, subject, [*old, *new], as_json)
        }
        SchemaCommand::Delete { subject, version, permanent, confirm, .. } => {
            subjects::delete(client, subject, *version, *permanent, confirm)
        }
        SchemaCommand::Settings(flags) => settings::run(client, flags),
        SchemaCommand::Import(flags) => import::run(session, client, flags).await,
    }
}

/// Prints warnings on standard error.
pub(crate) fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| eprintln!("ringlog: warning: {}", printable(warning)));
}
