//! The APIs of admin clients and tools: topics, configuration, ACLs, tokens, replica placement, and the cluster.

pub(super) mod acls;
mod config_resource;
pub(crate) mod k19_create_topics;
pub(super) mod k20_delete_topics;
pub(super) mod k21000_alter_mirror;
pub(super) mod k21001_describe_mirrors;
pub(super) mod k21002_describe_topic_storage;
pub(super) mod k21003_read_audit_log;
pub(super) mod k21004_alter_storage;
pub(super) mod k21005_fetch_schemas;
pub(super) mod k32_describe_configs;
pub(super) mod k33_alter_configs;
pub(super) mod k34_alter_replica_log_dirs;
pub(super) mod k35_describe_log_dirs;
pub(super) mod k37_create_partitions;
pub(super) mod k43_elect_leaders;
pub(super) mod k44_incremental_alter_configs;
pub(super) mod k45_alter_partition_reassignments;
pub(super) mod k46_list_partition_reassignments;
pub(super) mod k48_describe_client_quotas;
pub(super) mod k49_alter_client_quotas;
pub(super) mod k50_describe_user_scram_credentials;
pub(super) mod k51_alter_user_scram_credentials;
pub(super) mod k55_describe_quorum;
pub(super) mod k57_update_features;
pub(super) mod k60_describe_cluster;
pub(super) mod k64_unregister_broker;
pub(super) mod k74_list_config_resources;
pub(super) mod k75_describe_topic_partitions;
pub(super) mod k80_add_raft_voter;
pub(super) mod k81_remove_raft_voter;
mod many_settings;
pub(super) mod tokens;

use super::access::{OPERATIONS_UNASKED, denial};
use super::{Api, Context, Plan, k03_metadata};
use ringlog_base::ErrorCode;
use ringlog_cluster::{CommandError, CommandOutcome};
use ringlog_security::acl::AclOperation;
use ringlog_wire::Str;

/// Whether a request creates or deletes partitions in a version that has no error for `controller_mutation_rate`. The
/// request is then executed whatever the quota says, and its client is throttled afterwards.
#[must_use]
pub fn is_throttled_after_mutations(api_key: i16, version: i16) -> bool {
    let error_from = [
        (k19_create_topics::API.key, k19_create_topics::QUOTA_ERROR_FROM),
        (k20_delete_topics::API.key, k20_delete_topics::QUOTA_ERROR_FROM),
        (k37_create_partitions::API.key, k37_create_partitions::QUOTA_ERROR_FROM),
    ];
    error_from.iter().any(|&(key, from)| key == api_key && version < from)
}

/// Checks that the client may perform an operation on the cluster.
fn authorize_cluster(context: &Context<'_>, operation: AclOperation) -> Result<(), CommandError> {
    context.authorize_cluster(operation).map_err(denied)
}

/// The error of a failed check, with Kafka's message.
fn denied(error: ErrorCode) -> CommandError {
    CommandError::new(error, denial(error))
}

/// Error and message for a response, or for one of its entries. `refusal` is `None` on success.
fn error_and_message(refusal: Option<CommandError>) -> (ErrorCode, Option<Str>) {
    refusal.map_or((ErrorCode::None, None), |refusal| (refusal.error, Some(refusal.message.into())))
}

/// Error and message for a response that reports only whether its one command succeeded.
fn command_result(outcomes: Vec<CommandOutcome>) -> (ErrorCode, Option<Str>) {
    match outcomes.into_iter().next() {
        Some(CommandOutcome::Done) => (ErrorCode::None, None),
        Some(CommandOutcome::Refused(refusal)) => error_and_message(Some(refusal)),
        _ => (ErrorCode::UnknownServerError, None),
    }
}
