//! Back-pressure for appends: connections stop reading requests while too many appended bytes aren't written yet.

use super::notify::Notify;
use std::rc::Rc;

/// Lets connections wait for room. Clones share the same state.
#[derive(Clone)]
pub(super) struct AppendRoom {
    pub(super) has_room: Rc<dyn Fn() -> bool>,
    /// Notified when bytes were written.
    pub(super) written: Rc<Notify>,
}

impl AppendRoom {
    pub(super) async fn wait(&self) {
        self.written.until(|| (self.has_room)()).await;
    }
}
