//! `ringlog cluster version`: shows the feature `metadata.version`, and raises it.

use super::advice::explain;
use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_client::{ClientError, api};
use ringlog_wire::generated::update_features_request::FeatureUpdateKey;
use ringlog_wire::generated::{
    ApiVersionsRequest, ApiVersionsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};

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
    let request = ApiVersionsRequest {
        client_software_name: "ringlog".into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
        ..Default::default()
    };
    let (mut table, mut problems, mut all) =
        (Table::new("brokers", &["broker", "lowest", "highest"]), Vec::new(), Vec::new());
    for (id, answer) in session.call_all::<ApiVersionsResponse>(api::API_VERSIONS, &request).await? {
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
    let update = FeatureUpdateKey { feature: FEATURE.into(), max_version_level: level, ..Default::default() };
    let request =
        UpdateFeaturesRequest { feature_updates: vec![update], validate_only, ..Default::default() };
    let code = |answer: &UpdateFeaturesResponse| answer.error_code;
    let (answer, _) = session.call_controller(api::UPDATE_FEATURES, &request, code).await?;
    let results = answer.results.into_iter().map(|result| (result.error_code, result.error_message));
    let refusal = std::iter::once((answer.error_code, answer.error_message))
        .chain(results)
        .find(|(code, _)| *code != 0);
    Ok(refusal.map(|(code, why)| why.map_or_else(|| format!("error {code}"), |why| why.to_string())))
}
