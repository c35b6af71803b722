//! Acknowledgements and acquisitions of members, and the questions of coordinators.

use super::Shares;
use super::hosted::{Hosted, NO_COORDINATOR};
use crate::BrokerRuntime;
use crate::log_access::ShareRead;
use crate::message::{ShareAttempt, ShareAttempted, ShareMember, TaskAnswer};
use crate::rounds::detach_short;
use bytes::Bytes;
use ringlog_api::Fetched;
use ringlog_base::{Offset, Origin, TopicPartition};
use ringlog_io::{TimeSlice, World};
use ringlog_share::acknowledgement::Acknowledgements;
use ringlog_share::call::ShareReply;
use ringlog_share::{Acquired, Refusal, SharePartition};
use ringlog_wire::batch::{Codec, select_records};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// How long a request waits for its changes to be stored. That is enough for a change of coordinator, and less than the
/// 30 s for which clients wait.
const STORE_WAIT: Duration = Duration::from_secs(20);

/// How long a fetch, or the question of a coordinator, waits for states that are being loaded.
const LOAD_WAIT: Duration = Duration::from_secs(1);

/// A member that gets less than half of a batch of this size gets a copy with only its own records.
const SELECTED_BYTES_MIN: usize = 8 << 10;

impl<B: BrokerRuntime> Shares<B> {
    fn answer(&self, to: Origin, answer: impl Into<TaskAnswer>) {
        let mut out = self.node.outbox();
        out.answer(to, answer);
        self.node.route(out);
    }

    /// Opens share partitions, and waits until they are loaded. Also returns whether it had to wait.
    async fn open_all(
        self: &Rc<Self>,
        member: &ShareMember,
        keys: impl Iterator<Item = TopicPartition>,
        wait: Duration,
    ) -> (Vec<Result<Rc<Hosted<B>>, Refusal>>, bool) {
        let (world, mut opened) = (self.node.world(), Vec::new());
        let slice = TimeSlice::begin(world);
        for key in keys {
            opened.push(self.open(key, &member.group).inspect(|hosted| hosted.bill(member.user)));
            slice.yield_if_over(world).await;
        }
        let is_loading = opened.iter().flatten().any(|hosted| hosted.look(|_| ()).is_none());
        if is_loading {
            let all_loaded = async {
                for hosted in opened.iter().flatten() {
                    hosted.loaded().await;
                }
            };
            self.node.within(wait, all_loaded).await;
        }
        (opened, is_loading)
    }

    /// Applies acknowledgements. When they are durable, answers with the partitions where they have failed.
    pub(super) async fn acknowledge(
        self: Rc<Self>,
        from: Origin,
        member: ShareMember,
        partitions: Vec<(TopicPartition, Acknowledgements)>,
    ) {
        let world = self.node.world();
        let (until, slice, mut applied) = (world.mono() + STORE_WAIT, TimeSlice::begin(world), Vec::new());
        let (opened, _) = self.open_all(&member, partitions.iter().map(|(key, _)| *key), STORE_WAIT).await;
        for ((key, acks), hosted) in partitions.into_iter().zip(opened) {
            // Even an acknowledgement that changes nothing waits, because it may repeat one that isn't durable yet.
            let apply = |hosted: Rc<Hosted<B>>| {
                let version = hosted
                    .step(|it, now| it.acknowledge(now.mono_ms, member.key, &acks).map(|()| it.version()));
                Ok((version??, hosted))
            };
            applied.push((key, hosted.and_then(apply)));
            slice.yield_if_over(world).await;
        }
        let mut refused = Vec::new();
        for (key, outcome) in applied {
            let stored = match outcome {
                Ok((version, hosted)) => hosted.durable(version, until).await,
                Err(refusal) => Err(refusal),
            };
            refused.extend(stored.err().map(|refusal| (key, refusal)));
        }
        self.answer(from, refused);
    }

    /// Makes one attempt of a fetch on the partitions of this shard, in order.
    pub(super) async fn acquire(self: Rc<Self>, from: Origin, attempt: ShareAttempt) {
        let (ShareAttempt { member, partitions, demand, first_batch_bytes_max, wake }, world) =
            (attempt, self.node.world());
        let (opened, has_waited) = self.open_all(&member, partitions.iter().copied(), LOAD_WAIT).await;
        let mut result =
            ShareAttempted { demand, fetched: Vec::new(), is_waiting: false, unread_batch_bytes: 0 };
        let (slice, until, mut locked) = (TimeSlice::begin(world), world.mono() + STORE_WAIT, Vec::new());
        for (key, hosted) in partitions.into_iter().zip(opened) {
            if result.demand.records == 0 || result.unread_batch_bytes > 0 {
                break;
            }
            let outcome = match &hosted {
                Ok(hosted) => hosted.acquire(&mut result, first_batch_bytes_max, wake, &slice).await,
                Err(refusal) => Err(*refusal),
            };
            match (outcome, hosted) {
                (Ok(fetched), _) if fetched.acquired.is_empty() => {
                    result.is_waiting |= !result.demand.has_records
                }
                // Clients take the error for fatal, although the state only isn't loaded yet.
                (Err(NO_COORDINATOR), _) => {}
                (Ok(fetched), Ok(hosted)) => {
                    let version = hosted.look(|it| it.settings().is_ordered.then(|| it.version())).flatten();
                    locked.extend(version.map(|version| (result.fetched.len(), version, hosted)));
                    result.fetched.push((key, Ok(fetched)));
                    // The next shard would load its states too. Apache Kafka also answers with the first loaded partition.
                    if has_waited {
                        result.demand.records = 0;
                    }
                }
                (outcome, _) => result.fetched.push((key, outcome)),
            }
            slice.yield_if_over(world).await;
        }
        // With order by key, a new leader has to know the locks. Records whose locks aren't stored come back by timeout.
        for (index, version, hosted) in locked {
            if hosted.durable(version, until).await.is_err() {
                result.fetched[index].1 = Ok(Fetched::default());
            }
        }
        self.answer(from, Box::new(result));
    }

