//! AlterConfigs (key 33), versions 0 to 2: replaces all settings of a topic or group, or all dynamic settings of a
//! broker.
//!
//! A resource's settings are all checked before any is changed (`docs/internals/kafka-behaviour.md`, row 27). The
//! deviations are those of IncrementalAlterConfigs.

use super::config_resource::{
    Alteration, ConfigResult, alter, authorize, check, check_names, normalize, resolve_target,
};
use super::k19_create_topics::with_defaults;
use super::many_settings::{self, Named};
use super::{Api, Context, Plan};
use ringlog_base::SortedMap;
use ringlog_cluster::{Command, CommandError, ConfigTarget};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::alter_configs_request::AlterConfigsResource;
use ringlog_wire::generated::alter_configs_response::AlterConfigsResourceResponse;
use ringlog_wire::generated::{AlterConfigsRequest, AlterConfigsResponse};
use ringlog_wire::{DecodeError, Reader};

pub(crate) const API: Api = Api { key: 33, name: "AlterConfigs", min: 0, served_min: 0, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    many_settings::decode(context, body, plan_decoded)
}

fn plan_decoded(
    context: &Context<'_>,
    request: AlterConfigsRequest,
    resources: Vec<Named<AlterConfigsResource>>,
) -> Plan {
    let alteration = Alteration::<AlterConfigsResource> {
        key: |it| (it.resource_type, it.resource_name.clone()),
        text_bytes: |it| {
            it.head.configs.iter().filter_map(|config| config.value.as_deref()).map(str::len).sum()
        },
        check: |context, it, validate_only| replaced(context, it, validate_only).map(Some),
    };
    alter(context, resources, request.validate_only, alteration, answer)
}

fn answer(context: &Context<'_>, answers: Vec<ConfigResult>) -> Plan {
    let response = |ConfigResult { kind, name, error, message }| AlterConfigsResourceResponse {
        error_code: error.code(),
        error_message: message,
        resource_type: kind,
        resource_name: name,
    };
    let responses = answers.into_iter().map(response).collect();
    context.respond(&AlterConfigsResponse { throttle_time_ms: 0, responses })
}

fn replaced(
    context: &Context<'_>,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<Command, CommandError> {
    check_names(resource.configs.iter().map(|config| (&config.name, config.value.is_none())))?;
    authorize(context, AclOperation::AlterConfigs, resource.resource_type, &resource.resource_name)?;
    let target = resolve_target(context, resource.resource_type, &resource.resource_name)?;
    let mut configs = SortedMap::new();
    for config in &resource.configs {
        let value = config.value.as_deref().unwrap_or_default();
        configs.insert(config.name.to_string(), normalize(&target, &config.name, value));
    }
    // A tool that sends a topic's settings again doesn't know the ones that the broker added at the creation.
    if matches!(target, ConfigTarget::Topic(id) if context.cluster.is_tiered(id)) {
        let has_policy = configs.contains_key("cleanup.policy")
            || context.cluster.configs_of(&target).is_some_and(ringlog_cluster::sets_compaction);
        configs = with_defaults(context, &resource.resource_name, configs);
        configs.retain(|name, _| has_policy || name != "cleanup.policy");
    }
    check(context, &target, &configs, validate_only)?;
    Ok(Command::SetConfigs { target, configs })
}
