use super::*;
use ringlog_base::random::Random;
use ringlog_seeds::Seeds;

fn placements(racks: &[(i32, &str)], replicas: &[&[i32]]) -> Placements {
    let broker = |&(id, rack): &(i32, &str)| {
        let rack = Some(rack.to_owned()).filter(|name| !name.is_empty());
        Broker { id, rack, is_balanced: true }
    };
    let partition =
        |replicas: &&[i32]| Partition { topic: 0, replicas: replicas.to_vec(), bytes: 100, traffic: 100 };
    Placements::new(racks.iter().map(broker).collect(), replicas.iter().map(partition).collect())
}

impl Placements {
    fn apply(&mut self, changes: &[Change]) {
        changes.iter().for_each(|(index, replicas)| self.set_replicas(*index, replicas.clone()));
    }

    /// The number of replicas that have to be copied.
    fn copies(&self, changes: &[Change]) -> usize {
        let new = |(index, replicas): &Change| {
            replicas.iter().filter(|id| !self.partitions[*index].replicas.contains(id)).count()
        };
        changes.iter().map(new).sum()
    }

    /// For each partition, the number of replicas that share a rack with an earlier one.
    fn rack_neighbours(&self) -> Vec<usize> {
        let of = |partition: &Partition| {
            let racks = partition.replicas.iter().filter_map(|id| self.brokers[id].rack.as_ref());
            racks.clone().count() - racks.collect::<SortedSet<_>>().len()
        };
        self.partitions.iter().map(of).collect()
    }
}

/// Generates a cluster with randomly placed replicas.
fn draw(random: &mut Random) -> Placements {
    let mut below = |bound: usize| usize::try_from(random.below(bound as u64)).expect("small");
    let (count, racks) = (2 + below(7), below(4));
    let ids: Vec<i32> = (1..).take(count).collect();
    let broker = |id: &i32| {
        let rack = (racks > 0).then(|| below(racks).to_string());
        Broker { id: *id, rack, is_balanced: below(6) > 0 }
    };
    let brokers = ids.iter().map(broker).collect();
    let (factor, used) = (1 + below(count.min(3)), 1 + below(count));
    let partition = |_| {
        let mut free = ids[..used.max(factor)].to_vec();
        let replicas = (0..factor).map(|_| free.remove(below(free.len()))).collect();
        Partition { topic: 0, replicas, bytes: 1, traffic: 1 }
    };
    let partitions = (0..40).map(partition).collect();
    Placements::new(brokers, partitions)
}

#[test]
fn a_drained_broker_has_nothing_left_and_others_share_it() {
    let brokers = [(1, ""), (2, ""), (3, ""), (4, "")];
    let all = placements(&brokers, &[&[1, 2], &[1, 3], &[2, 3], &[3, 1], &[4, 2]]);
    let changes = all.clone().drain(&SortedSet::from([1])).expect("three brokers are left");
    assert_eq!(changes, [(0, vec![4, 2]), (1, vec![4, 3]), (3, vec![3, 2])]);
    assert_eq!(all.copies(&changes), 3);
}

#[test]
fn racks_are_kept_apart_while_there_is_another() {
    let brokers = [(1, "a"), (2, "b"), (3, "a"), (4, "b")];
    let all = || placements(&brokers, &[&[1, 2], &[4, 3]]);
    let drained = |ids: &[i32]| all().drain(&ids.iter().copied().collect());
    assert_eq!(drained(&[2]), Ok(vec![(0, vec![1, 4])]), "3 has as much, but is in the rack of 1");
    assert_eq!(drained(&[2, 4]), Ok(vec![(0, vec![1, 3]), (1, vec![1, 3])]));
    assert_eq!(drained(&[2, 3, 4]), Err(0), "one broker can't have two replicas");
}

#[test]
fn a_new_broker_gets_its_share_of_replicas_and_leaders() {
    let brokers = [(1, ""), (2, ""), (3, "")];
    let old: Vec<&[i32]> = (0..12).map(|n| if n < 6 { &[1, 2][..] } else { &[2, 1][..] }).collect();
    let mut all = placements(&brokers, &old);
    let changes = all.clone().balance(usize::MAX);
    assert_eq!(all.copies(&changes), 8, "nothing moves in vain");
    all.apply(&changes);
    let load = Load { replicas: 8, leaders: 4, bytes: 800 };
    assert!(all.loads.values().all(|one| *one == load), "{:?}", all.loads);
}

#[test]
fn balance_never_puts_both_replicas_into_one_rack() {
    let brokers = [(1, "a"), (2, "b"), (3, "b")];
    let all = placements(&brokers, &[&[1, 2], &[1, 2], &[1, 2], &[1, 2]]);
    let changes = all.clone().balance(usize::MAX);
    assert!(changes.iter().all(|(_, replicas)| replicas.contains(&1)), "{changes:?}");
    assert_eq!(all.copies(&changes), 2);
}

