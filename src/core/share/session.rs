//! Share sessions: the partitions that a member fetches from this broker, and the order of its requests.
//!
//! A session is never evicted, because its member holds locks. It ends with its last request, or with the connection
//! that opened it. The other requests of a session may use any connection.

use ringlog_base::memory::{Holder, Ledger, Pool, tree_bytes};
use ringlog_base::{ErrorCode, Origin, TopicPartition};
use ringlog_wire::Str;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The part of a ShareFetch or ShareAcknowledge that concerns the session.
#[derive(Clone, Debug)]
pub struct SessionRequest {
    pub group: Str,
    pub member: Str,
    /// 0 opens the session, and -1 closes it.
    pub epoch: i32,
    pub user: Holder,
    pub added: Vec<TopicPartition>,
    pub forgotten: Vec<TopicPartition>,
}

#[derive(Debug)]
struct Session {
    next_epoch: i32,
    connection: Origin,
    partitions: BTreeSet<TopicPartition>,
}

/// The sessions of one shard.
#[derive(Debug)]
pub struct ShareSessions {
    /// By group and member.
    sessions: BTreeMap<(Str, Str), Session>,
    ledger: Ledger<Str>,
}

fn account(group: &str, member: &str) -> String {
    format!("{}:{group}{member}", group.len())
}

fn bytes(account: &str, partitions: usize) -> usize {
    512 + 2 * account.len() + tree_bytes(partitions, size_of::<TopicPartition>())
}

impl ShareSessions {
    #[must_use]
    pub fn new(pool: Arc<Pool>) -> Self {
        ShareSessions { sessions: BTreeMap::new(), ledger: Ledger::new(pool) }
    }

    /// Opens, continues or closes a session. Returns its partitions.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND (122), INVALID_SHARE_SESSION_EPOCH (123), or SHARE_SESSION_LIMIT_REACHED (133) if the
    /// user has no memory left. Nothing has changed then.
    pub fn advance(
        &mut self,
        request: SessionRequest,
        connection: Origin,
    ) -> Result<Vec<TopicPartition>, ErrorCode> {
        let SessionRequest { group, member, epoch, user, added, forgotten } = request;
        let (account, key) = (account(&group, &member), (group, member));
        let known = self.sessions.get(&key);
        match (epoch, known) {
            (0, _) => {}
            (_, None) => return Err(ErrorCode::ShareSessionNotFound),
            (-1, Some(_)) => return Ok(self.remove(&key)),
            (_, Some(session)) if session.next_epoch != epoch => {
                return Err(ErrorCode::InvalidShareSessionEpoch);
            }
            _ => {}
        }
        let has = known.map_or(0, |session| session.partitions.len());
        let new =
            added.iter().filter(|it| known.is_none_or(|session| !session.partitions.contains(it))).count();
        let (before, is_new) = (known.map_or(0, |_| bytes(&account, has)), known.is_none());
        self.ledger.bill(&account, user);
        if !self.ledger.has_room(&account, bytes(&account, has + new) - before) {
            if is_new {
                self.ledger.remove(&account);
            }
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        let opened = || Session { next_epoch: 0, connection, partitions: BTreeSet::new() };
        let key = if is_new { (key.0.detached(), key.1.detached()) } else { key };
        let session = self.sessions.entry(key).or_insert_with(opened);
        if epoch == 0 {
            *session = opened();
        }
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        session.partitions.extend(added);
        forgotten.iter().for_each(|partition| _ = session.partitions.remove(partition));
        self.ledger.set(&account, bytes(&account, session.partitions.len()));
        Ok(session.partitions.iter().copied().collect())
    }

    /// Ends the sessions that a connection has opened. Returns the group, the member and the partitions of each.
    pub fn disconnect(&mut self, connection: Origin) -> Vec<((Str, Str), Vec<TopicPartition>)> {
        let of_connection = self.sessions.iter().filter(|(_, session)| session.connection == connection);
        let keys: Vec<_> = of_connection.map(|(key, _)| key.clone()).collect();
        keys.into_iter().map(|key| (key.clone(), self.remove(&key))).collect()
    }

    fn remove(&mut self, key: &(Str, Str)) -> Vec<TopicPartition> {
        self.ledger.remove(&account(&key.0, &key.1));
        self.sessions.remove(key).into_iter().flat_map(|session| session.partitions).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, ShardId, TopicId};

    fn partitions(indexes: &[i32]) -> Vec<TopicPartition> {
        indexes
            .iter()
            .map(|it| TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(*it) })
            .collect()
    }

    fn request(member: &str, epoch: i32, added: &[i32], forgotten: &[i32]) -> SessionRequest {
        let (added, forgotten) = (partitions(added), partitions(forgotten));
        SessionRequest {
            group: "g".into(),
            member: member.into(),
            epoch,
            user: Holder::default(),
            added,
            forgotten,
        }
    }

    fn connection(set: u64) -> Origin {
        Origin { shard: ShardId(0), set }
    }

    #[test]
    fn a_session_takes_its_epochs_in_order_on_any_connection() {
        let mut sessions = ShareSessions::new(Pool::unlimited());
        let mut advance = |epoch, added: &[i32], forgotten: &[i32], on| {
            sessions.advance(request("m", epoch, added, forgotten), connection(on))
        };
        assert_eq!(advance(1, &[], &[], 1), Err(ErrorCode::ShareSessionNotFound));
        assert_eq!(advance(0, &[0, 1], &[], 1), Ok(partitions(&[0, 1])));
        assert_eq!(advance(2, &[5], &[], 1), Err(ErrorCode::InvalidShareSessionEpoch));
        assert_eq!(advance(1, &[2], &[0], 2), Ok(partitions(&[1, 2])));
        assert_eq!(advance(-1, &[], &[], 1), Ok(partitions(&[1, 2])));
        assert_eq!(advance(-1, &[], &[], 1), Err(ErrorCode::ShareSessionNotFound));
    }

    #[test]
    fn sessions_end_with_the_connection_that_opened_them_and_return_their_memory() {
        let pool = Pool::new(20_000);
        let mut sessions = ShareSessions::new(pool.clone());
        let mut open =
            |member: u64, on| sessions.advance(request(&member.to_string(), 0, &[0], &[]), connection(on));
        let opened = (0..100).take_while(|member| open(*member, 1).is_ok()).count();
        assert_eq!(open(100, 1), Err(ErrorCode::ShareSessionLimitReached));
        assert!(open(0, 2).is_ok(), "a member reconnects");
        assert_eq!([1, 2].map(|on| sessions.disconnect(connection(on)).len()), [opened - 1, 1]);
        assert_eq!(pool.used(), 0);
    }
}
