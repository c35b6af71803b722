//! Copies the settings of the source's groups, also of those that don't exist yet.

use super::calls;
use super::groups::{GROUPS_AT_ONCE, Round, SourceGroup};
use super::source::{Source, problem_of};
use ringlog_admin::groups::GroupType;
use ringlog_admin::settings::{self, Resource};
use ringlog_admin::shares::LETTERS_TOPIC;
use ringlog_admin::{Refusal, api};
use ringlog_base::{ErrorCode, SortedMap, SortedSet, TopicId};
use ringlog_cluster::{Command, CommandOutcome, MirrorCommand};
use ringlog_mirror::call::MirrorCall;
use ringlog_mirror::group_settings::{self, Configs, FOLLOWED_DEFAULTS};
use ringlog_mirror::offsets::{CopiedEnds, subject};
use ringlog_mirror::{Findings, Problem, Selection, SourceView};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;

/// The settings that a group has here, and those that it should get.
struct Change {
    group: Str,
    from: Configs,
    to: Configs,
}

/// Returns, for each group whose settings were read, whether it has `share.auto.offset.reset=latest` at the source.
pub(super) async fn copy(
    source: &mut Source,
    (view, selection): (&SourceView, &Selection),
    listed: &[SourceGroup],
    (ends, round): (&CopiedEnds, Round),
    findings: &mut Findings,
) -> Result<SortedMap<Str, bool>, Problem> {
    let (node, mut at_end) = (source.node().clone(), SortedMap::new());
    // Each round asks the same broker, because the brokers' defaults may differ.
    let broker = view.brokers.keys().next().copied();
    let Some(configured) = configured(source, broker, selection, listed).await? else { return Ok(at_end) };
    let describe = settings::describe(&Resource::Broker(broker), Some(&FOLLOWED_DEFAULTS), false);
    let defaults = source.run(broker, &describe.catching()).await?.map_err(explain)?;
    let defaults = group_settings::differing_defaults(&defaults, &node.settings(&node.view().read()));
    let kinds =
        configured.iter().map(|name| (name, "")).chain(listed.iter().map(|it| (&it.name, it.kind.as_str())));
    for some in Vec::from_iter(SortedMap::from_iter(kinds)).chunks(GROUPS_AT_ONCE) {
        let names = some.iter().map(|(name, _)| *name).filter(|name| configured.contains(*name));
        let (mut own, mut changes) = (read(source, broker, names.collect(), findings).await?, Vec::new());
        for &(name, kind) in some {
            let Some(own) = own.remove(name).or_else(|| (!configured.contains(name)).then(Configs::new))
            else {
                continue;
            };
            at_end.insert(name.clone(), group_settings::starts_at_end(&own));
            let cluster = node.view().read();
            let letters = own.get(LETTERS_TOPIC).filter(|it| !it.is_empty() && cluster.topic(it).is_none());
            if let Some(topic) = letters.filter(|_| !ends.is_empty()) {
                findings.note(subject(name), format!("its dead-letter topic {topic} doesn't exist here"));
            }
            let from = cluster.group_configs().get(name).cloned().unwrap_or_default();
            let wanted = group_settings::effective(kind, (&own, &from), &defaults);
            let to = group_settings::allowed(name, (wanted, &from), &node.settings(&cluster), findings);
            changes.extend((from != to).then(|| Change { group: name.clone(), from, to }));
        }
        if !changes.is_empty() {
            store(&node, changes, (ends, round), findings).await?;
        }
        node.world().yield_now().await;
    }
    Ok(at_end)
}

fn explain(refusal: Refusal) -> Problem {
    let resource = match ErrorCode::from_code(refusal.code) {
        Some(ErrorCode::ClusterAuthorizationFailed) => "the cluster",
        Some(ErrorCode::GroupAuthorizationFailed) => &refusal.subject,
        _ => return refusal.into(),
    };
    Problem::stop(format!(
        "the mirror's user lacks DescribeConfigs on {resource}, which the settings of groups need"
    ))
}

