//! `ringlog cluster version`: shows the feature `metadata.version`, and raises it.

use super::advice::explain;
use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_admin::cluster;
use ringlog_client::ClientError;
use ringlog_wire::generated::ApiVersionsResponse;

const FEATURE: &str = "metadata.version";

/// The flags of `ringlog cluster version`.
#[derive(Clone, Debug, Args)]
pub struct Version {
    /// Raise the version to the highest that the brokers support. Afterwards no node can be downgraded.
    #[arg(long)]
    raise: bool,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

/// The `metadata.version` levels that one broker reports.
#[derive(Clone, Copy)]
struct Levels {
    min: i16,
    max: i16,
    current: i16,
}

fn levels(answer: &ApiVersionsResponse) -> Option<Levels> {
    let supported = answer.supported_features.iter().find(|feature| &*feature.name == FEATURE)?;
    let finalized = answer.finalized_features.iter().find(|feature| &*feature.name == FEATURE)?;
    Some(Levels {
        min: supported.min_version,
        max: supported.max_version,
        current: finalized.max_version_level,
    })
}

pub(crate) async fn run(session: &mut Session, command: &Version) -> Result<Report, ClientError> {
    let (mut table, mut problems, mut all) =
        (Table::new("brokers", &["broker", "lowest", "highest"]), Vec::new(), Vec::new());
    for (id, answer) in session.run_each(cluster::versions).await? {
        let levels = answer.map_err(|error| problems.push(explain(&error))).ok().as_ref().and_then(levels);
        let (min, max) = levels.map(|levels| (i32::from(levels.min), i32::from(levels.max))).unzip();
        table.row([id.into(), min.into(), max.into()]);
        all.extend(levels.map(|levels| (id, levels)));
    }
    let Some((mut current, highest)) =
        all.iter().map(|(_, it)| (it.current, it.max)).reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)))
    else {
        return Err(ClientError::Missing { what: "cluster", why: format!("no broker reports a {FEATURE}") });
    };
    let obstacle = match all.iter().find(|(_, levels)| levels.max < highest) {
        Some((id, levels)) => Some(format!("Node {id} speaks {FEATURE} only up to {}.", levels.max)),
        // Ask the active controller, because only it knows the levels supported by nodes that are down or aren't
        // brokers.
        None if highest > current => update(session, highest, !command.raise).await?,
        None => None,
    };
    let next = match obstacle {
        Some(why) if command.raise => {
            problems.push(format!("{FEATURE} isn't raised to {highest}: {why}"));
            None
        }
        Some(why) => Some(format!("not yet: {why}")),
        None if command.raise || highest <= current => {
            current = current.max(highest);
            None
        }
        None => Some(format!("to {highest}, with --raise")),
    };
    let mut report = Report::default().fact(FEATURE, i32::from(current));
    if let Some(next) = next {
        report = report.fact("can be raised", next);
    }
    Ok(Report { problems, ..report.table(table) })
}

/// Sends UpdateFeatures. Returns the reason if the active controller rejects the level.
async fn update(
    session: &mut Session,
    level: i16,
    validate_only: bool,
) -> Result<Option<String>, ClientError> {
    let refusal = session.run(cluster::raise_feature(FEATURE, level, validate_only)).await?;
    Ok(refusal.map(|it| it.message.unwrap_or_else(|| format!("error {}", it.code))))
}
