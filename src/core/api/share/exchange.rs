//! What ShareFetch and ShareAcknowledge have in common. A request advances its session, acknowledges records, and then
//! either acquires records or, at the end of the session, releases those that the member still holds.

use super::{Context, Failure, GROUP_ID_BYTES_MAX, Plan, settings};
use crate::{resolve, steps};
use ringlog_base::{Call, ErrorCode, NodeId, SortedMap, TopicId, TopicPartition};
use ringlog_security::acl::AclOperation;
use ringlog_share::acknowledgement::Acknowledgements;
use ringlog_share::call::{Fetched, ShareFetched, ShareMember, ShareOp, ShareOpReply};
use ringlog_share::{Demand, MemberKey, Refusal, SessionRequest, session_home};
use ringlog_wire::{DecodeError, Reader, Str};

const MEMBER_ID_BYTES_MAX: usize = i16::MAX as usize;

/// A client that gets no session is kept waiting for at most this long, so that it doesn't ask in a busy loop.
const REFUSAL_PAUSE_MS_MAX: u32 = 2000;

/// What a run of records with the same acknowledge type counts towards the limit of a request.
const RUN_BYTES: usize = 64;

/// Counts the runs of an acknowledgement batch. The partition's time and memory depend on them, and not on the number of
/// records.
pub(super) fn count_runs(body: &mut Reader, types: &[i8]) -> Result<(), DecodeError> {
    body.count(RUN_BYTES * types.windows(2).filter(|pair| pair[0] != pair[1]).count())
}

/// What a ShareFetch may get, and how long it waits for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShareFetchLimits {
    pub(super) demand: Demand,
    pub(super) max_wait_ms: u32,
}

/// A fetch from partitions that this broker leads.
#[derive(Debug)]
pub struct ShareFetchPlan {
    pub member: ShareMember,
    /// In the order in which they are served.
    pub partitions: Vec<TopicPartition>,
    pub demand: Demand,
    pub max_wait_ms: u32,
}

/// A request of either API.
pub(super) struct Exchange {
    pub(super) group: Option<Str>,
    pub(super) member: Option<Str>,
    pub(super) epoch: i32,
    pub(super) named: SortedMap<TopicPartition, Result<Acknowledgements, Refusal>>,
    pub(super) forgotten: Vec<TopicPartition>,
    /// `None` for ShareAcknowledge.
    pub(super) fetch: Option<ShareFetchLimits>,
}

/// The part of a response that concerns one partition.
#[derive(Default)]
pub(super) struct PartitionResult {
    pub(super) acknowledged: Failure,
    pub(super) error: Failure,
    pub(super) fetched: Fetched,
}

pub(super) type Results = SortedMap<TopicPartition, PartitionResult>;

/// Builds the response from the group's lock time and its partitions, or from an error of the whole request.
pub(super) type Finish = fn(&Context<'_>, u64, Result<Results, Failure>) -> Plan;

/// What the later steps of a request need.
struct Sequel {
    member: ShareMember,
    lock_ms: u64,
    finish: Finish,
}

impl Sequel {
    /// Acquires records, and then answers. `results` has the errors so far.
    fn fetch(
        self,
        limits: ShareFetchLimits,
        partitions: Vec<TopicPartition>,
        results: Result<Results, Failure>,
    ) -> Plan {
        let Sequel { member, lock_ms, finish } = self;
        let (demand, max_wait_ms) = (Demand { member: member.key, ..limits.demand }, limits.max_wait_ms);
        let then = move |context: &Context<'_>, fetched: ShareFetched| {
            let add = |mut results: Results| {
                for (key, fetched) in fetched {
                    match fetched {
                        Ok(fetched) => results.entry(key).or_default().fetched = fetched,
                        Err(refusal) => results.entry(key).or_default().error = refusal.into(),
                    }
                }
                results
            };
            finish(context, lock_ms, results.map(add))
        };
        Plan::ShareFetch(Box::new(ShareFetchPlan { member, partitions, demand, max_wait_ms }), Box::new(then))
    }
}

impl Exchange {
    /// Adds a partition of the request, with its acknowledgement batches.
    pub(super) fn name<'a>(
        &mut self,
        partition: TopicPartition,
        mut batches: impl Iterator<Item = (i64, i64, &'a [i8])>,
        may_renew: bool,
    ) {
        let entry = self.named.entry(partition).or_insert_with(|| Ok(Acknowledgements::default()));
        if let Ok(acks) = entry
            && let Err(refusal) =
                batches.try_for_each(|(first, last, types)| acks.add(first, last, types, may_renew))
        {
            *entry = Err(refusal);
        }
    }

