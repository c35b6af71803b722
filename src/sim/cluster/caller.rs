//! A client of a cluster. It has the connections of the commands, and repeats what fails.

use crate::broker::SimNode;
use crate::cluster::{CLIENTS, Cluster};
use crate::disk::Disk;
use crate::net;
use crate::world::SimRuntime;
use bytes::Bytes;
use ringlog_admin::partitions::{self, EARLIEST, Isolation, LATEST};
use ringlog_admin::{CoordinatorType, Operation, Place, cluster, topics};
use ringlog_base::{ErrorCode, Offset, SortedMap, SortedSet};
use ringlog_connection::{BrokerConnection, ConnectOptions};
use ringlog_io::{FlushScope, World};
use ringlog_wire::batch::{EndMarker, iter_batches, visit_records};
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ringlog_wire::generated::fetch_response::PartitionData;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use std::rc::Rc;
use std::time::Duration;

/// How long a client waits for a response.
const TIMEOUT: Duration = Duration::from_secs(12);

/// A run fails if something takes longer, which is more than all its faults last.
const PATIENCE: Duration = Duration::from_secs(150);

/// The broker that a request is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum To {
    Any,
    Leader(Place),
    Group(&'static str),
    Transaction(&'static str),
}

/// What a consumer can see of a record or a marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) leader_epoch: i32,
    pub(super) producer: i64,
    pub(super) timestamp: i64,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) is_marker: bool,
    /// Only `read_committed` shows it.
    pub(super) is_aborted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Log {
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) records: SortedMap<Offset, Record>,
}

impl Log {
    /// Adds the records of a fetch at `end`.
    pub(super) fn extend(&mut self, data: &PartitionData) {
        let bytes = Bytes::from(data.records.iter().flat_map(|it| it.0.concat()).collect::<Vec<u8>>());
        let (mut ahead, mut aborting) =
            (data.aborted_transactions.clone().unwrap_or_default(), SortedSet::new());
        for (at, meta) in iter_batches(&bytes) {
            let (batch, producer) = (&bytes[at..at + meta.bytes], meta.producer_id.0);
            assert!(meta.crc_fits(batch), "the batch at {} is damaged", meta.base_offset);
            aborting.extend(
                ahead.extract_if(.., |it| it.first_offset <= meta.last_offset()).map(|it| it.producer_id),
            );
            if EndMarker::read(batch).is_some_and(|marker| !marker.committed) {
                aborting.remove(&producer);
            }
            let is_aborted = meta.is_transactional() && !meta.is_control() && aborting.contains(&producer);
            let visited = visit_records(batch, |it| {
                let (key, value) = (it.key.map(<[u8]>::to_vec), it.value.map(<[u8]>::to_vec));
                let (leader_epoch, is_marker) = (meta.leader_epoch.0, meta.is_control());
                let record = Record {
                    leader_epoch,
                    producer,
                    timestamp: it.timestamp,
                    key,
                    value,
                    is_marker,
                    is_aborted,
                };
                self.records.extend((it.offset >= self.end).then_some((it.offset, record)));
            });
            visited.expect("a batch can be read");
            self.end = self.end.max(meta.last_offset() + 1);
        }
    }
}

pub(super) fn client_address(node: &SimNode) -> String {
    node.conf().cluster.peer_advertised.replace("9093", "9092")
}

pub(super) struct Caller {
    pub(super) cluster: Rc<Cluster>,
    world: World,
    open: SortedMap<To, BrokerConnection>,
}

impl Caller {
    pub(super) fn new(cluster: &Rc<Cluster>) -> Self {
        let (exec, network) = (cluster.exec.clone(), cluster.network.clone());
        let world = Rc::new(SimRuntime {
            disk: Rc::new(Disk::new(exec.clone(), FlushScope::File)),
            exec,
            group: CLIENTS,
            network,
            host: net::CLIENTS,
        });
        Caller { cluster: cluster.clone(), world, open: SortedMap::new() }
    }

    async fn open(&self, broker: i32) -> Option<BrokerConnection> {
        let node = self.cluster.nodes.iter().find(|node| node.id() == broker)?;
        let address = client_address(node);
        let options = ConnectOptions::new("sim", TIMEOUT, None, None);
        BrokerConnection::open_within(&self.world, &address, &options, Duration::from_secs(1)).await.ok()
    }

