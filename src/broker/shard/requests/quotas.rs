//! Client quotas. A client that has used more than its quota is throttled: the response says for how long, and its
//! connection isn't read meanwhile (row 8 of `docs/internals/kafka-behaviour.md`).
//!
//! A client can have connections to several shards. Each shard measures what its own connections use, and reports it
//! to the other shards, so that all of them compare the use of the whole broker with the quota. Bytes and times are
//! reported after `REPORT_PAUSE`, or as soon as they amount to the quota of that time. Until then, a client can use more
//! on other shards, but all of it counts in the end, so the average is right. Connections and changes of partitions are
//! rare and reported at once.
//!
//! A pause of one connection can't enforce `consumer_byte_rate`, because a client can open more connections. So while
//! the quota is exceeded, fetches get no records (`docs/internals/design/runtime.md`). `quota_holds` keeps new
//! connections from evading the other quotas.
//!
//! Without quotas nothing is measured, and no report is sent.

use super::PRODUCE;
use super::connection::{Connection, Ticket};
use super::trace::TracedRequest;
use ringlog_api::{RequestHeader, Response};
use ringlog_base::SortedMap;
use ringlog_metrics::DisconnectReason;
use ringlog_metrics::incidents::{IncidentKey, IncidentKind, Pause};
use ringlog_security::quota::{Limit, MeterId, Meters, QuotaKey};
use ringlog_shard_context::message::ToRequests;
use ringlog_shard_context::node::NodeContext;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How long a shard collects its clients' usage before it reports the usage to the other shards.
const REPORT_PAUSE: Duration = Duration::from_millis(100);

/// Maximum throttle time for exceeding the request-time quota, as in Apache Kafka.
pub(super) const THROTTLE_FOR_TIME_MS_MAX: u64 = 1000;

/// A fetch returns at most the bytes that the quota allows in this period, or its first batch. Small responses let
/// consumers take turns.
const FETCH_SHARE: Duration = Duration::from_millis(500);

/// Maximum time for which a consumer is throttled until its quota is free again. A client that sends its next fetch at
/// once would time out in a longer pause. If the quota is still exceeded afterwards, that fetch gets no records.
const THROTTLE_FOR_FETCH_MS_MAX: u64 = 10_000;

/// Each fetch whose records were withheld lets the consumer's next fetch exceed the quota by this many milliseconds'
/// worth of bytes. Otherwise consumers with shorter round trips would always use up the quota first. The excess still
/// counts against the quota.
const WITHHELD_ALLOWANCE_MS: u64 = 20;

/// The API keys of Fetch and ShareFetch, whose bytes count towards a quota like the bytes of Produce.
pub(super) const FETCH: i16 = 1;
pub(super) const SHARE_FETCH: i16 = 78;

/// The API key of Metadata, whose requests may auto-create topics.
const METADATA: i16 = 3;

/// What clients have used of their quotas.
pub(super) struct Quotas {
    node: Rc<NodeContext>,
    meters: RefCell<Meters>,
    /// The usage that hasn't been reported to the other shards yet.
    unreported: RefCell<SortedMap<MeterId, (Limit, f64)>>,
}

/// How long a consumer is throttled if its quota is free again in `exceeded_ms`, and its last `withheld` fetches got no
/// records. The consumer that has gone without records the longest comes back first, so all consumers get their turn.
/// The extra time is shorter than the burst that the quota allows, so none of the quota is lost.
fn consumer_throttle_ms(exceeded_ms: u64, withheld: u32) -> u64 {
    match exceeded_ms {
        // The quota has become free during the fetch. Clients accept a response without topics only if it is throttled.
        0 => u64::from(withheld > 0),
        _ => {
            exceeded_ms.min(THROTTLE_FOR_FETCH_MS_MAX)
                + FETCH_SHARE.as_millis() as u64 / (u64::from(withheld) + 1)
        }
    }
}

impl Quotas {
    pub(super) fn new(node: Rc<NodeContext>) -> Rc<Self> {
        Rc::new(Quotas { node, meters: RefCell::default(), unreported: RefCell::default() })
    }

    /// The time in milliseconds until a client is within its quota again, and has `spare` of it left. `spare` has the
    /// quota's unit, such as bytes, so the quota's rate stands for one second.
    pub(super) fn exceeded_ms(&self, limit: &Limit, spare: f64) -> u64 {
        self.meters.borrow().throttle_ms(limit, spare, self.node.now().mono_ms)
    }

