//! The order in which a shard checks passwords.
//!
//! A check takes a millisecond or more, and anybody who can connect can ask for one. So the sources of logins take
//! turns, and within a source the user names take turns. A thousand wrong passwords from one address delay a login from
//! another address by one check.
//!
//! The queue needs no limit of its own. Each entry belongs to an open connection, and the runtime limits the
//! connections that haven't authenticated.

use ringlog_base::{Permit, Semaphore, SortedMap, Source};
use ringlog_wire::Str;
use std::cell::RefCell;
use std::rc::Rc;

const LOCKS_PER_LOGIN: usize = 3;

/// A first-in, first-out lock. A login takes the lock of its user, then that of its source, and then the shard's lock.
/// So each source has only one login that waits for the shard's lock.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Lock {
    User(Option<Source>, Str),
    Source(Option<Source>),
    Shard,
}

#[derive(Default)]
pub(super) struct PasswordQueue {
    /// The locks that are held.
    locks: RefCell<SortedMap<Lock, Rc<Semaphore>>>,
    /// Idle semaphores, so that a sole login allocates nothing.
    spare: RefCell<Vec<Rc<Semaphore>>>,
}

/// A place in the queue of a lock. Dropping it releases the lock or ends the wait.
pub(super) struct Place<'a> {
    queue: &'a PasswordQueue,
    lock: Lock,
    permit: Option<Permit>,
}

impl PasswordQueue {
    /// Waits until a login may be checked. The next login waits until the result is dropped.
    pub(super) async fn wait_for_turn(&self, host: &str, user: &Str) -> [Place<'_>; LOCKS_PER_LOGIN] {
        let source = host.parse::<std::net::IpAddr>().ok().map(Source::from);
        [
            self.lock(Lock::User(source, user.clone())).await,
            self.lock(Lock::Source(source)).await,
            self.lock(Lock::Shard).await,
        ]
    }

    async fn lock(&self, lock: Lock) -> Place<'_> {
        let idle = || self.spare.borrow_mut().pop().unwrap_or_default();
        let semaphore = self.locks.borrow_mut().entry(lock.clone()).or_insert_with(idle).clone();
        // The place exists during the wait, because a cancelled login may be the last user of the lock.
        let mut place = Place { queue: self, lock, permit: None };
        place.permit = Some(semaphore.acquire(1).await);
        place
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        drop(self.permit.take());
        let (mut locks, mut spare) = (self.queue.locks.borrow_mut(), self.queue.spare.borrow_mut());
        if locks[&self.lock].is_idle() {
            spare.extend(locks.remove(&self.lock));
            spare.truncate(LOCKS_PER_LOGIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once, yield_now};
    use ringlog_base::join_all;
    use std::cell::Cell;

    /// The position at which the last of these logins is checked, if all arrive at once.
    fn position_of_last(logins: &[(&str, String)]) -> usize {
        let (queue, checked) = (&PasswordQueue::default(), &Cell::new(0));
        let positions = block_on(join_all(logins.iter().map(|(host, user)| async move {
            let _turn = queue.wait_for_turn(host, &user.as_str().into()).await;
            let position = checked.get();
            yield_now().await;
            assert_eq!(checked.replace(position + 1), position, "one check runs at a time");
            position
        })));
        assert!(queue.locks.borrow().is_empty());
        positions[logins.len() - 1]
    }

    #[test]
    fn guesses_delay_other_addresses_and_other_users_by_one_check() {
        let behind = |name: fn(usize) -> String, host| {
            let guesses = (0..30).map(|nth| ("10.0.0.1", name(nth)));
            position_of_last(&guesses.chain([(host, "alice".to_owned())]).collect::<Vec<_>>())
        };
        assert_eq!(behind(|nth| nth.to_string(), "10.0.0.2"), 1);
        assert_eq!(behind(|_| "alice".to_owned(), "10.0.0.2"), 1);
        assert_eq!(behind(|_| "admin".to_owned(), "10.0.0.1"), 1);
        assert_eq!(behind(|_| "alice".to_owned(), "10.0.0.1"), 30, "equal logins keep their order");
    }

    #[test]
    fn a_login_that_leaves_the_queue_blocks_no_other() {
        let (queue, user) = (PasswordQueue::default(), Str::from("alice"));
        let wait = || Box::pin(queue.wait_for_turn("::1", &user));
        block_on(async {
            let (first, mut leaving, mut staying) = (wait().await, wait(), wait());
            assert!(poll_once(&mut leaving).await.is_none() && poll_once(&mut staying).await.is_none());
            drop(leaving);
            assert!(poll_once(&mut staying).await.is_none(), "the first check still runs");
            drop(first);
            assert!(poll_once(&mut staying).await.is_some());
            let (first, mut last) = (wait().await, wait());
            assert!(poll_once(&mut last).await.is_none());
            drop((first, last));
        });
        assert!(queue.locks.borrow().is_empty());
    }
}
