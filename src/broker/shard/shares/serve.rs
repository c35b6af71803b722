//! Acknowledgements and acquisitions of members, and the questions of coordinators.

use super::Shares;
use super::hosted::{Hosted, NO_COORDINATOR};
use super::split::own_offsets;
use bytes::Bytes;
use ringlog_base::{Now, Offset, Origin, ReplyTo, TopicPartition};
use ringlog_io::TimeSlice;
use ringlog_shard_context::message::{ShareAttempt, ShareAttempted, TaskAnswer};
use ringlog_shard_context::rounds::detach_short;
use ringlog_share::acknowledgement::Acknowledgements;
use ringlog_share::call::{
    Fetched, Intervention, RecordAction, Refresh, ShareMember, ShareOpReply, ShareReply,
};
use ringlog_share::{Acquisition, MemberKey, Refusal, SharePartition};
use std::rc::Rc;
use std::time::Duration;

/// How long a request waits for its changes to be stored. That is enough for a change of coordinator, and less than the
/// 30 s for which clients wait.
const PERSIST_WAIT: Duration = Duration::from_secs(20);

/// How long a fetch, or the question of a coordinator, waits for the states that it has begun to load. Later fetches don't
/// wait, so that a partition whose coordinator is away holds up no others.
const LOAD_WAIT: Duration = Duration::from_secs(1);

/// How long an operator's change waits to be stored. A broker that has forwarded the call waits for 5 s.
const INTERVENTION_WAIT: Duration = Duration::from_secs(4);

/// How much of that time a release may spend on reading headers, and how often it looks whether they are read.
const HEADERS_WAIT: Duration = Duration::from_secs(2);
const HEADERS_PAUSE: Duration = Duration::from_millis(5);

/// A fetch looks at the clock after this many partitions that have nothing for it.
const SKIPPED_PER_CHECK: usize = 256;

/// What an attempt has found out about its member, beside the records.
#[derive(Default)]
struct Visit {
    holds_locks: bool,
    /// A partition may have more for the member.
    is_incomplete: bool,
}

impl Shares {
    fn answer(&self, to: Origin, answer: impl Into<TaskAnswer>) {
        self.node.with_outbox(|out| out.answer(to, answer));
    }

    /// Opens share partitions. Waits until they are loaded: all for an acknowledgement, and the new ones for a fetch.
    async fn open_all(
        self: &Rc<Self>,
        member: &ShareMember,
        keys: impl Iterator<Item = TopicPartition>,
        is_fetch: bool,
    ) -> Vec<Result<Rc<Hosted>, Refusal>> {
        let (world, mut opened, mut loading) = (self.node.world(), Vec::new(), Vec::new());
        let slice = TimeSlice::begin(world);
        for (nth, key) in keys.enumerate() {
            let before = self.opened.get();
            let hosted = self.open(key, &member.group);
            let is_new = self.opened.get() > before;
            if let Ok(hosted) = &hosted {
                hosted.bill(member.user);
                loading
                    .extend((is_new || !is_fetch && hosted.look(|_| ()).is_none()).then(|| hosted.clone()));
            }
            opened.push(hosted);
            if is_new || nth % SKIPPED_PER_CHECK == SKIPPED_PER_CHECK - 1 {
                slice.yield_if_over(world).await;
            }
        }
        if !loading.is_empty() {
            let all_loaded = async {
                for hosted in loading {
                    hosted.loaded().await;
                }
            };
            self.node.within(if is_fetch { LOAD_WAIT } else { PERSIST_WAIT }, all_loaded).await;
        }
        opened
    }

    /// Applies the acknowledgements of one request, and replies when they are durable.
    pub(super) async fn acknowledge(
        self: Rc<Self>,
        from: Origin,
        calls: Vec<(ReplyTo, TopicPartition, ShareMember, Acknowledgements)>,
    ) {
        let world = self.node.world();
        let (until, slice, mut applied) = (world.mono() + PERSIST_WAIT, TimeSlice::begin(world), Vec::new());
        let member = calls[0].2.clone();
        let opened = self.open_all(&member, calls.iter().map(|(_, key, ..)| *key), false).await;
        for ((to, _, _, acks), hosted) in calls.into_iter().zip(opened) {
            // Even an acknowledgement that changes nothing waits, because it may repeat one that isn't durable yet.
            let apply = |hosted: Rc<Hosted>| {
                let version = hosted
                    .step(|it, now| it.acknowledge(now.mono_ms, member.key, &acks).map(|()| it.version()));
                Ok((version??, hosted))
            };
            applied.push((to, hosted.and_then(apply)));
            slice.yield_if_over(world).await;
        }
        let mut replies = Vec::new();
        for (to, outcome) in applied {
            let stored = match outcome {
                Ok((version, hosted)) => hosted.durable(version, until, |_| false).await,
                Err(refusal) => Err(refusal),
            };
            replies.push((to, stored.map_or_else(ShareOpReply::Refused, |()| ShareOpReply::Done)));
        }
        self.rooms.find(&member.group).inspect(|room| room.step(|room| room.recall(member.key)));
        self.reply(from, replies);
    }

