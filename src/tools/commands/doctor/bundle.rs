//! `ringlog doctor --bundle`: one JSON file with what a maintainer would ask for.
//!
//! The bundle has no records, users or tokens. Brokers never describe a secret setting, and the bundle drops the
//! credentials that a URL may have. A part that can't be collected is replaced by the reason, because a bundle is needed
//! most when the cluster is broken.

use super::{PAGE_TIMEOUT, node_pages, page_login};
use crate::advice::explain;
use crate::cluster::ClusterCommand;
use crate::group::GroupCommand;
use crate::report::{Report, pretty_json};
use crate::session::{BrokerFlags, Session};
use crate::settings::{Resource, settings_table};
use crate::txn::TxnCommand;
use crate::{Task, perform};
use ringlog_client::ClientError;
use ringlog_diagnosis::{CONDITIONS_PAGE, Facts, Finding};
use ringlog_io::Runtime as _;
use ringlog_metrics::recent_lines::without_url_secrets;
use ringlog_rt::get_page;
use serde_json::{Map, Value, json};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

/// No further part is requested after this time.
const COLLECTING_MAX: Duration = Duration::from_secs(90);

/// Maximum number of topics that are described with their partitions and settings.
const TOPICS_MAX: usize = 1000;

/// The admin address that the user has named, and the address that has answered with a report.
#[derive(Clone, Copy)]
pub(super) struct Pages<'a> {
    pub(super) named: Option<&'a str>,
    pub(super) answering: Option<&'a str>,
}

pub(super) async fn collect(
    session: &mut Session,
    facts: &Facts,
    findings: &[Finding],
    pages: Pages<'_>,
) -> String {
    let until = session.world.mono() + COLLECTING_MAX;
    let time = std::time::UNIX_EPOCH + Duration::from_millis(session.world.wall_ms().unsigned_abs());
    let mut bundle = json!({
        "collected": humantime::format_rfc3339_seconds(time).to_string(),
        "doctor": env!("CARGO_PKG_VERSION"),
        "findings": findings,
        "conditions": pages.answering.map(|address| page(session, address, pages.named, CONDITIONS_PAGE)),
        "brokers": brokers(session, facts, pages.named, until).await,
    });
    let flags = BrokerFlags::default;
    let tasks = [
        ("health", Task::Cluster(ClusterCommand::Health(flags()))),
        ("placement", Task::Cluster(ClusterCommand::Brokers(flags()))),
        ("quorum", Task::Cluster(ClusterCommand::Quorum(flags()))),
        ("groups", Task::Group(GroupCommand::List { brokers: flags() })),
        ("transactions", Task::Txn(TxnCommand::List { brokers: flags() })),
    ];
    for (name, task) in tasks {
        bundle[name] = part(session, until, async |session| perform(session, &task).await).await;
    }
    let mut topics = Map::new();
    for topic in facts.layout.topics.iter().take(TOPICS_MAX) {
        let described =
            part(session, until, async |session| crate::topic::describe(session, &topic.name).await);
        topics.insert(topic.name.clone(), described.await);
    }
    bundle["topics"] = topics.into();
    bundle["topics_left_out"] = facts.layout.topics.len().saturating_sub(TOPICS_MAX).into();
    hide_secrets(&mut bundle);
    pretty_json(&bundle)
}

/// The settings and the pages of each broker, as far as this machine can reach them.
async fn brokers(session: &mut Session, facts: &Facts, named: Option<&str>, until: Duration) -> Value {
    let mut all = Map::new();
    for broker in &facts.layout.brokers {
        let settings = async |session: &mut Session| {
            let configs = session.settings(&Resource::Broker(Some(broker.id))).await?;
            Ok(Report::default().table(settings_table(&configs, false)))
        };
        let mut entry =
            json!({ "addresses": broker.addresses, "settings": part(session, until, settings).await });
        let find = || node_pages(session, (&facts.layout.cluster, broker.id), named, &broker.addresses);
        match session.is_before(until).then(find).flatten() {
            Some((address, _)) => {
                for (name, path) in [("metrics", "/metrics"), ("slow", "/slow")] {
                    entry[name] = page(session, &address, named, path);
                }
            }
            None => {
                entry["metrics"] = json!({ "error": "its admin.listen can't be reached from this machine" })
            }
        }
        all.insert(broker.id.to_string(), entry);
    }
    all.into()
}

async fn part(
    session: &mut Session,
    until: Duration,
    request: impl AsyncFnOnce(&mut Session) -> Result<Report, ClientError>,
) -> Value {
    if !session.is_before(until) {
        return json!({ "error": "there was no time left" });
    }
    match request(session).await {
        Ok(report) => json!(report),
        Err(error) => json!({ "error": explain(&error) }),
    }
}

/// A page as JSON, or as a list of its lines without the comments of Prometheus.
fn page(session: &Session, address: &str, named: Option<&str>, path: &str) -> Value {
    match get_page(address, path, &page_login(session, address, named), PAGE_TIMEOUT) {
        Ok(text) => serde_json::from_str(&text)
            .unwrap_or_else(|_| text.lines().filter(|line| !line.starts_with("# ")).collect()),
        Err(error) => json!({ "error": error.to_string() }),
    }
}

fn hide_secrets(value: &mut Value) {
    match value {
        Value::String(text) => *text = without_url_secrets(text),
        Value::Array(list) => list.iter_mut().for_each(hide_secrets),
        Value::Object(fields) => fields.values_mut().for_each(hide_secrets),
        _ => {}
    }
}

/// Writes a bundle to a new file that only its owner can read.
#[expect(clippy::disallowed_methods, reason = "the session has ended, so no shard runs")]
pub(crate) fn write(path: &Path, bundle: &str) -> Result<(), String> {
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(bundle.as_bytes()))
        .map_err(|error| format!("the bundle can't be written to {}: {error}", path.display()))
}
