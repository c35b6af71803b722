//! `ringlog schema import`: copies another registry into Ringlog's, with its IDs.
//!
//! | file | duty |
//! |---|---|
//! | `topic` | reads the topic in which another registry keeps its state |
//! | `replay` | what that topic's records add up to |
//! | `changes` | what this registry lacks, and the requests that bring it |

pub(crate) mod changes;
mod replay;
mod topic;

use super::contents::{self, Contents, scope_path};
use super::{RegistryFlags, warn};
use crate::advice::explain;
use crate::confirm::{ConfirmFlags, counted, named};
use crate::report::Report;
use crate::session::{BrokerFlags, Session};
use crate::target::broker_address;
use changes::Changes;
use clap::Args;
use ringlog_base::SortedMap;
use ringlog_schemas::{Api as _, Refusal, RegistryClient};
use serde::Deserialize;
use serde_json::Value;

#[derive(Clone, Debug, Args)]
pub struct Import {
    /// Read the topic in which Confluent's registry or Karapace keeps its state.
    #[arg(long, value_name = "TOPIC", num_args = 0..=1, default_missing_value = "_schemas")]
    #[arg(required_unless_present = "from_registry")]
    from_topic: Option<String>,
    /// Read this registry by its REST API.
    #[arg(long, value_name = "URL", conflicts_with_all = ["from_topic", "source"])]
    from_registry: Option<String>,
    /// Brokers of the cluster that has the topic, separated by commas [default: this cluster].
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = broker_address)]
    source: Vec<String>,
    /// Read the source's settings from this properties file: those for TLS and SASL, or a registry's
    /// basic.auth.user.info.
    #[arg(long, value_name = "FILE")]
    source_config: Option<String>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(super) registry: RegistryFlags,
}

impl Import {
    async fn read_source(&self, session: &mut Session) -> Result<Contents, String> {
        if let Some(url) = &self.from_registry {
            let settings =
                ringlog_client::schema_registry(self.source_config.as_deref(), &SortedMap::new(), Some(url))?;
            return contents::read(&mut RegistryClient::new(
                settings.ok_or("--from-registry needs a URL")?.into(),
            ));
        }
        let name = self.from_topic.as_deref().unwrap_or_default();
        if self.source.is_empty() {
            if self.source_config.is_some() {
                return Err("--source-config needs --source or --from-registry".to_owned());
            }
            return topic::read(session, name).await.map_err(|error| explain(&error));
        }
        let command_config = self.source_config.clone();
        let flags = BrokerFlags { bootstrap: self.source.clone(), command_config, ..BrokerFlags::default() };
        let mut source = Session::new(session.world.clone(), &flags.target()?);
        let read = topic::read(&mut source, name).await;
        source.disconnect();
        read.map_err(|error| explain(&error))
    }
}

/// What batches have changed, or would change.
#[derive(Default, Deserialize)]
struct Imported {
    versions: usize,
    configs: usize,
    modes: usize,
    #[serde(default)]
    warnings: Vec<String>,
}

fn send(client: &mut RegistryClient, path: &str, batches: &[Value]) -> Result<Imported, String> {
    let mut all = Imported::default();
    for batch in batches {
        let one: Imported = match client.call("POST", path, Some(batch)) {
            Err(Refusal { status: Some(404 | 405), .. }) => {
                return Err("only Ringlog's registry can import".to_owned());
            }
            other => other?,
        };
        all.versions += one.versions;
        all.configs += one.configs;
        all.modes += one.modes;
        all.warnings.extend(one.warnings);
    }
    Ok(all)
}

/// The paths of the settings and modes here that the source's subjects no longer have.
fn outdated(
    client: &RegistryClient,
    source: &Contents,
    here: &contents::Versions,
) -> Result<Vec<String>, String> {
    let mut paths = Vec::new();
    for (kind, kept) in [("mode", &source.modes), ("config", &source.configs)] {
        let is_open =
            |it: &&String| !kept.contains_key(*it) && contents::of_subject(here, it).next().is_some();
        let subjects = Vec::from_iter(source.subjects.iter().filter(is_open).cloned());
        for subject in contents::own(client, kind, &subjects)?.keys() {
            paths.push(scope_path(kind, subject)?);
        }
    }
    Ok(paths)
}

pub(super) async fn run(
    session: &mut Session,
    client: &mut RegistryClient,
    flags: &Import,
) -> Result<Report, String> {
    let unchanged = |why: String| format!("nothing was changed: {why}");
    let source = flags
        .read_source(session)
        .await
        .map_err(|why| unchanged(format!("the source can't be read: {why}")))?;
    let here = contents::versions(client).map_err(unchanged)?;
    let Changes { versions, dropped, mut conflicts } = Changes::between(&source, &here);
    if !conflicts.is_empty() {
        conflicts.push(unchanged(counted(conflicts.len(), "conflict")));
        return Ok(Report { problems: conflicts, ..Report::default() });
    }
    let (outdated, floor) =
        (outdated(client, &source, &here).map_err(unchanged)?, changes::id_floor(source.highest_id));
    let batches = changes::batches(floor, &versions, &source.configs, &source.modes);
    // Only the registry knows the IDs that it has given and deleted for good.
    let mut counts = send(client, "/import?dryRun=true", &batches).map_err(unchanged)?;
    let steps = [
        (counts.versions - dropped.len().min(counts.versions), "add or update", "version"),
        (dropped.len(), "soft-delete what the source has deleted for good:", "version"),
        (counts.configs + counts.modes, "set the settings or the mode of", "scope"),
        (outdated.len(), "remove the settings or the mode of", "subject"),
    ];
    let steps = steps
        .iter()
        .filter(|it| it.0 > 0)
        .map(|(count, verb, noun)| format!("{verb} {}", counted(count, noun)));
    let mut steps = Vec::from_iter(steps);
    if !steps.is_empty() {
        steps.push(format!("give new schemas IDs above {floor}"));
    }
    if let Some(preview) =
        flags.confirm.without_loss().decide("the registry", &steps).map_err(|it| it.to_string())?
    {
        // A later batch of a dry run misses the references in the earlier ones, and warns of that.
        warn(if batches.len() == 1 { &counts.warnings } else { &[] });
        return Ok(preview);
    }
    let partly = |why: String| format!("a part may have been imported; repeat the command: {why}");
    for path in &outdated {
        client.call::<Value>("DELETE", path, None).map_err(|it| partly(it.message))?;
    }
    counts = send(client, "/import", &batches).map_err(partly)?;
    let closed = source.modes.iter().filter(|(_, it)| it.get("mode").is_some_and(|mode| mode != "READWRITE"));
    let closed =
        Vec::from_iter(closed.map(|(it, _)| if it.is_empty() { "(default context)" } else { it }.to_owned()));
    if !closed.is_empty() {
        let (closed, remedy) =
            (named("scope", &closed), "`ringlog schema settings [SUBJECT] --mode readwrite` changes that");
        counts.warnings.push(format!("as in the source, clients can't register in {closed}; {remedy}"));
    }
    warn(&counts.warnings);
    let report = Report::default()
        .fact("source versions", source.versions.len())
        .fact("changed versions", counts.versions);
    Ok(report
        .fact("changed settings", counts.configs + counts.modes + outdated.len())
        .fact("new IDs above", floor))
}