    /// Makes one attempt of a fetch on the partitions of this shard, in order.
    pub(super) async fn acquire(self: Rc<Self>, from: Origin, attempt: ShareAttempt) {
        let ShareAttempt { member, partitions, demand, first_batch_bytes_max, wake } = attempt;
        let (world, room) = (self.node.world(), self.rooms.open(&member.group));
        room.step(|room| room.begin_attempt(self.node.now().mono_ms, member.key, &partitions));
        let opened = self.open_all(&member, partitions.iter().copied(), true).await;
        let mut result =
            ShareAttempted { demand, fetched: Vec::new(), is_waiting: false, unread_batch_bytes: 0 };
        let (slice, mut visit, mut locked) = (TimeSlice::begin(world), Visit::default(), Vec::new());
        for (key, hosted) in partitions.iter().zip(&opened) {
            if result.demand.records == 0 || result.unread_batch_bytes > 0 {
                break;
            }
            let outcome = match hosted {
                Ok(hosted) if has_nothing(hosted, member.key, &mut visit) => continue,
                Ok(hosted) => acquire(hosted, &mut result, first_batch_bytes_max, &mut visit, &slice).await,
                Err(refusal) => Err(*refusal),
            };
            match (outcome, hosted) {
                (Ok(fetched), _) if fetched.acquired.is_empty() => {}
                // Clients take the error for fatal, although the state only isn't loaded yet.
                (Err(NO_COORDINATOR), _) => {}
                (Ok(fetched), Ok(hosted)) => {
                    let version = hosted.look(|it| it.settings().is_ordered.then(|| it.version())).flatten();
                    locked.extend(version.map(|version| (result.fetched.len(), version, hosted)));
                    result.fetched.push((*key, Ok(fetched)));
                }
                (outcome, _) => result.fetched.push((*key, outcome)),
            }
            slice.yield_if_over(world).await;
        }
        let wake = wake.filter(|_| !result.demand.has_records);
        result.is_waiting = wake.is_some();
        room.step(|room| match wake {
            Some(fetch) => room.wait(member.key, fetch, visit.holds_locks, visit.is_incomplete),
            None => room.stop_waiting(member.key, result.demand.has_records),
        });
        // With order by key, a new leader has to know the locks.
        let until = world.mono() + PERSIST_WAIT;
        for (index, version, hosted) in locked {
            if hosted.durable(version, until, SharePartition::is_stalled).await.is_err() {
                let unsent = result.fetched[index].1.as_mut().map(std::mem::take).unwrap_or_default();
                _ = hosted.step(|it, _| it.take_back(member.key, &unsent.acquired));
            }
        }
        if result.demand.has_records && !demand.has_records {
            room.step(|room| room.recall(member.key));
        }
        self.answer(from, Box::new(result));
    }

    /// Lets the scan reach an offset, for `HEADERS_WAIT` at most. The next attempt goes on where this one has ended.
    async fn read_headers(&self, hosted: &Rc<Hosted>, upto: Offset) {
        let (world, until) = (self.node.world(), self.node.world().mono() + HEADERS_WAIT);
        let prepare = |it: &mut SharePartition, _| {
            it.prepare_release(upto);
            it.is_preparing_release()
        };
        while hosted.step(prepare) == Ok(true) && world.mono() < until {
            world.sleep(HEADERS_PAUSE).await;
        }
        _ = hosted.step(|it, _| it.prepare_release(0));
    }

    pub(super) async fn answer_intervention(
        self: Rc<Self>,
        from: Origin,
        key: TopicPartition,
        asked: Intervention,
    ) {
        let Intervention { group, action, from: first, upto, .. } = asked;
        let (until, code) = (self.node.world().mono() + INTERVENTION_WAIT, |(error, _): Refusal| error);
        let outcome = async {
            let hosted = self.open(key, &group).map_err(code)?;
            self.node.within(INTERVENTION_WAIT, hosted.loaded()).await;
            if action == RecordAction::Release {
                self.read_headers(&hosted, upto).await;
            }
            let change = |it: &mut SharePartition, now: Now| {
                (it.intervene(now.mono_ms, action, &(first..upto)), it.version())
            };
            let (count, version) = hosted.step(change).map_err(code)?;
            if let Ok(count @ 1..) = count {
                let (group, partition) = (group.as_str(), self.node.name_of(key));
                let what = "an operator has released or removed records of a share group";
                tracing::info!(?group, %partition, ?action, first, last = upto - 1, count, "{what}");
            }
            hosted.durable(version, until, |_| false).await.map_err(code).and(count)
        };
        self.answer(from, vec![outcome.await.map_or_else(ShareReply::Failed, ShareReply::Changed)]);
    }

