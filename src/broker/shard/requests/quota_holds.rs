//! Keeps clients from evading their quotas by reconnecting (`docs/internals/design/runtime.md`).
//!
//! Throttling pauses a connection after a request, and a new connection has had no pause. So while a client is over a
//! quota, these requests are held before they are processed:
//!
//! | quota | request | held until |
//! |---|---|---|
//! | `request_percentage` | the first of a connection | the end of the pause that an open connection would get |
//! | `producer_byte_rate` | the first Produce of a connection, and each after a hang-up | the client, or its new connections alone, are within the quota |
//! | `controller_mutation_rate` | versions that have no error for this quota | the client is within the quota |

use super::PRODUCE;
use super::connection::Connection;
use super::quotas::{Quotas, THROTTLE_FOR_TIME_MS_MAX};
use bytes::Bytes;
use ringlog_api::{RequestHeader, is_throttled_after_mutations};
use ringlog_security::quota::{Limit, QuotaKey};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Reader;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Maximum time for which a request is held. Clients give up after the same time (`request.timeout.ms`).
const HOLD_MAX: Duration = Duration::from_secs(30);

/// Interval at which a held request checks its quota.
const CHECK_PAUSE: Duration = Duration::from_millis(100);

/// The least memory that is counted for a held request, which limits the number of checks too.
const HELD_BYTES_MIN: usize = 16 * 1024;

/// Held requests may take this fraction (1/4) of a shard's memory for requests, and at least `ALL_HELD_BYTES_MIN`.
const HELD_SHARE: usize = 4;
const ALL_HELD_BYTES_MIN: usize = 1024 * 1024;

/// A request with a wait up to this long is held however much memory is held, so that one client's long waits don't
/// disconnect the others. A connection has one held request at most.
const SHORT_WAIT: Duration = Duration::from_secs(1);

/// Which kinds of requests a connection has sent while there were quotas.
#[derive(Debug, Default)]
pub(super) struct FirstRequests {
    has_asked: bool,
    has_produced: bool,
}

/// The quotas for which a request may have to wait.
struct Hold {
    /// The end of the pause for `request_percentage`.
    until: Duration,
    /// `producer_byte_rate` for all of the client's requests, and for the first requests of its connections. Open
    /// connections keep the first meter in deficit, so a new connection would starve without the second meter.
    produced: Option<[Limit; 2]>,
    mutations: Option<Limit>,
    /// False for a Produce with acks=0.
    expects_response: bool,
}

/// The `acks` field of a Produce request. The transactional ID precedes it from version 3, in compact form from 9.
fn acks_of(version: i16, mut body: Reader) -> Option<i16> {
    if version >= 3 {
        body.nullable_string(version >= 9).ok()?;
    }
    body.i16().ok()
}

/// Subtracts a request's bytes from the held memory when it is dropped.
struct HeldBytes<'a>(&'a Cell<usize>, usize);

impl Drop for HeldBytes<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - self.1);
    }
}

pub(super) struct QuotaHolds {
    node: Rc<NodeContext>,
    quotas: Rc<Quotas>,
    /// The memory of the requests that are held.
    held_bytes: Cell<usize>,
}

impl QuotaHolds {
    pub(super) fn new(node: Rc<NodeContext>, quotas: Rc<Quotas>) -> Self {
        QuotaHolds { node, quotas, held_bytes: Cell::new(0) }
    }

