//! Share groups on this shard (`docs/internals/design/groups.md`): the share partitions of the replicas that it leads,
//! and the share sessions that hash to it. `ringlog-share` makes the decisions.
//!
//! | file | duty |
//! |---|---|
//! | `hosted` | one share partition, and what follows each of its changes |
//! | `site` | what never changes about a share partition |
//! | `persistence` | loads a share partition from its coordinators, and writes its changes |
//! | `serve` | acknowledgements and acquisitions |
//! | `room` | wakes waiting fetches, here and on other brokers |
//! | `split` | cuts a member's records out of their batches |
//! | `background` | scans for keys and delays, dead letters, and the keys of members that have left |
//! | `status` | what operators see |

mod background;
mod hosted;
mod persistence;
mod room;
mod serve;
mod site;
mod split;
mod status;

use hosted::{Hosted, NOT_LEADER};
use ringlog_base::memory::{Holder, PoolKind};
use ringlog_base::{Call, Origin, ReplyTo, SortedMap, TopicPartition};
use ringlog_metrics::shares::ShareStatus;
use ringlog_shard_context::log_access::ShareLog;
use ringlog_shard_context::message::{Calls, ToRequests, ToShares};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::operation::by_owner;
use ringlog_shard_context::outbox::Outbox;
use ringlog_share::call::{ShareOp, ShareOpReply, ShareRequest};
use ringlog_share::{MemberKey, Refusal, ShareSessions, SplitCache};
use ringlog_wire::Str;
use room::Rooms;
use site::Site;
use split::Splits;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The share partitions of one partition, by their groups.
type ByGroup = SortedMap<Str, Rc<Hosted>>;

/// The share partitions and share sessions of one shard.
pub struct Shares {
    node: Rc<NodeContext>,
    log: Rc<dyn ShareLog>,
    sessions: RefCell<ShareSessions>,
    hosted: RefCell<SortedMap<TopicPartition, ByGroup>>,
    /// The number of share partitions that were ever opened.
    opened: Cell<u64>,
    rooms: Rc<Rooms>,
    splits: Rc<RefCell<SplitCache>>,
}

impl Shares {
    pub fn new(node: Rc<NodeContext>, log: Rc<dyn ShareLog>) -> Rc<Self> {
        let sessions = RefCell::new(ShareSessions::new(node.pool(PoolKind::Groups).clone()));
        let splits = SplitCache::new(
            node.pool(PoolKind::SplitBatches).clone(),
            Holder::from_number(node.shard_id().0),
        );
        let (rooms, splits) = (Rooms::new(node.clone()), Rc::new(RefCell::new(splits)));
        Rc::new(Shares {
            node,
            log,
            sessions,
            hosted: RefCell::default(),
            opened: Cell::new(0),
            rooms,
            splits,
        })
    }

    pub fn handle(self: &Rc<Self>, message: ToShares, out: &mut Outbox) {
        let world = self.node.world();
        match message {
            ToShares::Calls(calls) => self.handle_calls(calls, out),
            ToShares::Disconnected(connection) => {
                for ((group, member), partitions) in self.sessions.borrow_mut().disconnect(connection) {
                    for (shard, partitions) in by_owner(partitions, |key| *key, self.node.owners()) {
                        out.send(shard, ToShares::Release { group: group.clone(), member, partitions });
                    }
                }
            }
            ToShares::Release { group, member, partitions } => {
                partitions.into_iter().for_each(|key| self.release(key, &group, member, out));
            }
            ToShares::TakeBack { group, member, acquired } => {
                for (key, acquired) in acquired {
                    self.find(key, &group).map(|it| it.change(out, |it, _| it.take_back(member, &acquired)));
                }
            }
            ToShares::Acquire { from, attempt } => world.spawn(self.clone().acquire(from, *attempt)),
            ToShares::StopWaiting { group, member, is_served } => {
                self.rooms
                    .find(&group)
                    .inspect(|room| room.change(out, |it| it.stop_waiting(member, is_served)));
            }
            ToShares::Recall(members) => {
                let sessions = self.sessions.borrow();
                for connection in
                    members.iter().filter_map(|(group, member)| sessions.fetcher(group, *member))
                {
                    out.send(connection.shard, ToRequests::Recall(connection));
                }
            }
            ToShares::Refresh { from, partition, refresh } => {
                // This happens at once, so that no later request sees the old state.
                self.find(partition, &refresh.group)
                    .inspect(|hosted| hosted.require(refresh.generation, out));
                let hosted = refresh.is_started.then(|| self.open(partition, &refresh.group));
                world.spawn(self.clone().answer_refresh(from, hosted, refresh));
            }
            ToShares::Intervene { from, partition, intervention } => {
                self.find(partition, &intervention.group)
                    .inspect(|it| it.require(intervention.generation, out));
                world.spawn(self.clone().answer_intervention(from, partition, *intervention));
            }
            ToShares::Advanced(partitions) => {
                self.of_partitions(&partitions).iter().for_each(|hosted| _ = hosted.change(out, |_, _| ()));
            }
            ToShares::Resigned(partitions) => {
                self.of_partitions(&partitions).iter().for_each(|hosted| hosted.end(NOT_LEADER, out));
            }
            ToShares::SettingsChanged => {
                let all: Vec<_> = self.hosted.borrow().values().flat_map(ByGroup::values).cloned().collect();
                all.iter().for_each(|hosted| hosted.update_settings(out));
            }
        }
    }

