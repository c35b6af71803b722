//! `ringlog cluster safe-to-stop`: says whether a node may stop now.

use super::doctor::gather;
use super::report::Report;
use super::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_admin::cluster;
use ringlog_admin::quorum::{self, Quorum};
use ringlog_base::{SortedSet, plural};
use ringlog_client::ClientError;
use ringlog_diagnosis::{Facts, StopVerdict, judge_stop};
use ringlog_io::Runtime as _;
use ringlog_metrics::layout::Layout;
use std::time::Duration;

/// Time between two checks.
const PAUSE: Duration = Duration::from_millis(500);

/// A voter takes part in the quorum if it had all of the leader's entries at most this long ago.
const VOTER_BEHIND_MS: i64 = 1500;

/// The arguments of `ringlog cluster safe-to-stop`.
#[derive(Clone, Debug, Args)]
pub struct SafeToStop {
    /// ID of the broker or voter.
    #[arg(value_name = "NODE")]
    id: i32,
    /// Wait up to this long for the answer to become yes, such as 10m.
    #[arg(long, value_name = "DURATION", value_parser = crate::units::parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

pub(crate) async fn run(session: &mut Session, command: &SafeToStop) -> Result<Report, ClientError> {
    let until = session.world.mono() + command.wait.unwrap_or_default();
    loop {
        let verdict = judge(session, command.id).await;
        if verdict.as_ref().is_ok_and(|verdict| verdict.obstacles.is_empty()) || !session.is_before(until) {
            let StopVerdict { obstacles, unavoidable } = verdict?;
            let mut report =
                Report::default().fact("node", command.id).fact("safe to stop", obstacles.is_empty());
            if !unavoidable.is_empty() {
                report = report.fact("unavoidable", unavoidable.join("; "));
            }
            return Ok(Report { problems: obstacles, ..report });
        }
        session.disconnect();
        session.world.sleep(PAUSE).await;
    }
}

/// Adds the voters to the layout, and takes brokers that don't answer out of its in-sync replicas, except for `spared`.
/// A broker that has just failed is still in sync according to the metadata. Returns the voters that work.
pub(crate) fn working_voters(facts: &mut Facts, quorum: &Quorum, spared: Option<i32>) -> SortedSet<i32> {
    let voters = &quorum.current_voters;
    facts.layout.voters = voters.iter().map(|voter| voter.replica_id).collect();
    for partition in facts.layout.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.in_sync.retain(|id| Some(*id) == spared || !facts.unreachable.contains_key(id));
    }
    // The times come from the clock of the quorum's leader.
    let now_ms = voters.iter().map(|voter| voter.last_caught_up_timestamp).max().unwrap_or(0);
    let working = voters.iter().filter(|voter| now_ms - voter.last_caught_up_timestamp <= VOTER_BEHIND_MS);
    working.map(|voter| voter.replica_id).filter(|id| !facts.unreachable.contains_key(id)).collect()
}

/// Judges the stop of a node by what the Kafka protocol tells.
pub(crate) async fn judge(session: &mut Session, id: i32) -> Result<StopVerdict, ClientError> {
    let (quorum, _) = session.run(quorum::describe()).await?;
    let (metadata, mut facts) = (session.metadata(None).await?, Facts::default());
    gather::layout(session, &metadata, &mut facts).await;
    let asked = session.any_broker_id().await?;
    gather::settings(session, asked, &Vec::from_iter(&metadata.topics), &mut facts).await?;
    let (working, layout) = (working_voters(&mut facts, &quorum, Some(id)), facts.layout);
    if !layout.voters.contains(&id) && !layout.brokers.iter().any(|broker| broker.id == id) {
        let why = format!("no running broker, no replica and no voter has the ID {id}");
        return Err(ClientError::Missing { what: "node", why });
    }
    let mut verdict = judge_stop(&layout, &working, id, true);
    // If the broker doesn't answer, the others know the topics that it shares with them.
    let running =
        metadata.brokers.iter().map(|broker| broker.node_id).filter(|it| !facts.unreachable.contains_key(it));
    let asked: Vec<i32> = running.filter(|it| *it == id || facts.unreachable.contains_key(&id)).collect();
    if let hidden @ 1.. = count_hidden_topics(session, &asked, &layout).await? {
        verdict.obstacles.push(format!(
            "{} can't be judged; the user needs the ACL to describe all topics",
            plural(hidden, "topic")
        ));
    }
    Ok(verdict)
}

/// Counts the topics that these brokers store, and that ACLs hide from the user.
async fn count_hidden_topics(
    session: &mut Session,
    brokers: &[i32],
    known: &Layout,
) -> Result<usize, ClientError> {
    let mut hidden = stored_topics(session, brokers).await?;
    for topic in &known.topics {
        hidden.remove(&topic.name);
    }
    if hidden.is_empty() {
        return Ok(0);
    }
    // A topic may just have been created or deleted.
    session.world.sleep(PAUSE).await;
    for topic in session.metadata(None).await?.topics {
        hidden.remove(topic.name.as_deref().unwrap_or_default());
    }
    Ok(stored_topics(session, brokers).await?.intersection(&hidden).count())
}

/// The topics that brokers have replicas of. Unlike Metadata, DescribeLogDirs also has the topics that ACLs hide.
async fn stored_topics(session: &mut Session, brokers: &[i32]) -> Result<SortedSet<String>, ClientError> {
    let mut names = SortedSet::new();
    for id in brokers {
        names.extend(
            session.run(cluster::disks(*id, None)).await?.replicas().map(|(topic, ..)| topic.to_owned()),
        );
    }
    Ok(names)
}
