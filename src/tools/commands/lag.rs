//! Finds out what waits for readers. Ringlog's leaders count that themselves. With other brokers, the same census runs here,
//! on fetched batches.

use crate::consume::brokers::consumer_conf;
use crate::offsets::{EARLIEST, Isolation, LATEST, Place};
use crate::session::Session;
use ringlog_admin::consumer::{Consumer, ConsumerConf, Found};
use ringlog_admin::lag::{self, READERS_MAX, Reader};
use ringlog_admin::retry::is_leader_moving;
use ringlog_admin::routing::Transport as _;
use ringlog_admin::{AbortedTransactions, partitions};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_log::census::{Bounds, Census, READ_BYTES};
use ringlog_metrics::layout::LogPosition;
use std::time::Duration;

/// Estimates stand after this time.
const COUNTING_TIME: Duration = Duration::from_secs(3);
const COUNTING_PAUSE: Duration = Duration::from_millis(20);

/// What a command fetches at most to count one lag exactly, and for all lags.
const COUNTED_BYTES_MAX: u64 = 8 << 20;
const FETCHED_BYTES_MAX: usize = 64 << 20;

type Logs = SortedMap<Reader, LogPosition>;

/// What the leaders have answered so far.
#[derive(Default)]
struct Answers {
    logs: Logs,
    /// The readers of each leader that doesn't count.
    uncounted: SortedMap<i32, Vec<Reader>>,
    errors: Vec<ClientError>,
}

impl Session {
    /// The lag of the readers whose leaders answer, and the errors of the other leaders. `may_read` tells the topics that
    /// may be fetched.
    pub(crate) async fn lags(
        &mut self,
        readers: &SortedSet<Reader>,
        leaders: &SortedMap<Place, i32>,
        may_read: &dyn Fn(&str) -> bool,
    ) -> (Logs, Vec<ClientError>) {
        let (mut open, mut leaders, mut answers) =
            (Vec::from_iter(readers.iter().cloned()), leaders.clone(), Answers::default());
        let (counting_until, retry_until) = (self.world.mono() + COUNTING_TIME, self.retry_until());
        loop {
            let moved = self.ask_leaders(&open, &leaders, self.may_retry(retry_until), &mut answers).await;
            let is_counting =
                |it: &Reader| answers.logs.get(it).and_then(|log| log.lag).is_some_and(|lag| lag.is_counting);
            open.retain(|it| moved.contains(&it.0) || is_counting(it) && self.is_before(counting_until));
            if open.is_empty() {
                break;
            } else if moved.is_empty() {
                self.world.sleep(COUNTING_PAUSE).await;
                continue;
            }
            self.pause().await;
            // The old leaders are asked again while there are no new ones.
            for (id, places) in self.leaders(&Vec::from_iter(moved)).await.unwrap_or_default() {
                leaders.extend(places.into_iter().map(|place| (place, id)));
            }
        }
        let mut fetched = Logs::new();
        for (leader, readers) in answers.uncounted {
            match self.log_offsets(leader, readers).await {
                Ok(logs) => fetched.extend(logs),
                Err(error) => answers.errors.push(error),
            }
        }
        self.count_fetched(&mut fetched, may_read).await;
        answers.logs.extend(fetched);
        (answers.logs, answers.errors)
    }

    /// Asks each leader once. With `may_retry`, returns the partitions whose leaders are changing.
    async fn ask_leaders(
        &mut self,
        readers: &[Reader],
        leaders: &SortedMap<Place, i32>,
        may_retry: bool,
        answers: &mut Answers,
    ) -> SortedSet<Place> {
        let (mut by_leader, mut moved) = (SortedMap::<i32, Vec<Reader>>::new(), SortedSet::new());
        for reader in readers {
            by_leader.entry(leaders[&reader.0]).or_default().push(reader.clone());
        }
        for (leader, readers) in by_leader {
            let mut failure = None;
            for some in readers.chunks(READERS_MAX) {
                let found = match self.run(lag::lags(leader, some)).await {
                    Ok(found) => found,
                    Err(error) if may_retry && self.is_hanging(&error) => {
                        moved.extend(readers.iter().map(|(place, _)| place.clone()));
                        break;
                    }
                    Err(error) => {
                        failure = Some(error);
                        break;
                    }
                };
                for (reader, log) in found {
                    match log {
                        Ok(Some(log)) => _ = answers.logs.insert(reader, log),
                        Ok(None) => answers.uncounted.entry(leader).or_default().push(reader),
                        Err(refusal) if may_retry && is_leader_moving(refusal.code) => {
                            _ = moved.insert(reader.0)
                        }
                        Err(refusal) => failure = Some(refusal.into()),
                    }
                }
            }
            answers.errors.extend(failure);
        }
        moved
    }

