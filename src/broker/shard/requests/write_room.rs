//! Whether this shard may take in further records.

use ringlog_base::notify::Notify;
use ringlog_storage::Backpressure;
use std::cell::Cell;

pub(super) struct WriteRoom {
    own: Backpressure,
    /// See `ToRequests::OwnerIsFull`.
    full_owners: Cell<u16>,
    changed: Notify,
}

impl WriteRoom {
    pub(super) fn new(own: Backpressure) -> Self {
        WriteRoom { own, full_owners: Cell::new(0), changed: Notify::default() }
    }

    pub(super) fn note_owner(&self, is_full: bool) {
        self.full_owners.update(|count| if is_full { count + 1 } else { count - 1 });
        self.changed.notify();
    }

    #[inline]
    pub(super) fn has_room(&self) -> bool {
        self.full_owners.get() == 0 && self.own.has_room()
    }

    pub(super) async fn wait(&self) {
        self.changed.until(|| self.full_owners.get() == 0).await;
        self.own.wait().await;
    }
}
