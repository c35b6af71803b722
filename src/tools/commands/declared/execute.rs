//! Sends a plan's changes to the cluster, in batches where the API allows it.

use crate::advice::{explain, explain_refusal};
use crate::session::Session;
use crate::topic::TIMEOUT_MS;
use crate::{acl, placement};
use bytes::Bytes;
use ringlog_admin::settings::{self, Alterations};
use ringlog_admin::{Outcome, acls, quotas, topics, users};
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_declared::{Alteration, Change, Lined, Mistake};
use ringlog_security::sasl::ScramMechanism;
use ringlog_wire::generated::create_topics_request::CreatableTopic;

/// The most entries in one request, and the most new partitions. Apache Kafka refuses more than 10,000 records at once.
const ENTRIES_MAX: usize = 200;
const PARTITIONS_MAX: usize = 4000;

/// The number of partitions assumed for a topic that takes the cluster's default.
const DEFAULT_PARTITIONS_GUESS: usize = 80;

#[derive(Clone, Copy)]
pub(super) enum Mode<'a> {
    /// Only validates the changes. The APIs for ACLs and users can't do that, so those are skipped.
    Check,
    /// Makes the changes, with these passwords by user name.
    Change(&'a SortedMap<String, String>),
}

pub(super) fn entries(alterations: &[Alteration<String>]) -> Box<Alterations<'_>> {
    alterations.iter().map(|it| (it.name.as_str(), it.to.as_deref())).collect()
}

/// Executes changes, and returns the refusals. ACLs come last, because they may take away the caller's own rights.
pub(super) async fn execute(
    session: &mut Session,
    changes: &[Lined<Change>],
    mode: Mode<'_>,
) -> Result<Vec<Mistake>, ClientError> {
    let is_check = matches!(mode, Mode::Check);
    let mut refusals = in_batches(session, changes, is_check).await?;
    for Lined { line, value } in changes {
        match one(session, value, mode).await {
            Err(ClientError::Missing { why, .. }) => refusals.push(Lined { line: *line, value: why }),
            Err(error @ ClientError::Refused { .. }) => {
                refusals.push(Lined { line: *line, value: explain(&error) });
            }
            other => other?,
        }
    }
    if !is_check && refusals.is_empty() {
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for change in changes {
            match &change.value {
                Change::AddAcl(acl) => added.push(acl.clone()),
                Change::RemoveAcl(acl) => removed.push(acl.clone()),
                _ => {}
            }
        }
        let mut problems = acl::change(session, &added, acls::add).await?.1.problems;
        problems.extend(acl::change(session, &removed, acls::remove).await?.1.problems);
        refusals.extend(problems.into_iter().map(|value| Lined { line: 0, value }));
    }
    Ok(refusals)
}

/// Creates and deletes topics, and alters settings.
async fn in_batches(
    session: &mut Session,
    changes: &[Lined<Change>],
    is_check: bool,
) -> Result<Vec<Mistake>, ClientError> {
    let (mut created, mut altered, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
    // Maps a refusal's subject, such as "topic orders", to its line in the file.
    let mut lines = SortedMap::new();
    for Lined { line, value } in changes {
        match value {
            Change::CreateTopic(name, topic) => {
                let settings = Vec::from_iter(
                    topic.settings.iter().map(|(name, it)| (name.as_str(), Some(it.as_str()))),
                );
                created.push(topics::new_topic(
                    name,
                    topic.partitions.unwrap_or(-1),
                    topic.replicas.unwrap_or(-1),
                    &settings,
                ));
                lines.insert(format!("topic {name}"), *line);
            }
            Change::AlterSettings(resource, alterations) => {
                altered.push((resource.clone(), entries(alterations)));
                lines.insert(resource.text(), *line);
            }
            Change::DeleteTopic(name) if !is_check => deleted.push(name.clone()),
            _ => {}
        }
    }
    let mut operations = Vec::from_iter(
        creation_batches(created).into_iter().map(|it| topics::create_each(it, is_check, TIMEOUT_MS)),
    );
    operations.extend(altered.chunks(ENTRIES_MAX).map(|it| settings::alter_each(it, is_check)));
    let without_names = |all: Vec<Outcome<String>>| all.into_iter().map(|it| it.map(drop)).collect();
    operations
        .extend(deleted.chunks(ENTRIES_MAX).map(|it| topics::delete(it, TIMEOUT_MS).map(without_names)));
    let mut refusals = Vec::new();
    for operation in operations {
        for refusal in session.run(operation).await?.into_iter().filter_map(Result::err) {
            refusals.push(Lined {
                line: lines.get(&refusal.subject).copied().unwrap_or(0),
                value: explain_refusal(refusal),
            });
        }
    }
    Ok(refusals)
}

/// Splits new topics into requests within `ENTRIES_MAX` and `PARTITIONS_MAX`.
fn creation_batches(topics: Vec<CreatableTopic>) -> Vec<Vec<CreatableTopic>> {
    let (mut batches, mut partitions): (Vec<Vec<_>>, _) = (Vec::new(), 0);
    for topic in topics {
        let count = usize::try_from(topic.num_partitions).unwrap_or(DEFAULT_PARTITIONS_GUESS);
        match batches.last_mut() {
            Some(batch) if batch.len() < ENTRIES_MAX && partitions + count <= PARTITIONS_MAX => {
                batch.push(topic);
                partitions += count;
            }
            _ => {
                batches.push(vec![topic]);
                partitions = count;
            }
        }
    }
    batches
}

/// Executes a change that needs requests of its own.
async fn one(session: &mut Session, change: &Change, mode: Mode<'_>) -> Result<(), ClientError> {
    let is_check = matches!(mode, Mode::Check);
    let named = |name: &str| {
        ScramMechanism::ALL.into_iter().find(|it| it.name() == name).expect("the name is a mechanism's")
    };
    match (change, mode) {
        (Change::AddPartitions { topic, to, .. }, _) => {
            session.run(topics::add_partitions(topic, *to, is_check, TIMEOUT_MS)).await
        }
        (Change::SetReplicas { topic, to, .. }, _) => {
            placement::set_factor(session, topic, to.unsigned_abs(), is_check).await
        }
        (Change::AlterQuotas(entity, all), _) => {
            let limits = Vec::from_iter(all.iter().map(|it| (it.name.as_str(), it.to)));
            session.run(quotas::alter(entity, &limits, is_check)).await
        }
        (Change::SetPassword { user, mechanism }, Mode::Change(passwords)) => {
            let salt = Bytes::copy_from_slice(&ringlog_rt::random_secret());
            session.run(users::alter(users::setting(user, named(mechanism), &passwords[user], salt))).await
        }
        (Change::RemovePassword { user, mechanism }, Mode::Change(_)) => {
            session.run(users::alter(users::removal(user, named(mechanism)))).await
        }
        _ => Ok(()),
    }
}
