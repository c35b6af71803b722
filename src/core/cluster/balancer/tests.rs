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
        let balancer = Balancer::new(BalanceGoals { evens_brokers: true, ..BalanceGoals::default() });
        let mut it = Fixture { state: ClusterState::new("c"), balancer, now: Duration::ZERO };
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
                let done = [CommandOutcome::Reassigned(vec![Ok(()); step.moves.len()]), CommandOutcome::Done];
                let outcomes = Vec::from_iter(step.commands().into_iter().map(|it| self.run(it)));
                assert!(done.starts_with(&outcomes), "{outcomes:?}");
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

const INTERNAL: [&str; 3] = ["__consumer_offsets", "__transaction_state", "__share_group_state"];

impl Fixture {
    /// One broker with the internal topics and one other topic. Three replicas are configured, and `auto.balance` is off.
    fn single() -> Self {
        let mut it = Fixture::new(1);
        it.elect_controller();
        INTERNAL.iter().chain(&["own"]).for_each(|name| it.create(name, 12, 1));
        it
    }

    fn elect_controller(&mut self) {
        let internal = InternalReplicas { groups: 3, transactions: 3, transactions_min_isr: 2 };
        self.balancer = Balancer::new(BalanceGoals { internal, evens_brokers: false });
    }

    /// The replication factors that a topic's partitions have.
    fn factors(&self, name: &str) -> Vec<usize> {
        let partitions = &self.state.topic(name).unwrap().partitions;
        Vec::from_iter(partitions.iter().map(|it| it.replicas.len()).collect::<SortedSet<_>>())
    }

    fn set(&mut self, target: ConfigTarget, name: &str, edit: ConfigEdit) {
        self.run(Command::EditConfigs { target, edits: vec![(name.to_owned(), edit)] });
    }
}

#[test]
fn internal_topics_grow_with_the_cluster_up_to_the_configured_factor() {
    let mut it = Fixture::single();
    assert_eq!(it.settle(), 0);
    for (id, factor, min_isr) in [(2, 2, 1), (3, 3, 2), (4, 3, 2)] {
        it.add_broker(id);
        it.wait(40);
        it.elect_controller();
        assert_eq!(it.wait(100), 0, "a new controller waits for the moves in progress");
        it.catch_up();
        it.settle();
        assert_eq!(INTERNAL.map(|name| it.factors(name)), [[factor]; 3]);
        let min_isrs = INTERNAL.map(|name| it.state.min_insync_replicas(it.state.topic(name).unwrap()));
        assert_eq!((min_isrs, it.factors("own")), ([1, min_isr, 1], vec![1]));
    }
    assert_eq!(it.loads(), [(48, 48), (36, 0), (36, 0), (0, 0)]);
}

#[test]
fn new_replicas_of_internal_topics_go_to_other_racks_and_only_to_brokers_in_service() {
    let mut it = Fixture::single();
    for (id, rack) in (1..).zip(["a", "a", "b", "c", "d", "e", "f"]) {
        let entry = BrokerEntry { rack: Some(rack.into()), fenced: id == 7, ..BrokerEntry::example() };
        it.state.apply(&MetadataRecord::Broker { id: NodeId(id), entry });
    }
    it.set(ConfigTarget::Broker(NodeId(3)), MAINTENANCE_KEY, ConfigEdit::Set("true".to_owned()));
    it.set(ConfigTarget::Broker(NodeId(4)), CORDON_KEY, ConfigEdit::Set("*".to_owned()));
    it.settle();
    assert_eq!(Vec::from_iter(it.loads().iter().map(|load| load.0)), [48, 0, 0, 0, 36, 36, 0]);
}

#[test]
fn replicas_that_an_operator_has_removed_dont_return() {
    let mut it = Fixture::single();
    (2..=3).for_each(|id| it.add_broker(id));
    it.settle();
    let replicas = Some(vec![NodeId(1), NodeId(2)]);
    let moves = vec![Reassignment { topic: INTERNAL[0].into(), partition: PartitionIndex(0), replicas }];
    it.run(Command::Reassign { moves, factor_may_change: true });
    it.run(Command::SetConfigs { target: ConfigTarget::Brokers, configs: SortedMap::new() });
    it.add_broker(4);
    it.elect_controller();
    assert_eq!((it.settle(), it.factors(INTERNAL[0])), (0, vec![2, 3]));
    it.set(ConfigTarget::Brokers, crate::growth::REDUCED_KEY, ConfigEdit::Remove);
    assert_eq!((it.settle(), it.factors(INTERNAL[0])), (1, vec![3]));
}

#[test]
fn growth_that_was_cancelled_goes_on_after_a_pause() {
    let mut it = Fixture::single();
    it.add_broker(2);
    assert_eq!(it.wait(60), 1);
    it.reassign(it.balancer.cancel(&it.state));
    assert_eq!((it.wait(600), it.wait(60)), (0, 1));
}
