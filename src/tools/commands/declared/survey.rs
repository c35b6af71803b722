//! Asks a cluster for its topics, groups' settings, users, ACLs and quotas.

use crate::contents::topic_name;
use crate::group;
use crate::session::Session;
use crate::topic::TIMEOUT_MS;
use ringlog_admin::settings::{self, REQUEST_TOPICS_MAX, Resource};
use ringlog_admin::{Recipient, acls, mirrors, moves, quotas, users};
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_conf::group::PAUSED;
use ringlog_declared::{Copies, Declaration, Resources, Settings, Topic};

const TIERING: &str = "remote.storage.enable";

/// What the cluster has. Internal topics and all that mirrors copy are left out, unless `file` names them.
pub(super) async fn survey(session: &mut Session, file: &Declaration) -> Result<Resources, ClientError> {
    let (topics, mut copies) = topics(session, file).await?;
    let listed = or_none(session.run(settings::list_groups()).await, true)?;
    let names: SortedSet<String> =
        listed.iter().map(ToString::to_string).chain(file.groups.keys().cloned()).collect();
    let mut groups = own_settings(session, names.into_iter().map(Resource::Group).collect()).await?;
    groups.retain(|name, settings| {
        let wanted = file.groups.get(name);
        // An operator's pause counts only if the file names the setting, so that no routine run ends it.
        if wanted.is_none_or(|it| !it.value.contains_key(PAUSED)) {
            settings.remove(PAUSED);
        }
        !settings.is_empty()
    });
    // A group's settings may come from a mirror, unless the group reads one of the cluster's own topics.
    if !copies.topics.is_empty() {
        let unnamed = Vec::from_iter(groups.keys().filter(|it| !file.groups.contains_key(*it)).cloned());
        for name in unnamed {
            if copies.is_standby || !group::has_position_outside(session, &name, &copies.topics).await? {
                copies.groups.extend(groups.remove_entry(&name));
            }
        }
    }
    let mut acls = SortedSet::from_iter(or_none(session.run(acls::list(None)).await, file.acls.is_empty())?);
    if !copies.topics.is_empty() && !acls.is_empty() {
        let copied = session.run(mirrors::copied_acls()).await?;
        let named = SortedSet::from_iter(file.acls.iter().map(|it| &it.value));
        acls.retain(|it| named.contains(it) || !copied.contains(&it.text()));
    }
    let users = or_none(session.run(users::list()).await, file.users.is_empty())?;
    Ok(Resources {
        topics,
        groups,
        users: users.into_iter().map(|(name, mechanisms)| (name, mechanisms.into_iter().collect())).collect(),
        acls,
        quotas: or_none(session.run(quotas::list()).await, file.quotas.is_empty())?.into_iter().collect(),
        subjects: SortedMap::new(),
        copies,
    })
}

/// With `is_optional`, treats a missing API or authorizer as an empty list.
fn or_none<T: Default>(listed: Result<T, ClientError>, is_optional: bool) -> Result<T, ClientError> {
    let is_absent = |code| {
        [ErrorCode::SecurityDisabled, ErrorCode::UnsupportedVersion].iter().any(|it| it.code() == code)
    };
    match listed {
        Err(ClientError::Unsupported { .. }) if is_optional => Ok(T::default()),
        Err(ClientError::Refused { code, .. }) if is_optional && is_absent(code) => Ok(T::default()),
        other => other,
    }
}

async fn topics(
    session: &mut Session,
    file: &Declaration,
) -> Result<(SortedMap<String, Topic>, Copies), ClientError> {
    let (answer, storage) = (session.metadata(None).await?, session.storage(None).await?);
    // The metadata lists both the old and the new replicas of a partition that moves.
    let moving = SortedMap::from_iter(or_none(session.run(moves::list(TIMEOUT_MS)).await, true)?);
    let names = answer.topics.iter().filter(|it| !it.is_internal).map(topic_name);
    let (copied, own): (SortedSet<_>, SortedSet<_>) = names.partition(|name| storage.mirror(name).is_some());
    let copies =
        Copies { is_standby: own.is_empty() && !copied.is_empty(), topics: copied, ..Copies::default() };
    let mut topics = SortedMap::new();
    for topic in &answer.topics {
        let name = topic_name(topic);
        if (topic.is_internal || copies.topics.contains(&name)) && !file.topics.contains_key(&name) {
            continue;
        }
        let mut counts = topic.partitions.iter().map(|it| {
            let moved =
                (!moving.is_empty()).then(|| moving.get(&(name.clone(), it.partition_index))).flatten();
            moved.map_or(&it.replica_nodes, |it| &it.after).len()
        });
        let replicas =
            counts.next().filter(|first| counts.all(|it| it == *first)).and_then(|it| it.try_into().ok());
        topics.insert(
            name,
            Topic { partitions: topic.partitions.len().try_into().ok(), replicas, settings: Settings::new() },
        );
    }
    let mut settings = own_settings(session, topics.keys().cloned().map(Resource::Topic).collect()).await?;
    topics.retain(|name, topic| settings.remove(name).map(|found| topic.settings = found).is_some());
    // A move sets its throttles and removes them again, so they count only if the file names them.
    for (name, topic) in &mut topics {
        let is_named =
            |key: &str| file.topics.get(name).is_some_and(|it| it.value.settings.contains_key(key));
        topic.settings.retain(|key, _| !moves::THROTTLE_LISTS.contains(&key.as_str()) || is_named(key));
        // The cluster may have added this itself, and a plan must never end tiering because the file is silent.
        if file.topics.contains_key(name) && !is_named(TIERING) {
            topic.settings.remove(TIERING);
        }
    }
    Ok((topics, copies))
}

/// The own settings of several topics, or of several groups. A topic that was just deleted is left out.
async fn own_settings(
    session: &mut Session,
    resources: Vec<Resource>,
) -> Result<SortedMap<String, Settings>, ClientError> {
    let mut all = SortedMap::new();
    for resources in resources.chunks(REQUEST_TOPICS_MAX) {
        for outcome in
            session.run(settings::describe_each(Recipient::AnyBroker, resources, None, false)).await?
        {
            let (name, found) = match outcome {
                Err(refusal) if refusal.code == ErrorCode::UnknownTopicOrPartition.code() => continue,
                other => other?,
            };
            let own = found.iter().filter(|it| it.config_source == resources[0].source());
            all.insert(
                name,
                own.filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string()))).collect(),
            );
        }
    }
    Ok(all)
}
