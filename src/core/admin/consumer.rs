//! The consumer with which the commands and the console read records, from any broker that speaks the Kafka protocol.
//!
//! An empty response proves nothing: a quota, a size limit or a slow object store may have held the records back. Offsets
//! count as absent only if a later batch has arrived, or if the leader names a start or an end that excludes them.
//! Without that proof the consumer asks again, and fails when it has stalled for too long.

use super::partitions::{self, EARLIEST, FoundOffsets, Isolation, LATEST};
use super::retry::{RETRY_PAUSE, is_leader_moving};
use super::{Operation, Place, Refusal, api, place_text};
use bytes::Bytes;
use ringlog_base::{ErrorCode, Offset, SortedMap};
use ringlog_wire::batch::iter_batches;
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchTopic};
use ringlog_wire::generated::fetch_response::{AbortedTransaction, PartitionData};
use ringlog_wire::generated::{FetchRequest, FetchResponse};
use std::time::Duration;

/// How long a broker waits for records.
const WAIT_MS: i32 = 500;

/// The connections and the clock that a consumer uses.
pub trait Brokers {
    type Error: Clone + From<Refusal>;

    /// Groups partitions by their leaders.
    fn find_leaders(
        &mut self,
        places: &[Place],
    ) -> impl Future<Output = Result<SortedMap<i32, Vec<Place>>, Self::Error>>;

    /// Sends each request to its broker. Returns the responses in the same order.
    fn fetch(
        &mut self,
        requests: Vec<(i32, FetchRequest)>,
    ) -> impl Future<Output = Vec<Result<FetchResponse, Self::Error>>>;

    fn look_up(
        &mut self,
        operation: Operation<FoundOffsets>,
    ) -> impl Future<Output = Result<FoundOffsets, Self::Error>>;

    /// Whether a request that has failed may be repeated.
    fn may_repeat(&self, error: &Self::Error) -> bool;

    /// Fails if the user waits no longer.
    fn wait(&mut self, time: Duration) -> impl Future<Output = Result<(), Self::Error>>;

    fn now(&self) -> Duration;
}

/// What a partition has at an offset.
#[derive(Clone, Debug, PartialEq)]
pub enum Found {
    /// The next batches, of which at least one is whole, and their aborted transactions.
    Batches(Bytes, Vec<AbortedTransaction>),
    /// The partition starts at this later offset.
    Deleted(Offset),
    /// The partition ends at this offset, which isn't above the wanted offset.
    End(Offset),
}

#[derive(Clone, Copy, Debug)]
pub struct ConsumerConf {
    pub isolation: Isolation,
    /// Whether the consumer waits for new records at a partition's end, instead of reporting the end.
    pub follows: bool,
    /// The size limits for a partition and for a response. A larger first batch is returned anyway (KIP-74).
    pub partition_bytes_max: i32,
    pub bytes_max: i32,
    /// How long a partition may fail with passing errors.
    pub failure_max: Duration,
    /// How long the consumer waits while no partition advances. Pauses for a quota don't count.
    pub stall_max: Duration,
}

/// Why a fetch has no result for a partition.
enum Delay<E> {
    /// The partition has no new records.
    Idle,
    NotYet,
    Passing(E),
    Fatal(E),
}

impl<E: From<Refusal>> Delay<E> {
    fn of_refusal(refusal: Refusal) -> Self {
        let is_passing = is_leader_moving(refusal.code);
        if is_passing { Delay::Passing(refusal.into()) } else { Delay::Fatal(refusal.into()) }
    }

    fn of_error(brokers: &impl Brokers<Error = E>, error: E) -> Self {
        if brokers.may_repeat(&error) { Delay::Passing(error) } else { Delay::Fatal(error) }
    }
}

type Attempt<E> = Result<Found, Delay<E>>;

fn refusal(leader: i32, place: &Place, code: i16) -> Refusal {
    Refusal {
        broker: leader.to_string(),
        api: api::FETCH.name,
        subject: place_text(place),
        code,
        message: None,
    }
}

pub struct Consumer {
    conf: ConsumerConf,
    leaders: SortedMap<Place, i32>,
    /// Since when each partition has been failing.
    failing: SortedMap<Place, Duration>,
    stalled_since: Option<Duration>,
    /// Rotates the requests, because only the first partition with records is sure to get a batch.
    polls: usize,
    throttle: Duration,
}

