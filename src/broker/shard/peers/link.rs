//! The calls on one connection to another node: requests to send, and calls that wait for replies.

use bytes::Bytes;
use ringlog_base::limits::PEER_CALLS_MAX;
use ringlog_base::notify::{Notify, OneShot};
use ringlog_base::{BrokerEpoch, SortedMap};
use ringlog_peer::{
    PeerReply, PeerRequest, PeerRequestKind, ReplicaFetchReply, UNCONFIRMED, read_reply, write_request,
};
use ringlog_shard_context::message::{PeerError, SessionId};
use ringlog_wire::DecodeError;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

pub(super) type CallResult = Result<PeerReply, PeerError>;

/// A call that waits for its reply.
#[derive(Debug)]
pub(super) struct Call {
    number: i32,
    kind: PeerRequestKind,
    result: OneShot<CallResult>,
}

impl Call {
    /// Waits for the reply, or until the connection breaks.
    pub(super) async fn result(&self) -> CallResult {
        self.result.receive().await
    }
}

/// A fetch of a session that waits for its response. Fetches are too frequent to get a task and a timer each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SentFetch {
    pub(super) session: SessionId,
    /// The value of `FetchSession::number`.
    pub(super) number: u64,
    /// When the leader has to respond even without records.
    pub(super) due: Duration,
}

/// The calls on one connection. After the connection breaks, the next call opens a new connection.
#[derive(Debug, Default)]
pub(super) struct PeerLink {
    /// Frames to send, each with the number of its call.
    outgoing: RefCell<VecDeque<(i32, Vec<Bytes>)>>,
    waiting: RefCell<SortedMap<i32, Rc<Call>>>,
    /// The fetches in the order in which they were sent, each with the number of its call.
    fetches: RefCell<VecDeque<(i32, SentFetch)>>,
    /// Whether the fetches were last reported as stuck.
    is_stuck: Cell<bool>,
    /// The epoch that the other broker had when the last connection was begun.
    peer_epoch: Cell<Option<BrokerEpoch>>,
    next: Cell<i32>,
    /// Until this time calls fail at once with this error, and no connection is attempted.
    failing_until: Cell<Option<(Duration, PeerError)>>,
    /// When the last frame arrived, or the first of the waiting calls began.
    last_frame_at: Cell<Duration>,
    /// When a part of a large frame last arrived. The connection's reader sets it.
    progress_at: Rc<Cell<Duration>>,
    /// Whether the connection must be closed, because nothing has arrived for too long.
    is_closing: Cell<bool>,
    /// Notified when there is something to send, or the connection must be closed.
    changed: Notify,
}

impl PeerLink {
    /// Queues a request.
    ///
    /// # Errors
    /// The connection broke a moment ago, or too many calls are waiting.
    pub(super) fn begin(&self, request: &PeerRequest, now: Duration) -> Result<Rc<Call>, PeerError> {
        let number = self.queue(request, now)?;
        let call = Rc::new(Call { number, kind: request.kind(), result: OneShot::default() });
        self.waiting.borrow_mut().insert(number, call.clone());
        Ok(call)
    }

    /// Like `begin`, but `take_frame` or `take_fetches` returns the fetch.
    pub(super) fn begin_fetch(
        &self,
        request: &PeerRequest,
        fetch: SentFetch,
        now: Duration,
    ) -> Result<(), PeerError> {
        let number = self.queue(request, now)?;
        self.fetches.borrow_mut().push_back((number, fetch));
        Ok(())
    }

    /// Queues Raft messages that get no reply. They are dropped where a call would fail.
    pub(super) fn tell(&self, request: &PeerRequest, now: Duration) {
        let mut outgoing = self.outgoing.borrow_mut();
        if self.failing_until.get().is_none_or(|(until, _)| now >= until) && outgoing.len() < PEER_CALLS_MAX {
            outgoing.push_back((UNCONFIRMED, write_request(request, UNCONFIRMED)));
            self.changed.notify();
        }
    }

    /// Waits until a fetch is under way.
    pub(super) async fn wait_for_fetch(&self) {
        self.changed.until(|| !self.fetches.borrow().is_empty()).await;
    }

    /// Since when the response to a fetch has been due while nothing has arrived. The time may be in the future.
    pub(super) fn silent_since(&self) -> Option<Duration> {
        Some(self.fetches.borrow().front()?.1.due.max(self.heard_at()))
    }

    pub(super) fn peer_epoch(&self) -> Option<BrokerEpoch> {
        self.peer_epoch.get()
    }

    pub(super) fn set_peer_epoch(&self, epoch: Option<BrokerEpoch>) {
        self.peer_epoch.set(epoch);
    }

    /// Returns the earlier value.
    pub(super) fn set_stuck(&self, is_stuck: bool) -> bool {
        self.is_stuck.replace(is_stuck)
    }