    pub(super) fn exist(&self) -> bool {
        !self.node.view().read().quotas().is_empty()
    }

    pub(super) fn limit(&self, key: QuotaKey, request: &RequestHeader) -> Option<Limit> {
        let client_id = request.client_id.as_deref().unwrap_or_default();
        self.node.view().read().quotas().client_limit(key, request.client.principal.name(), client_id)
    }

    /// Charges a Produce request to the client's quotas as soon as it was validated. Its response may take a while, and
    /// the connection must be throttled before the next request is read.
    pub(super) fn count_producer_use(self: &Rc<Self>, ticket: &Ticket) {
        if ticket.request.api_key == PRODUCE && ticket.request.busy_time().is_some() {
            self.count_use(ticket, Some((QuotaKey::ProducerByteRate, ticket.request.bytes)));
        }
    }

    /// Charges a request other than Produce to the client's quotas, and sets the throttle time in its response.
    pub(super) fn count_response(self: &Rc<Self>, ticket: &Ticket, response: &mut Response) {
        if ticket.request.busy_time().is_none() {
            return;
        }
        match ticket.request.api_key {
            PRODUCE => {}
            FETCH | SHARE_FETCH => {
                self.count_use(ticket, Some((QuotaKey::ConsumerByteRate, response.bytes())))
            }
            _ => self.count_use(ticket, None),
        }
        let throttle_ms = ticket.request.throttle_ms();
        if throttle_ms > 0 {
            response.set_throttle_time(i32::try_from(throttle_ms).unwrap_or(i32::MAX));
        }
    }

    /// Counts the time and the bytes of a request, and throttles its connection if that was too much.
    fn count_use(self: &Rc<Self>, ticket: &Ticket, bytes: Option<(QuotaKey, usize)>) {
        let request = &ticket.request;
        let count = |key, amount| self.limit(key, request).map_or(0, |limit| self.count(&limit, amount));
        let percent = request.busy_time().unwrap_or_default().as_secs_f64() * 100.0;
        request.throttle(count(QuotaKey::RequestPercentage, percent).min(THROTTLE_FOR_TIME_MS_MAX));
        let for_time_ms = request.throttle_ms();
        match bytes {
            Some((key @ QuotaKey::ConsumerByteRate, bytes)) => {
                // Responses whose records were withheld don't count against the quota. Otherwise they alone could keep
                // a small quota exceeded for ever.
                let withheld = ticket.connection.fetch().withheld();
                let exceeded_ms = count(key, if withheld > 0 { 0.0 } else { bytes as f64 });
                request.throttle(consumer_throttle_ms(exceeded_ms, withheld));
            }
            Some((key, bytes)) => request.throttle(count(key, bytes as f64)),
            None => {}
        }
        let throttle_ms = request.throttle_ms();
        if throttle_ms > 0 {
            self.node.metrics().count_throttled_request();
            // The pause is capped, because a hang-up behind many unread requests is noticed only when they are read.
            let pause = Duration::from_millis(throttle_ms).min(self.node.conf().net.idle_max);
            ticket.connection.throttle_until(self.node.world().mono() + pause);
            let for_bytes = bytes.filter(|_| throttle_ms > for_time_ms);
            self.note_throttle(request, for_bytes.map_or(QuotaKey::RequestPercentage, |(key, _)| key), pause);
        }
    }

    fn note_throttle(&self, request: &RequestHeader, quota: QuotaKey, pause: Duration) {
        let Some(limit) = self.limit(quota, request) else { return };
        let key = IncidentKey {
            client: request.client_id.as_deref().unwrap_or_default(),
            host: &request.client.host,
            what: quota.name(),
            name: request.client.principal.name(),
            ..IncidentKey::default()
        };
        let pause =
            Pause { ms: u64::try_from(pause.as_millis()).unwrap_or(u64::MAX), rate: limit.rate as u64 };
        self.node.note_pause(IncidentKind::Throttled, key, pause);
    }

    /// Counts what a client has used. Returns for how many milliseconds it must be throttled.
    pub(super) fn count(self: &Rc<Self>, limit: &Limit, amount: f64) -> u64 {
        let now_ms = self.node.now().mono_ms;
        let is_measured = self.meters.borrow_mut().add(limit, amount, now_ms);
        if is_measured && amount != 0.0 && self.node.shards() > 1 {
            self.report(limit, amount);
        }
        self.meters.borrow().throttle_ms(limit, 0.0, now_ms)
    }

