//! The task that fetches the partitions of one shard from one broker of the source, as a consumer does.

use super::copier::Copier;
use super::entries::Lane;
use super::source::{Source, problem_of};
use ringlog_admin::partitions::{self, EARLIEST, Isolation, LATEST};
use ringlog_admin::{Place, api};
use ringlog_base::memory::{Holder, Lease, MEMORY_CHECK_PAUSE, PoolKind, Share};
use ringlog_base::{Offset, PartitionIndex, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_io::TimeSlice;
use ringlog_mirror::{Batch, FetchSession, FetchSize, Problem, Step, Wanted};
use ringlog_shard_context::message::ToMirrors;
use ringlog_storage::Backpressure;
use ringlog_wire::generated::FetchResponse;
use ringlog_wire::generated::fetch_response::PartitionData;
use std::rc::Rc;
use std::time::Duration;

/// How long the source may hold a fetch that finds nothing. The wait is shorter while partitions wait to join the fetch.
const WAIT: Duration = Duration::from_millis(500);
const SHORT_WAIT: Duration = Duration::from_millis(50);

/// The least time between two fetches of a copy that is current. Fewer and larger fetches cost both clusters less.
const LINGER: Duration = Duration::from_millis(10);

/// The pause while all partitions wait for their followers. It grows, because they may wait for long.
const IDLE_MIN: Duration = Duration::from_micros(500);

/// The longest pause for a throttle, after which the link looks at its partitions again.
const THROTTLE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// A throttled fetch asks for at least this many bytes.
const THROTTLED_BYTES_MIN: usize = 16 * 1024;

/// The most bytes that are appended in one step, because appending copies them.
const APPEND_BYTES_MAX: usize = 1 << 20;

/// A link shares its partitions with other links if a response of `SPLIT_BYTES` or more takes longer than `SPLIT_TIME`. An
/// additional link ends when it has fetched less than `BUSY_BYTES` in `BUSY_TIME`.
const SPLIT_BYTES: usize = 256 << 10;
const SPLIT_TIME: Duration = Duration::from_millis(150);
const BUSY_BYTES: usize = 4 << 20;
const BUSY_TIME: Duration = Duration::from_secs(30);

/// The first version of Fetch that names topics by ID.
const IDS_FROM: i16 = 13;

type Answers = Vec<(TopicPartition, PartitionData)>;

/// The partitions of a link, as of the last `Copier::update`.
#[derive(Default)]
pub(super) struct Work {
    /// The partitions that may be fetched now.
    pub(super) wanted: SortedMap<TopicPartition, Wanted>,
    /// The partitions that aren't quiet. Only these are updated.
    pub(super) awake: SortedSet<TopicPartition>,
    /// The partitions that were updated since the last request.
    pub(super) changed: SortedSet<TopicPartition>,
    /// Whether other partitions of the link wait for their followers or their disk.
    pub(super) has_waiting: bool,
}

impl Work {
    pub(super) fn awake_wanted(&self) -> impl Iterator<Item = (TopicPartition, &Wanted)> {
        self.awake.iter().filter_map(|key| Some((*key, self.wanted.get(key)?)))
    }
}

pub(super) struct Link {
    copier: Rc<Copier>,
    source: Source,
    lane: Lane,
    backpressure: Backpressure,
    session: FetchSession,
    size: FetchSize,
    /// The bytes that were fetched since a time.
    traffic: (usize, Duration),
}

impl Link {
    pub(super) fn start(copier: Rc<Copier>, source: Source, lane: Lane, backpressure: Backpressure) {
        let (world, (session, size)) = (source.node().world().clone(), Default::default());
        world.spawn(
            Link { copier, source, lane, backpressure, session, size, traffic: (0, world.mono()) }.run(),
        );
    }

    /// Fetches until no partition is in its lane. A failure takes all partitions away.
    async fn run(mut self) {
        let (world, mut idle) = (self.source.node().world().clone(), IDLE_MIN);
        let mut work = Work::default();
        while self.copier.update(self.lane, &mut work) {
            // Partitions that wait for their followers have a backlog, and shouldn't wait behind an idle fetch as well.
            let is_idle = work.wanted.is_empty()
                || work.has_waiting && idle < LINGER && work.awake_wanted().all(|(_, it)| !it.is_behind);
            let pause =
                self.copier.pause().min(THROTTLE_PAUSE_MAX).max(if is_idle { idle } else { Duration::ZERO });
            let Some((bytes, _memory)) = pause.is_zero().then(|| self.reserve()).flatten() else {
                world.sleep(if pause.is_zero() { MEMORY_CHECK_PAUSE } else { pause }).await;
                idle = SHORT_WAIT.min(idle * 2);
                continue;
            };
            idle = IDLE_MIN;
            let began = world.mono();
            match self.fetch(&mut work, bytes).await {
                Ok(pause) => world.sleep((began + pause).saturating_sub(world.mono())).await,
                Err(problem) => {
                    self.source.disconnect(Some(self.lane.broker));
                    self.session.reset();
                    self.copier.fail_link(self.lane, &problem);
                }
            }
        }
    }

    /// Reserves the memory for a response, and returns its size. Fetched records count as requests, like those of a
    /// producer, and leave room for the clients.
    fn reserve(&mut self) -> Option<(usize, Lease)> {
        let node = self.source.node();
        let share =
            node.conf().memory.request_bytes / 2 / usize::from(node.owners()) / self.copier.links().max(1);
        let most = share.min(self.copier.throttled_bytes().unwrap_or(usize::MAX)).max(THROTTLED_BYTES_MIN);
        loop {
            let bytes = self.size.bytes().min(most);
            match node.pool(PoolKind::Requests).try_lease(
                Holder::named(self.copier.name()),
                bytes,
                Share::TwoThirds,
            ) {
                Some(lease) => return Some((bytes, lease)),
                None if self.size.shrink() => {}
                None => return None,
            }
        }
    }

    /// Fetches once, and appends the records. Returns the time from this fetch to the next.
    async fn fetch(&mut self, work: &mut Work, bytes: usize) -> Result<Duration, Problem> {
        let (node, wait) = (self.source.node().clone(), if work.has_waiting { SHORT_WAIT } else { WAIT });
        let connection = self.source.connection(Some(self.lane.broker)).await?;
        let version =
            connection.versions().pick(api::FETCH_WITH_EPOCH, connection.broker()).map_err(problem_of)?;
        let changed = std::mem::take(&mut work.changed);
        let (request, began) = (self.session.request(&work.wanted, &changed, bytes, wait), node.now());
        let response: FetchResponse =
            connection.call(api::FETCH_WITH_EPOCH, &request).await.map_err(problem_of)?;
        let took = Duration::from_millis(node.now().mono_ms - began.mono_ms);
        // The source has read its offsets before it began to send, which is at the latest when the wait was over.
        let at_ms = began.wall_ms + i64::try_from(took.min(wait).as_millis()).unwrap_or(0);
        let quota_pause = Duration::from_millis(response.throttle_time_ms.try_into().unwrap_or(0));
        self.session.take_response(response.error_code, response.session_id)?;
        let mut answers = answers(response, &work.wanted);
        let size =
            |data: &PartitionData| data.records.iter().flat_map(|it| &it.0).map(|it| it.len()).sum::<usize>();
        let received: usize = answers.iter().map(|(_, data)| size(data)).sum();
        let has_backlog = received >= bytes / 2;
        if self.copier.rate().is_some() && received > 0 {
            let backlog = has_backlog.then(|| node.shard_id());
            let used =
                || ToMirrors::RateUsed { mirror: self.copier.name().clone(), bytes: received, backlog };
            node.with_outbox(|out| node.every_owner().for_each(|shard| out.send(shard, used())));
        }
        if version < IDS_FROM {
            self.check_topic_ids(&mut answers, &work.wanted).await?;
        }
        // Under a quota, a source leaves out all partitions.
        if quota_pause.is_zero() {
            let answered = Vec::from_iter(answers.iter().map(|(key, _)| *key));
            self.copier.confirm(self.lane, work, &answered, at_ms);
        }
        let mut busy = SortedSet::new();
        if took > SPLIT_TIME && received >= SPLIT_BYTES && quota_pause.is_zero() {
            busy.extend(work.awake_wanted().filter(|(_, it)| it.is_behind).map(|(key, _)| key));
            busy.extend(answers.iter().filter(|(_, data)| size(data) > 0).map(|(key, _)| *key));
        }
        let has_more = self.take_answers(answers, &work.wanted, at_ms).await? || has_backlog;
        self.balance(received, &busy);
        self.size.observe(received, has_more, took);
        Ok(if quota_pause.is_zero() {
            if has_more { Duration::ZERO } else { LINGER }
        } else {
            took + quota_pause.min(THROTTLE_PAUSE_MAX)
        })
    }

    /// Gives some of the `busy` partitions to other links, or ends an additional link that has little to do.
    fn balance(&mut self, received: usize, busy: &SortedSet<TopicPartition>) {
        let (now, (bytes, since)) = (self.source.node().world().mono(), self.traffic);
        self.traffic = if bytes + received >= BUSY_BYTES { (0, now) } else { (bytes + received, since) };
        for lane in self.copier.spread(self.lane, busy) {
            Link::start(self.copier.clone(), self.source.fork(), lane, self.backpressure.clone());
        }
        if self.lane.index > 0 && now > self.traffic.1 + BUSY_TIME {
            self.copier.dissolve(self.lane);
        }
    }

    /// Old brokers find topics by name, so each topic that has answered must still have its ID afterwards.
    async fn check_topic_ids(
        &mut self,
        answers: &mut Answers,
        wanted: &SortedMap<TopicPartition, Wanted>,
    ) -> Result<(), Problem> {
        let mut names: Vec<String> = answers.iter().map(|(key, _)| wanted[key].name.to_string()).collect();
        names.dedup();
        if !names.is_empty() {
            let view = self.source.view(Some(self.lane.broker), Some(&names)).await?;
            answers.retain(|(key, _)| {
                view.topic(&wanted[key].name, key.topic).map_err(|it| self.copier.fail(*key, it)).is_ok()
            });
        }
        Ok(())
    }

    /// Returns whether the source has more records than it has sent.
    async fn take_answers(
        &mut self,
        answers: Answers,
        wanted: &SortedMap<TopicPartition, Wanted>,
        at_ms: i64,
    ) -> Result<bool, Problem> {
        let world = self.source.node().world().clone();
        let (slice, mut has_more, mut out_of_range) = (TimeSlice::begin(&world), false, SortedMap::new());
        for (key, data) in answers {
            slice.yield_if_over(&world).await;
            match self.copier.take(key, wanted[&key].position, &data, at_ms) {
                Some(Step::Append(batches)) if !batches.is_empty() => {
                    has_more |=
                        batches.last().is_some_and(|last| last.meta.last_offset() + 1 < data.high_watermark);
                    self.session.note_served(key);
                    self.append(key, &batches, &slice).await;
                }
                Some(Step::LookUpRange) => {
                    out_of_range.insert((wanted[&key].name.to_string(), key.partition.0), key);
                }
                Some(_) => {}
                None => self.session.note_unused(key),
            }
        }
        if !out_of_range.is_empty() {
            let (starts, ends) =
                (self.offsets(&out_of_range, EARLIEST).await?, self.offsets(&out_of_range, LATEST).await?);
            for (place, key) in out_of_range {
                match starts.get(&place).zip(ends.get(&place)) {
                    Some((start, end)) => self.copier.take_range(key, wanted[&key].position, (*start, *end)),
                    None => self
                        .copier
                        .fail(key, Problem::passing("the source doesn't name the partition's offsets")),
                }
            }
        }
        Ok(has_more)
    }

    /// Appends batches in steps, as long as the log stays as the last step has left it.
    async fn append(&self, key: TopicPartition, mut batches: &[Batch], slice: &TimeSlice) {
        let (logs, world) = (self.copier.logs(), self.source.node().world());
        let place = || logs.copying(key).map(|log| (log.leader_epoch, log.end));
        while !batches.is_empty() {
            let before = place();
            self.backpressure.wait().await;
            slice.yield_if_over(world).await;
            if before.is_none() || place() != before {
                return;
            }
            let mut bytes = 0;
            let fits = |batch: &&Batch| {
                bytes += batch.meta.bytes;
                bytes <= APPEND_BYTES_MAX
            };
            let count = batches.iter().take_while(fits).count().max(1);
            logs.append(key, &batches[..count]);
            batches = &batches[count..];
        }
    }

    async fn offsets(
        &mut self,
        wanted: &SortedMap<Place, TopicPartition>,
        timestamp: i64,
    ) -> Result<SortedMap<Place, Offset>, Problem> {
        let places: Vec<Place> = wanted.keys().cloned().collect();
        let operation = partitions::offsets(self.lane.broker, &places, timestamp, Isolation::ReadUncommitted);
        let found = self.source.run(Some(self.lane.broker), &operation).await?;
        Ok(found.into_iter().filter_map(|(place, offset)| Some((place, offset.ok()??))).collect())
    }
}

/// The answers for the wanted partitions, sorted, and one at most for each.
fn answers(response: FetchResponse, wanted: &SortedMap<TopicPartition, Wanted>) -> Answers {
    let ids = std::cell::LazyCell::new(|| {
        SortedMap::<&str, TopicId>::from_iter(wanted.iter().map(|(key, it)| (it.name.as_str(), key.topic)))
    });
    let mut answers = SortedMap::new();
    for topic in response.responses {
        let id = if topic.topic_id.is_zero() {
            ids.get(topic.topic.as_str()).copied().unwrap_or_default()
        } else {
            topic.topic_id
        };
        let keyed = topic.partitions.into_iter().map(|data| {
            (TopicPartition { topic: id, partition: PartitionIndex(data.partition_index) }, data)
        });
        answers.extend(keyed.filter(|(key, _)| wanted.contains_key(key)));
    }
    answers.into_iter().collect()
}
