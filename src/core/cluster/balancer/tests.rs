use super::*;
use crate::{
    BrokerEntry, Command, CommandOutcome, ConfigEdit, ConfigTarget, IsrChange, MetadataRecord, NewTopic,
    decide,
};
use ringlog_base::shared_names::{CORDON_KEY, MAINTENANCE_KEY};
use ringlog_base::{BrokerEpoch, SortedSet, TopicId};

const EPOCH: BrokerEpoch = BrokerEpoch(1);

/// An active controller that decides every command at once, and followers that copy only when `catch_up` is called.
struct Fixture {
    state: ClusterState,
    balancer: Balancer,
    now: Duration,
}

impl Fixture {
    fn new(brokers: i32) -> Self {
        let mut it =
            Fixture { state: ClusterState::new("c"), balancer: Balancer::default(), now: Duration::ZERO };
        (1..=brokers).for_each(|id| it.add_broker(id));
        it
    }

    fn add_broker(&mut self, id: i32) {
        self.state.apply(&MetadataRecord::Broker { id: NodeId(id), entry: BrokerEntry::example() });
    }

    fn run(&mut self, command: Command) -> CommandOutcome {
        let (records, outcome) = decide(&self.state, command);
        records.iter().for_each(|record| self.state.apply(record));
        outcome
    }

    fn create(&mut self, name: &str, partitions: i32, replication_factor: i16) {
        let topic = NewTopic {
            name: name.into(),
            id: TopicId([u8::try_from(self.state.topics().count()).unwrap(); 16]),
            partitions,
            replication_factor,
            assignment: SortedMap::new(),
            configs: SortedMap::new(),
        };
        let created = self.run(Command::CreateTopic { topic, validate_only: false });
        assert!(matches!(created, CommandOutcome::Created(_)), "{created:?}");
    }

    fn reassign(&mut self, moves: Vec<Reassignment>) {
        let count = moves.len();
        let outcome = self.run(Command::Reassign { moves, factor_may_change: false });
        assert_eq!(outcome, CommandOutcome::Reassigned(vec![Ok(()); count]));
    }

    /// Ticks the balancer once a second for `seconds`, and starts the moves that it returns. Returns the number of
    /// steps.
    fn wait(&mut self, seconds: u64) -> usize {
        let mut steps = 0;
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            if let Some(step) = self.balancer.tick(self.now, &self.state) {
                assert!(step.moves.len() <= BALANCE_MOVES_AT_ONCE, "{step:?}");
                self.reassign(step.moves);
                steps += 1;
            }
        }
        steps
    }

    /// Lets all new replicas catch up.
    fn catch_up(&mut self) {
        let moving = self.state.partitions().filter(|(.., entry)| entry.is_reassigning());
        let change = |(topic, partition, entry): (&Topic, PartitionIndex, &PartitionEntry)| {
            let change = IsrChange {
                partition: TopicPartition { topic: topic.id, partition },
                leader_epoch: entry.leader_epoch,
                partition_epoch: entry.partition_epoch,
                isr: entry.replicas.iter().map(|id| (*id, EPOCH)).collect(),
            };
            (entry.leader, change)
        };
        let changes: Vec<_> = moving.map(change).collect();
        for (broker, change) in changes {
            self.run(Command::AlterIsr { broker, broker_epoch: EPOCH, changes: vec![change] });
        }
    }

    /// Lets the balancer go on until it has nothing to do. Returns the number of steps.
    fn settle(&mut self) -> usize {
        let mut steps = 0;
        loop {
            let more = self.wait(40);
            if more == 0 {
                return steps;
            }
            steps += more;
            self.catch_up();
        }
    }

    /// For each broker the number of replicas, and of partitions of which it is the preferred leader.
    fn loads(&self) -> Vec<(usize, usize)> {
        let of = |id: NodeId| {
            let entries = || self.state.partitions().map(|(.., entry)| entry);
            let replicas = entries().filter(|entry| entry.replicas.contains(&id)).count();
            (replicas, entries().filter(|entry| entry.preferred() == id).count())
        };
        self.state.brokers().map(|(id, _)| of(id)).collect()
    }
}

