//! Share sessions: the partitions that a member fetches from this broker, and the order of its requests.
//!
//! A session is never evicted, because its member holds locks. It ends with its last request, or with the connection
//! that opened it. The other requests of a session may use any connection.

use crate::MemberKey;
use crate::call::ShareMember;
use ringlog_base::memory::{Ledger, Pool, name_hash, tree_bytes};
use ringlog_base::{ErrorCode, Origin, PartitionIndex, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_wire::Str;
use std::sync::Arc;

/// The part of a ShareFetch or ShareAcknowledge that concerns the session.
#[derive(Clone, Debug)]
pub struct SessionRequest {
    pub member: ShareMember,
    /// 0 opens the session, and -1 closes it.
    pub epoch: i32,
    /// The request's connection, which only the shard knows.
    pub connection: Option<Origin>,
    /// Whether the request is a ShareFetch.
    pub is_fetch: bool,
    /// For how long the member may hold records without a request.
    pub lock_ms: u64,
    pub added: Vec<TopicPartition>,
    pub forgotten: Vec<TopicPartition>,
}

/// Stands for a member's session where calls are routed by their partitions. No such partition exists.
#[must_use]
pub fn session_home(group: &str, member: MemberKey) -> TopicPartition {
    let hash = name_hash(group) ^ member.0 as u32;
    TopicPartition { topic: TopicId::ZERO, partition: PartitionIndex(hash.cast_signed()) }
}

#[derive(Debug)]
struct Session {
    next_epoch: i32,
    /// The connection that has opened the session, and that of its last fetch.
    opener: Option<Origin>,
    fetcher: Option<Origin>,
    partitions: SortedSet<TopicPartition>,
}

/// The sessions of one shard.
#[derive(Debug)]
pub struct ShareSessions {
    /// By group and member.
    sessions: SortedMap<(Str, MemberKey), Session>,
    ledger: Ledger<Str>,
}

fn account((group, member): &(Str, MemberKey)) -> String {
    format!("{:016x}{group}", member.0)
}

/// Approximate memory of a session, including its member's places in the waiting rooms.
fn bytes(account: &str, partitions: usize) -> usize {
    1024 + 2 * account.len() + tree_bytes(partitions, size_of::<TopicPartition>() * 3 / 2)
}

impl ShareSessions {
    #[must_use]
    pub fn new(pool: Arc<Pool>) -> Self {
        ShareSessions { sessions: SortedMap::new(), ledger: Ledger::new(pool) }
    }

    /// Opens, continues or closes a session. Returns its partitions.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND (122), INVALID_SHARE_SESSION_EPOCH (123), or SHARE_SESSION_LIMIT_REACHED (133) if the
    /// user has no memory left. Nothing has changed then.
    pub fn advance(&mut self, request: SessionRequest) -> Result<Vec<TopicPartition>, ErrorCode> {
        let SessionRequest { member, epoch, connection, is_fetch, added, forgotten, .. } = request;
        let key = (member.group, member.key);
        let account = account(&key);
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
        let growth = bytes(&account, has + new) - known.map_or(0, |_| bytes(&account, has));
        // A session counts as growth of its group, so it still fits when new groups no longer do.
        if growth > self.ledger.pool().room_for_growth(member.user) {
            self.ledger.pool().count_refusal();
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        self.ledger.bill(&account, member.user);
        let opened =
            || Session { next_epoch: 0, opener: connection, fetcher: None, partitions: SortedSet::new() };
        let key = if known.is_none() { (key.0.detached(), key.1) } else { key };
        let session = self.sessions.entry(key).or_insert_with(opened);
        if epoch == 0 {
            *session = opened();
        }
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        session.fetcher = if is_fetch { connection } else { session.fetcher };
        session.partitions.extend(added);
        forgotten.iter().for_each(|partition| _ = session.partitions.remove(partition));
        self.ledger.set(&account, bytes(&account, session.partitions.len()));
        Ok(session.partitions.iter().copied().collect())
    }

    /// The connection on which a member has last fetched.
    #[must_use]
    pub fn fetcher(&self, group: &Str, member: MemberKey) -> Option<Origin> {
        self.sessions.get(&(group.clone(), member))?.fetcher
    }

    /// Ends the sessions that a connection has opened. Returns the group, the member and the partitions of each.
    pub fn disconnect(&mut self, connection: Origin) -> Vec<((Str, MemberKey), Vec<TopicPartition>)> {
        let of_connection = self.sessions.iter().filter(|(_, session)| session.opener == Some(connection));
        let keys: Vec<_> = of_connection.map(|(key, _)| key.clone()).collect();
        keys.into_iter().map(|key| (key.clone(), self.remove(&key))).collect()
    }

    fn remove(&mut self, key: &(Str, MemberKey)) -> Vec<TopicPartition> {
        self.ledger.remove(&account(key));
        self.sessions.remove(key).into_iter().flat_map(|session| session.partitions).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::ShardId;
    use ringlog_base::memory::Holder;

    fn partitions(indexes: &[i32]) -> Vec<TopicPartition> {
        indexes
            .iter()
            .map(|it| TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(*it) })
            .collect()
    }

    fn request(member: u64, epoch: i32, added: &[i32], forgotten: &[i32], on: u64) -> SessionRequest {
        let member = ShareMember { group: "g".into(), key: MemberKey(member), user: Holder::default() };
        let (added, forgotten, connection) = (partitions(added), partitions(forgotten), Some(connection(on)));
        SessionRequest { member, epoch, connection, is_fetch: true, lock_ms: 0, added, forgotten }
    }

    fn connection(set: u64) -> Origin {
        Origin { shard: ShardId(0), set }
    }

    #[test]
    fn a_session_takes_its_epochs_in_order_on_any_connection() {
        let mut sessions = ShareSessions::new(Pool::unlimited());
        let mut advance = |epoch, added: &[i32], forgotten: &[i32], on| {
            sessions.advance(request(0, epoch, added, forgotten, on))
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
        let mut open = |member: u64, on| sessions.advance(request(member, 0, &[0], &[], on));
        let opened = (0..100).take_while(|member| open(*member, 1).is_ok()).count();
        assert_eq!(open(100, 1), Err(ErrorCode::ShareSessionLimitReached));
        assert!(open(0, 2).is_ok(), "a member reconnects");
        assert_eq!([1, 2].map(|on| sessions.disconnect(connection(on)).len()), [opened - 1, 1]);
        assert_eq!(pool.used(), 0);
    }
}
