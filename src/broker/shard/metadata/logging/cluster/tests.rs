//! Tests of the active controller's log messages, on made-up clusters.

use super::super::tests::assert_lines;
use super::*;
use ringlog_base::shared_names::MAINTENANCE_KEY;
use ringlog_base::{BrokerEpoch, PartitionIndex, TopicId};
use ringlog_cluster::{
    Command, ConfigEdit, ConfigTarget, Endpoint, IsrChange, NewTopic, Registration, decide,
};

/// The metadata of a cluster, and the logger of its active controller.
struct Fixture {
    state: ClusterState,
    logger: ClusterLogger,
    now: Duration,
}

impl Fixture {
    /// A cluster of some brokers, all in service.
    fn new(brokers: i32) -> Self {
        let state = ClusterState::new("c");
        let (logger, _) = ClusterLogger::begin(&state, 1, false);
        let mut fixture = Fixture { state, logger, now: Duration::from_secs(100) };
        for id in 1..=brokers {
            fixture.register(id);
            fixture.set_state(id, false, false, None);
        }
        fixture
    }

    /// Executes a command, and returns the log messages about its changes.
    fn run(&mut self, command: Command, reason: Option<FenceReason>) -> Vec<LogLine> {
        let (records, _) = decide(&self.state, command);
        let mut earlier = EarlierState::default();
        for record in &records {
            earlier.note(&self.state, record);
            self.state.apply(record);
        }
        self.logger.describe(self.now, &earlier, &self.state, |_| reason)
    }

    fn register(&mut self, id: i32) -> Vec<LogLine> {
        let last_run =
            self.state.broker(NodeId(id)).map(|broker| ringlog_cluster::LastRun::Complete(broker.epoch));
        let registration = Registration {
            id: NodeId(id),
            incarnation: [u8::try_from(self.state.applied() % 251).unwrap(); 16],
            endpoints: vec![Endpoint::plaintext("h".into(), 9092)],
            peer: "h:9192".into(),
            rack: None,
            shards: 1,
            last_run,
        };
        self.run(Command::RegisterBroker(registration), None)
    }

    fn epoch(&self, id: i32) -> BrokerEpoch {
        self.state.broker(NodeId(id)).unwrap().epoch
    }

    fn set_state(
        &mut self,
        id: i32,
        fenced: bool,
        shutting_down: bool,
        reason: Option<FenceReason>,
    ) -> Vec<LogLine> {
        let (broker, epoch) = (NodeId(id), self.epoch(id));
        self.run(Command::SetBrokerState { broker, epoch, fenced, shutting_down }, reason)
    }

    /// Creates a topic with these replicas of each partition.
    fn create(&mut self, name: &str, partitions: i32, replicas: &[i32]) {
        let replicas: Vec<NodeId> = replicas.iter().map(|id| NodeId(*id)).collect();
        let topic = NewTopic {
            name: name.into(),
            id: TopicId([u8::try_from(name.len()).unwrap(); 16]),
            partitions: -1,
            replication_factor: -1,
            assignment: (0..partitions).map(|index| (index, replicas.clone())).collect(),
            configs: SortedMap::new(),
        };
        assert_eq!(self.run(Command::CreateTopic { topic, validate_only: false }, None), []);
        assert!(self.state.topic(name).is_some());
    }
}

const SILENT: Option<FenceReason> = Some(FenceReason::Silent(Duration::from_millis(812)));

#[test]
fn a_lost_broker_is_one_line_for_all_its_partitions() {
    let mut fixture = Fixture::new(3);
    fixture.create("payments", 113, &[2, 1, 3]);
    fixture.create("orders", 2, &[2]);
    let lost = fixture.set_state(2, true, false, SILENT);
    assert_lines(
        &lost,
        &[
            "WARN broker 2 is unreachable (no heartbeat for 812 ms): 113 partitions have new leaders, 2 have none: \
           orders-0, orders-1",
        ],
    );
    let (_, line) = ClusterLogger::begin(&fixture.state, 8, false);
    assert_lines(
        &[line],
        &[
            "INFO this node is the active controller (term 8); brokers out of service: 2; 2 partitions have no leader: \
           orders-0, orders-1",
        ],
    );
    fixture.now += Duration::from_millis(12_400);
    assert_eq!(fixture.register(2), [], "it has to catch up first");
    assert_lines(
        &fixture.set_state(2, false, false, None),
        &[
            "INFO broker 2 is in service again after 12.4 s: 2 partitions have a leader again: orders-0, orders-1",
        ],
    );
}

#[test]
fn leaders_that_move_without_a_failure_are_explained() {
    let mut fixture = Fixture::new(3);
    fixture.create("orders", 2, &[2, 1]);
    fixture.set_state(2, false, true, None);
    fixture.set_state(2, false, false, None);
    let isr = [1, 2].map(|id| (NodeId(id), fixture.epoch(id))).to_vec();
    let topic = fixture.state.topic("orders").unwrap();
    let change = |(index, entry): (i32, &PartitionEntry)| IsrChange {
        partition: TopicPartition { topic: topic.id, partition: PartitionIndex(index) },
        leader_epoch: entry.leader_epoch,
        partition_epoch: entry.partition_epoch,
        isr: isr.clone(),
    };
    let changes = (0..).zip(&topic.partitions).map(change).collect();
    let (broker, broker_epoch) = (NodeId(1), fixture.epoch(1));
    let joined = fixture.run(Command::AlterIsr { broker, broker_epoch, changes }, None);
    assert_eq!(joined, [], "the leader logs that");
    assert_lines(
        &fixture.run(Command::BalanceLeaders, None),
        &["INFO 2 partitions have moved from broker 1 back to the preferred leader"],
    );
}