#[test]
fn a_new_broker_gets_its_share_in_small_steps() {
    let mut it = Fixture::new(3);
    it.create("orders", 24, 2);
    it.create("payments", 12, 2);
    assert_eq!(it.settle(), 0, "all have the same");
    it.add_broker(4);
    assert_eq!(it.wait(40), 1, "the next step waits for the first one");
    assert!(it.balancer.missing() > 0);
    it.catch_up();
    let steps = it.settle();
    assert_eq!(it.loads(), [(18, 9); 4]);
    assert!(steps >= 3, "{steps} steps");
    assert_eq!(it.balancer.missing(), 0);
    let topics: SortedSet<&str> = it
        .state
        .partitions()
        .filter(|(.., entry)| entry.replicas.contains(&NodeId(4)))
        .map(|(topic, ..)| &*topic.name)
        .collect();
    assert_eq!(topics.len(), 2, "it has some of each topic");
}

#[test]
fn small_differences_move_nothing() {
    let mut it = Fixture::new(3);
    it.create("orders", 30, 1);
    let two = |partition| Reassignment {
        topic: "orders".into(),
        partition: PartitionIndex(partition),
        replicas: Some(vec![NodeId(2)]),
    };
    let first = it.state.partitions().filter(|(.., entry)| entry.leader == NodeId(1)).map(|(_, at, _)| at.0);
    let first: Vec<i32> = first.take(3).collect();
    it.reassign(first[..2].iter().copied().map(two).collect());
    it.catch_up();
    assert_eq!((it.loads()[0].0, it.settle()), (8, 0));
    it.reassign(vec![two(first[2])]);
    it.catch_up();
    assert_eq!(it.loads()[0].0, 7);
    assert!(it.settle() > 0, "7 of 10 is far too little");
    assert_eq!(it.loads(), [(10, 10); 3]);
}

#[test]
fn moves_of_somebody_else_come_first() {
    let mut it = Fixture::new(3);
    it.create("orders", 30, 1);
    it.add_broker(4);
    it.wait(25);
    let (topic, partition, entry) = it.state.partitions().next().unwrap();
    let replicas = if entry.leader == NodeId(1) { vec![NodeId(2)] } else { vec![NodeId(1)] };
    it.reassign(vec![Reassignment { topic: topic.name.clone(), partition, replicas: Some(replicas) }]);
    assert_eq!(it.wait(100), 0, "a reassignment runs");
    it.catch_up();
    assert_eq!(it.wait(20), 0, "the next one may follow");
    assert_eq!(it.wait(20), 1);
}

#[test]
fn nothing_moves_while_a_replica_is_missing() {
    let mut it = Fixture::new(3);
    it.create("orders", 30, 3);
    it.add_broker(4);
    let broker = NodeId(2);
    it.run(Command::SetBrokerState { broker, epoch: EPOCH, fenced: true, shutting_down: false });
    assert_eq!(it.wait(100), 0);
}

#[test]
fn brokers_in_maintenance_or_with_only_cordoned_directories_keep_what_they_have() {
    keeps_what_it_has(MAINTENANCE_KEY, "true");
    keeps_what_it_has(CORDON_KEY, "*");
}

fn keeps_what_it_has(setting: &str, value: &str) {
    let mut it = Fixture::new(4);
    it.create("orders", 40, 2);
    let before = it.loads()[1];
    let edits = vec![(setting.to_owned(), ConfigEdit::Set(value.to_owned()))];
    it.run(Command::EditConfigs { target: ConfigTarget::Broker(NodeId(2)), edits });
    it.add_broker(5);
    assert!(it.settle() > 0);
    let loads = it.loads();
    assert_eq!(loads[1], before);
    assert!([0, 2, 3, 4].iter().all(|at| loads[*at].0 == 15), "{loads:?}");
}

#[test]
fn who_cancels_a_move_has_some_peace() {
    let mut it = Fixture::new(3);
    it.create("t", 12, 2);
    it.add_broker(4);
    assert_eq!(it.wait(60), 1);
    let cancelled = it.balancer.cancel(&it.state);
    assert_eq!(cancelled.len(), BALANCE_MOVES_AT_ONCE);
    it.reassign(cancelled);
    assert_eq!(it.wait(600), 0);
    assert!(it.wait(60) > 0);
}

#[test]
fn the_partitions_are_visited_again_only_after_a_change_of_the_metadata() {
    // Both clusters have applied equally many records, but only the second has an empty broker.
    let [mut even, uneven] = [3, 4].map(|broker| {
        let mut it = Fixture::new(3);
        it.create("t", 24, 3);
        it.add_broker(broker);
        it
    });
    assert_eq!(even.wait(60), 0);
    even.state = uneven.state;
    assert_eq!(even.wait(60), 0, "a visit would have found the empty broker");
    even.add_broker(4);
    assert_eq!(even.wait(10), 1);
}
