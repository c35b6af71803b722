//! Share groups on this shard (`docs/adr/0047-share-groups.md`): the share partitions of the replicas that it leads, and
//! the share sessions that hash to it. `ringlog-share` makes the decisions.
//!
//! | file | duty |
//! |---|---|
//! | `hosted` | one share partition, and what follows each of its changes |
//! | `store` | loads a share partition from its group's coordinator, and writes its changes there |
//! | `serve` | acknowledgements and acquisitions |
//! | `background` | scans for keys and delays, and dead letters |
//! | `status` | what operators see |

mod background;
mod hosted;
mod serve;
mod status;
mod store;

use crate::BrokerRuntime;
use crate::log_access::ShareLog;
use crate::message::{ShareMember, ToShares};
use crate::node::NodeContext;
use crate::outbox::Outbox;
use hosted::{Hosted, NOT_LEADER};
use ringlog_base::TopicPartition;
use ringlog_base::memory::PoolKind;
use ringlog_io::World;
use ringlog_metrics::layout::ShareStatus;
use ringlog_share::{MemberKey, Refusal, ShareSessions};
use ringlog_wire::Str;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

type ByPartitionAndGroup<B> = BTreeMap<(TopicPartition, Str), Rc<Hosted<B>>>;

/// The share partitions and share sessions of one shard.
pub(super) struct Shares<B: BrokerRuntime> {
    node: Rc<NodeContext<B>>,
    log: Rc<dyn ShareLog>,
    sessions: RefCell<ShareSessions>,
    hosted: RefCell<ByPartitionAndGroup<B>>,
}

impl<B: BrokerRuntime> Shares<B> {
    pub(super) fn new(node: Rc<NodeContext<B>>, log: Rc<dyn ShareLog>) -> Rc<Self> {
        let sessions = RefCell::new(ShareSessions::new(node.pool(PoolKind::Groups).clone()));
        Rc::new(Shares { node, log, sessions, hosted: RefCell::default() })
    }

    pub(super) fn handle(self: &Rc<Self>, message: ToShares, out: &mut Outbox) {
        let world = self.node.world();
        match message {
            ToShares::Session { from, request, connection } => {
                out.answer(from, self.sessions.borrow_mut().advance(*request, connection));
            }
            ToShares::Disconnected(connection) => {
                for ((group, member), partitions) in self.sessions.borrow_mut().disconnect(connection) {
                    let member = ShareMember { group, key: MemberKey::of(&member), user: None };
                    member.leave(partitions, true, self.node.shards(), out);
                }
            }
            ToShares::Acknowledge { from, member, partitions } => {
                world.spawn(self.clone().acknowledge(from, member, partitions));
            }
            ToShares::Acquire { from, attempt } => world.spawn(self.clone().acquire(from, *attempt)),
            ToShares::Leave { member, partitions, releases } => {
                for hosted in partitions.into_iter().filter_map(|key| self.find(key, &member.group)) {
                    hosted.leave(member.key, releases, out);
                }
            }
            ToShares::Refresh { from, partition, group, epoch, is_started, has_members } => {
                // This happens at once, so that no later request sees the old state.
                self.find(partition, &group).inspect(|hosted| hosted.require(epoch, out));
                let hosted = is_started.then(|| self.open(partition, &group));
                world.spawn(self.clone().answer_refresh(from, hosted, has_members));
            }
            ToShares::Advanced(partitions) => {
                self.of_partitions(&partitions).iter().for_each(|hosted| _ = hosted.change(out, |_, _| ()));
            }
            ToShares::Resigned(partitions) => {
                self.of_partitions(&partitions).iter().for_each(|hosted| hosted.end(NOT_LEADER, out));
            }
            ToShares::SettingsChanged => {
                let all: Vec<_> = self.hosted.borrow().values().cloned().collect();
                all.iter()
                    .for_each(|hosted| _ = hosted.change(out, |it, _| it.set_settings(hosted.settings())));
            }
        }
    }

    fn find(&self, key: TopicPartition, group: &Str) -> Option<Rc<Hosted<B>>> {
        self.hosted.borrow().get(&(key, group.clone())).filter(|hosted| hosted.error().is_none()).cloned()
    }

    fn of_partitions(&self, keys: &[TopicPartition]) -> Vec<Rc<Hosted<B>>> {
        let hosted = self.hosted.borrow();
        let of_one = |key: &TopicPartition| {
            let key = *key;
            hosted
                .range((key, Str::EMPTY)..)
                .take_while(move |((it, _), _)| *it == key)
                .map(|(_, it)| it.clone())
        };
        keys.iter().flat_map(of_one).collect()
    }

    /// Returns a share partition, which may still be loading.
    fn open(self: &Rc<Self>, key: TopicPartition, group: &Str) -> Result<Rc<Hosted<B>>, Refusal> {
        if let Some(hosted) = self.find(key, group) {
            return Ok(hosted);
        }
        let (leader_epoch, _) = self.log.watch(key).ok_or(NOT_LEADER)?;
        let hosted = Hosted::new(self.node.clone(), self.log.clone(), key, group.detached(), leader_epoch);
        let (name, shares, running) = ((key, hosted.group.clone()), self.clone(), hosted.clone());
        self.hosted.borrow_mut().insert(name.clone(), hosted.clone());
        self.node.world().spawn(async move {
            running.store_task().await;
            let mut hosted = shares.hosted.borrow_mut();
            if hosted.get(&name).is_some_and(|it| Rc::ptr_eq(it, &running)) {
                hosted.remove(&name);
            }
        });
        Ok(hosted)
    }

    /// The share partitions of this shard without the first `skip`, at most `most`.
    pub(super) fn reports(&self, skip: usize, most: usize) -> Vec<ShareStatus> {
        let hosted = self.hosted.borrow();
        let loaded = hosted.values().filter(|hosted| hosted.look(|_| ()).is_some());
        loaded.skip(skip).take(most).filter_map(|hosted| hosted.status()).collect()
    }
}
