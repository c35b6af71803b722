//! `ringlog cluster maintenance`: moves leadership away from a broker for maintenance.

use super::report::{Report, Table};
use super::session::{BrokerFlags, Session};
use super::settings::{Assignment, Changes, Resource};
use clap::{Args, ValueEnum};
use ringlog_admin::routing::Transport as _;
use ringlog_admin::settings::value_of;
use ringlog_base::shared_names::MAINTENANCE_KEY;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_wire::generated::metadata_response::MetadataResponse;
use std::time::Duration;

/// Time between two checks of the leaders.
const LOOK_PAUSE: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Switch {
    #[value(alias = "enable")]
    On,
    #[value(alias = "disable")]
    Off,
}

/// The arguments of `ringlog cluster maintenance`.
#[derive(Clone, Debug, Args)]
pub struct Maintenance {
    /// Turn maintenance mode on or off.
    #[arg(value_name = "on|off", hide_possible_values = true)]
    switch: Switch,
    /// ID of the broker.
    #[arg(value_name = "BROKER")]
    id: i32,
    /// Turn the mode on even if the broker isn't safe to stop, for example to relieve it.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

pub(crate) async fn run(session: &mut Session, command: &Maintenance) -> Result<Report, ClientError> {
    let id = command.id;
    if mode(session, id).await?.is_none() {
        let why =
            format!("broker {id} has no maintenance mode; it needs Ringlog, in this version or a newer one");
        return Err(ClientError::Missing { what: "broker", why });
    }
    if command.switch == Switch::On && !command.force {
        let obstacles = super::stopping::judge(session, id).await?.obstacles;
        if !obstacles.is_empty() {
            let why = format!(
                "broker {id} must not stop now: {}. Wait with `ringlog cluster safe-to-stop {id} --wait 10m`, or only \
                 move the leaders with --force",
                obstacles.join("; ")
            );
            return Err(ClientError::Missing { what: "nothing was changed", why });
        }
    }
    set(session, id, command.switch).await?;
    if command.switch == Switch::Off {
        return Ok(Report::default().fact("broker", id).fact("maintenance", false));
    }
    let led = wait_until_others_lead(session, id).await?;
    let report = Report::default().fact("broker", id).fact("maintenance", true);
    if led.rows.is_empty() {
        return Ok(report);
    }
    let problem = match led.rows.len() {
        1 => format!(
            "broker {id} still leads 1 partition, because no replica on another broker can; if it stops now, clients \
             can't use it"
        ),
        count => format!(
            "broker {id} still leads {count} partitions, because no replica on another broker can; if it stops now, \
             clients can't use them"
        ),
    };
    Ok(Report { problems: vec![problem], ..report }.table(led))
}

async fn set(session: &mut Session, id: i32, switch: Switch) -> Result<(), ClientError> {
    let mut changes = Changes::default();
    match switch {
        Switch::On => {
            changes.set.push(Assignment { name: MAINTENANCE_KEY.to_owned(), value: "true".to_owned() })
        }
        Switch::Off => changes.reset.push(MAINTENANCE_KEY.to_owned()),
    }
    session.change_settings(&Resource::Broker(Some(id)), &changes).await
}

/// Whether a broker is in maintenance; `None` if the broker doesn't support maintenance mode.
async fn mode(session: &mut Session, id: i32) -> Result<Option<bool>, ClientError> {
    let settings = session.settings(&Resource::Broker(Some(id))).await?;
    Ok(value_of(&settings, MAINTENANCE_KEY).map(|value| value == "true"))
}

/// Whether each broker is in maintenance; `None` if that is unknown.
pub(crate) async fn modes(session: &mut Session) -> Result<SortedMap<i32, Option<bool>>, ClientError> {
    let mut modes = SortedMap::new();
    for id in session.broker_ids().await? {
        modes.insert(id, mode(session, id).await.ok().flatten());
    }
    Ok(modes)
}

/// Puts brokers into maintenance, except brokers that are down or don't support maintenance.
pub(crate) async fn begin_where_possible(
    session: &mut Session,
    brokers: &SortedSet<i32>,
) -> Result<(), ClientError> {
    for (id, mode) in modes(session).await? {
        if mode == Some(false) && brokers.contains(&id) {
            set(session, id, Switch::On).await?;
        }
    }
    Ok(())
}

/// Waits until a broker leads only partitions that no other broker can lead, and returns those partitions. Gives up if
/// no leader changes for a while.
async fn wait_until_others_lead(session: &mut Session, id: i32) -> Result<Table, ClientError> {
    let modes = modes(session).await?;
    let maintained = modes.into_iter().filter(|(_, mode)| *mode == Some(true)).map(|(id, _)| id).collect();
    let (mut before, mut until) = (usize::MAX, session.retry_until());
    loop {
        let answer = session.metadata(None).await?;
        let (movable, led) = led_by(&answer, id, &maintained);
        if movable == 0 || !session.may_retry(until) {
            return Ok(led);
        }
        if movable < before {
            (before, until) = (movable, session.retry_until());
        }
        session.world.sleep(LOOK_PAUSE).await;
    }
}

/// The partitions that a broker leads, and how many of them another broker could lead.
fn led_by(answer: &MetadataResponse, id: i32, maintained: &SortedSet<i32>) -> (usize, Table) {
    let mut table = Table::new("partitions", &["topic", "partition", "replicas", "in sync"]);
    let mut movable = 0;
    for topic in &answer.topics {
        for partition in topic.partitions.iter().filter(|partition| partition.leader_id == id) {
            movable += usize::from(partition.isr_nodes.iter().any(|other| !maintained.contains(other)));
            table.row([
                topic.name.as_deref().into(),
                partition.partition_index.into(),
                partition.replica_nodes[..].into(),
                partition.isr_nodes[..].into(),
            ]);
        }
    }
    (movable, table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::generated::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};

    #[test]
    fn partitions_without_another_leader_are_not_waited_for() {
        let partition = |index, leader, isr: &[i32]| MetadataResponsePartition {
            partition_index: index,
            leader_id: leader,
            replica_nodes: vec![1, 2, 3],
            isr_nodes: isr.to_vec(),
            ..MetadataResponsePartition::default()
        };
        let partitions = vec![
            partition(0, 1, &[1, 2]),
            partition(1, 2, &[1, 2]),
            partition(2, 1, &[1]),
            partition(3, 1, &[1, 3]),
        ];
        let topic = MetadataResponseTopic { name: Some("t".into()), partitions, ..Default::default() };
        let answer = MetadataResponse { topics: vec![topic], ..MetadataResponse::default() };
        let (movable, led) = led_by(&answer, 1, &SortedSet::from([1, 3]));
        assert_eq!((movable, led.rows.len()), (1, 3), "broker 3 is in maintenance, too");
    }
}
