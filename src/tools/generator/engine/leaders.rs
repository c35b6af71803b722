//! The leaders of all partitions, shared by the clients of one thread. Any client may request a refresh.

use super::context::ThreadContext;
use ringlog_client::{BrokerConnection, PartitionKey, Topology, connect_to_any, request_metadata};
use ringlog_io::Runtime as _;
use ringlog_rt::AutoResetEvent;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum interval between two metadata requests.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The brokers, and the leader of each partition.
#[derive(Clone, Debug, Default)]
struct ClusterView {
    brokers: BTreeMap<i32, String>,
    /// Node ID of the leader, and the leader epoch.
    leaders: Vec<(i32, i32)>,
}

impl ClusterView {
    /// Merges the metadata from a broker's response. A partition keeps its known leader if the response has a lower
    /// leader epoch: a broker that is cut off from the others may report leaders that have been replaced (KIP-320).
    fn updated_by(&self, response: ClusterView) -> ClusterView {
        let newer = |(view, response): (&(i32, i32), &(i32, i32))| {
            if response.1 < view.1 { *view } else { *response }
        };
        let leaders = self.leaders.iter().zip(&response.leaders).map(newer).collect();
        ClusterView { brokers: response.brokers, leaders }
    }
}

/// One thread's view of the cluster.
pub(super) struct Leaders {
    view: RefCell<ClusterView>,
    refresh_requested: AutoResetEvent,
}

impl Leaders {
    pub(super) fn new(topology: &Topology, topics: &[String], partitions: &[PartitionKey]) -> Self {
        let view = RefCell::new(read(topology, topics, partitions));
        Leaders { view, refresh_requested: AutoResetEvent::default() }
    }

    /// The node ID of the partition's leader; -1 without a leader.
    pub(super) fn of(&self, part: usize) -> i32 {
        self.view.borrow().leaders[part].0
    }

    /// A broker's HOST:PORT.
    pub(super) fn address(&self, broker: i32) -> Option<String> {
        self.view.borrow().brokers.get(&broker).cloned()
    }

    /// Requests a refresh of the leaders.
    pub(super) fn refresh(&self) {
        self.refresh_requested.set();
    }

    /// Refreshes the thread's leaders whenever `refresh` was called. Calls `changed` when a leader has changed.
    pub(super) async fn run(ctx: &ThreadContext, changed: impl Fn()) {
        let Leaders { view, refresh_requested } = &ctx.leaders;
        let mut connection: Option<BrokerConnection> = None;
        let mut first = 0;
        loop {
            refresh_requested.wait().await;
            let mut addresses: Vec<String> = view.borrow().brokers.values().cloned().collect();
            addresses.extend(ctx.load.bootstrap.iter().cloned());
            if connection.is_none() && !addresses.is_empty() {
                let count = addresses.len();
                addresses.rotate_left(first % count);
                connection = connect_to_any(&ctx.world.shared(), &ctx.connect_options, &addresses).await.ok();
            }
            let found = match &mut connection {
                Some(open) => request_metadata(open, &ctx.topics).await.ok(),
                None => None,
            };
            match found {
                Some(found) => {
                    let new = view.borrow().updated_by(read(&found, &ctx.topics, &ctx.partitions));
                    let whole = new.leaders.iter().all(|(leader, _)| *leader >= 0);
                    let same = new.leaders == view.borrow().leaders;
                    *view.borrow_mut() = new;
                    if same {
                        // A client reported outdated leaders, but this broker knows no newer leaders. Ask another
                        // broker next.
                        connection = None;
                        first += 1;
                    } else {
                        changed();
                    }
                    if !whole {
                        refresh_requested.set();
                    }
                }
                None => {
                    connection = None;
                    first += 1;
                    refresh_requested.set();
                }
            }
            ctx.world.sleep(REFRESH_INTERVAL).await;
        }
    }
}

fn read(topology: &Topology, topics: &[String], partitions: &[PartitionKey]) -> ClusterView {
    let leader = |(topic, partition): &PartitionKey| {
        let info = topics.get(*topic as usize).and_then(|name| topology.topics.get(name));
        let place = usize::try_from(*partition).unwrap_or(usize::MAX);
        info.and_then(|info| Some((*info.leaders.get(place)?, *info.epochs.get(place)?))).unwrap_or((-1, -1))
    };
    ClusterView { brokers: topology.brokers.clone(), leaders: partitions.iter().map(leader).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_client::TopicInfo;

    #[test]
    fn leaders_are_found_by_place() {
        let topology = Topology {
            brokers: [(3, "h:1".to_owned())].into(),
            topics: [(
                "t".to_owned(),
                TopicInfo { leaders: vec![3, -1], epochs: vec![5, 6], ..TopicInfo::default() },
            )]
            .into(),
            ..Topology::default()
        };
        let leaders = Leaders::new(&topology, &["t".to_owned()], &[(0, 0), (0, 1), (0, 2)]);
        assert_eq!((leaders.of(0), leaders.of(1), leaders.of(2)), (3, -1, -1));
        assert_eq!((leaders.address(3).as_deref(), leaders.address(4)), (Some("h:1"), None));
    }

    #[test]
    fn a_leader_isnt_replaced_by_an_earlier_one() {
        let view = |leaders| ClusterView { brokers: BTreeMap::new(), leaders };
        let now = view(vec![(1, 5), (2, 5), (1, -1)]);
        assert_eq!(now.updated_by(view(vec![(2, 4), (1, 6), (2, -1)])).leaders, [(1, 5), (1, 6), (2, -1)]);
        assert_eq!(now.updated_by(view(vec![(-1, 5), (2, 5), (2, 0)])).leaders, [(-1, 5), (2, 5), (2, 0)]);
    }
}