    fn queue(&self, request: &PeerRequest, now: Duration) -> Result<i32, PeerError> {
        if let Some((_, error)) = self.failing_until.get().filter(|(until, _)| now < *until) {
            return Err(error);
        }
        let waiting = self.waiting.borrow().len() + self.fetches.borrow().len();
        if waiting >= PEER_CALLS_MAX {
            return Err(PeerError::Busy);
        }
        if waiting == 0 {
            self.last_frame_at.set(now);
        }
        let number = self.next.get();
        self.next.set(number.checked_add(1).unwrap_or(0));
        self.outgoing.borrow_mut().push_back((number, write_request(request, number)));
        self.changed.notify();
        Ok(number)
    }

    /// Waits until there is a call.
    pub(super) async fn wait_for_call(&self) {
        self.changed.until(|| !self.outgoing.borrow().is_empty()).await;
    }

    /// Waits until there is something to send, and moves it to `pieces`. Returns false if the connection must be
    /// closed.
    pub(super) async fn take_outgoing(&self, pieces: &mut Vec<Bytes>) -> bool {
        self.changed.until(|| self.is_closing.get() || !self.outgoing.borrow().is_empty()).await;
        self.outgoing.borrow_mut().drain(..).for_each(|(_, mut frame)| pieces.append(&mut frame));
        !self.is_closing.get()
    }

    /// Handles a frame that has arrived. Returns it if it is the response to a fetch.
    ///
    /// # Errors
    /// No call waits for this reply.
    pub(super) fn take_frame(
        &self,
        frame: Bytes,
        now: Duration,
    ) -> Result<Option<(SentFetch, ReplicaFetchReply)>, DecodeError> {
        self.last_frame_at.set(now);
        let mut place = None;
        let (number, reply) = read_reply(frame, |number| {
            place = self.fetches.borrow().iter().position(|(own, _)| *own == number);
            place.map(|_| PeerRequestKind::Fetch).or_else(|| Some(self.waiting.borrow().get(&number)?.kind))
        })?;
        match (place.and_then(|place| self.fetches.borrow_mut().remove(place)), reply) {
            (Some((_, fetch)), PeerReply::Fetch(reply)) => Ok(Some((fetch, reply))),
            (_, reply) => {
                if let Some(call) = self.waiting.borrow_mut().remove(&number) {
                    call.result.send(Ok(reply));
                }
                Ok(None)
            }
        }
    }

    /// Gives up the fetches. The connection must end, because their responses can't be decoded any more.
    pub(super) fn take_fetches(&self) -> Vec<SentFetch> {
        self.is_stuck.set(false);
        let fetches = self.fetches.take();
        self.outgoing.borrow_mut().retain(|(number, _)| fetches.iter().all(|(own, _)| own != number));
        fetches.into_iter().map(|(_, fetch)| fetch).collect()
    }

    /// Called when a connection is open. The time spent connecting doesn't count as silence. Returns the cell in which
    /// the connection's reader records when data last arrived.
    pub(super) fn connected(&self, now: Duration) -> Rc<Cell<Duration>> {
        self.is_closing.set(false);
        self.last_frame_at.set(now);
        self.progress_at.clone()
    }

    /// When a part of a large frame last arrived.
    pub(super) fn progress_at(&self) -> Duration {
        self.progress_at.get()
    }

    /// When anything last arrived, or the first of the waiting calls began.
    pub(super) fn heard_at(&self) -> Duration {
        self.last_frame_at.get().max(self.progress_at.get())
    }

    /// Drops the request of a call that has timed out, if it wasn't sent yet.
    pub(super) fn abandon(&self, call: &Call) {
        let mut outgoing = self.outgoing.borrow_mut();
        if let Some(at) = outgoing.iter().position(|(number, _)| *number == call.number) {
            outgoing.remove(at);
            self.waiting.borrow_mut().remove(&call.number);
        }
    }

    /// Called when a call has timed out. If nothing has arrived for `silence`, the other node has stopped or is
    /// disconnected, and the connection is closed.
    pub(super) fn close_if_silent(&self, now: Duration, silence: Duration) {
        if now.saturating_sub(self.heard_at()) >= silence {
            self.is_closing.set(true);
            self.changed.notify();
        }
    }

