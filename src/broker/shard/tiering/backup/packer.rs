//! Puts the small uploads of all shards into common objects, so that the number of requests doesn't grow with the cores.
//! The shards end their intervals at the same time. Their rounds count the memory.

use crate::objects::TierContext;
use bytes::Bytes;
use ringlog_base::{Origin, SortedMap};
use ringlog_tier::packing::{Lifetime, OBJECT_BYTES};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// An object waits for other shards this long, or for a quarter of a shorter upload interval.
const LINGER: Duration = Duration::from_secs(2);

#[derive(Default)]
struct OpenObject {
    blobs: Vec<Bytes>,
    bytes: usize,
    /// Each sender with the position of its first blob.
    senders: Vec<(Origin, usize)>,
}

pub(super) struct Packer {
    node: Rc<TierContext>,
    open: RefCell<SortedMap<Lifetime, OpenObject>>,
}

impl Packer {
    pub(super) fn new(node: Rc<TierContext>) -> Rc<Self> {
        Rc::new(Packer { node, open: RefCell::default() })
    }

    pub(super) fn add(self: &Rc<Self>, from: Origin, lifetime: Lifetime, blobs: Vec<Bytes>) {
        let mut open = self.open.borrow_mut();
        let object = open.entry(lifetime).or_default();
        object.senders.push((from, object.bytes));
        object.bytes += blobs.iter().map(Bytes::len).sum::<usize>();
        object.blobs.extend(blobs);
        if object.bytes >= OBJECT_BYTES || object.senders.len() >= self.node.owners().into() {
            self.node.world().spawn(self.clone().write(open.remove(&lifetime)));
        } else if object.senders.len() == 1 {
            self.node.world().spawn(self.clone().write_later(lifetime, from));
        }
    }

    async fn write_later(self: Rc<Self>, lifetime: Lifetime, first: Origin) {
        self.node.world().sleep(LINGER.min(self.node.conf().remote.upload_interval / 4)).await;
        let object =
            self.open.borrow_mut().extract_if(lifetime..=lifetime, |_, it| it.senders[0].0 == first).next();
        self.write(object.map(|(_, object)| object)).await;
    }

    async fn write(self: Rc<Self>, object: Option<OpenObject>) {
        let Some(OpenObject { blobs, senders, .. }) = object else { return };
        let written = self.node.put_object(blobs).await;
        self.node.with_outbox(|out| {
            senders
                .into_iter()
                .for_each(|(to, position)| out.answer(to, written.clone().map(|id| (id, position))))
        });
    }
}