    /// Answers the calls that need no wait, and starts tasks for the others.
    fn handle_calls(self: &Rc<Self>, Calls { from, calls, .. }: Calls<ShareOp>, out: &mut Outbox) {
        let (mut replies, mut acknowledgements, mut forwarded) = (Vec::new(), Vec::new(), Vec::new());
        for (index, Call { partition, op }) in calls {
            let to = from.call(index);
            match op {
                ShareOp::Session(request) => {
                    replies.push((to, ShareOpReply::Session(self.sessions.borrow_mut().advance(*request))));
                }
                ShareOp::Release(member) => {
                    self.release(partition, &member.group, member.key, out);
                    replies.push((to, ShareOpReply::Done));
                }
                ShareOp::Acknowledge(member, acks) => acknowledgements.push((to, partition, member, acks)),
                ShareOp::Forward(op) => forwarded.push((to, Call { partition, op })),
            }
        }
        if !replies.is_empty() {
            out.send(from.shard, ToRequests::ShareReplies(replies));
        }
        if !acknowledgements.is_empty() {
            self.node.world().spawn(self.clone().acknowledge(from, acknowledgements));
        }
        if !forwarded.is_empty() {
            self.node.world().spawn(self.clone().forward(from, forwarded));
        }
    }

    async fn forward(self: Rc<Self>, from: Origin, calls: Vec<(ReplyTo, Call<ShareRequest>)>) {
        let (callers, calls): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
        let replies = self.node.call_leaders(calls).await;
        self.reply(from, callers.into_iter().zip(replies.into_iter().map(ShareOpReply::Forwarded)).collect());
    }

    fn reply(&self, to: Origin, replies: Vec<(ReplyTo, ShareOpReply)>) {
        self.node.with_outbox(|out| out.send(to.shard, ToRequests::ShareReplies(replies)));
    }

    /// Takes back the records of a member whose session has ended.
    fn release(&self, key: TopicPartition, group: &Str, member: MemberKey, out: &mut Outbox) {
        let Some(hosted) = self.find(key, group) else { return };
        hosted.site().room.change(out, |room| room.leave(member));
        if hosted.look(|it| it.is_holder(member)) == Some(true) {
            _ = hosted.change(out, |it, _| it.release(member));
        }
    }

    fn find(&self, key: TopicPartition, group: &Str) -> Option<Rc<Hosted>> {
        self.hosted.borrow().get(&key)?.get(group).filter(|hosted| hosted.error().is_none()).cloned()
    }

    fn of_partitions(&self, keys: &[TopicPartition]) -> Vec<Rc<Hosted>> {
        let hosted = self.hosted.borrow();
        keys.iter().filter_map(|key| hosted.get(key)).flat_map(ByGroup::values).cloned().collect()
    }

    /// Returns a share partition, which may still be loading.
    fn open(self: &Rc<Self>, key: TopicPartition, group: &Str) -> Result<Rc<Hosted>, Refusal> {
        if let Some(hosted) = self.find(key, group) {
            return Ok(hosted);
        }
        let (leader_epoch, _) = self.log.watch(key).ok_or(NOT_LEADER)?;
        self.opened.update(|count| count + 1);
        let (node, log, room) = (self.node.clone(), self.log.clone(), self.rooms.open(group));
        let (group, splits) =
            (room.group().clone(), Splits::new(node.clone(), self.splits.clone(), self.opened.get()));
        let hosted = Hosted::new(Site { node, log, room, key, group: group.clone(), leader_epoch }, splits);
        self.hosted.borrow_mut().entry(key).or_default().insert(group.clone(), hosted.clone());
        let (shares, running) = (self.clone(), hosted.clone());
        self.node.world().spawn(async move {
            persistence::persist_task(&running).await;
            let mut hosted = shares.hosted.borrow_mut();
            let Some(groups) = hosted.get_mut(&key) else { return };
            if groups.get(&group).is_some_and(|it| Rc::ptr_eq(it, &running)) {
                groups.remove(&group);
            }
            if groups.is_empty() {
                hosted.remove(&key);
            }
        });
        Ok(hosted)
    }

    /// The share partitions of this shard without the first `skip`, at most `most`.
    pub fn reports(&self, skip: usize, most: usize) -> Vec<ShareStatus> {
        let hosted = self.hosted.borrow();
        let loaded = hosted.values().flat_map(ByGroup::values).filter(|hosted| hosted.look(|_| ()).is_some());
        loaded.skip(skip).take(most).filter_map(|hosted| hosted.status()).collect()
    }
}
