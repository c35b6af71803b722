//! Compares everything with the standard library.
#![expect(clippy::disallowed_methods, reason = "the standard sort is the model")]

use super::*;
use crate::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

/// Large values make short chunks.
type Value = [u64; 30];
type Maps = (SortedMap<u64, Value>, BTreeMap<u64, Value>);

/// Takes from both ends at random.
fn assert_same<T: PartialEq + Debug>(
    mut ours: impl DoubleEndedIterator<Item = T>,
    mut model: impl DoubleEndedIterator<Item = T>,
    random: &mut Random,
) {
    let front_percent = random.below(3) * 50;
    loop {
        let (got, expected) = if random.chance(front_percent) {
            (ours.next(), model.next())
        } else {
            (ours.next_back(), model.next_back())
        };
        assert_eq!(got, expected);
        if got.is_none() {
            return assert_eq!((ours.next(), ours.next_back()), (None, None));
        }
    }
}

fn bound(key: u64, random: &mut Random) -> Bound<u64> {
    [Included(key), Included(key), Excluded(key), Excluded(key), Unbounded][random.below(5) as usize]
}

fn step((ours, model): &mut Maps, key: u64, random: &mut Random) {
    let (value, divisor) = ([random.next_u64(); 30], 1 + random.below(9));
    let keys = (bound(key, random), bound(key + 1 + random.below(150), random));
    // The change shows an entry that is visited twice, or not at all.
    let pick = |key: &u64, value: &mut Value| {
        value[0] ^= 1;
        key.is_multiple_of(divisor)
    };
    match random.below(40) {
        0 => assert_eq!((ours.retain(pick), ours.len()), (model.retain(pick), model.len())),
        1 | 2 => {
            let count = random.below(80) as usize;
            assert!(ours.extract_if(keys, pick).take(count).eq(model.extract_if(keys, pick).take(count)));
        }
        3..6 => {
            let entries = (key..key + random.below(120)).map(|key| (key, value));
            ours.extend(entries.clone());
            model.extend(entries);
        }
        6 => assert_same(ours.clone().into_iter(), model.clone().into_iter(), random),
        7 => assert_same(ours.values_mut(), model.values_mut(), random),
        8..10 => assert_same(ours.range(keys), model.range(keys), random),
        10..12 => assert_same(ours.range_mut(keys), model.range_mut(keys), random),
        12 if divisor == 1 => assert!(ours.split_off(&key).into_iter().eq(model.split_off(&key))),
        12..15 => assert_eq!(ours.pop_first(), model.pop_first()),
        15..18 => assert_eq!(ours.pop_last(), model.pop_last()),
        18..26 => assert_eq!(ours.remove(&key), model.remove(&key)),
        26..32 => assert_eq!(ours.insert(key, value), model.insert(key, value)),
        _ => assert_eq!(
            ours.entry(key).and_modify(|it| it[1] = 0).or_insert(value),
            model.entry(key).and_modify(|it| it[1] = 0).or_insert(value)
        ),
    }
    assert_eq!((ours.get(&key), ours.len()), (model.get(&key), model.len()));
}

#[test]
fn a_map_behaves_like_a_btree_map_and_keeps_its_chunks_filled() {
    let mut chunks_most = 0;
    for seed in 0..30 {
        let (mut maps, mut random) = (Maps::default(), Random::stream(seed, 0));
        for _ in 0..400 {
            step(&mut maps, random.below(1 + seed * seed), &mut random);
            let shape = maps.0.shape();
            assert!(shape.len() == 1 || shape.iter().all(|(len, _)| *len > 0), "{shape:?}");
            assert!(shape.iter().all(|(len, capacity)| *capacity <= 2 * len + 10), "{shape:?}");
            assert!(shape.len() <= 2 + maps.0.len() / 8, "{shape:?}");
            chunks_most = shape.len().max(chunks_most);
        }
        assert_eq!(format!("{:?}", maps.0), format!("{:?}", maps.1));
        assert_eq!(maps.0, maps.1.into_iter().rev().collect(), "the order of insertion doesn't matter");
    }
    assert!(chunks_most > 20);
}

#[test]
fn sets_relate_like_btree_sets() {
    let items = |bits: u32| (0..4).filter(move |bit| bits >> bit & 1 == 1);
    for bits in 0..256 {
        let [one, other] = [bits, bits >> 4].map(|bits| SortedSet::from_iter(items(bits)));
        let [first, second] = [bits, bits >> 4].map(|bits| BTreeSet::from_iter(items(bits)));
        assert!(one.difference(&other).eq(first.difference(&second)));
        assert!(one.intersection(&other).eq(first.intersection(&second)));
        assert_eq!(
            (one.is_subset(&other), one.is_disjoint(&other), one == other, one.cmp(&other)),
            (first.is_subset(&second), first.is_disjoint(&second), first == second, first.cmp(&second))
        );
    }
}

#[test]
fn sorting_is_stable() {
    let mut random = Random::stream(0, 0);
    for len in (0..70).cycle().take(700).chain([5000]) {
        let mut ours: Vec<_> = (0..len).map(|index| (random.below(1 + len / 2), index)).collect();
        let mut model = ours.clone();
        ours.order_by_key(|item| item.0);
        model.sort_by_key(|item| item.0);
        assert_eq!(ours, model);
    }
}
