//! Quotas that are below what the clients and the mirror would take.

use super::PLACES;
use crate::cluster::caller::To;
use crate::cluster::tiering::Site;
use crate::cluster::tiering::workload::Writer;
use ringlog_admin::quotas::{self, Entity, Quotas};
use std::rc::Rc;

/// Bytes per second, at each broker.
const PRODUCER_RATE: f64 = 1500.0;
const CONSUMER_RATE: f64 = 20_000.0;
const MIRROR_RATE: f64 = 1500.0;

const LIMITS: [(&str, f64); 2] =
    [("consumer_byte_rate", CONSUMER_RATE), ("producer_byte_rate", PRODUCER_RATE)];

/// A producer may be ahead of its quota by a burst of ten seconds, and by its last batches.
const LEAD_SECONDS_MAX: f64 = 14.0;

fn client(id: &str) -> Entity {
    [("client-id".to_owned(), Some(id.to_owned()))].into_iter().collect()
}

pub(super) async fn limit_clients(site: &Site) {
    let changes = LIMITS.map(|(key, rate)| (key, Some(rate)));
    site.caller().run(&To::Any, &quotas::alter(&client("sim"), &changes, false)).await;
}

pub(super) async fn limit_mirror(source: &Site, is_limited: bool) {
    let changes = [("consumer_byte_rate", is_limited.then_some(MIRROR_RATE))];
    source.caller().run(&To::Any, &quotas::alter(&client("ringlog-mirror"), &changes, false)).await;
}

pub(super) fn has_throttled(site: &Site) -> bool {
    site.cluster.nodes.iter().any(|node| node.total(|it| it.requests_throttled_total.get()) > 0)
}

pub(super) async fn check_restored(site: &Site) {
    let limits: Quotas = LIMITS.into_iter().map(|(key, rate)| (key.to_owned(), rate)).collect();
    assert_eq!(site.caller().run(&To::Any, &quotas::list()).await, [(client("sim"), limits)]);
}

/// Checks that a producer without pauses keeps to its quota.
pub(super) async fn check_rate(site: &Rc<Site>) {
    let mut writer = Writer::start(site, None).await;
    let (begun, mut bytes) = (site.exec.now(), 0.0);
    while bytes < PRODUCER_RATE * (LEAD_SECONDS_MAX + 3.0) {
        bytes += writer.write(PLACES[0]).await.0.len() as f64;
        let seconds = (site.exec.now() - begun).as_secs_f64();
        assert!(bytes <= PRODUCER_RATE * (seconds + LEAD_SECONDS_MAX), "{bytes} bytes pass in {seconds} s");
    }
}