#[test]
fn a_roll_has_no_warnings() {
    let mut fixture = Fixture::new(3);
    fixture.create("payments", 1, &[2, 1, 3]);
    fixture.create("solo", 1, &[3]);
    assert_lines(
        &fixture.set_state(2, false, true, None),
        &["INFO broker 2 is stopping: 1 partition has a new leader"],
    );
    assert_eq!(fixture.set_state(2, true, true, None), [], "the end of a stop is no news");
    fixture.now += Duration::from_secs(3);
    assert_eq!(fixture.register(2), []);
    assert_lines(
        &fixture.set_state(2, false, false, None),
        &["INFO broker 2 is in service again after 3.0 s"],
    );
    assert_lines(
        &fixture.set_state(3, false, true, None),
        &["INFO broker 3 is stopping: 1 partition has no leader: solo-0"],
    );
    fixture.logger = ClusterLogger::begin(&fixture.state, 2, false).0;
    assert_lines(
        &fixture.set_state(3, false, false, None),
        &["INFO broker 3 is in service again: 1 partition has a leader again: solo-0"],
    );
    fixture.register(4);
    assert_lines(&fixture.set_state(4, false, false, None), &["INFO broker 4 is in service"]);
}

#[test]
fn a_stop_that_others_could_have_made_up_for_is_a_warning() {
    let mut fixture = Fixture::new(3);
    fixture.create("orders", 1, &[1, 2]);
    fixture.set_state(1, true, false, Some(FenceReason::Requested));
    assert_lines(
        &fixture.set_state(2, false, true, None),
        &["WARN broker 2 is stopping: 1 partition has no leader: orders-0"],
    );
}

#[test]
fn rare_moves_have_lines_too() {
    let mut fixture = Fixture::new(3);
    fixture.create("orders", 1, &[1, 2]);
    let partition =
        TopicPartition { topic: fixture.state.topic("orders").unwrap().id, partition: PartitionIndex(0) };
    let (broker, broker_epoch) = (NodeId(1), fixture.epoch(1));
    assert_lines(
        &fixture.run(Command::RemoveDamagedReplica { broker, broker_epoch, partition }, None),
        &["INFO 1 partition has moved from broker 1 to another leader: orders-0"],
    );
    assert_lines(
        &fixture.set_state(2, true, false, Some(FenceReason::Requested)),
        &["WARN broker 2 has asked to be out of service, because of its disk or its peer port: \
            1 partition has no leader: orders-0"],
    );
    assert_lines(
        &fixture.run(Command::ElectLeaders { partitions: None, unclean: true }, None),
        &["INFO 1 partition has a leader again, broker 1: orders-0"],
    );
    assert_lines(
        &fixture.run(Command::UnregisterBroker { id: NodeId(3) }, None),
        &["INFO broker 3 was removed from the cluster: it led no partitions"],
    );
}

#[test]
fn brokers_that_are_missing_after_a_start_havent_failed() {
    let mut fixture = Fixture::new(3);
    fixture.create("orders", 1, &[3, 2]);
    let missing = Some(FenceReason::NeverHeard(Duration::from_millis(800)));
    let (logger, line) = ClusterLogger::begin(&fixture.state, 5, true);
    assert_lines(
        &[line, other_controller(NodeId(1), 5)],
        &[
            "INFO this node is the active controller (term 5)",
            "INFO node 1 is the active controller (term 5); its log has what happens in the cluster",
        ],
    );
    fixture.logger = logger;
    assert_lines(
        &fixture.set_state(3, true, false, missing),
        &["INFO broker 3 hasn't started yet: 1 partition has a new leader"],
    );
    fixture.logger = ClusterLogger::begin(&fixture.state, 6, false).0;
    assert_lines(
        &fixture.set_state(2, true, false, missing),
        &["WARN broker 2 is unreachable (no heartbeat for 800 ms): 1 partition has no leader: orders-0"],
    );
}

#[test]
fn maintenance_is_told_with_the_leaders_that_move() {
    let mut fixture = Fixture::new(3);
    fixture.create("orders", 2, &[2, 1]);
    let set = |value: &str| Command::EditConfigs {
        target: ConfigTarget::Broker(NodeId(2)),
        edits: vec![(MAINTENANCE_KEY.to_owned(), ConfigEdit::Set(value.to_owned()))],
    };
    let begins = fixture.run(set("true"), None);
    let begun = "INFO broker 2 is in maintenance: other brokers lead its partitions, as far as they can";
    assert_lines(&begins, &[begun]);
    assert_lines(
        &fixture.run(Command::HandOverLeaders, None),
        &["INFO 2 partitions have moved from broker 2 to another leader: orders-0, orders-1"],
    );
    assert_lines(&fixture.run(set("false"), None), &["INFO broker 2 is no longer in maintenance"]);
}
