//! The work with the object store that concerns no single partition (`docs/adr/0055-tiered-storage.md`). It runs on the
//! first shard.
//!
//! | file | duty |
//! |---|---|
//! | `snapshots` | claims the place, saves the metadata there, and has dead objects deleted; one broker does that for the cluster |
//! | `restore` | gives a new cluster the topics and users of a snapshot, on the same broker |
//! | `packer` | puts the small uploads of all shards into common objects |

mod packer;
mod restore;
mod snapshots;

use crate::BrokerRuntime;
use crate::message::ToBackup;
use crate::node::NodeContext;
use packer::Packer;
use ringlog_io::World;
use ringlog_metrics::condition::Condition;
use snapshots::Snapshots;
use std::cell::Cell;
use std::rc::Rc;

pub(super) struct Backup<B: BrokerRuntime> {
    node: Rc<NodeContext<B>>,
    packer: Rc<Packer<B>>,
    has_started: Cell<bool>,
}

impl<B: BrokerRuntime> Backup<B> {
    pub(super) fn new(node: &Rc<NodeContext<B>>) -> Rc<Self> {
        Rc::new(Backup {
            node: node.clone(),
            packer: Packer::new(node.clone()),
            has_started: Cell::new(false),
        })
    }

    pub(super) fn handle(&self, message: ToBackup) {
        match message {
            ToBackup::Pack { from, lifetime, blobs } => self.packer.add(from, lifetime, blobs),
            ToBackup::MetadataApplied => {
                if self.node.is_first()
                    && self.node.view().read().tier().is_used()
                    && !self.has_started.replace(true)
                {
                    self.node.world().spawn(Snapshots::new(self.node.clone()).snapshot_task());
                }
            }
        }
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        let brokers = self.node.view().read().tier().status().restore_brokers;
        (brokers > 0 && acts_for_cluster(&self.node)).then_some(Condition::Restoring { brokers })
    }
}

/// Two brokers may believe this for a while. Each change of the tier's status names the status that it replaces.
fn acts_for_cluster<B: BrokerRuntime>(node: &NodeContext<B>) -> bool {
    node.is_first() && !node.is_draining() && node.view().read().first_active_broker() == Some(node.id())
}
