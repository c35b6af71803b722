//! Any combination of features on one topic, under the usual faults. The topic passes to new clusters, by a
//! mirror and by a restore. The clients and most checks are those of `tiering`, `mirrors` and `crate::shares`.
//!
//! | file | duty |
//! |---|---|
//! | `features` | what a seed draws, and which pairs have met |
//! | `primary` | the work of the cluster that takes the writes, and the evidence of each feature's effect |
//! | `standby` | a mirror, and its promotion or failover |
//! | `jobs` | what the share group owes, across clusters |
//! | `quotas` | the limits of the clients and of the mirror |
//! | `refusals` | the combinations that a cluster must refuse |

mod features;
mod jobs;
mod primary;
mod quotas;
mod refusals;
mod standby;

use super::ClusterLayout;
use super::mirrors::set;
use super::tiering::{COLD, Plan, Site, restore, run_configured_site};
use crate::exec::Exec;
use crate::shares::guest::BROKER_SETTINGS;
use crate::workload::SimPartition;
use crate::world::wall_ms;
use features::{Draw, Feature, Features, SAMPLE, count_pairs, missing_pairs};
use primary::Primary;
use ringlog_backup::restore::{Options, Plan as RestorePlan};
use ringlog_conf::ConfigLayers;
use ringlog_seeds::Seeds;
use std::rc::Rc;
use std::time::Duration;

const TOPIC: u32 = 0;
const PLACES: [SimPartition; 2] = [(TOPIC, 0), (TOPIC, 1)];

/// Fewer random draws may lack a pair by chance.
const RUNS_FOR_ALL_PAIRS: usize = 40;

fn configure(layers: &mut ConfigLayers) {
    set(layers, "log.retention.check.interval.ms", 1000);
    // The runs are long, and the shortest waits would spend most of their time on empty fetches.
    set(layers, "replica.fetch.wait.max.ms", 500);
    set(layers, "replica.lag.time.max.ms", 1500);
    BROKER_SETTINGS.iter().for_each(|(key, value)| set(layers, key, value));
}

async fn create_topic(site: &Site, draw: &Draw) {
    let mut settings = match (draw.has(Feature::Tiering), draw.has(Feature::Compaction)) {
        (false, _) => vec![("remote.storage.enable", "false")],
        (true, true) => Vec::new(),
        (true, false) => COLD.to_vec(),
    };
    if draw.has(Feature::Compaction) {
        let policy = if draw.deletes() { "compact,delete" } else { "compact" };
        settings.extend([("cleanup.policy", policy), ("min.cleanable.dirty.ratio", "0.0")]);
    }
    if draw.has(Feature::Retention) {
        settings.push(("retention.ms", ["8000", "16000"][site.exec.below(2) as usize]));
    }
    site.create_topic(TOPIC, PLACES.len() as i32, &settings).await;
}

/// Takes all disks from a cluster in the middle of its work, and makes the next cluster from the store.
async fn restore(old: &Rc<Primary>) -> Rc<Primary> {
    let site = &old.site;
    old.work(None).await;
    let positions = old.jobs.check_positions().await;
    site.cluster.ending.set(false);
    site.exec.spawn(site.tasks, old.clone().write());
    old.until_last_jobs_are_written().await;
    let restored = lose_all_disks(site, &old.draw).await;
    old.jobs.stop().await;
    old.hand_over(restored, &[Feature::Restore], &positions).await
}

/// Returns the restored cluster, which has at least what the old cluster has now.
async fn lose_all_disks(site: &Site, draw: &Draw) -> Rc<Site> {
    let since_ms = wall_ms(&site.exec);
    let is_saved = async |_: &mut _| {
        site.exec.sleep(Duration::from_secs(1)).await;
        let plan = RestorePlan::make(&site.bucket.direct(), Options::default()).await.ok()?;
        plan.partitions.values().all(|it| it.gapless_ms > since_ms).then_some(())
    };
    site.caller().until("a restore would find the last jobs", is_saved).await;
    let restored = restore::replace(site, site.cluster.layout, since_ms, site.exec.below(2)).await;
    if draw.has(Feature::Quotas) {
        quotas::check_restored(&restored).await;
    }
    restored
}

/// Returns the features that have had an effect, for each cluster that has taken writes.
fn run(seed: u64) -> Vec<Features> {
    let exec = Exec::new(seed);
    let (draw, layout) = (Draw::new(&exec, seed), ClusterLayout::draw(&exec));
    let plan = Plan { layout, interval_ms: 500 << exec.below(2), is_tight: exec.chance(50) };
    tracing::info!(?draw, "the features are drawn");
    run_configured_site(&exec, plan, configure, draw.has(Feature::SeveralDisks), async |site| {
        // A broker that knows the topic then knows the group's settings too.
        jobs::configure_group(&site, &draw).await;
        create_topic(&site, &draw).await;
        if draw.has(Feature::Quotas) {
            quotas::limit_clients(&site).await;
        }
        let (mut primary, mut effects) = (Primary::first(site, &draw), Vec::new());
        let mut steps = [Feature::Mirroring, Feature::Restore];
        steps.rotate_left(draw.restores_first.into());
        for step in steps.into_iter().filter(|it| draw.has(*it)) {
            let next = match step {
                Feature::Restore => Box::pin(restore(&primary)).await,
                _ => Box::pin(standby::move_topic(&primary)).await,
            };
            effects.push(primary.effects());
            primary = next;
        }
        Box::pin(primary.work(None)).await;
        Box::pin(primary.check_at_end()).await;
        effects.push(primary.effects());
        effects
    })
}

#[test]
fn each_pair_of_features_keeps_the_guarantees_of_both() {
    let (sample, mut seeds, mut effects) = (SAMPLE.len() as u64, Vec::new(), Vec::new());
    Seeds::new(sample, 40).run(|seed| {
        seeds.push(seed);
        effects.extend(run(seed));
    });
    if (0..sample).all(|it| seeds.contains(&it)) || seeds.len() >= RUNS_FOR_ALL_PAIRS {
        let missing = missing_pairs(&effects);
        assert!(missing.is_empty(), "{missing:?} have never met: {:?}", count_pairs(&effects));
    }
}
