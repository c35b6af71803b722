//! Copies of old records, which must not count as new.

use super::histories::{LAYOUT, place};
use super::{EVENTS, forced_failover, run_pair};
use crate::cluster::caller::{Caller, To};
use crate::cluster::health;
use crate::cluster::writer::Producer;
use crate::exec::Exec;
use crate::world::wall_ms;
use ringlog_admin::settings::{self, Resource};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::time::Duration;

const DAY_MS: i64 = 86_400_000;

#[test]
fn old_records_expire_in_time_and_their_live_producer_is_remembered() {
    Seeds::new(1, 4).run(|seed| {
        let exec = Exec::new(seed);
        run_pair(&exec, [LAYOUT; 2], async |pair| {
            let (mut here, mut there) = (Caller::new(&pair.copy), Caller::new(&pair.source));
            pair.create_topic(EVENTS, 1, &[]).await;
            let producer = Producer::start(&mut there, None).await;
            let batches = [(0, 6), (1, 5), (2, 2)].map(|(sequence, days)| {
                let at_ms = wall_ms(&exec) - days * DAY_MS;
                BatchBuilder::new(Codec::None, at_ms)
                    .producer(producer.id, 0, sequence)
                    .record(at_ms, None, None)
                    .build()
            });
            for batch in &batches {
                producer.deliver(&mut there, &place(), batch).await;
            }
            pair.create_mirror().await;
            pair.wait_until_copied(&place()).await;
            // Producers expire once a second.
            exec.sleep(Duration::from_secs(3)).await;
            pair.alter(forced_failover()).await;
            assert_eq!(producer.deliver(&mut here, &place(), &batches[2]).await, 2);

            let (topic, retention_ms) = (Resource::Topic(EVENTS.to_owned()), (3 * DAY_MS).to_string());
            here.run(&To::Any, &settings::alter(&topic, &[("retention.ms", Some(&retention_ms))], false))
                .await;
            health::wait_until(&pair.copy, "the old records expire", async || {
                Caller::new(&pair.copy).range(&place()).await == (2, 3)
            })
            .await;
        });
    });
}
