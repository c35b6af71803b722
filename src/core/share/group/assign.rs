//! Divides the partitions of one topic among its subscribers. With more members than partitions, all partitions get the
//! same number of members, as with Apache Kafka's assignor `simple`.
//!
//! Members keep what they can, because a client releases the records of a partition that it loses.

/// Changes `assignments`, which has the sorted partitions of each subscriber, to a balanced assignment.
pub(super) fn balance(assignments: &mut [Vec<i32>], partitions: i32) {
    let count = usize::try_from(partitions).unwrap_or(0);
    if count == 0 || assignments.is_empty() {
        return assignments.iter_mut().for_each(Vec::clear);
    }
    let sharing = assignments.len().div_ceil(count);
    let (least, mut larger) = (count * sharing / assignments.len(), count * sharing % assignments.len());
    let mut vacancies = vec![sharing; count];
    let mut take = |partition: i32| {
        let vacancy = usize::try_from(partition).ok().and_then(|index| vacancies.get_mut(index));
        vacancy.filter(|left| **left > 0).map(|left| *left -= 1).is_some()
    };
    for own in assignments.iter_mut() {
        let (most, mut kept) = (least + usize::from(larger > 0), 0);
        own.retain(|partition| {
            let stays = kept < most && take(*partition);
            kept += usize::from(stays);
            stays
        });
        larger -= usize::from(kept > least);
    }
    // Each partition is offered once before any is offered twice, so no partition stays without a member.
    let rounds = (1..=sharing)
        .rev()
        .flat_map(|level| (0..count).filter(|it| vacancies[*it] >= level).collect::<Vec<_>>());
    let mut vacant: std::collections::VecDeque<i32> = rounds.map(|index| index as i32).collect();
    for size in [least, least + 1] {
        for own in assignments.iter_mut() {
            while own.len() < size
                && let Some(at) = vacant.iter().position(|partition| sharing == 1 || !own.contains(partition))
            {
                own.extend(vacant.remove(at));
            }
        }
    }
    assignments.iter_mut().for_each(|own| own.sort_unstable());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everybody_has_work_and_a_change_moves_little() {
        for partitions in 1..12 {
            let mut assignments: Vec<Vec<i32>> = Vec::new();
            for joins in (0..40).map(|step| step < 25) {
                if joins {
                    assignments.push(Vec::new())
                } else {
                    drop(assignments.remove(3))
                }
                let before = assignments.clone();
                balance(&mut assignments, partitions);
                let sizes = || assignments.iter().map(Vec::len);
                assert!(
                    sizes().min() > Some(0) && sizes().max() <= sizes().min().map(|it| it + 1),
                    "{assignments:?}"
                );
                assert!(
                    (0..partitions).all(|it| assignments.iter().any(|own| own.contains(&it))),
                    "{assignments:?}"
                );
                assert!(assignments.iter().all(|own| own.is_sorted_by(|a, b| a < b)), "{assignments:?}");
                let lost = before
                    .iter()
                    .zip(&assignments)
                    .flat_map(|(old, new)| old.iter().filter(|it| !new.contains(it)));
                assert!(lost.count() <= 2 * partitions as usize, "{before:?} to {assignments:?}");
            }
        }
    }
}
