//! ApiVersions (key 18), versions 0 to 5: lists the supported APIs and features.
//!
//! A request with a version above 5 gets error 35 in version 0, with the version range of ApiVersions itself, so the
//! client can retry (`docs/internals/kafka-behaviour.md`, row 3). In version 5 a client can name the cluster and the
//! node that it expects to reach, which the broker checks (KIP-1242). It must name both or neither.
//!
//! Below version 4, supported features whose lowest level is 0 are left out, as in Kafka: Java clients from 3.3 to 3.7
//! treat such a range as an error and close the connection.
//!
//! Features: metadata.version, eligible.leader.replicas.version (KIP-966), group.version (KIP-848), share.version
//! (KIP-932), streams.version (KIP-1071) and transaction.version (KIP-890).

use super::registry::API_TABLE;
use super::{Api, Context, Plan};
use ringlog_base::ErrorCode;
use ringlog_cluster::VersionRange;
use ringlog_wire::generated::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use ringlog_wire::generated::{ApiVersionsRequest, ApiVersionsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(super) const API: Api = Api { key: 18, name: "ApiVersions", min: 0, served_min: 0, max: 5, plan };

/// The only feature whose finalized level depends on the cluster (`cluster::MetadataVersion`).
pub(super) const METADATA_VERSION: &str = "metadata.version";

/// Levels of `eligible.leader.replicas.version`. Level 1 adds eligible leader replicas (ELR).
const ELIGIBLE_VERSIONS: (i16, i16) = (0, 1);

/// Levels of `group.version`. Level 1 adds the consumer protocol.
const GROUP_VERSIONS: (i16, i16) = (0, 1);

/// Levels of `share.version`. Level 1 adds share groups, and level 2 dead letters.
const SHARE_VERSIONS: (i16, i16) = (0, 2);

/// Levels of `streams.version`. Level 1 adds streams groups.
const STREAMS_VERSIONS: (i16, i16) = (0, 1);

/// Levels of `transaction.version`. From level 1 on, records of `__transaction_state` have tagged fields. From level 2
/// on, Produce requests add their partitions to the transaction, and every transaction raises the producer epoch.
const TRANSACTION_VERSIONS: (i16, i16) = (0, 2);

/// The supported features and their level ranges. Each is finalized at its highest level, except `metadata.version`.
pub(super) const FEATURES: [(&str, (i16, i16)); 6] = [
    ("eligible.leader.replicas.version", ELIGIBLE_VERSIONS),
    ("group.version", GROUP_VERSIONS),
    (METADATA_VERSION, (VersionRange::THIS_BUILD.min, VersionRange::THIS_BUILD.max)),
    ("share.version", SHARE_VERSIONS),
    ("streams.version", STREAMS_VERSIONS),
    ("transaction.version", TRANSACTION_VERSIONS),
];

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let request = ApiVersionsRequest::decode(body, version)?;
    let named =
        is_software_name(&request.client_software_name) && is_software_name(&request.client_software_version);
    let half = request.cluster_id.is_none() != (request.node_id == -1);
    let meant = |id: &str| id == context.cluster.cluster_id() && request.node_id == context.node.id;
    let elsewhere = request.cluster_id.as_deref().is_some_and(|id| !meant(id));
    let error = match version {
        3.. if !named => ErrorCode::InvalidRequest,
        5.. if half => ErrorCode::InvalidRequest,
        5.. if elsewhere => ErrorCode::RebootstrapRequired,
        _ => ErrorCode::None,
    };
    if !error.is_ok() {
        return Ok(context.respond(&ApiVersionsResponse { error_code: error.code(), ..Default::default() }));
    }
    let supported = |(name, (min_version, max_version)): (&'static str, (i16, i16))| SupportedFeatureKey {
        name: name.into(),
        min_version,
        max_version,
    };
    let is_listed = |(_, (min_version, _)): &(&'static str, (i16, i16))| version >= 4 || *min_version > 0;
    let finalized = |(name, (_, max)): (&'static str, (i16, i16))| {
        let level = if name == METADATA_VERSION { context.cluster.metadata_version().level() } else { max };
        FinalizedFeatureKey { name: name.into(), max_version_level: level, min_version_level: level }
    };
    let response = ApiVersionsResponse {
        api_keys: API_TABLE.iter().map(entry).collect(),
        supported_features: FEATURES.into_iter().filter(is_listed).map(supported).collect(),
        finalized_features_epoch: i64::try_from(context.cluster.applied()).unwrap_or(i64::MAX),
        finalized_features: FEATURES.into_iter().map(finalized).collect(),
        ..Default::default()
    };
    Ok(context.respond(&response))
}

fn entry(api: &Api) -> ApiVersion {
    ApiVersion { api_key: api.key, min_version: api.min, max_version: api.max }
}

/// Whether a name consists of letters, digits, dots and dashes, with a letter or digit at both ends (KIP-511).
fn is_software_name(name: &str) -> bool {
    let word = |c: u8| c.is_ascii_alphanumeric();
    let bytes = name.as_bytes();
    match (bytes.first(), bytes.last()) {
        (Some(&first), Some(&last)) => {
            word(first) && word(last) && bytes.iter().all(|&c| word(c) || c == b'-' || c == b'.')
        }
        _ => false,
    }
}

/// Builds the response to an ApiVersions request whose version this broker doesn't support.
pub(super) fn unsupported(context: &Context<'_>) -> Plan {
    let error_code = ErrorCode::UnsupportedVersion.code();
    context.respond_in_version(
        &ApiVersionsResponse { error_code, api_keys: vec![entry(&API)], ..Default::default() },
        0,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    fn request() -> ApiVersionsRequest {
        let (name, version) = ("test".into(), "1.0".into());
        ApiVersionsRequest {
            client_software_name: name,
            client_software_version: version,
            ..Default::default()
        }
    }

    fn ask(version: i16, request: &ApiVersionsRequest) -> ApiVersionsResponse {
        Fixture::new().ask(18, version, request).message()
    }

    #[test]
    fn exactly_the_apis_of_the_registry_are_listed() {
        for version in 0..=5 {
            let response = ask(version, &request());
            let actual: Vec<_> = response.api_keys.iter().map(|key| key.api_key).collect();
            assert_eq!(actual, API_TABLE.iter().map(|api| api.key).collect::<Vec<_>>());
        }
    }

    #[test]
    fn old_clients_get_no_features_that_begin_at_level_0() {
        let supported = |version| -> Vec<String> {
            let response = ask(version, &request());
            assert!(version < 3 || response.finalized_features.len() == FEATURES.len());
            response.supported_features.iter().map(|feature| feature.name.to_string()).collect()
        };
        assert_eq!(supported(3), ["metadata.version"]);
        assert_eq!((supported(4).len(), supported(5).len()), (FEATURES.len(), FEATURES.len()));
    }

    #[test]
    fn invalid_client_names_are_rejected() {
        for name in ["", " ", "a b", "-a", "a-", "a_b", "ä"] {
            let named = ApiVersionsRequest { client_software_name: name.into(), ..request() };
            assert_eq!(ask(3, &named).error_code, ErrorCode::InvalidRequest.code(), "{name}");
        }
        assert_eq!(
            ask(3, &ApiVersionsRequest { client_software_name: "a-b.c9".into(), ..request() }).error_code,
            0
        );
    }

    #[test]
    fn a_client_names_cluster_and_node_or_neither() {
        let meant = |cluster: Option<&str>, node_id| {
            let cluster_id = cluster.map(Into::into);
            ask(5, &ApiVersionsRequest { cluster_id, node_id, ..request() }).error_code
        };
        let this = "abcdefghijklmnopqrstuv";
        let (half, elsewhere) = (ErrorCode::InvalidRequest.code(), ErrorCode::RebootstrapRequired.code());
        assert_eq!((meant(None, -1), meant(Some(this), 1)), (0, 0));
        assert_eq!((meant(None, 1), meant(Some(this), -1)), (half, half));
        assert_eq!((meant(Some(this), 7), meant(Some("another"), 1)), (elsewhere, elsewhere));
    }
}