    /// The offsets of these readers' partitions, without a count.
    async fn log_offsets(&mut self, leader: i32, readers: Vec<Reader>) -> Result<Logs, ClientError> {
        let places = Vec::from_iter(SortedSet::from_iter(readers.iter().map(|(place, _)| place.clone())));
        let mut look_up = async |timestamp, isolation| {
            let mut offsets = SortedMap::new();
            for (place, offset) in
                self.run(partitions::offsets(leader, &places, timestamp, isolation)).await?
            {
                offsets.extend(offset?.map(|offset| (place, offset)));
            }
            Ok::<_, ClientError>(offsets)
        };
        // In this order, no offset is above the next.
        let starts = look_up(EARLIEST, Isolation::ReadUncommitted).await?;
        let stables = look_up(LATEST, Isolation::ReadCommitted).await?;
        let ends = look_up(LATEST, Isolation::ReadUncommitted).await?;
        let log = |reader: Reader| {
            let [start, stable, end] = [&starts, &stables, &ends].map(|it| it.get(&reader.0).copied());
            Some((
                reader,
                LogPosition { start: start?, stable: stable?, end: end?, ..LogPosition::default() },
            ))
        };
        Ok(readers.into_iter().filter_map(log).collect())
    }

    /// Counts the lags with fetches. What can't be fetched in time, or at all, stays an estimate.
    async fn count_fetched(&mut self, logs: &mut Logs, may_read: &dyn Fn(&str) -> bool) {
        let conf = ConsumerConf {
            partition_bytes_max: READ_BYTES.try_into().expect("a read is small"),
            failure_max: COUNTING_TIME,
            ..consumer_conf(Isolation::ReadCommitted)
        };
        let (mut consumer, until) = (Consumer::new(conf), self.world.mono() + COUNTING_TIME);
        let (mut censuses, mut failed, mut bytes) = (SortedMap::<Place, Census>::new(), SortedSet::new(), 0);
        let mut open = Vec::from_iter(logs.iter_mut());
        loop {
            // Each partition gets one read in a round.
            let mut reads = SortedMap::new();
            open.retain_mut(|((place, committed), log)| {
                let LogPosition { start, stable, end, .. } = **log;
                let bounds =
                    Bounds { start, stable, end, dense_from: end, counted_bytes_max: COUNTED_BYTES_MAX };
                let count = censuses.entry(place.clone()).or_default().count(
                    *committed,
                    bounds,
                    self.world.wall_ms(),
                );
                log.lag = Some(count.lag);
                // A fetch lists aborted transactions only below the last stable offset.
                let read = count
                    .next_read
                    .filter(|it| it.offsets.start < stable && may_read(&place.0) && !failed.contains(place));
                read.map(|read| reads.entry(place.clone()).or_insert(read.offsets)).is_some()
            });
            if reads.is_empty() || bytes >= FETCHED_BYTES_MAX || !self.is_before(until) {
                return;
            }
            let positions = reads.iter().map(|(place, offsets)| (place.clone(), offsets.start)).collect();
            for (place, found) in consumer.poll(self, &positions).await {
                let mut is_read = false;
                if let (Ok(Found::Batches(batches, aborted)), Some(census)) =
                    (found, censuses.get_mut(&place))
                {
                    let mut aborted = AbortedTransactions::of_response(&aborted);
                    bytes += batches.len();
                    is_read =
                        census.add(&reads[&place], &batches, &mut |meta, batch| aborted.has(meta, batch));
                }
                if !is_read {
                    failed.insert(place);
                }
            }
        }
    }
}
