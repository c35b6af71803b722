//! The leaders of all partitions, shared by the clients of one thread. Any client may request a refresh.

use super::context::ThreadContext;
use ringlog_admin::retry::RETRY_PAUSE;
use ringlog_admin::topology::{Addresses, Leader, Topology};
use ringlog_client::{BrokerPool, PartitionKey, connect_to_any, request_metadata};
use ringlog_io::Runtime as _;
use ringlog_rt::AutoResetEvent;
use std::cell::RefCell;

/// One thread's view of the cluster.
pub(super) struct Leaders {
    brokers: RefCell<Addresses>,
    /// The leaders in the order of the run's partitions, because each batch looks its leader up.
    leaders: RefCell<Vec<Leader>>,
    refresh_requested: AutoResetEvent,
}

impl Leaders {
    pub(super) fn new(topology: &Topology, topics: &[String], partitions: &[PartitionKey]) -> Self {
        let (brokers, leaders) = (topology.brokers.clone().into(), read(topology, topics, partitions).into());
        Leaders { brokers, leaders, refresh_requested: AutoResetEvent::default() }
    }

    /// The node ID of the partition's leader; -1 without a leader.
    pub(super) fn of(&self, part: usize) -> i32 {
        self.leaders.borrow()[part].id
    }

    /// A broker's HOST:PORT.
    pub(super) fn address(&self, broker: i32) -> Option<String> {
        self.brokers.borrow().get(&broker).cloned()
    }

    /// Requests a refresh of the leaders.
    pub(super) fn refresh(&self) {
        self.refresh_requested.set();
    }

    /// Refreshes the thread's leaders whenever `refresh` was called. Calls `changed` when a leader has changed.
    pub(super) async fn run(ctx: &ThreadContext, changed: impl Fn()) {
        let Leaders { brokers, leaders, refresh_requested } = &ctx.leaders;
        let (mut pool, mut turn) = (BrokerPool::new(&ctx.load.bootstrap, brokers.borrow().clone()), 0);
        loop {
            refresh_requested.wait().await;
            let (mut has_changed, mut is_whole) = (false, false);
            if let Some(found) = ask(ctx, &mut pool, turn).await {
                let (mut known, reported) =
                    (leaders.borrow_mut(), read(&found, &ctx.topics, &ctx.partitions));
                let new = Vec::from_iter(known.iter().zip(reported).map(|(old, new)| old.updated_by(new)));
                (has_changed, is_whole) = (new != *known, new.iter().all(|leader| leader.id >= 0));
                *known = new;
                pool.learn(found.brokers.clone());
                brokers.replace(found.brokers);
            }
            if has_changed {
                changed();
            } else {
                // A client has reported outdated leaders, so another broker may know newer leaders.
                pool.disconnect(None);
                turn += 1;
            }
            if !is_whole {
                refresh_requested.set();
            }
            ctx.world.sleep(RETRY_PAUSE).await;
        }
    }
}

async fn ask(ctx: &ThreadContext, pool: &mut BrokerPool, turn: usize) -> Option<Topology> {
    if !pool.has(None) {
        // The bootstrap addresses take turns too, because outdated metadata may lack the other brokers.
        let mut addresses = pool.brokers_first(0);
        let first = turn.checked_rem(addresses.len())?;
        addresses.rotate_left(first);
        pool.keep(None, connect_to_any(&ctx.world.shared(), &ctx.connect_options, &addresses).await.ok()?);
    }
    request_metadata(pool.get(None)?, &ctx.topics).await.ok()
}

fn read(topology: &Topology, topics: &[String], partitions: &[PartitionKey]) -> Vec<Leader> {
    let leader = |&(topic, partition): &PartitionKey| topology.leader(topics.get(topic as usize)?, partition);
    partitions.iter().map(|key| leader(key).unwrap_or(Leader::NONE)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_admin::topology::TopicView;

    #[test]
    fn leaders_are_found_by_place() {
        let partitions = vec![Leader { id: 3, ..Leader::NONE }, Leader::NONE];
        let topology = Topology {
            brokers: [(3, "h:1".to_owned())].into(),
            topics: [("t".into(), TopicView { partitions, ..TopicView::default() })].into(),
            ..Topology::default()
        };
        let leaders = Leaders::new(&topology, &["t".to_owned()], &[(0, 0), (0, 1), (0, 2)]);
        assert_eq!((leaders.of(0), leaders.of(1), leaders.of(2)), (3, -1, -1));
        assert_eq!((leaders.address(3).as_deref(), leaders.address(4)), (Some("h:1"), None));
    }
}
