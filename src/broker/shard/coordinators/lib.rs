//! Group, transaction and share coordinators. Each is a pure state machine for one partition of `__consumer_offsets`,
//! `__transaction_state` or `__share_group_state` that this shard leads. There is one `CoordinatorHost` for each kind.
//!
//! A new kind of coordinator needs a state machine in a folder of its own, beside `src/core/group` and `src/core/txn`, and here:
//! an implementation of `host::CoordinatorMachine` and a field in `Coordinators`. Its calls travel as an `Operation`
//! (`operation.rs`). A variant of `Plan` lets APIs make them, and `interbroker` carries them to other brokers.

mod groups;
mod host;
mod replay;
mod shares;
mod txns;

use host::CoordinatorHost;
use ringlog_group::{Activity, CommittedOffset};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::layout::ReadProgress;
use ringlog_shard_context::LISTED_MAX;
use ringlog_shard_context::log_access::CoordinatorLog;
use ringlog_shard_context::message::ToCoordinators;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use std::rc::Rc;

/// Maximum number of open transactions that one coordinator reports.
const OPEN_LISTED_MAX: usize = 3;

/// Calls a method of the host of each kind. The hosts have different types.
macro_rules! on_each_host {
    ($all:ident.$method:ident($($argument:expr),*)) => {{
        $all.groups.$method($($argument),*);
        $all.txns.$method($($argument),*);
        $all.shares.$method($($argument),*);
    }};
}

/// The coordinators whose logs are on this shard.
pub struct Coordinators {
    node: Rc<NodeContext>,
    groups: Rc<CoordinatorHost<ringlog_group::GroupCoordinator>>,
    txns: Rc<CoordinatorHost<ringlog_txn::TxnCoordinator>>,
    shares: Rc<CoordinatorHost<ringlog_share::ShareCoordinator>>,
}

impl Coordinators {
    pub fn new(node: Rc<NodeContext>, log: Rc<dyn CoordinatorLog>) -> Rc<Self> {
        let (groups, txns) = (
            CoordinatorHost::new(node.clone(), log.clone()),
            CoordinatorHost::new(node.clone(), log.clone()),
        );
        Rc::new(Coordinators { groups, txns, shares: CoordinatorHost::new(node.clone(), log), node })
    }

    /// Starts the coordinators' timers.
    pub fn start(&self) {
        self.node.world().spawn(self.groups.clone().timer_task());
        self.node.world().spawn(self.txns.clone().timer_task());
        self.node.world().spawn(self.groups.clone().refresh_task());
        self.node.world().spawn(self.shares.clone().cleanup_task());
    }

    pub fn handle(&self, message: ToCoordinators, out: &mut Outbox) {
        match message {
            ToCoordinators::GroupCalls(calls) => self.groups.handle_calls(calls, out),
            ToCoordinators::TxnCalls(calls) => self.txns.handle_calls(calls, out),
            ToCoordinators::ShareCalls(calls) => self.shares.handle_calls(calls, out),
            ToCoordinators::Led { partition, topic, epoch } => {
                on_each_host!(self.begin(partition, &topic, epoch))
            }
            ToCoordinators::Resigned(partitions) => on_each_host!(self.resign(&partitions, out)),
            ToCoordinators::Committed(partitions) => on_each_host!(self.committed(&partitions, out)),
            ToCoordinators::Stalled(partitions) => on_each_host!(self.stalled(&partitions, out)),
            ToCoordinators::MarkersAppended(markers) => self.groups.end_transactions(&markers),
            ToCoordinators::MarkersWritten { markers, codes } => self.txns.end_markers(*markers, codes, out),
            ToCoordinators::TopicsChanged(change) => self.groups.change_topics(&change, out),
            ToCoordinators::RunGroupJob(partition, job) => {
                self.node.world().spawn(self.groups.clone().run_job(partition, job));
            }
            ToCoordinators::GroupSettingsChanged => self.groups.change_settings(),
            ToCoordinators::MetadataApplied => on_each_host!(self.handle_early_calls(out)),
        }
    }

    /// Prepares for shutdown: ends the requests that wait for other clients, such as JoinGroup.
    pub fn close(&self) {
        self.node.with_outbox(|out| on_each_host!(self.close(out)));
    }

    /// Whether this shard has loaded all its coordinators. Only meaningful on a single broker.
    pub fn have_loaded_all(&self) -> bool {
        self.groups.has_loaded_all() && self.txns.has_loaded_all() && self.shares.has_loaded_all()
    }

    /// The committed offsets of one group, or of all groups, without the first `skip`. Returns at most `most`.
    pub fn commits(&self, group: Option<&str>, skip: usize, most: usize) -> Vec<CommittedOffset> {
        self.groups.commits(group, skip, most)
    }

    /// The last rebalances of a group. `None` if its coordinator isn't on this shard.
    pub fn rebalances(&self, group: &str) -> Option<Vec<ringlog_group::rebalance_history::Rebalance>> {
        self.groups.rebalances(group)
    }

    /// The progress of at most `most` committed offsets, without the first `skip`.
    pub fn read_progress(&self, mut skip: usize, most: usize) -> Vec<ReadProgress> {
        let (now, mut list) = (self.node.now(), Vec::new());
        for activity in Activity::ALL {
            self.groups.for_each_ready(|it| {
                it.view().list_progress(
                    ringlog_group::Listing { activity, group: None },
                    now,
                    &mut skip,
                    most,
                    &mut list,
                )
            });
        }
        list
    }

    /// The groups that rebalance often or for long, and the oldest open transactions.
    pub fn conditions(&self) -> Vec<Condition> {
        let (now, mut found, mut open) = (self.node.now(), Vec::new(), Vec::new());
        self.groups
            .for_each_ready(|it| found.extend(it.view().conditions(now).take(LISTED_MAX - found.len())));
        self.txns.for_each_ready(|coordinator| open.extend(coordinator.oldest_open(now, OPEN_LISTED_MAX)));
        found.extend(open);
        found
    }
}