    pub(super) async fn answer_refresh(
        self: Rc<Self>,
        from: Origin,
        hosted: Option<Result<Rc<Hosted<B>>, Refusal>>,
        has_members: bool,
    ) {
        let reply = match hosted {
            None => Ok(ShareReply::Done),
            Some(Err(refusal)) => Err(refusal),
            Some(Ok(hosted)) => {
                self.node.within(LOAD_WAIT, hosted.loaded()).await;
                hosted.refresh(has_members).await
            }
        };
        self.answer(from, vec![reply.unwrap_or_else(|(error, _)| ShareReply::Failed(error))]);
    }
}

impl<B: BrokerRuntime> Hosted<B> {
    /// Acquires records for a fetch, and lowers its demand. If the fetch has nothing, `wake` is answered when it should
    /// try again.
    async fn acquire(
        self: &Rc<Self>,
        ShareAttempted { demand, unread_batch_bytes, .. }: &mut ShareAttempted,
        first_batch_bytes_max: usize,
        wake: Option<Origin>,
        slice: &TimeSlice,
    ) -> Result<Fetched, Refusal> {
        let (mut acquisition, mut records) = (self.step(|it, _| it.begin_acquisition(*demand))?, Vec::new());
        let next_read = |acquisition: &_| self.look(|it| it.next_read(acquisition)).flatten();
        while let Some((from, bytes)) = next_read(&acquisition).filter(|_| !self.is_reading.get()) {
            self.is_reading.set(true);
            let is_first = !acquisition.demand.has_records;
            let batch_bytes_max = if is_first { first_batch_bytes_max } else { acquisition.demand.bytes };
            let read = self.read(from, bytes, batch_bytes_max).await;
            self.is_reading.set(false);
            let read = match read {
                Err(_) if !records.is_empty() => break,
                read => read?,
            };
            if read.unread_batch_bytes > 0 {
                match is_first {
                    true => *unread_batch_bytes = read.unread_batch_bytes,
                    // The response is full.
                    false => acquisition.demand.records = 0,
                }
                break;
            }
            let known = acquisition.acquired.len().saturating_sub(1);
            self.step(|it, now| it.acquire(now.mono_ms, &mut acquisition, from..read.next, &read.spans))?;
            add_batches(&read, &acquisition.acquired[known..], &mut records);
            slice.yield_if_over(self.node.world()).await;
        }
        *demand = acquisition.demand;
        self.step(|machine: &mut SharePartition, _| match wake.filter(|_| !demand.has_records) {
            Some(fetch) => machine.wait(&acquisition, fetch),
            None => machine.stop_waiting(demand.member),
        })?;
        detach_short(&mut records);
        Ok(Fetched { acquired: acquisition.acquired, records })
    }
}

/// Adds the batches of a read that have acquired records.
fn add_batches(read: &ShareRead, mut acquired: &[Acquired], records: &mut Vec<Bytes>) {
    let mut whole: Range<u64> = 0..0;
    for (header @ (meta, position), span) in read.batches.headers.iter().zip(&read.spans) {
        acquired = &acquired[acquired.iter().take_while(|it| it.offsets.end <= span.offsets.start).count()..];
        let own = || {
            let own = acquired.iter().take_while(|it| it.offsets.start < span.offsets.end);
            own.map(|it| it.offsets.start.max(span.offsets.start)..it.offsets.end.min(span.offsets.end))
        };
        let count: Offset = own().map(|offsets| offsets.end - offsets.start).sum();
        if count == 0 {
            continue;
        }
        let is_wasteful = meta.bytes >= SELECTED_BYTES_MIN
            && count * 2 < meta.count.into()
            && meta.codec() == Some(Codec::None);
        let selected =
            is_wasteful.then(|| select_records(&read.batches.whole(header), &own().collect::<Vec<_>>()));
        let (selected, end) = (selected.flatten(), position + meta.bytes as u64);
        if selected.is_some() || whole.end != *position {
            records.extend(read.batches.slices(whole));
            whole = if selected.is_some() { end..end } else { *position..end };
            records.extend(selected.map(Bytes::from));
        }
        whole.end = end;
    }
    records.extend(read.batches.slices(whole));
}
