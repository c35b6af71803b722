//! Fetches from the leaders of partitions, and follows them when they move.

use crate::offsets::{Isolation, Place};
use crate::position::Position;
use crate::session::{Session, is_passing};
use ringlog_base::ErrorCode;
use ringlog_client::{ClientError, api};
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ringlog_wire::generated::fetch_response::{FetchResponse, PartitionData};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a broker waits for records, in ms.
const WAIT_MS: i32 = 500;
/// Maximum bytes of one partition, and of a response. A larger batch is returned anyway (KIP-74).
const PARTITION_BYTES_MAX: i32 = 1024 * 1024;
const BYTES_MAX: i32 = 16 * 1024 * 1024;

/// After this many empty fetches (5 s), the partition is assumed to have no more records. One empty fetch isn't enough:
/// Apache Kafka also returns nothing while it reads from remote storage.
const SILENT_FETCHES: u32 = 10;

/// What a fetch has returned for a partition.
pub(crate) type Fetched = (Place, PartitionData);

/// Counts the fetches in a row that returned no records.
#[derive(Debug, Default)]
pub(crate) struct Silence(u32);

impl Silence {
    /// Counts a fetch, and returns whether so many fetches in a row were empty that no records can be left. `fetched`
    /// is empty if the fetch failed.
    pub(crate) fn lasts(&mut self, fetched: &[Fetched]) -> bool {
        let is_empty = |data: &PartitionData| data.records.as_ref().is_none_or(|records| records.is_empty());
        let is_silent =
            !fetched.is_empty() && fetched.iter().all(|(_, data)| data.error_code == 0 && is_empty(data));
        self.0 = if is_silent { self.0 + 1 } else { 0 };
        self.0 >= SILENT_FETCHES
    }
}

pub(crate) struct Fetcher {
    isolation: Isolation,
    /// The next offset of each partition.
    pub(crate) positions: BTreeMap<Place, i64>,
    /// The partitions, grouped by leader. Empty if the metadata must be refreshed.
    leaders: BTreeMap<i32, Vec<Place>>,
    /// The deadline for retrying failed requests; `None` if the last request succeeded.
    retry_until: Option<Duration>,
}

impl Fetcher {
    pub(crate) fn new(isolation: Isolation) -> Self {
        Fetcher { isolation, positions: BTreeMap::new(), leaders: BTreeMap::new(), retry_until: None }
    }

    /// Replaces the partitions to read, and their positions.
    pub(crate) fn assign(&mut self, positions: BTreeMap<Place, i64>) {
        self.positions = positions;
        self.leaders.clear();
    }

    /// Fetches once from each leader. The result may contain no records.
    pub(crate) async fn fetch(&mut self, session: &mut Session) -> Result<Vec<Fetched>, ClientError> {
        match self.try_fetch(session).await {
            Ok(found) => {
                self.retry_until = None;
                Ok(found)
            }
            Err(error) => {
                let until = *self.retry_until.get_or_insert(session.retry_until());
                if !is_passing(&error) || !session.may_retry(until) {
                    return Err(error);
                }
                // Close all connections, because responses to the other fetches may still be outstanding.
                session.disconnect();
                self.leaders.clear();
                session.pause().await;
                Ok(Vec::new())
            }
        }
    }

    async fn try_fetch(&mut self, session: &mut Session) -> Result<Vec<Fetched>, ClientError> {
        if self.leaders.is_empty() {
            let places: Vec<Place> = self.positions.keys().cloned().collect();
            self.leaders = session.leaders(&places).await?;
        }
        let leaders: Vec<i32> = self.leaders.keys().copied().collect();
        for leader in &leaders {
            let request = self.request(&self.leaders[leader]);
            session.broker(*leader).await?.send_request(api::FETCH, &request).await?;
        }
        let mut found = Vec::new();
        for leader in leaders {
            let broker = session.broker(leader).await?;
            let answer: FetchResponse = broker.receive_response(api::FETCH).await?;
            if answer.error_code != 0 {
                return Err(broker.refused(api::FETCH, "the topics", answer.error_code, None));
            }
            for topic in answer.responses {
                for data in topic.partitions {
                    let place = (topic.topic.to_string(), data.partition_index);
                    if data.error_code != 0 && data.error_code != ErrorCode::OffsetOutOfRange.code() {
                        let subject = format!("{}-{}", place.0, place.1);
                        return Err(broker.refused(api::FETCH, &subject, data.error_code, None));
                    }
                    found.push((place, data));
                }
            }
        }
        Ok(found)
    }

    fn request(&self, places: &[Place]) -> FetchRequest {
        let partition = |place: &Place| FetchPartition {
            partition: place.1,
            fetch_offset: self.positions.get(place).copied().unwrap_or(0),
            partition_max_bytes: PARTITION_BYTES_MAX,
            ..FetchPartition::default()
        };
        let topics = places.chunk_by(|a, b| a.0 == b.0).map(|places| FetchTopic {
            topic: places[0].0.as_str().into(),
            partitions: places.iter().map(partition).collect(),
            ..FetchTopic::default()
        });
        FetchRequest {
            replica_id: -1,
            max_wait_ms: WAIT_MS,
            min_bytes: 1,
            max_bytes: BYTES_MAX,
            isolation_level: self.isolation as i8,
            // No fetch session, so the response doesn't depend on earlier requests.
            session_epoch: -1,
            topics: topics.collect(),
            ..FetchRequest::default()
        }
    }

    /// Skips records that retention has removed, and returns the offset at which reading continues.
    pub(crate) async fn skip_removed(
        &mut self,
        session: &mut Session,
        place: &Place,
    ) -> Result<i64, ClientError> {
        let wanted = Position::Offset(self.positions.get(place).copied().unwrap_or(0));
        let there = session.resolve(std::slice::from_ref(place), wanted, self.isolation).await?;
        let start = there.get(place).copied().unwrap_or(0);
        self.positions.insert(place.clone(), start);
        Ok(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::Records;

    #[test]
    fn only_a_long_silence_means_that_there_are_no_records() {
        let nothing = [Fetched::default()];
        let records = Records::from(bytes::Bytes::from_static(b"batch"));
        let something = [
            Fetched::default(),
            (Place::default(), PartitionData { records: Some(records), ..Default::default() }),
        ];
        let mut silence = Silence::default();
        for interruption in [&something[..], &[]] {
            assert!((1..SILENT_FETCHES).all(|_| !silence.lasts(&nothing)));
            assert!(!silence.lasts(interruption));
        }
        assert!((1..SILENT_FETCHES).all(|_| !silence.lasts(&nothing)));
        assert!(silence.lasts(&nothing));
    }
}
