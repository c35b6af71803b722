//! `ringlog cluster health`: what is wrong with a cluster, and how many more failures it can tolerate.

use super::advice::explain;
use super::contents::{partitions_of, topic_name};
use super::doctor::gather;
use super::report::{Cell, Report, Table};
use super::session::Session;
use super::{maintenance, stopping};
use ringlog_admin::topics::Storage;
use ringlog_admin::{Place, cluster, quorum};
use ringlog_base::{ErrorCode, SortedSet};
use ringlog_client::ClientError;
use ringlog_diagnosis::{Facts, broker_margin, voter_margin};
use ringlog_io::Runtime as _;
use ringlog_wire::generated::metadata_response::MetadataResponse;
use std::time::Duration;

/// The time that a leader gets to open a log.
const OPENING_TIME: Duration = Duration::from_secs(2);

/// How long to wait for an election. It is also the timeout of requests while there is no active controller.
const ELECTION_TIME: Duration = Duration::from_secs(2);

/// The time that the active controller gets to answer.
const CONTROLLER_TIME: Duration = Duration::from_secs(10);

pub(crate) const STALE: &str = "the broker reaches no active controller, so it may have missed changes";

/// The problem that a command about partitions reports if the metadata is stale.
pub(crate) fn staleness(storage: &Storage) -> Option<String> {
    let text = "the broker reaches no active controller, so leaders and in-sync replicas may be out of date, \
        and partitions whose brokers have failed take no records";
    storage.is_stale.then(|| text.to_owned())
}

impl Session {
    /// Waits briefly for an election. If the metadata stays stale, later requests get a short timeout. The result has no topic.
    pub(crate) async fn await_election(&mut self) -> Result<Storage, ClientError> {
        // No topic has an empty name.
        let topic = Some("");
        let until = self.world.mono() + ELECTION_TIME;
        let mut storage = self.storage(topic).await?;
        while storage.is_stale && self.is_before(until) {
            self.pause().await;
            storage = self.storage(topic).await?;
        }
        if storage.is_stale {
            self.limit_calls(ELECTION_TIME);
        }
        Ok(storage)
    }

    pub(crate) async fn staleness(&mut self) -> Result<Option<String>, ClientError> {
        Ok(staleness(&self.await_election().await?))
    }
}

pub(crate) async fn run(session: &mut Session) -> Result<Report, ClientError> {
    let mut problems = Vec::from_iter(session.staleness().await?);
    let (is_stale, answer, mut silent) =
        (!problems.is_empty(), session.metadata(None).await?, SortedSet::new());
    for id in session.broker_ids().await? {
        if let Err(error) = session.broker(id).await {
            problems.push(explain(&error));
            silent.insert(id);
        }
    }
    let partitions: usize = answer.topics.iter().map(|topic| topic.partitions.len()).sum();
    let mut closed = closed_logs(session, &answer).await?;
    if !closed.is_empty() {
        // The leader of a new partition may be about to open its log.
        session.world.sleep(OPENING_TIME).await;
        closed = closed_logs(session, &answer).await?;
    }
    let unhealthy = unhealthy_table(&answer, &closed, &silent);
    if !unhealthy.rows.is_empty() {
        problems.push(format!("{} of {partitions} partitions need attention", unhealthy.rows.len()));
    }
    let modes = maintenance::modes(session).await?;
    let maintained: Vec<i32> =
        modes.into_iter().filter(|(_, mode)| *mode == Some(true)).map(|(id, _)| id).collect();
    let unknown = |why: &str| [margin_cell(None, why), margin_cell(None, why)];
    let [of_brokers, of_voters] = if is_stale {
        unknown("there is no active controller")
    } else {
        margin_cells(session, &answer).await.unwrap_or_else(|error| {
            let why = explain(&error);
            problems.extend((!is_withheld(&error)).then(|| why.clone()));
            unknown(&why)
        })
    };
    let report = Report::default()
        .fact("cluster", answer.cluster_id.as_deref())
        .fact("healthy", problems.is_empty())
        .fact("brokers", answer.brokers.len())
        .fact("in maintenance", &maintained[..])
        .fact("topics", answer.topics.len())
        .fact("partitions", partitions)
        .fact("brokers that may fail", of_brokers)
        .fact("voters that may fail", of_voters);
    Ok(Report {
        problems,
        ..if is_stale && unhealthy.rows.is_empty() { report } else { report.table(unhealthy) }
    })
}