    fn check(&self, context: &Context<'_>) -> Result<(Str, Str), Failure> {
        let invalid = |why| Failure::from((ErrorCode::InvalidRequest, why));
        let id = |id: &Option<Str>, bytes_max| {
            id.as_ref().filter(|id| (1..=bytes_max).contains(&id.len())).map(Str::detached)
        };
        let group =
            id(&self.group, GROUP_ID_BYTES_MAX).ok_or_else(|| invalid("Invalid group id in the request."))?;
        context.authorize_group(AclOperation::Read, &group)?;
        let member = id(&self.member, MEMBER_ID_BYTES_MAX)
            .ok_or_else(|| invalid("Invalid member id in the request."))?;
        match self.epoch {
            0 if self.fetch.is_none() => Err(ErrorCode::InvalidShareSessionEpoch.into()),
            0 if self.named.values().any(has_acknowledgements) => {
                Err(invalid("The first request of a share session can't have acknowledgements."))
            }
            _ => Ok((group, member)),
        }
    }

    pub(super) fn plan(mut self, context: &Context<'_>, finish: Finish) -> Plan {
        let (group, member) = match self.check(context) {
            Ok(ids) => ids,
            Err(failure) => return finish(context, 0, Err(failure)),
        };
        let (settings, key) = (settings(context, &group), MemberKey::of(&member));
        let member = ShareMember { group, key, user: context.memory_holder() };
        let sequel = Sequel { member: member.clone(), lock_ms: settings.lock_ms, finish };
        // Partitions that don't exist are answered, but take no memory in the session.
        let joins =
            |key: &&TopicPartition| self.fetch.is_some() && context.cluster.partition(**key).is_some();
        let partition = session_home(&member.group, key);
        let request = SessionRequest {
            member,
            epoch: self.epoch,
            connection: None,
            is_fetch: self.fetch.is_some(),
            lock_ms: sequel.lock_ms,
            added: self.named.keys().filter(joins).copied().collect(),
            forgotten: std::mem::take(&mut self.forgotten),
        };
        let then =
            move |context: &Context<'_>, mut replies: Vec<ShareOpReply>| match (replies.pop(), self.fetch) {
                (Some(ShareOpReply::Session(Ok(partitions))), _) => self.locate(context, sequel, partitions),
                (
                    Some(ShareOpReply::Session(Err(error @ ErrorCode::ShareSessionLimitReached))),
                    Some(limits),
                ) => {
                    let max_wait_ms = limits.max_wait_ms.min(REFUSAL_PAUSE_MS_MAX);
                    sequel.fetch(ShareFetchLimits { max_wait_ms, ..limits }, Vec::new(), Err(error.into()))
                }
                (Some(ShareOpReply::Session(Err(error))), _) => finish(context, 0, Err(error.into())),
                _ => finish(context, 0, Err(ErrorCode::UnknownServerError.into())),
            };
        Plan::Shares(vec![Call { partition, op: ShareOp::Session(Box::new(request)) }], Box::new(then))
    }

    /// Finds the partitions that the client may read here. Permissions and leaders change during a session.
    fn locate(self, context: &Context<'_>, sequel: Sequel, session: Vec<TopicPartition>) -> Plan {
        let uses_session = self.fetch.is_some() || self.epoch == -1;
        let mut all: Vec<_> = session.iter().filter(|_| uses_session).map(|key| (*key, true)).collect();
        let is_extra = |key: &&TopicPartition| !uses_session || session.binary_search(key).is_err();
        all.extend(self.named.keys().filter(is_extra).map(|key| (*key, false)));
        let mut allowed = None::<TopicId>;
        let find = move |context: &Context<'_>, (key, is_in_session): (TopicPartition, bool)| {
            let access = match allowed == Some(key.topic) {
                true => Ok(()),
                false => context.authorize_topic_or_id(AclOperation::Read, &Str::EMPTY, key.topic, true),
            };
            allowed = access.ok().map(|()| key.topic);
            let found = access.and_then(|()| resolve(context, "", key.topic, true, key.partition).map(drop));
            let led = found.and(context.leads(key).then_some(()).ok_or(ErrorCode::NotLeaderOrFollower));
            (key, is_in_session, led)
        };
        steps::map_many(context, all, steps::MANY, find, move |_, located| self.perform(sequel, located))
    }

    /// Acknowledges records, and then fetches or ends the session.
    fn perform(
        mut self,
        sequel: Sequel,
        located: &mut dyn Iterator<Item = (TopicPartition, bool, Result<(), ErrorCode>)>,
    ) -> Plan {
        let (mut results, mut calls, mut partitions) = (Results::new(), Vec::new(), Vec::new());
        let (is_last, mut has_errors) = (self.epoch == -1, false);
        let fetch = self.fetch.filter(|_| !is_last);
        for (key, is_in_session, led) in located {
            let named = self.named.remove(&key);
            let has_acks = named.as_ref().is_some_and(has_acknowledgements);
            if let Err(error) = led {
                let is_fetched = fetch.is_some() && (is_in_session || named.is_some());
                if is_fetched || named.is_some() {
                    let result = results.entry(key).or_default();
                    if is_fetched {
                        (result.error, has_errors) = (error.into(), true);
                    }
                    if has_acks || named.is_some() && self.fetch.is_none() {
                        result.acknowledged = error.into();
                    }
                }
                continue;
            }
            if named.is_some() {
                results.entry(key).or_default();
            }
            match named.filter(|_| has_acks) {
                Some(Ok(acks)) => {
                    calls.push(Call { partition: key, op: ShareOp::Acknowledge(sequel.member.clone(), acks) })
                }
                Some(Err(refusal)) => results.entry(key).or_default().acknowledged = refusal.into(),
                None => {}
            }
            partitions.extend(is_in_session.then_some(key));
        }
        // As in Apache Kafka, a fetch with MaxBytes 0 gets nothing. It still waits, or its client would ask in a busy loop.
        if fetch.is_some_and(|limits| limits.demand.bytes == 0) {
            partitions.clear();
        }
        let first = first_partition(self.epoch, partitions.len());
        partitions.rotate_left(first);
        let acknowledged: Vec<TopicPartition> = calls.iter().map(|call| call.partition).collect();
        let then = move |context: &Context<'_>, replies: Vec<ShareOpReply>| {
            for (key, reply) in acknowledged.into_iter().zip(replies) {
                if let ShareOpReply::Refused(refusal) = reply {
                    results.entry(key).or_default().acknowledged = refusal.into();
                }
            }
            let Sequel { lock_ms, finish, .. } = sequel;
            if is_last {
                let release = |partition| Call { partition, op: ShareOp::Release(sequel.member.clone()) };
                let calls = partitions.into_iter().map(release).collect();
                return Plan::Shares(
                    calls,
                    Box::new(move |context, _| finish(context, lock_ms, Ok(results))),
                );
            }
            match fetch.filter(|limits| limits.demand.records > 0) {
                Some(limits) if has_errors => {
                    sequel.fetch(ShareFetchLimits { max_wait_ms: 0, ..limits }, partitions, Ok(results))
                }
                Some(limits) => sequel.fetch(limits, partitions, Ok(results)),
                None => finish(context, lock_ms, Ok(results)),
            }
        };
        Plan::Shares(calls, Box::new(then))
    }
}