#[test]
fn more_replicas_go_to_other_racks_and_fewer_leave_the_fullest() {
    let brokers = [(1, "a"), (2, "a"), (3, "b"), (4, "c")];
    let all = || placements(&brokers, &[&[1], &[2], &[1, 2, 3], &[4, 1, 3]]);
    assert_eq!(all().set_factor([0, 1], 2), Ok(vec![(0, vec![1, 4]), (1, vec![2, 3])]));
    assert_eq!(all().set_factor([2, 3], 2), Ok(vec![(2, vec![1, 3]), (3, vec![4, 3])]));
    assert_eq!(all().set_factor([2], 0), Ok(vec![(2, vec![1])]), "the leader stays");
    assert_eq!(all().set_factor([0, 3], 5), Err(0));
}

#[test]
fn small_steps_lead_to_an_even_cluster_and_then_end() {
    Seeds::new(200, 2000).run(|seed| {
        let mut random = Random::new(seed);
        let mut all = draw(&mut random);
        let (first, limit) = (all.clone(), 1 + usize::try_from(random.below(5)).expect("small"));
        let (mut steps, mut copies) = (0, 0);
        loop {
            let changes = all.clone().balance(limit);
            if changes.is_empty() {
                break;
            }
            assert!(changes.len() <= limit, "seed {seed}: {changes:?}");
            copies += all.copies(&changes);
            let racks = all.rack_neighbours();
            all.apply(&changes);
            let no_worse = all.rack_neighbours().iter().zip(racks).all(|(after, before)| *after <= before);
            assert!(no_worse, "seed {seed}: replicas share a rack: {changes:?}");
            steps += 1;
            assert!(steps < 200, "seed {seed}: it goes on for ever");
        }
        check_end(seed, &first, &all, copies);
    });
}

fn check_end(seed: u64, first: &Placements, all: &Placements, copies: usize) {
    for (before, after) in first.partitions.iter().zip(&all.partitions) {
        let brokers: SortedSet<&i32> = after.replicas.iter().collect();
        assert_eq!((brokers.len(), after.replicas.len()), (before.replicas.len(), before.replicas.len()));
    }
    let (balanced, others): (Vec<&Broker>, Vec<&Broker>) =
        all.brokers.values().partition(|broker| broker.is_balanced);
    assert!(others.iter().all(|it| all.loads[&it.id] == first.loads[&it.id]), "seed {seed}: left alone");
    let has_racks = all.brokers.values().any(|broker| broker.rack.is_some());
    if has_racks || balanced.is_empty() {
        return;
    }
    let numbers = || balanced.iter().map(|broker| all.loads[&broker.id].replicas);
    let spread = numbers().max().unwrap_or(0) - numbers().min().unwrap_or(0);
    assert!(spread <= 1, "seed {seed}: {:?}", all.loads);
    let gained =
        |broker: &&Broker| all.loads[&broker.id].replicas.saturating_sub(first.loads[&broker.id].replicas);
    assert_eq!(copies, balanced.iter().map(gained).sum(), "seed {seed}: nothing moves twice");
}

/// Three brokers have some topics of unrelated sizes and traffic and an empty one, and two brokers join them.
fn grown(random: &mut Random) -> Placements {
    let mut partitions = Vec::new();
    for topic in 0..2 + usize::try_from(random.below(4)).expect("small") {
        let (count, size) =
            if topic == 0 { (50, 0) } else { (20 + random.below(30), 1000 << random.below(8)) };
        let rate = size.min(1) * (1000 << random.below(8));
        for _ in 0..count {
            let mut replicas = vec![1, 2, 3];
            replicas.rotate_left(partitions.len() % 3);
            let bytes = (size + random.below(size + 1)).cast_signed();
            let traffic = (rate + random.below(4 * rate + 1)).cast_signed();
            partitions.push(Partition { topic, replicas, bytes, traffic });
        }
    }
    Placements::new(
        placements(&[(1, ""), (2, ""), (3, ""), (4, ""), (5, "")], &[]).brokers.into_values().collect(),
        partitions,
    )
}

#[test]
fn one_balance_evens_each_topic_and_the_bytes_of_replicas_and_the_traffic_of_leaders() {
    Seeds::new(40, 2000).run(|seed| {
        let mut all = grown(&mut Random::new(seed));
        all.apply(&all.clone().balance(usize::MAX));
        let each = |of: &dyn Fn(i32, &Partition) -> i64| {
            [1, 2, 3, 4, 5].map(|id| all.partitions.iter().map(|it| of(id, it)).sum::<i64>())
        };
        let bytes = each(&|id, it| it.bytes * i64::from(it.replicas.contains(&id)));
        let traffic = each(&|id, it| it.traffic * i64::from(it.replicas[0] == id));
        for loads in [bytes, traffic] {
            let mean = loads.iter().sum::<i64>() / 5;
            assert!(loads.iter().all(|it| (it - mean).abs() * 100 <= mean * 15), "seed {seed}: {loads:?}");
        }
        let counts = each(&|id, it| i64::from(it.topic == 1 && it.replicas.contains(&id)));
        assert!(
            counts.iter().all(|one| counts.iter().all(|other| one - other <= 1)),
            "seed {seed}: {counts:?}"
        );
        assert_eq!(all.balance(usize::MAX), [], "seed {seed}: a second run moves nothing");
    });
}