    pub(super) async fn answer_refresh(
        self: Rc<Self>,
        from: Origin,
        hosted: Option<Result<Rc<Hosted>, Refusal>>,
        refresh: Refresh,
    ) {
        let reply = match hosted {
            None => Ok(ShareReply::Done),
            Some(Err(refusal)) => Err(refusal),
            Some(Ok(hosted)) => {
                self.node.within(LOAD_WAIT, hosted.loaded()).await;
                hosted.refresh(&refresh).await
            }
        };
        self.answer(from, vec![reply.unwrap_or_else(|(error, _)| ShareReply::Failed(error))]);
    }
}

/// Whether a fetch may pass the partition. Most partitions of a large topic have nothing, so this must be cheap.
fn has_nothing(hosted: &Hosted, member: MemberKey, visit: &mut Visit) -> bool {
    let (knows_members, is_holder) =
        hosted.look(|it| (it.has_members(), it.is_holder(member))).unwrap_or((true, false));
    let has_records = hosted.site().room.look().has_records(hosted.site().key);
    visit.holds_locks |= is_holder;
    visit.is_incomplete |= has_records && hosted.is_reading();
    hosted.error().is_none() && (hosted.is_reading() || knows_members && !has_records)
}

/// Acquires records for a fetch, and lowers its demand.
async fn acquire(
    hosted: &Rc<Hosted>,
    ShareAttempted { demand, unread_batch_bytes, .. }: &mut ShareAttempted,
    first_batch_bytes_max: usize,
    visit: &mut Visit,
    slice: &TimeSlice,
) -> Result<Fetched, Refusal> {
    let (rivals, mut records) =
        (hosted.site().room.look().rivals(demand.member, hosted.site().key), Vec::new());
    hosted.begin_reading();
    let mut download = None;
    let outcome = async {
        let mut acquisition = hosted.step(|it, _| it.begin_acquisition(*demand, rivals))?;
        while let Some(wanted) = hosted.look(|it| it.next_read(&acquisition)).flatten() {
            download = hosted.site().log.clone().download(hosted.site().key, wanted.0);
            if download.is_some() {
                break;
            }
            let is_first = !acquisition.demand.has_records;
            let batch_bytes_max = if is_first { first_batch_bytes_max } else { acquisition.demand.bytes };
            match acquire_from(hosted, wanted, batch_bytes_max, &mut acquisition, &mut records).await {
                Ok(0) => slice.yield_if_over(hosted.site().node.world()).await,
                Ok(batch_bytes) if is_first => {
                    *unread_batch_bytes = batch_bytes;
                    break;
                }
                // The response is full.
                Ok(_) => acquisition.demand.records = 0,
                Err(_) if !records.is_empty() => break,
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(acquisition)
    };
    let outcome = outcome.await;
    let (is_led, acquisition) = (hosted.end_reading(download), outcome?);
    is_led?;
    *demand = acquisition.demand;
    visit.is_incomplete |= acquisition.has_more_to_read();
    detach_short(&mut records);
    Ok(Fetched { acquired: acquisition.acquired, records })
}

/// Acquires records of about so many bytes of batches from an offset on. Returns the size of a first batch that exceeds
/// `batch_bytes_max`, or 0.
async fn acquire_from(
    hosted: &Rc<Hosted>,
    (from, bytes): (Offset, usize),
    batch_bytes_max: usize,
    acquisition: &mut Acquisition,
    records: &mut Vec<Bytes>,
) -> Result<usize, Refusal> {
    if let Some(entry) =
        hosted.splits().find(from).filter(|it| it.is_split() && it.span.bytes <= batch_bytes_max)
    {
        let (read, batches) = (from..entry.span.offsets.end, std::slice::from_ref(&entry.span));
        hosted.step(|it, now| it.acquire(now.mono_ms, acquisition, read, batches))?;
        let own = own_offsets(&acquisition.acquired, &entry.span);
        records.extend(Some(own).filter(|own| !own.is_empty()).and_then(|own| entry.select(&own)));
        return Ok(0);
    }
    let mut read = hosted.read(from, bytes, batch_bytes_max).await?;
    if read.unread_batch_bytes == 0 {
        hosted.splits().find_runs(&mut read).await;
        hosted.step(|it, now| it.acquire(now.mono_ms, acquisition, from..read.next, &read.spans))?;
        hosted.splits().add_batches(&read, &acquisition.acquired, records).await;
    }
    Ok(read.unread_batch_bytes)
}