/// Whether the error means missing rights or a cluster with ZooKeeper. Neither makes a cluster unhealthy.
fn is_withheld(error: &ClientError) -> bool {
    let codes = [
        ErrorCode::ClusterAuthorizationFailed,
        ErrorCode::TopicAuthorizationFailed,
        ErrorCode::UnsupportedVersion,
    ];
    match error {
        ClientError::Refused { code, .. } => codes.iter().any(|it| it.code() == *code),
        other => matches!(other, ClientError::Unsupported { .. }),
    }
}

fn margin_cell(failures: Option<usize>, limit: &str) -> Cell {
    let number = failures.map_or_else(|| "unknown".to_owned(), |it| it.to_string());
    Cell::Formatted(format!("{number}: {limit}"), serde_json::json!({ "count": failures, "limit": limit }))
}

/// How many brokers and how many voters may fail.
async fn margin_cells(session: &mut Session, answer: &MetadataResponse) -> Result<[Cell; 2], ClientError> {
    session.limit_calls(CONTROLLER_TIME);
    let ((quorum, _), mut facts) = (session.run(quorum::describe()).await?, Facts::default());
    gather::layout(session, answer, &mut facts).await;
    let asked = session.any_broker_id().await?;
    gather::settings(session, asked, &Vec::from_iter(&answer.topics), &mut facts).await?;
    let working = stopping::working_voters(&mut facts, &quorum, None);
    let margins = [broker_margin(&facts.layout, &working), voter_margin(&facts.layout, &working)];
    Ok(margins
        .map(|it| it.map_or_else(|| margin_cell(None, ""), |it| margin_cell(Some(it.failures), &it.limit))))
}

/// The partitions whose leader reports no log, as while it waits for a missing file. Brokers that don't answer are left out.
async fn closed_logs(
    session: &mut Session,
    answer: &MetadataResponse,
) -> Result<SortedSet<Place>, ClientError> {
    let (partitions, mut closed) = (partitions_of(&answer.topics), SortedSet::new());
    for (id, disks) in session.run_each(|id| cluster::disks(id, None)).await? {
        // Old versions of DescribeLogDirs refuse with an empty list.
        let Some(disks) = disks.ok().filter(|it| !it.0.is_empty()) else { continue };
        let open: SortedSet<_> = disks.replicas().map(|(topic, index, _)| (topic, index)).collect();
        let lacking = partitions
            .iter()
            .filter(|((topic, index), it)| it.leader_id == id && !open.contains(&(topic.as_str(), *index)));
        closed.extend(lacking.map(|(place, _)| place.clone()));
    }
    Ok(closed)
}

/// The partitions that have no leader or no open log, or a replica that isn't in sync.
fn unhealthy_table(answer: &MetadataResponse, closed: &SortedSet<Place>, silent: &SortedSet<i32>) -> Table {
    let columns = &["topic", "partition", "problem", "leader", "replicas", "in sync"];
    let mut table = Table::new("unhealthy partitions", columns);
    for topic in &answer.topics {
        for partition in &topic.partitions {
            let problem = if partition.leader_id < 0 {
                "no leader"
            } else if silent.contains(&partition.leader_id) {
                "leader doesn't answer"
            } else if closed.contains(&(topic_name(topic), partition.partition_index)) {
                "log offline"
            } else if partition.isr_nodes.iter().filter(|id| !silent.contains(id)).count()
                < partition.replica_nodes.len()
            {
                "under-replicated"
            } else {
                continue;
            };
            table.row([
                topic.name.as_deref().into(),
                partition.partition_index.into(),
                problem.into(),
                Some(partition.leader_id).filter(|leader| *leader >= 0).into(),
                partition.replica_nodes[..].into(),
                partition.isr_nodes[..].into(),
            ]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::generated::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};

    #[test]
    fn only_partitions_with_a_problem_are_shown() {
        let partition = |index, leader, isr: &[i32]| MetadataResponsePartition {
            partition_index: index,
            leader_id: leader,
            replica_nodes: vec![1, 2],
            isr_nodes: isr.to_vec(),
            ..MetadataResponsePartition::default()
        };
        let partitions = vec![
            partition(0, 1, &[1, 2]),
            partition(1, 1, &[1]),
            partition(2, -1, &[]),
            partition(3, 3, &[3, 1]),
            partition(4, 1, &[1, 3]),
        ];
        let topic = MetadataResponseTopic { name: Some("t".into()), partitions, ..Default::default() };
        let table = unhealthy_table(
            &MetadataResponse { topics: vec![topic], ..MetadataResponse::default() },
            &SortedSet::new(),
            &[3].into(),
        );
        let problems: Vec<String> = table.rows.iter().map(|row| format!("{} {}", row[1], row[2])).collect();
        assert_eq!(
            problems,
            ["1 under-replicated", "2 no leader", "3 leader doesn't answer", "4 under-replicated"]
        );
    }
}