    fn report(self: &Rc<Self>, limit: &Limit, amount: f64) {
        let (is_first, total) = {
            let mut unreported = self.unreported.borrow_mut();
            let is_first = unreported.is_empty();
            let (_, total) = unreported.entry(limit.meter.clone()).or_insert_with(|| (limit.clone(), 0.0));
            *total += amount;
            (is_first, *total)
        };
        if limit.meter.is_rarely_used() || total >= limit.rate * REPORT_PAUSE.as_secs_f64() {
            self.send_report();
        } else if is_first {
            let quotas = self.clone();
            self.node.world().spawn(async move {
                quotas.node.world().sleep(REPORT_PAUSE).await;
                quotas.send_report();
            });
        }
    }

    fn send_report(&self) {
        let unreported = std::mem::take(&mut *self.unreported.borrow_mut());
        let uses: Arc<Vec<_>> = Arc::new(unreported.into_values().collect());
        let others = self.node.every_shard().filter(|shard| *shard != self.node.shard_id());
        for shard in others.filter(|_| !uses.is_empty()) {
            self.node.with_outbox(|out| out.send(shard, ToRequests::QuotaUse(uses.clone())));
        }
    }

    /// Counts what clients have used on another shard.
    pub(super) fn take_report(&self, uses: &[(Limit, f64)]) {
        let now_ms = self.node.now().mono_ms;
        let mut meters = self.meters.borrow_mut();
        for (limit, amount) in uses {
            meters.add(limit, *amount, now_ms);
        }
    }

    /// Counts partitions that a client creates or deletes (KIP-599), and returns whether the change is allowed now.
    /// With `is_strict`, it is refused while the quota is exceeded. Otherwise it is always allowed, and the client is
    /// throttled afterwards. A negative count refunds an earlier count of the same request.
    pub(super) fn count_mutations(
        self: &Rc<Self>,
        request: &TracedRequest,
        partitions: i64,
        is_strict: bool,
    ) -> bool {
        let Some(limit) = self.limit(QuotaKey::ControllerMutationRate, request) else { return true };
        if partitions < 0 {
            request.shorten_throttle(self.count(&limit, partitions as f64));
            return true;
        }
        let exceeded_ms = self.exceeded_ms(&limit, 0.0);
        if is_strict && exceeded_ms > 0 {
            // Metadata requests aren't throttled, because clients need them to produce and consume, which this quota
            // doesn't limit.
            if request.api_key != METADATA {
                request.throttle(exceeded_ms);
            }
            return false;
        }
        let throttle_ms = self.count(&limit, partitions as f64);
        if !is_strict {
            request.throttle(throttle_ms);
        }
        true
    }

    /// Whether a fetch may get no records now, because its client has exceeded `consumer_byte_rate`.
    pub(super) fn is_over_quota(&self, Ticket { request, connection, .. }: &Ticket) -> bool {
        let limit = request.busy_time().and_then(|_| self.limit(QuotaKey::ConsumerByteRate, request));
        limit.is_some_and(|limit| {
            let allowance_ms = u64::from(connection.fetch().withheld()) * WITHHELD_ALLOWANCE_MS;
            self.exceeded_ms(&limit, 0.0) > allowance_ms
        })
    }

    /// Limits the response of a client with a quota to `FETCH_SHARE`. The first batch is returned whatever its size.
    pub(super) fn limit_fetch(&self, request: &TracedRequest, max_bytes: &mut usize, min_bytes: &mut usize) {
        let limit = request.busy_time().and_then(|_| self.limit(QuotaKey::ConsumerByteRate, request));
        if let Some(limit) = limit {
            let bytes_max = (limit.rate * FETCH_SHARE.as_secs_f64()).ceil() as usize;
            *max_bytes = bytes_max.min(*max_bytes);
            *min_bytes = bytes_max.min(*min_bytes);
        }
    }

    /// Whether the client's address may open another connection now (KIP-612). Rejected connections don't count.
    pub(super) fn admits(self: &Rc<Self>, connection: &Connection) -> bool {
        if !self.exist() {
            return true;
        }
        let limit = self.node.view().read().quotas().address_limit(&connection.host());
        let Some(limit) = limit else { return true };
        if self.exceeded_ms(&limit, 1.0) > 0 {
            let why = "its address has opened too many connections";
            connection.report_end(&self.node, DisconnectReason::OverQuota, why);
            return false;
        }
        self.count(&limit, 1.0);
        true
    }
}
