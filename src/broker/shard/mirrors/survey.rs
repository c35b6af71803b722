//! Reads the source's topics, settings and ACLs, and returns the commands that let this cluster follow them.

use super::groups;
use super::hidden::HiddenTopics;
use super::source::Source;
use ringlog_admin::settings::{self, Resource};
use ringlog_base::{PartitionIndex, SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::{Mirror, MirrorCommand, SourceTopic};
use ringlog_conf::topic::TOPIC_KEYS;
use ringlog_conf::topic::Tiering;
use ringlog_io::World;
use ringlog_mirror::acls::{self, LocalAcls};
use ringlog_mirror::offsets::Stored;
use ringlog_mirror::topics::{self, Defaults};
use ringlog_mirror::{Findings, Problem, Selection, SourceView};
use ringlog_security::acl::{AclBinding, ResourceType};
use ringlog_wire::Str;

/// The number of topics whose settings are requested together. Each takes some kilobytes.
const TOPICS_AT_ONCE: usize = 100;

/// Compiles the patterns of a mirror.
pub(super) async fn selection(world: &World, mirror: &Mirror) -> Result<Selection, String> {
    let rules = mirror.rules.clone();
    world.compute(move || Selection::new(&rules)).await
}

/// The topics of the source that a mirror follows, each with whether it may skip deleted records.
pub(super) type Followed = Vec<(Str, bool)>;

/// The topics that a survey looks at.
pub(super) enum Among<'a> {
    All(&'a mut HiddenTopics),
    Named(&'a [String]),
}

/// Asks for topics of the source, and finds those that the mirror follows.
pub(super) async fn followed(
    source: &mut Source,
    (mirror, selection): (&Mirror, &Selection),
    among: Among<'_>,
    findings: &mut Findings,
) -> Result<(SourceView, Followed), Problem> {
    let view = match among {
        Among::Named(names) => source.view(None, Some(names)).await?,
        Among::All(hidden) => {
            let mut view = source.view(None, None).await?;
            hidden.add_to(source, (&mut view, selection), findings).await?;
            view
        }
    };
    let selection = selection.clone();
    let matching = move || {
        let matches = view
            .topics
            .iter()
            .map(|(name, it)| (selection.has_topic(name, it), selection.skips_deleted(name)));
        (matches.collect::<Vec<_>>(), view)
    };
    let (matches, view) = source.node().world().compute(matching).await;
    let cluster = source.node().view().read();
    // A request that changes the pattern lets a mirror take topics again.
    let has_ended = cluster.has_mirror_ended(&mirror.name)
        && cluster.mirror(&mirror.name).is_some_and(|it| it.rules.topics == mirror.rules.topics);
    let mut followed = Followed::new();
    for ((name, topic), (is_selected, skips_deleted)) in view.topics.iter().zip(matches) {
        if topics::is_followed(&cluster, mirror, (name, topic), (is_selected, has_ended), findings) {
            followed.push((name.clone(), skips_deleted));
        }
    }
    Ok((view, followed))
}

/// Describes the followed topics that are new, or differ from their copies.
pub(super) async fn changed_topics(
    source: &mut Source,
    mirror: &Mirror,
    (view, followed): (&SourceView, &Followed),
    findings: &mut Findings,
) -> Result<Vec<SourceTopic>, Problem> {
    let (node, mut changed) = (source.node().clone(), Vec::new());
    let defaults: Defaults = {
        let cluster = node.view().read();
        let all = ringlog_conf::topic::describe(&SortedMap::new(), &node.settings(&cluster));
        let mut defaults =
            Defaults::from_iter(TOPIC_KEYS.iter().map(|key| (key.name, key.default.to_owned())));
        defaults.extend(all.into_iter().filter_map(|entry| Some((entry.name, entry.value?))));
        defaults
    };
    for some in followed.chunks(TOPICS_AT_ONCE) {
        let names: Vec<String> = some.iter().map(|(name, _)| name.to_string()).collect();
        let described =
            source.run(None, &settings::describe_topics(&Resource::Broker(None), &names, &[], false)).await?;
        let cluster = node.view().read();
        for outcome in described {
            let found = outcome
                .map_err(|refusal| findings.error(&refusal.subject, Problem::of_code(refusal.code).text));
            let Ok((name, settings)) = found else { continue };
            let Some((name, skips_deleted)) = some.iter().find(|(known, _)| known.as_str() == name) else {
                continue;
            };
            let topic = &view.topics[name];
            let factor = topics::replication_factor(&cluster, mirror, topic);
            let mut configs = topics::settings(name, &settings, (&defaults, factor), findings);
            let here = (&*cluster, &node.settings(&cluster));
            ringlog_mirror::tiering::adopt((name, topic.id), &settings, here, &mut configs, findings);
            if cluster.topic_by_id(topic.id).is_none() {
                topics::check_replicas(
                    name,
                    topic,
                    (factor, node.conf().topics.replication_factor),
                    findings,
                );
                Tiering::add_default(&mut configs, &node.settings(&cluster));
            }
            let described = topics::describe((name, topic), factor, configs, *skips_deleted);
            changed.extend(topics::differs(&cluster, &described).then_some(described));
        }
    }
    Ok(changed)
}

/// Makes the commands for changed topics. New partitions get their end offsets first.
pub(super) async fn commands(
    source: &mut Source,
    mirror: &Mirror,
    changed: Vec<SourceTopic>,
    findings: &mut Findings,
) -> Result<Vec<(Str, MirrorCommand)>, Problem> {
    if changed.is_empty() {
        return Ok(Vec::new());
    }
    let node = source.node().clone();
    let new_partitions = |topic: &SourceTopic| {
        let (known, id) =
            (node.view().read().topic_by_id(topic.id).map_or(0, |it| it.partitions.len()), topic.id);
        (0..)
            .take(topic.partitions.len())
            .skip(known)
            .map(move |index| TopicPartition { topic: id, partition: PartitionIndex(index) })
    };
    // Settings are read by name, so they count only if the topic still has its ID afterwards.
    let names: Vec<String> = changed.iter().map(|topic| topic.name.to_string()).collect();
    let view = source.view(None, Some(&names)).await?;
    let wanted =
        changed.iter().flat_map(|topic| new_partitions(topic).map(|key| (topic.name.clone(), key))).collect();
    let (ends, mut commands) = (source.ends(&view, wanted).await, Vec::new());
    for mut topic in changed.into_iter().filter(|topic| view.topic(&topic.name, topic.id).is_ok()) {
        let Some(found) = new_partitions(&topic).map(|key| ends.get(&key)).collect::<Option<Vec<_>>>() else {
            findings.error(
                topics::subject(&topic.name),
                "a new partition has no leader at the source that answers",
            );
            continue;
        };
        topic
            .partitions
            .iter_mut()
            .rev()
            .zip(found.into_iter().rev())
            .for_each(|((_, end), found)| *end = *found);
        let (name, mirror, now_ms) = (topic.name.clone(), mirror.name.clone(), node.world().wall_ms());
        commands.push((name, MirrorCommand::Follow { mirror, topic: Box::new(topic), now_ms }));
    }
    Ok(commands)
}

/// The command that lets the mirror's ACLs follow the source's, if they can be read. `planned` is for `LocalAcls::of`.
pub(super) async fn acls(
    source: &mut Source,
    (mirror, selection): (&Mirror, &Selection),
    planned: &[Str],
    findings: &mut Findings,
) -> Option<MirrorCommand> {
    let (node, listed) = (source.node().clone(), source.run(None, &ringlog_admin::acls::list(None)).await);
    let listed = listed.map_err(|problem| findings.error("ACLs", problem.text)).ok()?;
    if node.conf().authorizer.is_none() {
        findings.note("ACLs", "they have no effect, because this cluster has no authorizer");
    }
    let mut listed = acls::convert(&listed, findings)?;
    // The topics are read after the ACLs, because the source may lose its metadata between two requests.
    let view = source.view(None, None).await.map_err(|problem| findings.error("ACLs", problem.text)).ok()?;
    let mut groups = Vec::new();
    if !mirror.rules.groups.is_empty() && listed.iter().any(|it| it.resource == ResourceType::Group) {
        let found = groups::list(source, (&view, selection), Stored::new(), findings).await;
        groups.extend(found.into_iter().map(|it| it.name));
    }
    let local = LocalAcls::of(&node.view().read(), &mirror.name, planned);
    let wanted = async |listed: &SortedSet<AclBinding>, findings: &mut Findings| {
        let (local, listed, selection, groups) =
            (local.clone(), listed.clone(), selection.clone(), groups.clone());
        let mut found = std::mem::take(findings);
        let compare = move || (local.wanted(&listed, (&selection, &groups), &mut found), found);
        let (wanted, found) = node.world().compute(compare).await;
        *findings = found;
        wanted
    };
    let mut acls = wanted(&listed, findings).await?;
    let revoked: Vec<_> = local.beyond(&acls).cloned().collect();
    if !revoked.is_empty()
        && !acls::may_remove(&node.view().read(), &mirror.name, &view, revoked.len(), findings)
    {
        listed.extend(revoked);
        acls = wanted(&listed, &mut Findings::default()).await?;
    }
    Some(MirrorCommand::FollowAcls { mirror: mirror.name.clone(), acls: Vec::from_iter(acls) })
}
