//! `ringlog cluster voters`: lists, adds and removes the voters of the metadata quorum (KIP-853).

use super::confirm::{ConfirmFlags, counted};
use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use clap::{Args, Subcommand};
use ringlog_admin::quorum;
use ringlog_base::TopicId;
use ringlog_client::ClientError;
use ringlog_wire::generated::AddRaftVoterRequest;
use ringlog_wire::generated::add_raft_voter_request::Listener;

/// Time for a new voter to catch up, in ms.
const TIMEOUT_MS: i32 = 30_000;

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Voters {
    #[command(subcommand)]
    command: Option<VotersCommand>,
    #[command(flatten)]
    brokers: BrokerFlags,
}

#[derive(Clone, Debug, Subcommand)]
enum VotersCommand {
    /// Make a running node with the coordinator role a voter. The command ends when the node votes.
    ///
    /// The change is undone if the node can't catch up within ten seconds. If the command fails, check with `ringlog
    /// cluster voters` whether the node votes, because a new active controller completes the change.
    Add {
        /// ID of the node.
        #[arg(value_name = "NODE")]
        id: i32,
        /// The address at which other nodes reach it: its peer.advertised or peer.listen.
        #[arg(value_name = "HOST:PORT", value_parser = parse_address)]
        address: (String, u16),
        #[command(flatten)]
        brokers: BrokerFlags,
    },
    /// Remove a voter. If the node is a broker, it stays one.
    Remove {
        /// ID of the node.
        #[arg(value_name = "NODE")]
        id: i32,
        #[command(flatten)]
        confirm: ConfirmFlags,
        #[command(flatten)]
        brokers: BrokerFlags,
    },
}

fn parse_address(text: &str) -> Result<(String, u16), String> {
    let parts = text.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    let address =
        parts.and_then(|(host, port)| Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?)));
    address.ok_or_else(|| "must be HOST:PORT".to_owned())
}

impl Voters {
    pub(crate) fn brokers(&self) -> &BrokerFlags {
        match &self.command {
            None => &self.brokers,
            Some(VotersCommand::Add { brokers, .. } | VotersCommand::Remove { brokers, .. }) => brokers,
        }
    }
}

pub(crate) async fn run(session: &mut Session, voters: &Voters) -> Result<Report, ClientError> {
    match &voters.command {
        None => list(session).await,
        Some(VotersCommand::Add { id, address, .. }) => add(session, *id, address).await,
        Some(VotersCommand::Remove { id, confirm, .. }) => remove(session, *id, confirm).await,
    }
}

async fn list(session: &mut Session) -> Result<Report, ClientError> {
    let (quorum, nodes) = session.run(quorum::describe()).await?;
    let mut table = Table::new("voters", &["node", "role", "address", "lag"]);
    for voter in &quorum.current_voters {
        let node = nodes.iter().find(|node| node.node_id == voter.replica_id);
        let address =
            node.and_then(|node| node.listeners.first()).map(|it| format!("{}:{}", it.host, it.port));
        table.row([
            voter.replica_id.into(),
            if voter.replica_id == quorum.leader_id { "leader" } else { "voter" }.into(),
            address.into(),
            (quorum.high_watermark - voter.log_end_offset).max(0).into(),
        ]);
    }
    Ok(Report::default().table(table))
}

async fn add(session: &mut Session, id: i32, (host, port): &(String, u16)) -> Result<Report, ClientError> {
    let cluster_id = session.metadata(Some(&[])).await?.cluster_id;
    let (quorum, nodes) = session.run(quorum::describe()).await?;
    // Apache Kafka needs the ID of the node's directory, and the listener name that the other voters have. Ringlog
    // needs neither.
    let observers = quorum.observers.iter().filter(|observer| observer.replica_id == id);
    let observer = observers.max_by_key(|observer| observer.last_fetch_timestamp);
    let name = nodes.iter().flat_map(|node| &node.listeners).next().map_or("CONTROLLER", |it| &it.name);
    let request = AddRaftVoterRequest {
        cluster_id,
        timeout_ms: TIMEOUT_MS,
        voter_id: id,
        voter_directory_id: observer.map_or(TopicId::ZERO, |observer| observer.replica_directory_id),
        listeners: vec![Listener { name: name.into(), host: host.as_str().into(), port: *port }],
        ack_when_committed: true,
    };
    session.run(quorum::add_voter(request)).await?;
    Ok(Report::default().fact("added voter", id))
}

async fn remove(session: &mut Session, id: i32, confirm: &ConfirmFlags) -> Result<Report, ClientError> {
    let cluster_id = session.metadata(Some(&[])).await?.cluster_id;
    let voters = session.run(quorum::describe()).await?.0.current_voters;
    let refusal = |why| Err(ClientError::Missing { what: "nothing was changed", why });
    let Some(voter) = voters.iter().find(|voter| voter.replica_id == id) else {
        return refusal(format!("node {id} isn't a voter; `ringlog cluster voters` shows the voters"));
    };
    let left = voters.len() - 1;
    if left == 0 {
        return refusal(format!("node {id} is the only voter"));
    }
    let (subject, may_fail) = (format!("voter {id}"), (left - 1) / 2);
    let loss = format!(
        "the vote of node {id}: that leaves {}, of which {may_fail} may fail",
        counted(left, "voter")
    );
    if let Some(preview) = confirm.review(session, &subject, &[loss]).await? {
        return Ok(preview);
    }
    session.run(quorum::remove_voter(cluster_id, id, voter.replica_directory_id)).await?;
    Ok(Report::default().fact("removed voter", id))
}
