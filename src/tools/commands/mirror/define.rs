//! `ringlog mirror plan`, `create` and `alter`.

use super::{Acceptance, outcome, texts};
use crate::report::{Cell, Report, Table};
use crate::session::{BrokerFlags, Session};
use crate::target::broker_address;
use crate::units::{parse_rate, size_text};
use clap::Args;
use ringlog_admin::mirrors::{self, Action};
use ringlog_client::{ClientError, ClientSecurity};
use ringlog_wire::Str;
use ringlog_wire::generated::AlterMirrorRequest;
use ringlog_wire::generated::alter_mirror_request::{RuleChanges, SourceSettings};
use ringlog_wire::generated::alter_mirror_response::PlannedTopic;

#[derive(Clone, Debug, Args)]
#[command(mut_arg("source", |source| source.required(true)))]
pub struct Definition {
    /// Name of the mirror.
    name: String,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    pub(super) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct Change {
    /// Name of the mirror.
    name: String,
    #[command(flatten)]
    settings: Settings,
    /// Say what the mirror would copy then, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(super) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
struct Settings {
    /// Brokers of the source, separated by commas. Every broker here must be able to reach all of the source's brokers.
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = broker_address)]
    source: Vec<String>,
    /// Read the source's settings for TLS and SASL from this properties file, in the format of Apache Kafka's tools. The
    /// cluster keeps the credentials, and never shows them.
    #[arg(long, value_name = "FILE", requires = "source")]
    source_config: Option<String>,
    /// Copy the topics whose whole name matches this regular expression [for a new mirror: all].
    #[arg(long, value_name = "PATTERN")]
    topics: Option<String>,
    /// Leave out these topics, unless they are copied already.
    #[arg(long, value_name = "PATTERN")]
    exclude_topics: Option<String>,
    /// Copy the offsets of these groups, or with '' of none [for a new mirror: all].
    #[arg(long, value_name = "PATTERN")]
    groups: Option<String>,
    /// Leave out these groups.
    #[arg(long, value_name = "PATTERN")]
    exclude_groups: Option<String>,
    /// Let these topics go on if the source deletes records or tombstones before they are copied. Other topics stop then
    /// [for a new mirror: .*-repartition].
    #[arg(long, value_name = "PATTERN")]
    skip_deleted: Option<String>,
    /// Copy the ACLs of topics, groups and transactional IDs.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    acls: Option<bool>,
    /// Let each broker fetch at most this many bytes per second, such as 10MB.
    #[arg(long, value_name = "RATE|off", value_parser = parse_throttle)]
    throttle: Option<i64>,
    /// Number of replicas of new topics. 0 takes the source's, as far as this cluster has brokers.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(0..))]
    replicas: Option<i16>,
    #[command(flatten)]
    acceptance: Acceptance,
}

fn parse_throttle(text: &str) -> Result<i64, String> {
    if text == "off" { Ok(0) } else { parse_rate(text) }
}

impl Definition {
    pub(super) fn request(
        &self,
        action: Action,
        validate_only: bool,
    ) -> Result<AlterMirrorRequest, ClientError> {
        self.settings.request(action, &self.name, validate_only)
    }
}

impl Settings {
    fn request(
        &self,
        action: Action,
        name: &str,
        validate_only: bool,
    ) -> Result<AlterMirrorRequest, ClientError> {
        let bootstrap = self.source.iter().map(|address| address.as_str().into()).collect();
        let mut source = SourceSettings { bootstrap, ..SourceSettings::default() };
        let read = self.source_config.as_deref().map(ClientSecurity::read_portable).transpose();
        let (tls, login) =
            read.map_err(|why| ClientError::Missing { what: "--source-config", why })?.unwrap_or_default();
        if let Some(tls) = tls {
            (source.trusted_certificates, source.key_and_certificates) =
                (tls.trusted.into(), tls.identity.into());
            source.verifies_host = tls.verifies_host;
        }
        if let Some(login) = login {
            (source.sasl_mechanism, source.sasl_user) = (login.mechanism().into(), login.user().into());
            source.sasl_password = login.password().into();
        }
        let pattern = |text: &Option<String>| text.as_deref().map(Str::from);
        let rules = RuleChanges {
            topics: pattern(&self.topics),
            exclude_topics: pattern(&self.exclude_topics),
            groups: pattern(&self.groups),
            exclude_groups: pattern(&self.exclude_groups),
            skip_deleted: pattern(&self.skip_deleted),
            copies_acls: self.acls.map_or(-1, i8::from),
            bytes_per_second: self.throttle.unwrap_or(-1),
            replication_factor: self.replicas.unwrap_or(-1),
        };
        Ok(AlterMirrorRequest {
            validate_only,
            source,
            rules,
            accepted: self.acceptance.subjects(),
            ..action.request(name)
        })
    }
}

pub(super) async fn create(
    session: &mut Session,
    flags: &Definition,
    is_plan: bool,
) -> Result<Report, ClientError> {
    send(session, flags.request(Action::Create, is_plan)?, "created").await
}

pub(super) async fn alter(session: &mut Session, flags: &Change) -> Result<Report, ClientError> {
    send(session, flags.settings.request(Action::Update, &flags.name, flags.dry_run)?, "changed").await
}

async fn send(
    session: &mut Session,
    request: AlterMirrorRequest,
    done: &'static str,
) -> Result<Report, ClientError> {
    let (name, is_plan, is_new) =
        (request.name.clone(), request.validate_only, request.action == Action::Create as i8);
    let response = session.run(mirrors::alter(request)).await?;
    let mut report = Report::default();
    if is_plan {
        let mut table = Table::new("copies", &["would copy", "name"]);
        for (kind, names) in [("topic", &response.topics), ("group", &response.groups)] {
            texts(names).into_iter().for_each(|name| table.row([kind.into(), name.into()]));
        }
        return Ok(outcome(
            &response,
            sizes(report.table(table), &response.planned),
            "the mirror wouldn't copy all that it selects",
        ));
    }
    if response.findings.iter().all(|it| !it.is_error) {
        report = report.fact(done, name.as_str());
        if is_new {
            report = report.fact("topics", response.topics.len()).fact("groups", response.groups.len());
        }
    }
    Ok(outcome(&response, report, "nothing was changed"))
}

/// Adds the sizes of the topics. A sum with an unknown part is unknown.
fn sizes(report: Report, topics: &[PlannedTopic]) -> Report {
    let cell = |bytes: Option<i64>| Cell::from(bytes.map(|it| Cell::Formatted(size_text(it), it.into())));
    let mut table = Table::new("topics", &["topic", "partitions", "replicas", "size"]);
    let mut sums = (!topics.is_empty()).then_some((0_i64, 0_i64));
    for it in topics {
        let (bytes, replicas) =
            (Some(it.size_bytes).filter(|bytes| *bytes >= 0), i64::from(it.replication_factor));
        table.row([it.name.as_str().into(), it.partition_count.into(), replicas.into(), cell(bytes)]);
        sums = sums.zip(bytes).map(|((once, all), bytes)| {
            (once.saturating_add(bytes), all.saturating_add(bytes.saturating_mul(replicas)))
        });
    }
    let (once, all) = sums.unzip();
    report.fact("size", cell(once)).fact("size with replicas", cell(all)).table(table)
}
