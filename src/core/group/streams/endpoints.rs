//! Tells interactive queries which instance has the state of each partition.
//!
//! Kafka Streams hashes a key by the number of active partitions that it finds in this list (KAFKA-20887). So the list must
//! have every task, also a task that is between two members. Releases before 4.4 keep only one entry of each endpoint
//! (KAFKA-20782), so the threads of an instance share an entry.

use super::StreamsGroup;
use super::member::of_role;
use ringlog_base::SortedMap;
use ringlog_streams::{Role, Task};
use ringlog_wire::generated::streams_group_heartbeat_response::{Endpoint, EndpointToPartitions};

/// `None` while some tasks wait for an assignment. The members then keep their former list.
pub(super) fn list(group: &StreamsGroup) -> Option<Vec<EndpointToPartitions>> {
    let counts = group.layout().map_or(&[][..], |layout| layout.tasks());
    let mut owners = Vec::from_iter(counts.iter().map(|count| vec![None; count.unsigned_abs() as usize]));
    let members = || {
        group
            .members()
            .values()
            .map(|it| (it.profile.user_endpoint.as_ref().map(|at| (&at.host, at.port)), it))
    };
    let future = members().flat_map(|(at, it)| of_role(&it.target, Role::Active).map(move |task| (at, task)));
    let present = members().flat_map(|(at, it)| it.assigned(Role::Active).map(move |task| (at, task)));
    for (at, (index, partition)) in future.chain(present) {
        if let Some(owner) =
            owners.get_mut(index).and_then(|all| all.get_mut(partition.unsigned_abs() as usize))
        {
            *owner = Some(at);
        }
    }
    if owners.iter().flatten().any(Option::is_some) && owners.iter().flatten().any(Option::is_none) {
        return None;
    }
    let mut tasks = SortedMap::<_, [Vec<Task>; 2]>::new();
    for (at, it) in members().filter_map(|(at, it)| Some((at?, it))) {
        tasks.entry(at).or_default()[1].extend(it.assigned(Role::Standby).chain(it.assigned(Role::Warmup)));
    }
    for (index, all) in owners.into_iter().enumerate() {
        for (partition, at) in (0..).zip(all).filter_map(|(partition, at)| Some((partition, at??))) {
            tasks.entry(at).or_default()[0].push((index, partition));
        }
    }
    let entries = tasks.into_iter().map(|((host, port), tasks)| {
        let [active_partitions, standby_partitions] = tasks.map(|it| group.partitions(it));
        EndpointToPartitions {
            user_endpoint: Endpoint { host: host.clone(), port },
            active_partitions,
            standby_partitions,
        }
    });
    Some(entries.collect())
}