impl Consumer {
    #[must_use]
    pub fn new(conf: ConsumerConf) -> Self {
        let (leaders, failing) = Default::default();
        Consumer { conf, leaders, failing, stalled_since: None, polls: 0, throttle: Duration::ZERO }
    }

    pub fn set_partition_bytes_max(&mut self, bytes: i32) {
        self.conf.partition_bytes_max = bytes;
    }

    /// The pause that a quota has demanded in the last poll. Brokers enforce the pause on a connection.
    #[must_use]
    pub fn throttle(&self) -> Duration {
        self.throttle
    }

    /// Polls one partition until there is a result.
    ///
    /// # Errors
    /// The partition can't be read, or has stalled for too long.
    pub async fn read<B: Brokers>(
        &mut self,
        brokers: &mut B,
        place: &Place,
        offset: Offset,
    ) -> Result<Found, B::Error> {
        let positions = SortedMap::from([(place.clone(), offset)]);
        loop {
            if let Some((_, found)) = self.poll(brokers, &positions).await.pop() {
                return found;
            }
            brokers.wait(self.throttle).await?;
        }
    }

    /// Fetches once from each leader. The caller must poll again for the partitions that the result lacks.
    pub async fn poll<B: Brokers>(
        &mut self,
        brokers: &mut B,
        positions: &SortedMap<Place, Offset>,
    ) -> Vec<(Place, Result<Found, B::Error>)> {
        self.failing.retain(|place, _| positions.contains_key(place));
        let began = brokers.now();
        let attempts = self.attempt(brokers, positions).await;
        let now = brokers.now();
        let is_stalled = self.throttle.is_zero()
            && attempts.iter().all(|(_, it)| it.is_err())
            && attempts.iter().any(|(_, it)| matches!(it, Err(Delay::NotYet)));
        self.stalled_since = is_stalled.then(|| self.stalled_since.unwrap_or(began));
        let stall = now.saturating_sub(self.stalled_since.unwrap_or(now));
        let mut results = Vec::new();
        for (place, attempt) in attempts {
            let result = match attempt {
                Ok(found) => Some(Ok(found)),
                Err(Delay::Idle) => None,
                Err(Delay::NotYet) if stall <= self.conf.stall_max => continue,
                Err(Delay::NotYet) => {
                    let (offset, seconds) = (positions[&place], stall.as_secs());
                    let message =
                        Some(format!("the records from offset {offset} on haven't arrived in {seconds} s"));
                    let timeout = refusal(self.leaders[&place], &place, ErrorCode::RequestTimedOut.code());
                    Some(Err(Refusal { message, ..timeout }.into()))
                }
                Err(Delay::Passing(error)) => {
                    self.leaders.remove(&place);
                    if now < *self.failing.entry(place.clone()).or_insert(now) + self.conf.failure_max {
                        continue;
                    }
                    Some(Err(error))
                }
                Err(Delay::Fatal(error)) => Some(Err(error)),
            };
            self.failing.remove(&place);
            results.extend(result.map(|result| (place, result)));
        }
        if results.is_empty()
            && !positions.is_empty()
            && let Err(error) = brokers.wait((began + RETRY_PAUSE).saturating_sub(now)).await
        {
            results.extend(positions.keys().map(|place| (place.clone(), Err(error.clone()))));
        }
        results
    }

