//! Closes the connections of users and delegation tokens that were removed. They are closed at once, and not at their
//! next request: by then a new user may have the same name, and a waiting fetch would still get records.

use super::connection::Connection;
use ringlog_metrics::DisconnectReason;
use ringlog_security::sasl::Revocation;
use ringlog_shard_context::node::NodeContext;
use std::cell::RefCell;
use std::rc::Rc;

/// The open connections of this shard on listeners with SASL.
#[derive(Default)]
pub(super) struct SaslConnections {
    slots: RefCell<Vec<Option<Rc<Connection>>>>,
    /// The indexes of the empty slots.
    free: RefCell<Vec<usize>>,
}

/// Keeps a connection in its slot until it is dropped.
pub(super) struct Listed<'a> {
    list: &'a SaslConnections,
    slot: usize,
}

impl SaslConnections {
    pub(super) fn add(&self, connection: &Rc<Connection>) -> Listed<'_> {
        let mut slots = self.slots.borrow_mut();
        let slot = self.free.borrow_mut().pop().unwrap_or(slots.len());
        if slot == slots.len() {
            slots.push(None);
        }
        slots[slot] = Some(connection.clone());
        Listed { list: self, slot }
    }

    pub(super) fn revoke(&self, node: &NodeContext, revocation: &Revocation) {
        for connection in
            self.slots.borrow().iter().flatten().filter(|it| it.identity().is_revoked(revocation))
        {
            let reason = format!("the login is revoked ({})", connection.identity().attempt());
            connection.close_for(node, DisconnectReason::Unauthenticated, &reason);
        }
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.list.slots.borrow_mut()[self.slot] = None;
        self.list.free.borrow_mut().push(self.slot);
    }
}
