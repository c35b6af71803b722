//! Keeps a disk that hangs from holding up the metadata of the other disks.
//!
//! Changes of the metadata are applied one after the other, and some wait for a disk. With several directories, work that
//! is overdue goes on in the background. Its logs are left alone until it ends, and then get the metadata again.

use ringlog_base::notify::OneShot;
use ringlog_base::{SortedMap, TopicPartition};
use ringlog_io::LocalBoxFuture;
use ringlog_metrics::dirs::DirState;
use ringlog_shard_context::message::ToMetadata;
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::HANG_TIME;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The time for work on a disk that has failed, or has other work overdue. That work may be waiting for another disk.
const SUSPECT_TIME: Duration = Duration::from_millis(250);
/// Work gets this much more time for each of its logs.
const TIME_PER_LOG: Duration = Duration::from_millis(2);

pub(super) struct DiskWork {
    node: Rc<NodeContext>,
    /// The logs whose work is overdue, each with its directory.
    overdue: RefCell<SortedMap<TopicPartition, usize>>,
}

impl DiskWork {
    pub(super) fn new(node: Rc<NodeContext>) -> Rc<Self> {
        Rc::new(DiskWork { node, overdue: RefCell::default() })
    }

    pub(super) fn is_overdue(&self, key: TopicPartition) -> bool {
        self.overdue.borrow().contains_key(&key)
    }

    /// Runs work on some logs of one directory. `None` if it is overdue.
    pub(super) async fn run<T: 'static>(
        self: &Rc<Self>,
        dir: usize,
        keys: &[TopicPartition],
        work: LocalBoxFuture<'static, T>,
    ) -> Option<T> {
        let dirs = &self.node.info().log_dirs;
        if !dirs.are_several() {
            return Some(work.await);
        }
        let (result, has_ended) = (OneShot::default(), Rc::new(Cell::new(false)));
        let (this, sender, ended, own) = (self.clone(), result.clone(), has_ended.clone(), keys.to_vec());
        self.node.world().spawn(async move {
            sender.send(work.await);
            ended.set(true);
            let late: Vec<_> =
                own.into_iter().filter(|key| this.overdue.borrow_mut().remove(key).is_some()).collect();
            this.node
                .with_outbox(|out| late.into_iter().for_each(|key| out.send_local(ToMetadata::Reopen(key))));
        });
        let is_suspect = self.overdue.borrow().values().any(|it| *it == dir);
        let patience = match dirs.all()[dir].state() {
            DirState::Hung => Duration::ZERO,
            DirState::Online if !is_suspect => HANG_TIME + TIME_PER_LOG * keys.len() as u32,
            DirState::Online | DirState::Offline => SUSPECT_TIME + TIME_PER_LOG * keys.len() as u32,
        };
        let mut outcome = None;
        self.node.within(patience, async { outcome = Some(result.receive().await) }).await;
        if !has_ended.get() {
            self.overdue.borrow_mut().extend(keys.iter().map(|key| (*key, dir)));
        } else if outcome.is_none() {
            outcome = Some(result.receive().await);
        }
        outcome
    }
}
