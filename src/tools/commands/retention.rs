//! Asks the brokers what a change of settings will delete. `ringlog_admin::retention` has the rules.

use super::confirm::{TopicConfirmFlags, named};
use super::contents::topic_name;
use super::report::Report;
use super::session::Session;
use super::settings::{Changes, Resource};
use ringlog_admin::acls;
use ringlog_admin::contents::Cut;
use ringlog_admin::retention::{self, Rule};
use ringlog_admin::settings::{Alterations, Setting};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use std::time::Duration;

/// No further lookup by time begins after this time, because each broker would wait for the same object store.
const LOOKUPS_MAX: Duration = Duration::from_secs(10);

/// The topics that each rule applies to.
type Affected = SortedMap<Rule, Vec<MetadataResponseTopic>>;

/// Lets the cluster check changes of settings, and the user accept the records that they will delete.
pub(crate) async fn review(
    session: &mut Session,
    resource: &Resource,
    changes: &Changes,
    flags: &TopicConfirmFlags,
) -> Result<Option<Report>, ClientError> {
    if !changes.are_none() {
        session.check_settings(resource, changes).await?;
    }
    let changes = changes.entries()?;
    let topics = match resource {
        Resource::Topic(name) if retention::may_delete(&changes) => vec![session.topic(name).await?],
        Resource::Broker(_) if retention::may_delete(&changes) => session.metadata(None).await?.topics,
        _ => Vec::new(),
    };
    let rules = |views: &[Vec<Setting>]| retention::stricter_rules(views, resource, &changes);
    let affected = affected(session, resource, &topics, &rules).await?;
    let mut losses = Vec::new();
    for (rule, topics) in &affected {
        losses.push(loss(session, *rule, topics).await.text);
    }
    let may_hide =
        matches!(resource, Resource::Broker(_)) && !rules(&[]).is_empty() && has_authorizer(session).await;
    if may_hide {
        losses.insert(
            0,
            "possibly records of topics that this user may not describe, which aren't counted".to_owned(),
        );
    }
    let flags = if may_hide || !affected.keys().all(|rule| rule.is_local()) {
        flags.clone()
    } else {
        flags.without_loss()
    };
    let topics: Vec<MetadataResponseTopic> = affected.into_values().flatten().collect();
    flags.review(session, &resource.text(), &losses, &topics).await
}

/// What a change of a topic's settings will delete, other than local copies of tiered records.
pub(crate) async fn losses_of_topic(
    session: &mut Session,
    name: &str,
    changes: &Alterations<'_>,
) -> Result<Vec<Loss>, ClientError> {
    let (resource, mut losses) = (Resource::Topic(name.to_owned()), Vec::new());
    if retention::may_delete(changes) {
        let topics = [session.topic(name).await?];
        let rules = |views: &[Vec<Setting>]| retention::stricter_rules(views, &resource, changes);
        for rule in
            affected(session, &resource, &topics, &rules).await?.into_keys().filter(|it| !it.is_local())
        {
            losses.push(loss(session, rule, &topics).await);
        }
    }
    Ok(losses)
}

async fn has_authorizer(session: &mut Session) -> bool {
    let answer = session.run(acls::list(None)).await;
    !matches!(answer, Err(ClientError::Refused { code, .. }) if code == ErrorCode::SecurityDisabled.code())
}

/// Says what retention will delete of mirrored topics when they stop following their source.
pub(crate) async fn overdue(session: &mut Session, names: &[String]) -> Result<Vec<Loss>, ClientError> {
    let (topics, mut losses) = (session.metadata(Some(names)).await?.topics, Vec::new());
    for (rule, topics) in affected(session, &Resource::Broker(None), &topics, &retention::limits).await? {
        losses.push(loss(session, rule, &topics).await);
    }
    losses.retain(|it| !it.topics.is_empty());
    Ok(losses)
}

/// Sorts topics by the rules that follow from their settings on each broker that `resource` concerns.
async fn affected(
    session: &mut Session,
    resource: &Resource,
    topics: &[MetadataResponseTopic],
    rules: &impl Fn(&[Vec<Setting>]) -> Vec<Rule>,
) -> Result<Affected, ClientError> {
    let names: Vec<String> = topics.iter().map(topic_name).collect();
    let brokers =
        if let Resource::Broker(Some(id)) = resource { vec![*id] } else { session.broker_ids().await? };
    let mut views: SortedMap<String, Vec<Vec<Setting>>> = SortedMap::new();
    for id in brokers {
        // A broker that doesn't answer must not keep the operator from freeing the disks of the others.
        let found = session.topic_settings(&Resource::Broker(Some(id)), &names, &retention::keys()).await;
        for (name, settings) in found.unwrap_or_default() {
            let views = views.entry(name).or_default();
            views.extend((!views.contains(&settings)).then_some(settings));
        }
    }
    let mut affected = Affected::new();
    for (topic, name) in topics.iter().zip(&names) {
        let mut rules = rules(views.get(name).map_or(&[], Vec::as_slice));
        // Internal topics are created with compaction alone, so the brokers' limits don't reach them.
        if topic.is_internal && !views.contains_key(name) && matches!(resource, Resource::Broker(_)) {
            rules.retain(|rule| *rule == Rule::Unknown);
        }
        for rule in rules {
            affected.entry(rule).or_default().push(topic.clone());
        }
    }
    Ok(affected)
}

pub(crate) struct Loss {
    pub(crate) text: String,
    /// The topics that may lose present records.
    pub(crate) topics: Vec<String>,
}

async fn loss(session: &mut Session, rule: Rule, topics: &[MetadataResponseTopic]) -> Loss {
    let (names, now_ms) = (Vec::from_iter(topics.iter().map(topic_name)), session.world.wall_ms());
    let mut contents = session.contents(topics).await;
    if let Cut::Time(timestamp) = rule.cut(now_ms) {
        let until = session.world.mono() + LOOKUPS_MAX;
        for lookup in contents.lookups(timestamp) {
            if !session.is_before(until) {
                break;
            }
            session.run(lookup).await.into_iter().for_each(|answer| contents.learn(answer));
        }
    }
    let loses = |name: &&String| {
        contents.counts(std::slice::from_ref(name), rule.cut(now_ms)).iter().any(|count| *count != Some(0))
    };
    Loss {
        text: format!("{}: {}", named("topic", &names), rule.loss(&contents, &names, now_ms)),
        topics: names.iter().filter(loses).cloned().collect(),
    }
}