    /// Fails all waiting calls because there is no connection. New calls fail too, until `until`.
    pub(super) fn fail_until(&self, until: Duration, error: PeerError) {
        self.failing_until.set(Some((until, error)));
        self.is_closing.set(false);
        self.outgoing.borrow_mut().clear();
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        waiting.into_values().for_each(|call| call.result.send(Err(error)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};
    use ringlog_base::NodeId;
    use ringlog_peer::write_reply;
    use std::pin::pin;

    const START: Duration = Duration::from_secs(1);

    fn vote() -> PeerRequest {
        PeerRequest::Raft { from: NodeId(1), messages: vec![Bytes::from_static(b"vote")] }
    }

    fn follow() -> PeerRequest {
        PeerRequest::FetchMetadata { broker: NodeId(1), from: 7, wait_ms: 100 }
    }

    fn frame(reply: &PeerReply, number: i32) -> Bytes {
        Bytes::from(write_reply(reply, number).concat()).slice(4..)
    }

    #[test]
    fn replies_find_their_calls_in_any_order() {
        let link = PeerLink::default();
        let (poll, quick) = (link.begin(&follow(), START).unwrap(), link.begin(&vote(), START).unwrap());
        let mut pieces = Vec::new();
        assert!(block_on(link.take_outgoing(&mut pieces)));
        let more = block_on(poll_once(pin!(link.take_outgoing(&mut Vec::new()))));
        assert_eq!(more, None, "both go out together");
        assert_eq!(link.take_frame(frame(&PeerReply::Raft, 1), START), Ok(None));
        assert_eq!(block_on(quick.result()), Ok(PeerReply::Raft));
        assert_eq!(block_on(poll_once(pin!(poll.result()))), None, "the poll goes on waiting");
        let followed = PeerReply::FetchMetadata(Ok(ringlog_peer::MetadataEntries::default()));
        assert_eq!(link.take_frame(frame(&followed, 0), START), Ok(None));
        assert_eq!(block_on(poll.result()), Ok(followed));
        assert!(link.take_frame(frame(&PeerReply::Raft, 1), START).is_err(), "a call has one reply");
    }

    #[test]
    fn a_broken_connection_fails_its_calls_at_once() {
        let link = PeerLink::default();
        let call = link.begin(&vote(), START).unwrap();
        link.fail_until(START * 2, PeerError::Unreachable);
        assert_eq!(block_on(call.result()), Err(PeerError::Unreachable));
        assert_eq!(link.begin(&vote(), START).err(), Some(PeerError::Unreachable));
        assert!(link.begin(&vote(), START * 2).is_ok());
    }

    #[test]
    fn unconfirmed_messages_have_a_bound() {
        let (link, mut pieces) = (PeerLink::default(), Vec::new());
        (0..2 * PEER_CALLS_MAX).for_each(|_| link.tell(&vote(), START));
        assert!(block_on(link.take_outgoing(&mut pieces)));
        assert_eq!(pieces.concat(), write_request(&vote(), UNCONFIRMED).concat().repeat(PEER_CALLS_MAX));
    }

    #[test]
    fn a_fetch_ends_once_by_its_response_or_with_its_connection() {
        let (link, session) = (PeerLink::default(), SessionId { leader: NodeId(2), lane: 0 });
        let request =
            PeerRequest::Fetch(ringlog_peer::ReplicaFetch::ping(NodeId(1), ringlog_base::ShardId(0)));
        let fetches = [7, 8].map(|number| SentFetch { session, number: number.into(), due: START * number });
        fetches.iter().for_each(|fetch| link.begin_fetch(&request, *fetch, START).unwrap());
        let response = frame(&PeerReply::Fetch(ReplicaFetchReply::default()), 1);
        assert_eq!(link.silent_since(), Some(START * 7));
        assert_eq!(
            link.take_frame(response.clone(), START * 9),
            Ok(Some((fetches[1], ReplicaFetchReply::default())))
        );
        assert_eq!(link.silent_since(), Some(START * 9));
        assert!(link.take_frame(response, START * 9).is_err());
        assert_eq!((link.take_fetches(), link.silent_since()), (vec![fetches[0]], None));
    }

    #[test]
    fn calls_have_a_bound() {
        let link = PeerLink::default();
        let calls: Vec<_> = (0..PEER_CALLS_MAX).map(|_| link.begin(&vote(), START).unwrap()).collect();
        assert_eq!(link.begin(&vote(), START).err(), Some(PeerError::Busy));
        assert_eq!(link.take_frame(frame(&PeerReply::Raft, 0), START), Ok(None));
        assert!(link.begin(&vote(), START).is_ok());
        assert_eq!(calls.len(), PEER_CALLS_MAX);
    }

    #[test]
    fn neither_a_slow_connect_nor_a_slow_frame_is_silence() {
        let (link, silence) = (PeerLink::default(), Duration::from_secs(3));
        let early = link.begin(&vote(), START).unwrap();
        link.abandon(&early);
        link.close_if_silent(START * 4, silence);
        let _call = link.begin(&follow(), START * 4).unwrap();
        link.connected(START * 5).set(START * 9);
        link.close_if_silent(START * 10, silence);
        let mut pieces = Vec::new();
        assert!(block_on(link.take_outgoing(&mut pieces)));
        assert_eq!(pieces.concat(), write_request(&follow(), 1).concat(), "the abandoned request isn't sent");
    }

    #[test]
    fn only_a_silent_connection_is_given_up() {
        let (link, silence) = (PeerLink::default(), Duration::from_secs(3));
        let _calls = [link.begin(&vote(), START).unwrap(), link.begin(&vote(), START).unwrap()];
        let mut pieces = Vec::new();
        assert!(block_on(link.take_outgoing(&mut pieces)));
        assert_eq!(link.take_frame(frame(&PeerReply::Raft, 0), START * 2), Ok(None));
        link.close_if_silent(START * 4, silence);
        assert!(
            block_on(poll_once(pin!(link.take_outgoing(&mut pieces)))).is_none(),
            "a frame arrived not long ago"
        );
        link.close_if_silent(START * 5, silence);
        assert!(!block_on(link.take_outgoing(&mut pieces)));
    }
}