    pub(super) async fn connection(&mut self, to: &To) -> Option<&mut BrokerConnection> {
        if !self.open.contains_key(to) {
            let any = 1 + self.cluster.exec.below(self.cluster.layout.brokers.unsigned_abs().into());
            let mut any = self.open(any.try_into().expect("small")).await?;
            let broker = match to {
                To::Any => None,
                To::Leader((name, index)) => {
                    let mut found =
                        any.run(&topics::metadata(Some(std::slice::from_ref(name)))).await.ok()?;
                    let partitions = found.topics.pop()?.partitions;
                    Some(partitions.iter().find(|it| it.partition_index == *index)?.leader_id)
                }
                To::Group(name) => {
                    Some(any.run(&cluster::find_coordinator(CoordinatorType::Group, name)).await.ok()?.0)
                }
                To::Transaction(id) => {
                    Some(any.run(&cluster::find_coordinator(CoordinatorType::Transaction, id)).await.ok()?.0)
                }
            };
            let connection = match broker {
                None => any,
                Some(broker) => self.open(broker).await?,
            };
            self.open.insert(to.clone(), connection);
        }
        self.open.get_mut(to)
    }

    pub(super) fn disconnect(&mut self) {
        self.open.clear();
    }

    /// Performs an operation once. After a failure, the next attempt looks for its broker again.
    pub(super) async fn attempt<T>(&mut self, to: &To, operation: &Operation<T>) -> Option<T> {
        let result = self.connection(to).await?.run(operation).await;
        result.map_err(|error| (tracing::debug!(%error, "an attempt fails"), self.open.remove(to))).ok()
    }

    /// Repeats an attempt, with new connections, until it has a result.
    pub(super) async fn until<T>(
        &mut self,
        what: &str,
        mut attempt: impl AsyncFnMut(&mut Self) -> Option<T>,
    ) -> T {
        let until = self.cluster.exec.now() + PATIENCE;
        loop {
            if let Some(result) = attempt(self).await {
                return result;
            }
            assert!(self.cluster.exec.now() < until, "{what}: not so after {PATIENCE:?}");
            self.disconnect();
            self.cluster.exec.sleep(self.cluster.exec.micros(10_000, 300_000)).await;
        }
    }

    pub(super) async fn run<T>(&mut self, to: &To, operation: &Operation<T>) -> T {
        let what = format!("{} succeeds at {to:?}", operation.request.api.name);
        self.until(&what, async |caller| caller.attempt(to, operation).await).await
    }

    pub(super) async fn topic(&mut self, name: &str) -> MetadataResponseTopic {
        let operation = topics::metadata(Some(&[name.to_owned()]));
        let find = async |caller: &mut Self| {
            caller.attempt(&To::Any, &operation).await?.topics.pop().filter(|it| it.error_code == 0)
        };
        self.until("the topic exists", find).await
    }

    pub(super) async fn try_offset(
        &mut self,
        place: &Place,
        timestamp: i64,
        isolation: Isolation,
    ) -> Option<Offset> {
        let operation = partitions::offsets(-1, std::slice::from_ref(place), timestamp, isolation);
        self.attempt(&To::Leader(place.clone()), &operation).await?.pop()?.1.ok()?
    }

    /// Fetches once. The only error code of a result is OFFSET_OUT_OF_RANGE.
    pub(super) async fn try_fetch(
        &mut self,
        place: &Place,
        offset: Offset,
        isolation: Isolation,
    ) -> Option<PartitionData> {
        let partition = FetchPartition {
            partition: place.1,
            fetch_offset: offset,
            partition_max_bytes: 256 << 10,
            ..Default::default()
        };
        let topics = vec![FetchTopic {
            topic: place.0.as_str().into(),
            partitions: vec![partition],
            ..Default::default()
        }];
        let request = FetchRequest {
            max_bytes: 256 << 10,
            isolation_level: isolation as i8,
            topics,
            ..Default::default()
        };
        let to = To::Leader(place.clone());
        let data =
            self.attempt(&to, &partitions::fetch(-1, request)).await?.responses.pop()?.partitions.pop()?;
        if data.error_code != 0 && data.error_code != ErrorCode::OffsetOutOfRange.code() {
            self.open.remove(&to);
            return None;
        }
        Some(data)
    }

    /// The log start offset and the high watermark.
    pub(super) async fn range(&mut self, place: &Place) -> (Offset, Offset) {
        let find = async |caller: &mut Self| {
            let start = caller.try_offset(place, EARLIEST, Isolation::ReadUncommitted).await?;
            Some((start, caller.try_offset(place, LATEST, Isolation::ReadUncommitted).await?))
        };
        self.until("the partition has offsets", find).await
    }

    /// Reads a partition up to the end that it has now, which must come with `read_committed` too.
    pub(super) async fn read(&mut self, place: &Place, isolation: Isolation) -> Log {
        let (start, end) = self.range(place).await;
        let mut log = Log { start, end: start, ..Log::default() };
        while log.end < end {
            let fetch = async |caller: &mut Self| {
                let data = caller.try_fetch(place, log.end, isolation).await?;
                data.records.as_ref().is_some_and(|records| !records.is_empty()).then_some(data)
            };
            log.extend(&self.until(&format!("{place:?} can be read from {} to {end}", log.end), fetch).await);
        }
        log
    }
}