/// The selected groups that may have settings of their own. `None` if the source has no settings for groups.
async fn configured(
    source: &mut Source,
    broker: Option<i32>,
    selection: &Selection,
    listed: &[SourceGroup],
) -> Result<Option<SortedSet<Str>>, Problem> {
    let versions = source.connection(broker).await?.versions();
    if !versions.has(api::LIST_CONFIG_RESOURCES) {
        // Apache Kafka 4.0 has settings for groups, but no request that lists them.
        let modern = listed.iter().filter(|it| it.is(GroupType::Consumer)).map(|it| it.name.clone());
        return Ok(versions.has(api::CONSUMER_GROUP_HEARTBEAT_WITH_REGEX).then(|| modern.collect()));
    }
    let names = source.run(broker, &settings::list_groups().catching()).await?.map_err(explain)?;
    let selection = selection.clone();
    let select = move || names.iter().filter(|name| selection.has_group(name)).map(Str::detached).collect();
    Ok(Some(source.node().world().compute(select).await))
}

/// Reads the settings that are set for these groups. A group that can't be described is left out.
async fn read(
    source: &mut Source,
    broker: Option<i32>,
    names: Vec<&Str>,
    findings: &mut Findings,
) -> Result<SortedMap<Str, Configs>, Problem> {
    let mut all = SortedMap::new();
    if names.is_empty() {
        return Ok(all);
    }
    let resource = |name: &Str| Resource::Group(name.to_string());
    let operations =
        Vec::from_iter(names.iter().map(|it| settings::describe(&resource(it), None, false).catching()));
    let replies = source.ask_all(broker, &Vec::from_iter(operations.iter().map(|it| &it.request))).await?;
    for ((name, operation), reply) in names.into_iter().zip(&operations).zip(replies) {
        match operation.read(&reply).map_err(problem_of)? {
            Ok(settings) => {
                let own_source = resource(name).source();
                let own = settings.into_iter().filter(|it| it.config_source == own_source);
                all.insert(
                    name.clone(),
                    own.filter_map(|it| Some((it.name.to_string(), it.value?.to_string()))).collect(),
                );
            }
            Err(refusal) => findings.problem(subject(name), explain(refusal)),
        }
    }
    Ok(all)
}

/// Changes the settings of the groups that haven't moved to this cluster.
async fn store(
    node: &NodeContext,
    mut changes: Vec<Change>,
    (ends, round): (&CopiedEnds, Round),
    findings: &mut Findings,
) -> Result<(), Problem> {
    let groups = changes.iter().map(|it| it.group.clone()).collect();
    let moved = calls::ask_coordinators(node, MirrorCall::FindMoved { groups }).await?.refused;
    let phase = |topic: TopicId| node.view().read().mirrored(topic).map(|it| it.phase);
    changes.retain(|Change { group, .. }| {
        let topics = Vec::from_iter(moved.iter().filter(|it| it.0 == *group).map(|it| it.1));
        // The promotion of its topic has copied the group's settings, so they were changed afterwards.
        if topics.iter().any(|topic| phase(*topic).is_some()) {
            findings.note(subject(group), "it has moved here, so its settings no longer follow the source's");
        } else if !topics.is_empty() {
            findings
                .left_out(subject(group), "it is in use here, so the source's other settings aren't copied");
        }
        topics.is_empty()
    });
    let is_final = round == Round::Last;
    let topic = ends.topics().find(|id| phase(*id).is_some_and(|phase| phase.takes_groups(is_final)));
    let Some(topic) = topic.filter(|_| round != Round::DryRun && !changes.is_empty()) else { return Ok(()) };
    let command = |Change { group, from, to }| {
        (group.clone(), Command::Mirror(MirrorCommand::FollowGroup { group, from, to, topic, is_final }))
    };
    let (groups, commands): (Vec<Str>, _) = changes.into_iter().map(command).unzip();
    for (group, outcome) in groups.iter().zip(node.command(commands).await) {
        if let CommandOutcome::Refused(error) = outcome {
            findings
                .error(subject(group), format!("its settings can't be stored here now: {}", error.message));
        }
    }
    Ok(())
}
