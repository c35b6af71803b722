//! Lets the consumer of `ringlog-admin` use the console's requests.

use super::calls::{Cluster, Problem};
use super::topic::find;
use ringlog_admin::consumer::{Brokers, ConsumerConf};
use ringlog_admin::partitions::{self, FoundOffsets, Isolation};
use ringlog_admin::topology::TopicView;
use ringlog_admin::{Operation, Place};
use ringlog_base::{Order, SortedMap};
use ringlog_wire::generated::{FetchRequest, FetchResponse};
use std::time::{Duration, Instant};

/// A read ends after this time, also under a quota, because a browser waits for the page.
const READ_TIME_MAX: Duration = Duration::from_secs(30);

/// The size of one fetch.
pub(crate) const FETCH_BYTES: i32 = 1 << 20;

pub(crate) fn consumer_conf(isolation: Isolation, partition_bytes_max: i32) -> ConsumerConf {
    let (failure_max, stall_max) = (Duration::from_secs(5), READ_TIME_MAX);
    ConsumerConf {
        isolation,
        follows: false,
        partition_bytes_max,
        bytes_max: FETCH_BYTES,
        failure_max,
        stall_max,
    }
}

pub(crate) fn leader_of(cluster: &Cluster<'_>, (topic, index): &Place) -> Result<i32, Problem> {
    let leader = TopicView::from(&find(cluster, topic)?).leader(*index).filter(|it| it.id >= 0);
    leader.map(|it| it.id).ok_or_else(|| Problem::Unavailable(format!("{topic}-{index} has no leader.")))
}

/// One read from the cluster.
pub(crate) struct Reading<'a> {
    cluster: &'a Cluster<'a>,
    /// The leader of all partitions, if the caller knows it.
    leader: Option<i32>,
    /// A fetch asks for the partitions in the order of these numbers. Only the first one is sure to get records.
    pub(crate) ranks: SortedMap<i32, i64>,
    begun: Instant,
}

impl<'a> Reading<'a> {
    #[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
    pub(crate) fn begin(cluster: &'a Cluster<'a>, leader: Option<i32>) -> Self {
        Reading { cluster, leader, ranks: SortedMap::new(), begun: Instant::now() }
    }
}

impl Brokers for Reading<'_> {
    type Error = Problem;

    async fn find_leaders(&mut self, places: &[Place]) -> Result<SortedMap<i32, Vec<Place>>, Problem> {
        let mut leaders: SortedMap<i32, Vec<Place>> = SortedMap::new();
        for place in places {
            let leader = self.leader.map_or_else(|| leader_of(self.cluster, place), Ok)?;
            leaders.entry(leader).or_default().push(place.clone());
        }
        Ok(leaders)
    }

    async fn fetch(&mut self, mut requests: Vec<(i32, FetchRequest)>) -> Vec<Result<FetchResponse, Problem>> {
        for topic in requests.iter_mut().flat_map(|(_, request)| &mut request.topics) {
            topic.partitions.order_by_key(|it| self.ranks.get(&it.partition).copied());
        }
        requests.into_iter().map(|(id, request)| self.cluster.run(partitions::fetch(id, request))).collect()
    }

    async fn look_up(&mut self, operation: Operation<FoundOffsets>) -> Result<FoundOffsets, Problem> {
        self.cluster.run(operation)
    }

    fn may_repeat(&self, problem: &Problem) -> bool {
        matches!(problem, Problem::Unavailable(_))
    }

    #[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
    async fn wait(&mut self, time: Duration) -> Result<(), Problem> {
        if self.now() + time > READ_TIME_MAX {
            let text =
                "The records haven't arrived yet, because of a quota or a slow object store. Try again.";
            return Err(Problem::Unavailable(text.to_owned()));
        }
        std::thread::sleep(time);
        Ok(())
    }

    fn now(&self) -> Duration {
        self.begun.elapsed()
    }
}
