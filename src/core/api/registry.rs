//! The table of the APIs that this broker serves, with their versions.

use super::{Context, Plan};
use ringlog_base::limits::REQUEST_ELEMENT_BYTES;
use ringlog_wire::{DecodeError, Reader};

/// One API: its versions and the function that plans its requests.
#[derive(Clone, Copy)]
pub struct Api {
    pub key: i16,
    pub name: &'static str,
    /// Lowest version that ApiVersions reports.
    pub min: i16,
    /// Lowest version that is served. A request below it closes the connection. Differs from `min` only for Produce
    /// (KAFKA-18659).
    pub served_min: i16,
    pub max: i16,
    /// Decodes a request and returns its plan. Called only for supported versions.
    pub plan: fn(&Context<'_>, &mut Reader) -> Result<Plan, DecodeError>,
}

impl Api {
    fn serves(&self, version: i16) -> bool {
        (self.served_min..=self.max).contains(&version)
    }
}

/// All APIs, sorted by key.
pub const API_TABLE: &[Api] = &[
    super::k00_produce::API,
    super::k01_fetch::API,
    super::k02_list_offsets::API,
    super::k03_metadata::API,
    super::group::k08_offset_commit::API,
    super::group::k09_offset_fetch::API,
    super::group::k10_find_coordinator::API,
    super::group::k11_join_group::API,
    super::group::k12_heartbeat::API,
    super::group::k13_leave_group::API,
    super::group::k14_sync_group::API,
    super::group::k15_describe_groups::API,
    super::group::k16_list_groups::API,
    super::k17_sasl_handshake::API,
    super::k18_api_versions::API,
    super::admin::k19_create_topics::API,
    super::admin::k20_delete_topics::API,
    super::k21_delete_records::API,
    super::txn::k22_init_producer_id::API,
    super::k23_offset_for_leader_epoch::API,
    super::txn::k24_add_partitions_to_txn::API,
    super::txn::k25_add_offsets_to_txn::API,
    super::txn::k26_end_txn::API,
    super::txn::k27_write_txn_markers::API,
    super::txn::k28_txn_offset_commit::API,
    super::admin::acls::k29_describe_acls::API,
    super::admin::acls::k30_create_acls::API,
    super::admin::acls::k31_delete_acls::API,
    super::admin::k32_describe_configs::API,
    super::admin::k33_alter_configs::API,
    super::admin::k34_alter_replica_log_dirs::API,
    super::admin::k35_describe_log_dirs::API,
    super::k36_sasl_authenticate::API,
    super::admin::k37_create_partitions::API,
    super::admin::tokens::k38_create_delegation_token::API,
    super::admin::tokens::k39_renew_delegation_token::API,
    super::admin::tokens::k40_expire_delegation_token::API,
    super::admin::tokens::k41_describe_delegation_token::API,
    super::group::k42_delete_groups::API,
    super::admin::k43_elect_leaders::API,
    super::admin::k44_incremental_alter_configs::API,
    super::admin::k45_alter_partition_reassignments::API,
    super::admin::k46_list_partition_reassignments::API,
    super::group::k47_offset_delete::API,
    super::admin::k48_describe_client_quotas::API,
    super::admin::k49_alter_client_quotas::API,
    super::admin::k50_describe_user_scram_credentials::API,
    super::admin::k51_alter_user_scram_credentials::API,
    super::admin::k55_describe_quorum::API,
    super::admin::k57_update_features::API,
    super::admin::k60_describe_cluster::API,
    super::txn::k61_describe_producers::API,
    super::admin::k64_unregister_broker::API,
    super::txn::k65_describe_transactions::API,
    super::txn::k66_list_transactions::API,
    super::group::k68_consumer_group_heartbeat::API,
    super::group::k69_consumer_group_describe::API,
    super::admin::k74_list_config_resources::API,
    super::admin::k75_describe_topic_partitions::API,
    super::share::k76_share_group_heartbeat::API,
    super::share::k77_share_group_describe::API,
    super::share::k78_share_fetch::API,
    super::share::k79_share_acknowledge::API,
    super::admin::k80_add_raft_voter::API,
    super::admin::k81_remove_raft_voter::API,
    super::group::k88_streams_group_heartbeat::API,
    super::group::k89_streams_group_describe::API,
    super::share::k90_describe_share_group_offsets::API,
    super::share::k91_alter_share_group_offsets::API,
    super::share::k92_delete_share_group_offsets::API,
    super::admin::k21000_alter_mirror::API,
    super::admin::k21001_describe_mirrors::API,
    super::admin::k21002_describe_topic_storage::API,
    super::admin::k21003_read_audit_log::API,
    super::admin::k21004_alter_storage::API,
    super::admin::k21005_fetch_schemas::API,
];

/// How readily the large requests of an API are decoded while a shard's memory for decoded requests is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Requests whose decoded form takes up to this many bytes never wait. Their plan doesn't pause, and the shard
    /// counts its memory separately.
    Unconditional(usize),
    /// Producers and consumers need the API to do their work, and its requests list their partitions.
    High,
    Normal,
}

