//! Inter-broker calls for share groups. They have a lane of their own, because they carry states and dead letters, which
//! must not delay heartbeats.

use super::InterBroker;
use bytes::Bytes;
use ringlog_base::{Call, ErrorCode, NodeId, Origin, SortedMap, TopicPartition, join_all};
use ringlog_cluster::{NO_LEADER, owner_shard};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_io::take_turn;
use ringlog_peer::{PeerReply, PeerRequest};
use ringlog_replica::call::{PartitionOp, PartitionReply, ProduceOp};
use ringlog_shard_context::message::{PeerLane, ToShares};
use ringlog_share::call::{GroupAction, ShareGroupOp, ShareGroupReply, ShareReply, ShareRequest};
use ringlog_wire::batch::{ClientRules, ValidBatch, validate_client_batch};
use std::rc::Rc;

/// Maximum number of calls that are in progress for one broker.
const CALLS_AT_ONCE_MAX: usize = 128;

/// A caller with more local calls than this waits for its turn.
const CALLS_WITHOUT_PAUSE_MAX: usize = 16;

/// How long dead letters wait for the in-sync replicas.
const APPEND_TIMEOUT_MS: i32 = 4000;

const UNREACHED: ShareReply = ShareReply::Failed(ErrorCode::NotLeaderOrFollower);

impl InterBroker {
    /// Makes each call at the leader of its partition, and answers with the replies in order. The calls of another broker
    /// (`is_forwarded`) are never passed on.
    pub(super) async fn call_shares(
        self: Rc<Self>,
        from: Origin,
        calls: Vec<Call<ShareRequest>>,
        is_forwarded: bool,
    ) {
        let mut replies = vec![UNREACHED; calls.len()];
        let mut by_leader: SortedMap<Option<NodeId>, (Vec<usize>, Vec<_>)> = SortedMap::new();
        for (index, call) in calls.into_iter().enumerate() {
            let leader = self.other_leader(call.partition);
            if leader.is_none_or(|leader| leader != NO_LEADER && !is_forwarded) {
                let (indexes, calls) = by_leader.entry(leader).or_default();
                indexes.push(index);
                calls.push(call);
            }
        }
        let this = &*self;
        let call =
            |(leader, (indexes, calls))| async move { (indexes, this.call_leader(leader, calls).await) };
        for (indexes, answered) in join_all(by_leader.into_iter().map(call)).await {
            indexes.into_iter().zip(answered).for_each(|(index, reply)| replies[index] = reply);
        }
        self.node.with_outbox(|out| out.answer(from, replies));
    }

    /// Returns the replies up to the first call that has none. `leader` is `None` for this broker.
    async fn call_leader(&self, leader: Option<NodeId>, calls: Vec<Call<ShareRequest>>) -> Vec<ShareReply> {
        let (mut calls, mut replies) = (calls.into_iter(), Vec::new());
        while calls.len() > 0 {
            let some: Vec<_> = calls.by_ref().take(CALLS_AT_ONCE_MAX).collect();
            let count = some.len();
            match leader {
                None => replies.extend(self.execute_shares(some).await),
                Some(leader) => {
                    match self.node.call(leader, PeerLane::Shares, PeerRequest::Share(some)).await {
                        Ok(PeerReply::Share(answered)) if answered.len() == count => replies.extend(answered),
                        _ => break,
                    }
                }
            }
        }
        replies
    }

    /// Executes calls for partitions that this broker leads. Only one large group of calls starts in each event-loop
    /// iteration. `Turns` can't enforce this limit, because it doesn't measure background tasks.
    async fn execute_shares(&self, calls: Vec<Call<ShareRequest>>) -> Vec<ShareReply> {
        if calls.len() > CALLS_WITHOUT_PAUSE_MAX {
            drop(take_turn(&self.share_callers, self.node.world()).await);
        }
        join_all(calls.into_iter().map(|call| self.execute_share(call))).await
    }

    async fn execute_share(&self, Call { partition, op }: Call<ShareRequest>) -> ShareReply {
        // Locks go on expiring while the broker stops, and an append after the last flush would make the stop unclean.
        if self.node.is_draining() {
            return UNREACHED;
        }
        match op {
            ShareRequest::State { group, partition: consumed, op } => {
                let op = GroupOp::Share(ShareGroupOp {
                    group,
                    user: None,
                    action: GroupAction::State(consumed, op),
                });
                match self.node.call_here(Call { partition, op }).await {
                    GroupReply::Share(ShareGroupReply::State(reply)) => reply,
                    GroupReply::Share(ShareGroupReply::Refused(error, _)) | GroupReply::Failed(error) => {
                        ShareReply::Failed(error)
                    }
                    _ => ShareReply::Failed(ErrorCode::UnknownServerError),
                }
            }
            ShareRequest::Persist(op) => self.node.call_here(Call { partition, op }).await,
            ShareRequest::Refresh(refresh) => {
                self.ask_shares(partition, |from| ToShares::Refresh { from, partition, refresh }).await
            }
            ShareRequest::Intervene(intervention) => {
                let intervention = Box::new(intervention);
                self.ask_shares(partition, |from| ToShares::Intervene { from, partition, intervention }).await
            }
            ShareRequest::Append(batch) => {
                self.append(partition, batch).await.map_or_else(ShareReply::Failed, |()| ShareReply::Done)
            }
        }
    }

    async fn ask_shares(
        &self,
        partition: TopicPartition,
        message: impl FnOnce(Origin) -> ToShares,
    ) -> ShareReply {
        let mut replies: Vec<ShareReply> =
            self.node.ask(owner_shard(partition, self.node.owners()), message).await;
        replies.remove(0)
    }

    async fn append(&self, partition: TopicPartition, batch: Bytes) -> Result<(), ErrorCode> {
        let checked = validate_client_batch(&batch, &ClientRules { zstd_allowed: false });
        let ValidBatch { meta, contents } = checked.map_err(|_| ErrorCode::CorruptMessage)?;
        let op =
            ProduceOp { batch, meta, contents, acks: -1, timeout_ms: APPEND_TIMEOUT_MS, transaction: None };
        match self.node.call_here(Call { partition, op: PartitionOp::Produce(op) }).await {
            PartitionReply::Produced(produced) if produced.error.is_ok() => Ok(()),
            PartitionReply::Produced(produced) => Err(produced.error),
            _ => Err(ErrorCode::UnknownServerError),
        }
    }
}
