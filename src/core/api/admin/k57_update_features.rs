//! UpdateFeatures (key 57), versions 0 to 2: raises `metadata.version` (KIP-584, KIP-778).
//!
//! The updates of a request succeed or fail together, as in Apache Kafka since 4.0. Deviations from Apache Kafka: no
//! level can be lowered, and all other features have a fixed level.

use super::{Api, Context, Plan, authorize_cluster, error_and_message};
use crate::k18_api_versions::{FEATURES, METADATA_VERSION};
use ringlog_base::ErrorCode;
use ringlog_cluster::{Command, CommandError, CommandOutcome, MetadataVersion, VersionRange};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::update_features_request::FeatureUpdateKey;
use ringlog_wire::generated::update_features_response::UpdatableFeatureResult;
use ringlog_wire::generated::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 57, name: "UpdateFeatures", min: 0, served_min: 0, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = UpdateFeaturesRequest::decode(body, context.header.version)?;
    let (updates, validate_only) = (request.feature_updates, request.validate_only);
    let version = match authorize_cluster(context, AclOperation::Alter).and_then(|()| check(&updates)) {
        Ok(Some(version)) if version != context.cluster.metadata_version() => version,
        Ok(_) => return Ok(respond(context, &updates, None)),
        Err(refusal) => return Ok(respond(context, &updates, Some(refusal))),
    };
    Ok(Plan::Cluster(
        vec![Command::RaiseVersion { version, validate_only }],
        Box::new(move |context, mut outcomes| match outcomes.pop() {
            Some(CommandOutcome::Refused(refusal)) => respond(context, &updates, Some(refusal)),
            _ => respond(context, &updates, None),
        }),
    ))
}

/// Returns the `metadata.version` that the updates ask for, if any.
fn check(updates: &[FeatureUpdateKey]) -> Result<Option<MetadataVersion>, CommandError> {
    let mut version = None;
    for FeatureUpdateKey { feature, max_version_level: level, .. } in updates {
        let invalid = |why: String| {
            let why = format!("Invalid update version {level} for feature {feature}. {why}");
            CommandError::new(ErrorCode::InvalidUpdateVersion, why)
        };
        if &**feature == METADATA_VERSION {
            let unknown = || invalid(format!("This broker speaks {}.", VersionRange::THIS_BUILD));
            version = Some(MetadataVersion::from_level(*level).ok_or_else(unknown)?);
            continue;
        }
        let fixed = FEATURES.iter().find(|(name, _)| *name == &**feature).map_or(0, |(_, (_, max))| *max);
        if *level != fixed {
            return Err(invalid(format!(
                "Its level is always {fixed}; only {METADATA_VERSION} can be raised."
            )));
        }
    }
    Ok(version)
}

fn respond(context: &Context<'_>, updates: &[FeatureUpdateKey], refusal: Option<CommandError>) -> Plan {
    let result = |update: &FeatureUpdateKey| UpdatableFeatureResult {
        feature: update.feature.clone(),
        error_code: 0,
        error_message: None,
    };
    let has_results = refusal.is_none() && context.header.version <= 1;
    let results = if has_results { updates.iter().map(result).collect() } else { Vec::new() };
    let (error, error_message) = error_and_message(refusal);
    context.respond(&UpdateFeaturesResponse {
        throttle_time_ms: 0,
        error_code: error.code(),
        error_message,
        results,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;
    use ringlog_wire::generated::{ApiVersionsRequest, ApiVersionsResponse};

    /// Returns the error code, and the level that ApiVersions reports afterwards.
    fn update(fixture: &mut Fixture, levels: &[(&str, i16)], validate_only: bool) -> (i16, i16) {
        let key = |(name, level): &(&str, i16)| FeatureUpdateKey {
            feature: (*name).into(),
            max_version_level: *level,
            ..Default::default()
        };
        let feature_updates = levels.iter().map(key).collect();
        let request = UpdateFeaturesRequest { feature_updates, validate_only, ..Default::default() };
        let response: UpdateFeaturesResponse = fixture.ask(57, 1, &request).message();
        assert_eq!(response.results.len(), if response.error_code == 0 { levels.len() } else { 0 });
        let (client_software_name, client_software_version) = ("a".into(), "1".into());
        let request =
            ApiVersionsRequest { client_software_name, client_software_version, ..Default::default() };
        let versions: ApiVersionsResponse = fixture.ask(18, 4, &request).message();
        let feature = versions.finalized_features.iter().find(|feature| &*feature.name == METADATA_VERSION);
        (response.error_code, feature.unwrap().max_version_level)
    }

    #[test]
    fn only_the_levels_of_this_build_are_accepted() {
        let (mut fixture, invalid) = (Fixture::new(), ErrorCode::InvalidUpdateVersion.code());
        let mut update = |levels: &[_], validate_only| update(&mut fixture, levels, validate_only);
        assert_eq!(update(&[(METADATA_VERSION, 35)], true), (0, 33));
        assert_eq!(update(&[(METADATA_VERSION, 35), ("share.version", 1)], false), (invalid, 33));
        assert_eq!(update(&[(METADATA_VERSION, 35)], false), (0, 35));
        assert_eq!(update(&[(METADATA_VERSION, 35), ("group.version", 1)], false), (0, 35));
        for wrong in [(METADATA_VERSION, 34), (METADATA_VERSION, 37), ("group.version", 0)] {
            assert_eq!(update(&[wrong], false), (invalid, 35));
        }
    }
}
