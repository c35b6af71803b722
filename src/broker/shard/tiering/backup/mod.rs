//! The work with the object store that concerns no single partition (`docs/internals/design/tiering.md`). It runs on
//! the first shard.
//!
//! | file | duty |
//! |---|---|
//! | `snapshots` | claims the place, saves the metadata there, and has dead objects deleted; one broker does that for the cluster |
//! | `duty` | which broker that is |
//! | `restore` | gives a new cluster the topics and users of a snapshot, on the same broker |
//! | `schemas` | saves new schemas before the next snapshot, on the broker that registers them |
//! | `kept` | the snapshots that stay for long |
//! | `sweeps` | when dead objects are deleted |
//! | `packer` | puts the small uploads of all shards into common objects |

mod duty;
mod kept;
mod packer;
mod restore;
mod schemas;
mod snapshots;
mod sweeps;

use crate::objects::TierContext;
use packer::Packer;
use ringlog_conf::RemoteSettings;
use ringlog_io::ObjectStore;
use ringlog_metrics::condition::Condition;
use ringlog_shard_context::message::ToTiering;
use ringlog_shard_context::outbox::Outbox;
use ringlog_tier::Restorable;
use snapshots::Snapshots;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const METRIC_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Backup {
    node: Rc<TierContext>,
    packer: Rc<Packer>,
    /// `None` until the cluster uses the store.
    restorable: Cell<Option<Restorable>>,
}

impl Backup {
    pub(super) fn new(node: &Rc<TierContext>) -> Rc<Self> {
        Rc::new(Backup { node: node.clone(), packer: Packer::new(node.clone()), restorable: Cell::new(None) })
    }

    pub(super) fn handle(self: &Rc<Self>, message: ToTiering, out: &mut Outbox) {
        match message {
            ToTiering::Pack { from, lifetime, blobs } => self.packer.add(from, lifetime, blobs),
            ToTiering::HeldEpoch { from } => out.answer(from, self.node.objects().held_epoch()),
            ToTiering::Serve { from, hands_over } => {
                let node = self.node.clone();
                self.node.world().spawn(async move {
                    let reply = duty::serve(&node, hands_over).await;
                    node.with_outbox(|out| out.answer(from, reply));
                });
            }
            ToTiering::SaveSchemas { from, versions } => {
                let node = self.node.clone();
                self.node.world().spawn(async move {
                    schemas::save(node.clone(), versions).await;
                    node.with_outbox(|out| out.answer(from, ()));
                });
            }
            ToTiering::MetadataApplied { .. } if self.node.is_first() => self.follow_metadata(),
            ToTiering::MetadataApplied { .. } => {}
        }
    }

    fn follow_metadata(self: &Rc<Self>) {
        let (node, view) = (&self.node, self.node.view().read());
        if !view.tier().is_used() {
            return;
        }
        let rate = node.settings(&view).value(RemoteSettings::UPLOAD_RATE).parse();
        node.objects().limit_uploads(rate.expect("checked when it was set"));
        let now_ms = node.world().wall_ms();
        let mut restorable = self.restorable.get().unwrap_or_else(|| Restorable::new(&view, now_ms));
        restorable.observe(&view, now_ms);
        node.metrics().remote_restorable_age_seconds.set(restorable.age_ms(now_ms));
        if self.restorable.replace(Some(restorable)).is_none() {
            node.world().spawn(Snapshots::new(node.clone()).snapshot_task());
            node.world().spawn(self.clone().age_task());
        }
    }

    /// The age has to grow also while the metadata doesn't change.
    async fn age_task(self: Rc<Self>) {
        while !self.node.is_draining() {
            self.node.world().next_period(METRIC_PAUSE).await;
            self.follow_metadata();
        }
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        let brokers = self.node.view().read().tier().status().restore_brokers;
        (brokers > 0 && duty::is_first_choice(&self.node)).then_some(Condition::Restoring { brokers })
    }
}
