//! Measures the recent usage of the clients that have quotas.

use super::key::QuotaKey;
use super::quotas::Limit;
use super::window::{RateWindow, WINDOW_SECONDS};
use ringlog_base::limits::{MEASURED_CLIENTS_MAX, MEASURED_NAME_BYTES_MAX};
use ringlog_base::{SortedMap, TokenBucket};
use ringlog_wire::Str;
use std::time::Duration;

/// Time between two searches for meters that aren't used any more.
const CLEANUP_MS: u64 = 10_000;

/// A consumer may use this many seconds of its quota in one burst. A lagging consumer fetches as fast as it can, so a
/// larger burst would put its first minute noticeably above the quota.
const CONSUMER_BURST_SECONDS: u64 = 2;

/// Identifies one meter: the client and the quota that it measures. Clients choose their names, so names are truncated
/// to `MEASURED_NAME_BYTES_MAX`; names that are equal up to there share a meter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MeterId {
    key: QuotaKey,
    /// A user or an address.
    owner: Option<Str>,
    client_id: Option<Str>,
    /// Whether the meter measures only the first request of each connection.
    is_for_first_requests: bool,
}

impl MeterId {
    pub(super) fn new(key: QuotaKey, owner: Option<&str>, client_id: Option<&str>) -> Self {
        let cut = |name: &str| name[..name.floor_char_boundary(MEASURED_NAME_BYTES_MAX)].into();
        MeterId { key, owner: owner.map(cut), client_id: client_id.map(cut), is_for_first_requests: false }
    }

    /// A second meter of the same client and quota, for the first request of each connection.
    #[must_use]
    pub fn of_first_requests(&self) -> Self {
        MeterId { is_for_first_requests: true, ..self.clone() }
    }

    /// Whether the meter measures a rare operation: creating connections, or creating and deleting partitions.
    #[must_use]
    pub fn is_rarely_used(&self) -> bool {
        matches!(self.key, QuotaKey::ControllerMutationRate | QuotaKey::ConnectionCreationRate)
    }
}

#[derive(Clone, Debug)]
enum Meter {
    Window(RateWindow),
    Bucket(TokenBucket),
}

impl Meter {
    fn new(id: &MeterId) -> Self {
        let bucket = |seconds| Meter::Bucket(TokenBucket::full(Duration::from_secs(seconds)));
        match id.key {
            // This meter is used only while the client's quota is exceeded, so the client has had its burst.
            _ if id.is_for_first_requests => bucket(0),
            QuotaKey::ProducerByteRate | QuotaKey::ControllerMutationRate => bucket(WINDOW_SECONDS),
            QuotaKey::ConsumerByteRate => bucket(CONSUMER_BURST_SECONDS),
            _ => Meter::Window(RateWindow::default()),
        }
    }

    fn is_idle(&self, now_ms: u64) -> bool {
        match self {
            Meter::Window(window) => window.is_idle(now_ms),
            Meter::Bucket(bucket) => bucket.is_full(Duration::from_millis(now_ms)),
        }
    }
}

/// The meters of all clients that have quotas. The number of meters is limited, because a client can use any number of
/// client IDs. Client IDs beyond the limit aren't measured, which loses nothing: each new client ID would get a fresh
/// quota anyway. Users and addresses have separate limits, so that client IDs can't displace their meters.
#[derive(Debug, Default)]
pub struct Meters {
    client_ids: SortedMap<MeterId, Meter>,
    users: SortedMap<MeterId, Meter>,
    addresses: SortedMap<MeterId, Meter>,
    next_cleanup_ms: u64,
}

impl Meters {
    fn of_kind(&self, id: &MeterId) -> &SortedMap<MeterId, Meter> {
        match id.key {
            QuotaKey::ConnectionCreationRate => &self.addresses,
            _ if id.client_id.is_some() => &self.client_ids,
            _ => &self.users,
        }
    }

    fn of_kind_mut(&mut self, id: &MeterId) -> &mut SortedMap<MeterId, Meter> {
        match id.key {
            QuotaKey::ConnectionCreationRate => &mut self.addresses,
            _ if id.client_id.is_some() => &mut self.client_ids,
            _ => &mut self.users,
        }
    }

