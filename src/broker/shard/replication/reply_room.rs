//! Tracks the memory of a leader's responses to followers, from the read until they are sent.
//!
//! Each connection has its own limit. So a follower that receives slowly, or not at all, delays only itself, and
//! replicas that catch up can't use up the memory of in-sync replicas.

use ringlog_base::SortedMap;

/// The bytes that each connection holds, by its number. Connections that hold nothing aren't listed.
#[derive(Debug, Default)]
pub(super) struct ReplyRoom(SortedMap<u64, usize>);

impl ReplyRoom {
    /// Whether a connection whose memory limit is `share` may read `bytes` more.
    pub(super) fn has_room(&self, connection: u64, bytes: usize, share: usize) -> bool {
        bytes == 0 || self.0.get(&connection).is_none_or(|held| held + bytes <= share)
    }

    /// Charges bytes to a connection even if they exceed its limit, because a batch is sent whole.
    pub(super) fn take(&mut self, connection: u64, bytes: usize) {
        if bytes > 0 {
            *self.0.entry(connection).or_default() += bytes;
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.values().sum()
    }

    pub(super) fn free(&mut self, connection: u64, bytes: usize) {
        let held = self.0.remove(&connection).unwrap_or(0);
        self.take(connection, held.checked_sub(bytes).expect("only taken bytes are freed"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_connection_waits_and_holds_up_no_other() {
        let mut room = ReplyRoom::default();
        assert!(room.has_room(1, 500, 100), "a batch may be larger than the share");
        room.take(1, 500);
        assert!(!room.has_room(1, 1, 100) && room.has_room(2, 100, 100));
        assert!(room.has_room(1, 0, 100), "a fetch without records is always answered");
        room.free(1, 450);
        assert!(room.has_room(1, 50, 100) && !room.has_room(1, 51, 100));
        room.free(1, 50);
        assert!(room.0.is_empty());
    }
}
