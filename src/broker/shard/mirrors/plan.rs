//! The check before a mirror is created or changed: what it would copy, what it can't carry over, and which permissions
//! its user lacks at the source.

use super::delivery::Delivery;
use super::hidden::HiddenTopics;
use super::source::Source;
use super::survey::Among;
use super::{groups, survey};
use ringlog_admin::api;
use ringlog_cluster::Mirror;
use ringlog_mirror::offsets::Stored;
use ringlog_mirror::topics::subject;
use ringlog_mirror::{Findings, Problem, Selection};
use ringlog_security::acl::AclOperation;
use ringlog_wire::Str;

/// The topics and groups that a mirror would copy now.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) topics: Vec<Str>,
    pub(super) groups: Vec<Str>,
}

pub(super) async fn make(
    source: &mut Source,
    (mirror, selection): (&Mirror, &Selection),
    findings: &mut Findings,
) -> Result<Plan, Problem> {
    if !source.connection(None).await?.versions().has(api::FETCH_WITH_EPOCH) {
        return Err(Problem::passing("it is older than Apache Kafka 2.8"));
    }
    let (view, followed) =
        survey::followed(source, (mirror, selection), Among::All(&mut HiddenTopics::default()), findings)
            .await?;
    if followed.is_empty() {
        findings.note("source", "it has no topic to copy");
    }
    let operations = source.run(None, &ringlog_admin::topics::authorized_operations()).await?;
    for (name, _) in followed
        .iter()
        .filter(|(name, _)| operations.get(name.as_str()).is_some_and(|it| !AclOperation::Read.is_in(*it)))
    {
        // The mirror would create an empty copy, so this error is no omission that could be accepted.
        findings.error(
            "source",
            format!("the mirror's user lacks Read on topic {name}; allow it, or exclude the topic"),
        );
    }
    let node = source.node().clone();
    for topic in survey::changed_topics(source, mirror, (&view, &followed), findings).await? {
        let state = node.view().read();
        if state.topic_by_id(topic.id).is_none()
            && let Err(error) = ringlog_cluster::check_new_mirrored_topic(&state, &topic)
        {
            findings.error(subject(&topic.name), error.message);
        }
    }
    let scope = super::schemas::Scope { mirror: &mirror.name, selection, reversed: &[] };
    super::schemas::rehearse(source, scope, findings).await?;
    let mut plan = Plan { topics: followed.into_iter().map(|(name, _)| name).collect(), groups: Vec::new() };
    if !mirror.rules.groups.is_empty() {
        let listed = groups::list(source, (&view, selection), Stored::new(), findings).await;
        plan.groups = listed.iter().map(|group| group.name.clone()).collect();
        // Without topics, this only shows whether the offsets can be read.
        groups::copy(
            source,
            (&view, selection),
            listed,
            (&Default::default(), Delivery::direct(groups::Round::DryRun)),
            findings,
        )
        .await;
    }
    if mirror.rules.copies_acls {
        survey::acls(source, (mirror, selection), &plan.topics, findings).await;
    } else if source.run(None, &ringlog_admin::acls::list(None)).await.is_ok_and(|acls| !acls.is_empty()) {
        findings.note("ACLs", "the source has ACLs, which are copied only with --acls");
    }
    findings.note("source", "users, quotas, delegation tokens and transactional IDs are never copied");
    Ok(plan)
}
