//! Closes the connections of users and delegation tokens that were removed. They are closed at once, and not at their
//! next request: by then a new user may have the same name, and a waiting fetch would still get records.

use super::Requests;
use super::connection::Connection;
use crate::BrokerRuntime;
use ringlog_metrics::DisconnectReason;
use ringlog_security::sasl::Revocation;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The open connections of this shard on listeners with SASL, numbered in the order of their arrival.
#[derive(Default)]
pub(super) struct SaslConnections(RefCell<BTreeMap<u64, Rc<Connection>>>);

/// Keeps a connection in `SaslConnections` until it is dropped.
pub(super) struct Listed<'a>(&'a SaslConnections, u64);

impl SaslConnections {
    pub(super) fn add(&self, connection: &Rc<Connection>) -> Listed<'_> {
        let mut all = self.0.borrow_mut();
        let number = all.last_key_value().map_or(0, |(last, _)| last + 1);
        all.insert(number, connection.clone());
        Listed(self, number)
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.0.borrow_mut().remove(&self.1);
    }
}

impl<B: BrokerRuntime> Requests<B> {
    pub(super) fn revoke(&self, revocation: &Revocation) {
        let all = self.sasl_connections.0.borrow();
        for connection in all.values().filter(|connection| connection.identity.is_revoked(revocation)) {
            let reason = format!("the login is revoked ({})", connection.identity.attempt());
            self.report_end(connection, DisconnectReason::Unauthenticated, &reason);
            connection.close();
        }
    }
}