    /// Waits until the quotas allow a request. Returns false if the connection must be closed instead, because the
    /// request would wait too long or too much memory is held. Clients then send the request again.
    pub(super) async fn hold(
        &self,
        connection: &Connection,
        sent: &mut FirstRequests,
        frame: &Bytes,
    ) -> bool {
        let Some(hold) = self.hold_of(connection, sent, frame) else { return true };
        let time_left = self.time_left(&hold);
        if !time_left.is_zero() {
            let (node, held) = (&self.node, &self.held_bytes);
            let bytes_max = node.conf().memory.request_bytes / usize::from(node.shards()) / HELD_SHARE;
            let bytes = frame.len().max(HELD_BYTES_MIN);
            let has_room = held.get() == 0 || held.get() + bytes <= bytes_max.max(ALL_HELD_BYTES_MIN);
            if !has_room && time_left > SHORT_WAIT {
                return false;
            }
            held.set(held.get() + bytes);
            let _counted = HeldBytes(held, bytes);
            node.metrics().count_throttled_request();
            if !self.wait(&hold, connection).await {
                return false;
            }
        }
        if let Some([all, first]) = &hold.produced
            && self.quotas.exceeded_ms(all, all.rate) > 0
        {
            self.quotas.count(first, frame.len() as f64);
        }
        true
    }

    /// `None` for most requests, which the pauses of their connection keep within the quotas.
    fn hold_of(&self, connection: &Connection, sent: &mut FirstRequests, frame: &Bytes) -> Option<Hold> {
        let [key_high, key_low, version_high, version_low] = *frame.first_chunk()?;
        let api_key = i16::from_be_bytes([key_high, key_low]);
        let is_first = !std::mem::replace(&mut sent.has_asked, true);
        // A client that has hung up notices no pause, so each request that it has left behind counts as a first one.
        let is_first_produce = api_key == PRODUCE
            && (!std::mem::replace(&mut sent.has_produced, true)
                || connection.fetch().has_hung_up()
                || connection.is_abandoned());
        let mutates = is_throttled_after_mutations(api_key, i16::from_be_bytes([version_high, version_low]));
        if !(is_first || is_first_produce || mutates) {
            return None;
        }
        let (header, body) = RequestHeader::parse(frame.clone(), &connection.identity().client()).ok()?;
        let limit = |applies: bool, key| applies.then(|| self.quotas.limit(key, &header)).flatten();
        let pause_ms = limit(is_first, QuotaKey::RequestPercentage)
            .map_or(0, |limit| self.quotas.exceeded_ms(&limit, 0.0));
        let with_first = |all: Limit| [all.clone(), Limit { meter: all.meter.of_first_requests(), ..all }];
        Some(Hold {
            until: self.node.world().mono() + Duration::from_millis(pause_ms.min(THROTTLE_FOR_TIME_MS_MAX)),
            produced: limit(is_first_produce, QuotaKey::ProducerByteRate).map(with_first),
            mutations: limit(mutates, QuotaKey::ControllerMutationRate),
            expects_response: api_key != PRODUCE || acks_of(header.version, body) != Some(0),
        })
    }

    fn time_left(&self, hold: &Hold) -> Duration {
        let exceeded_ms = |limit| self.quotas.exceeded_ms(limit, 0.0);
        // A request is counted after it has passed, so the last second of the burst is kept for those that are under way.
        let produced_ms = hold
            .produced
            .as_ref()
            .map(|[all, first]| self.quotas.exceeded_ms(all, all.rate).min(exceeded_ms(first)));
        let ms = produced_ms.max(hold.mutations.as_ref().map(exceeded_ms)).unwrap_or(0);
        Duration::from_millis(ms).max(hold.until.saturating_sub(self.node.world().mono()))
    }

    /// Returns whether the quotas have allowed the request in time. A client that hangs up without its response sends
    /// the request again, so this copy is dropped. But a producer with acks=0 may close its socket right after the
    /// request.
    async fn wait(&self, hold: &Hold, connection: &Connection) -> bool {
        let world = self.node.world();
        let deadline = world.mono() + HOLD_MAX;
        loop {
            world.sleep(CHECK_PAUSE).await;
            if hold.expects_response && connection.is_abandoned() {
                return false;
            }
            let (left, patience) = (self.time_left(hold), deadline.saturating_sub(world.mono()));
            if left.is_zero() {
                return true;
            }
            if patience.is_zero() || connection.is_closing() || connection.is_abandoned() && left > patience {
                return false;
            }
        }
    }
}