    fn remove_idle(&mut self, now_ms: u64) {
        for meters in [&mut self.client_ids, &mut self.users, &mut self.addresses] {
            meters.retain(|_, meter| !meter.is_idle(now_ms));
        }
    }

    /// Records a client's usage. Returns whether the client has a meter.
    pub fn add(&mut self, limit: &Limit, amount: f64, now_ms: u64) -> bool {
        if !self.of_kind(&limit.meter).contains_key(&limit.meter) {
            if now_ms >= self.next_cleanup_ms {
                self.next_cleanup_ms = now_ms + CLEANUP_MS;
                self.remove_idle(now_ms);
            }
            if self.of_kind(&limit.meter).len() >= MEASURED_CLIENTS_MAX {
                return false;
            }
        }
        let meters = self.of_kind_mut(&limit.meter);
        match meters.entry(limit.meter.clone()).or_insert_with(|| Meter::new(&limit.meter)) {
            Meter::Window(window) => window.add(amount, now_ms),
            Meter::Bucket(bucket) => bucket.take(amount, limit.rate, Duration::from_millis(now_ms)),
        }
        true
    }

    /// The throttle time in milliseconds: how long until the client is within its quota again, if it now uses the
    /// additional amount `more`.
    #[must_use]
    pub fn throttle_ms(&self, limit: &Limit, more: f64, now_ms: u64) -> u64 {
        let throttle_ms = match self.of_kind(&limit.meter).get(&limit.meter) {
            Some(Meter::Window(window)) => window.throttle_ms(limit.rate, now_ms),
            Some(Meter::Bucket(bucket)) => bucket.throttle_ms(limit.rate, Duration::from_millis(now_ms)),
            None => -((WINDOW_SECONDS * 1000) as f64),
        };
        // The conversion turns negative numbers into 0.
        (throttle_ms + more / limit.rate * 1000.0).round() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(key: QuotaKey, user: usize) -> Limit {
        Limit { meter: MeterId::new(key, Some(&user.to_string()), None), rate: 1.0 }
    }

    #[test]
    fn idle_clients_make_room_for_new_ones() {
        let mut meters = Meters::default();
        for key in [QuotaKey::RequestPercentage, QuotaKey::ControllerMutationRate] {
            for user in 0..MEASURED_CLIENTS_MAX / 2 {
                assert!(meters.add(&limit(key, user), 1.0, 0));
            }
        }
        let new = limit(QuotaKey::ProducerByteRate, MEASURED_CLIENTS_MAX);
        assert!(!meters.add(&new, 100.0, 9000), "all of them were active a moment ago");
        let address = limit(QuotaKey::ConnectionCreationRate, 0);
        assert!(meters.add(&address, 1.0, 9000), "users don't displace addresses");
        assert_eq!(meters.throttle_ms(&new, 0.0, 9000), 0);
        assert!(meters.add(&new, 100.0, 11_000));
        assert_eq!((meters.users.len(), meters.throttle_ms(&new, 0.0, 11_000)), (1, 90_000));
    }

    #[test]
    fn the_quota_of_ten_seconds_can_be_used_at_once() {
        // As measured with Apache Kafka: at a rate of 2, the first 20 connections are accepted.
        let limit = Limit { rate: 2.0, ..limit(QuotaKey::ConnectionCreationRate, 0) };
        let mut meters = Meters::default();
        let mut accepted = 0;
        while meters.throttle_ms(&limit, 1.0, 7) == 0 {
            accepted += 1;
            meters.add(&limit, 1.0, 7);
        }
        assert_eq!(accepted, 20);
    }

    #[test]
    fn the_deficit_of_a_producer_is_never_forgotten() {
        let (limit, mut meters) = (limit(QuotaKey::ProducerByteRate, 0), Meters::default());
        meters.add(&limit, 100.0, 0);
        assert_eq!([0, 60_000].map(|now_ms| meters.throttle_ms(&limit, 0.0, now_ms)), [90_000, 30_000]);
    }

    #[test]
    fn long_names_are_cut_between_characters() {
        let id = MeterId::new(QuotaKey::ProducerByteRate, None, Some(&"€".repeat(10_000)));
        assert!(id.client_id.is_some_and(|name| name.len() <= MEASURED_NAME_BYTES_MAX && !name.is_empty()));
    }
}