    async fn attempt<B: Brokers>(
        &mut self,
        brokers: &mut B,
        positions: &SortedMap<Place, Offset>,
    ) -> Vec<(Place, Attempt<B::Error>)> {
        let mut attempts = Vec::new();
        let unknown = Vec::from_iter(positions.keys().filter(|it| !self.leaders.contains_key(*it)).cloned());
        if !unknown.is_empty() {
            match brokers.find_leaders(&unknown).await {
                Ok(found) => self
                    .leaders
                    .extend(found.into_iter().flat_map(|(id, led)| led.into_iter().map(move |it| (it, id)))),
                Err(error) => attempts
                    .extend(unknown.into_iter().map(|it| (it, Err(Delay::of_error(brokers, error.clone()))))),
            }
        }
        let mut by_leader: SortedMap<i32, Vec<(&Place, Offset)>> = SortedMap::new();
        for (place, offset) in positions {
            if let Some(leader) = self.leaders.get(place) {
                by_leader.entry(*leader).or_default().push((place, *offset));
            }
        }
        let requests = by_leader.iter().map(|(leader, wanted)| (*leader, self.request(wanted))).collect();
        (self.polls, self.throttle) = (self.polls + 1, Duration::ZERO);
        let responses = brokers.fetch(requests).await;
        for ((leader, wanted), response) in by_leader.into_iter().zip(responses) {
            let mut answers = SortedMap::new();
            if let Ok(response) = &response {
                self.throttle = self
                    .throttle
                    .max(Duration::from_millis(response.throttle_time_ms.try_into().unwrap_or(0)));
                for topic in &response.responses {
                    answers
                        .extend(topic.partitions.iter().map(|it| ((&*topic.topic, it.partition_index), it)));
                }
            }
            for (place, offset) in wanted {
                let attempt = match (&response, answers.get(&(place.0.as_str(), place.1))) {
                    (Err(error), _) => Err(Delay::of_error(brokers, error.clone())),
                    (Ok(all), _) if all.error_code != 0 => {
                        Err(Delay::of_refusal(refusal(leader, place, all.error_code)))
                    }
                    (Ok(_), None) => Err(Delay::NotYet),
                    (Ok(_), Some(data)) => self.judge(brokers, place, offset, data).await,
                };
                attempts.push((place.clone(), attempt));
            }
        }
        attempts
    }

    fn request(&self, wanted: &[(&Place, Offset)]) -> FetchRequest {
        let mut wanted = wanted.to_vec();
        let first = self.polls % wanted.len();
        wanted.rotate_left(first);
        let partition = |(place, offset): &(&Place, Offset)| FetchPartition {
            partition: place.1,
            fetch_offset: *offset,
            partition_max_bytes: self.conf.partition_bytes_max,
            ..FetchPartition::default()
        };
        let topics = wanted.chunk_by(|(a, _), (b, _)| a.0 == b.0).map(|some| FetchTopic {
            topic: some[0].0.0.as_str().into(),
            partitions: some.iter().map(partition).collect(),
            ..FetchTopic::default()
        });
        FetchRequest {
            replica_id: -1,
            max_wait_ms: WAIT_MS,
            min_bytes: 1,
            max_bytes: self.conf.bytes_max,
            isolation_level: self.conf.isolation as i8,
            // Without a fetch session, a response doesn't depend on earlier requests.
            session_epoch: -1,
            topics: topics.collect(),
            ..FetchRequest::default()
        }
    }

    async fn judge<B: Brokers>(
        &self,
        brokers: &mut B,
        place: &Place,
        offset: Offset,
        data: &PartitionData,
    ) -> Attempt<B::Error> {
        let (leader, isolation) = (self.leaders[place], self.conf.isolation);
        // Followers and new leaders answer fetches too, with an end that may be too low. Only a leader that knows the
        // true end answers a lookup (KIP-207).
        let mut look_up = async |which| {
            let found = brokers
                .look_up(partitions::offsets(leader, std::slice::from_ref(place), which, isolation))
                .await;
            let (_, offset) =
                found.map_err(|error| Delay::of_error(brokers, error))?.pop().ok_or(Delay::NotYet)?;
            offset.map_err(Delay::of_refusal)?.ok_or(Delay::NotYet)
        };
        if data.error_code == ErrorCode::OffsetOutOfRange.code() {
            let start = look_up(EARLIEST).await?;
            if start > offset {
                return Ok(Found::Deleted(start));
            }
        } else if data.error_code != 0 {
            return Err(Delay::of_refusal(refusal(leader, place, data.error_code)));
        } else {
            // A decoded record set has one piece.
            let bytes = data.records.as_ref().and_then(|it| it.0.first()).cloned().unwrap_or_default();
            let end = if isolation == Isolation::ReadCommitted {
                data.last_stable_offset
            } else {
                data.high_watermark
            };
            // The caller reports a batch of an older format, whose last offset can't be read here.
            if iter_batches(&bytes).any(|(_, meta)| meta.magic != 2 || meta.last_offset() >= offset) {
                return Ok(Found::Batches(bytes, data.aborted_transactions.clone().unwrap_or_default()));
            } else if offset < end {
                return Err(Delay::NotYet);
            } else if self.conf.follows {
                return Err(Delay::Idle);
            }
        }
        let end = look_up(LATEST).await?;
        if end <= offset { Ok(Found::End(end)) } else { Err(Delay::NotYet) }
    }
}

#[cfg(test)]
mod tests;