const URGENT: &[Api] = &[
    super::k00_produce::API,
    super::k02_list_offsets::API,
    super::k03_metadata::API,
    super::group::k08_offset_commit::API,
    super::group::k09_offset_fetch::API,
    super::group::k14_sync_group::API,
    super::txn::k24_add_partitions_to_txn::API,
    super::txn::k28_txn_offset_commit::API,
    super::group::k68_consumer_group_heartbeat::API,
    super::share::k76_share_group_heartbeat::API,
    super::share::k78_share_fetch::API,
    super::share::k79_share_acknowledge::API,
    super::group::k88_streams_group_heartbeat::API,
];

#[must_use]
pub fn urgency(key: i16) -> Urgency {
    if key == super::k01_fetch::API.key {
        return Urgency::Unconditional(super::k01_fetch::PARTITIONS_AT_ONCE_MAX * REQUEST_ELEMENT_BYTES);
    }
    if URGENT.iter().any(|api| api.key == key) { Urgency::High } else { Urgency::Normal }
}

/// Plans a request. An unknown key or version closes the connection, except for ApiVersions, which answers with its own
/// version range (`docs/internals/kafka-behaviour.md`, rows 2, 3).
///
/// # Errors
/// The request is malformed, or takes more memory than the reader allows. It has had no effect then.
pub fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let (key, version) = (context.header.api_key, context.header.version);
    match find(key) {
        Some(api) if api.serves(version) => (api.plan)(context, body),
        Some(api) if api.key == 18 => Ok(super::k18_api_versions::unsupported(context)),
        Some(_) => Ok(Plan::Close("the API's version isn't served")),
        None => Ok(Plan::Close("the API isn't served")),
    }
}

fn find(key: i16) -> Option<&'static Api> {
    API_TABLE.iter().find(|api| api.key == key)
}

/// Whether requests with this key and version are served.
#[must_use]
pub fn is_served(key: i16, version: i16) -> bool {
    find(key).is_some_and(|api| api.serves(version))
}

/// Name of a served API for log lines; `?` for any other key.
#[must_use]
pub fn api_name(key: i16) -> &'static str {
    find(key).map_or("?", |api| api.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::generated::SCHEMAS;
    use std::fmt::Write;

    /// The table that `docs/guide/protocol.md` must contain.
    fn protocol_table() -> String {
        let mut out = String::from("| key | API | versions |\n|---|---|---|\n");
        for api in API_TABLE {
            let note = if api.min == api.served_min {
                String::new()
            } else {
                format!(" (served from {})", api.served_min)
            };
            let _ = writeln!(out, "| {} | {} | {}-{}{note} |", api.key, api.name, api.min, api.max);
        }
        out
    }

    #[test]
    fn the_table_is_sorted_and_within_the_schemas() {
        assert!(API_TABLE.windows(2).all(|pair| pair[0].key < pair[1].key));
        for api in API_TABLE {
            let schema = SCHEMAS.iter().find(|schema| schema.key == api.key).expect("the schemas have it");
            assert_eq!(api.name, schema.name);
            assert!(api.served_min >= schema.min && api.max <= schema.max, "{}", api.name);
        }
    }

    #[test]
    fn the_document_lists_what_is_served() {
        let document = include_str!("../../../docs/guide/protocol.md");
        assert!(
            document.contains(&protocol_table()),
            "docs/guide/protocol.md must contain:\n{}",
            protocol_table()
        );
    }
}