/// Which of a session's partitions is served first. Each must get its turn, because the first may fill the whole response.
///
/// The epoch modulo `count` won't do: ShareAcknowledge takes epochs too, so all fetches of a member may have even epochs.
/// Multiples of the golden ratio are spread evenly with any step.
pub(super) fn first_partition(epoch: i32, count: usize) -> usize {
    (epoch.unsigned_abs().wrapping_mul(0x9e37_79b9) as usize * count) >> 32
}

fn has_acknowledgements(named: &Result<Acknowledgements, Refusal>) -> bool {
    !named.as_ref().is_ok_and(Acknowledgements::is_empty)
}

/// The brokers that a response names as new leaders (KIP-951).
#[derive(Default)]
pub(super) struct Leaders(SortedMap<NodeId, (Str, i32, Option<Str>)>);

impl Leaders {
    /// The ID and the epoch of the leader to which a client should go after an error. Without a hint both are -1, because
    /// clients take 0 for a broker.
    pub(super) fn hint(
        &mut self,
        context: &Context<'_>,
        key: TopicPartition,
        result: &PartitionResult,
    ) -> (i32, i32) {
        let is_misdirected =
            [result.error.0, result.acknowledged.0].contains(&ErrorCode::NotLeaderOrFollower.code());
        let entry = context
            .cluster
            .partition(key)
            .filter(|entry| is_misdirected && entry.leader != context.node_id());
        let found = entry.and_then(|entry| Some((entry, context.reachable_broker(entry.leader)?)));
        let Some((entry, (broker, endpoint))) = found else { return (-1, -1) };
        self.0.insert(entry.leader, (endpoint.host.clone(), endpoint.port.into(), broker.rack.clone()));
        (entry.leader.0, entry.leader_epoch.0)
    }

    /// The ID, host, port and rack of each broker.
    pub(super) fn endpoints(self) -> impl Iterator<Item = (i32, Str, i32, Option<Str>)> {
        self.0.into_iter().map(|(id, (host, port, rack))| (id.0, host, port, rack))
    }
}

/// Groups the sorted partitions of a response by their topics.
pub(super) fn by_topic<T>(
    partitions: impl Iterator<Item = (TopicId, T)>,
) -> impl Iterator<Item = (TopicId, Vec<T>)> {
    let mut topics: Vec<(TopicId, Vec<T>)> = Vec::new();
    for (topic, partition) in partitions {
        match topics.last_mut() {
            Some((last, partitions)) if *last == topic => partitions.push(partition),
            _ => topics.push((topic, vec![partition])),
        }
    }
    topics.into_iter()
}
