//! The metrics of all shards as text.

use super::dirs::LogDirs;
use super::families::{MEMORY_EVICTIONS, MEMORY_LIMIT, MEMORY_REFUSALS, MEMORY_USED, REQUEST_SECONDS};
use super::histogram::HistogramSnapshot;
use super::node::NodeMetrics;
use super::runtime::RuntimeMetrics;
use super::shard::ShardMetrics;
use super::stages::{RequestHistograms, STAGES, StageHistograms};
use super::table::Metric;
use super::text::MetricsText;
use ringlog_base::memory::{Pool, PoolKind, Pools};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The metrics of one shard.
#[derive(Clone, Debug, Default)]
pub struct ShardTables {
    /// Metrics of its runtime.
    pub runtime: Arc<RuntimeMetrics>,
    /// Metrics of its clients, logs and replicas.
    pub shard: Arc<ShardMetrics>,
    /// Latency histograms of the shard's requests.
    pub stages: Arc<RequestHistograms>,
    /// Metrics of the whole node, which all shards share.
    pub node: Arc<NodeMetrics>,
}

impl ShardTables {
    pub(super) fn metrics(&self) -> Vec<Metric> {
        let mut all = self.shard.metrics();
        all.append(&mut self.runtime.metrics());
        all
    }
}

/// The metrics of all shards. Clones share them.
#[derive(Clone, Debug)]
pub struct Registry {
    shards: Arc<[ShardTables]>,
    pools: Option<Pools>,
    dirs: Option<Arc<LogDirs>>,
}

impl Registry {
    /// Creates the tables, with all values at 0.
    #[must_use]
    pub fn new(shards: u16) -> Self {
        let node = Arc::<NodeMetrics>::default();
        node.controller_id.set_signed(-1);
        let tables = |_| ShardTables { node: node.clone(), ..ShardTables::default() };
        Registry { shards: (0..shards).map(tables).collect(), pools: None, dirs: None }
    }

    /// Adds the pools of a broker's memory to the metrics.
    #[must_use]
    pub fn with_pools(self, pools: Pools) -> Self {
        Registry { pools: Some(pools), ..self }
    }

    /// Adds the log directories to the metrics.
    #[must_use]
    pub fn with_dirs(self, dirs: Arc<LogDirs>) -> Self {
        Registry { dirs: Some(dirs), ..self }
    }

    /// One of the pools that `with_pools` has added. Without them, a pool without a limit.
    #[must_use]
    pub fn pool(&self, kind: PoolKind) -> Arc<Pool> {
        self.pools.as_ref().map_or_else(Pool::unlimited, |pools| pools.of(kind).clone())
    }

    #[must_use]
    pub fn of(&self, shard: usize) -> &ShardTables {
        &self.shards[shard]
    }

    /// The number of shards.
    #[must_use]
    pub fn shards(&self) -> u16 {
        u16::try_from(self.shards.len()).unwrap_or(u16::MAX)
    }

    /// Writes all metrics. A shard's metrics get the label `shard`; the node's metrics have no label.
    pub fn write(&self, text: &mut MetricsText) {
        for Metric { family, value } in self.shards.first().into_iter().flat_map(|shard| shard.node.metrics())
        {
            text.family(family).sample(&[], value);
        }
        let shards: Vec<Vec<Metric>> = self.shards.iter().map(ShardTables::metrics).collect();
        for index in 0..shards.first().map_or(0, Vec::len) {
            let mut samples = text.family(shards[0][index].family);
            for (shard, metrics) in shards.iter().enumerate() {
                samples.sample(&[("shard", &shard)], metrics[index].value);
            }
        }
        self.write_pools(text);
        self.dirs.iter().for_each(|dirs| dirs.write(text));
        self.write_stages(text);
    }

    fn write_pools(&self, text: &mut MetricsText) {
        let Some(pools) = &self.pools else { return };
        let mut write = |family, value: fn(&Pool) -> u64| {
            let mut samples = text.family(family);
            for (kind, name) in PoolKind::ALL {
                samples.sample(&[("pool", &name)], value(pools.of(kind)));
            }
        };
        write(MEMORY_USED, |pool| pool.used() as u64);
        write(MEMORY_LIMIT, |pool| pool.limit() as u64);
        write(MEMORY_REFUSALS, Pool::refusals);
        write(MEMORY_EVICTIONS, Pool::evictions);
    }
}

/// The exported histograms have one bucket for each of these powers of two, in ns: from 1 us to 17 s.
const POWERS: RangeInclusive<u32> = 10..=34;

impl Registry {
    /// The times of each stage and of whole requests, summed over all shards, for one kind of request.
    #[must_use]
    pub fn stage_times(&self, pick: ApiSelector) -> Vec<(&'static str, HistogramSnapshot)> {
        let sum = |of: &dyn Fn(&StageHistograms) -> HistogramSnapshot| {
            let mut sum = HistogramSnapshot::default();
            self.shards.iter().for_each(|shard| sum.add(&of(pick(&shard.stages))));
            sum
        };
        let stages = STAGES.map(|stage| (stage.name(), sum(&|times| times.of(stage).snapshot())));
        stages.into_iter().chain([("total", sum(&|times| times.total.snapshot()))]).collect()
    }

    fn write_stages(&self, text: &mut MetricsText) {
        let mut samples = text.family(REQUEST_SECONDS);
        for (api, pick) in APIS {
            for (stage, times) in self.stage_times(pick) {
                let buckets =
                    POWERS.map(|power| (2_f64.powi(power.cast_signed()) / 1e9, times.below_power(power)));
                let sum = std::time::Duration::from_nanos(times.sum).as_secs_f64();
                samples.histogram(&[("api", &api), ("stage", &stage)], buckets, (times.count(), sum));
            }
        }
    }
}

/// Selects the latency histograms of one kind of request.
pub type ApiSelector = fn(&RequestHistograms) -> &StageHistograms;

const APIS: [(&str, ApiSelector); 2] =
    [("produce", |stages| &stages.produce), ("fetch", |stages| &stages.fetch)];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TextFormat;
    use std::time::Duration;

    fn text(registry: &Registry) -> String {
        let mut text = MetricsText::new(TextFormat::Prometheus);
        registry.write(&mut text);
        text.finish()
    }

    #[test]
    fn every_metric_of_every_shard_is_exported() {
        let registry = Registry::new(2);
        registry.of(1).shard.count_request(1);
        registry.of(1).shard.count_request(1);
        registry.of(1).runtime.connections_open.set(7);
        let text = text(&registry);
        for line in [
            "ringlog_requests_total{shard=\"0\"} 0",
            "ringlog_requests_total{shard=\"1\"} 2",
            "ringlog_connections_open{shard=\"1\"} 7",
            "ringlog_controller_id -1",
        ] {
            assert!(text.lines().any(|other| other == line), "no line {line:?} in\n{text}");
        }
        let (all, of_one) = (text.matches("{shard=").count(), ShardTables::default().metrics().len());
        assert_eq!(all, 2 * of_one);
    }

    #[test]
    fn a_time_is_exported_in_seconds() {
        let registry = Registry::new(1);
        registry.of(0).shard.count_flush(1, Duration::from_micros(1_500_000));
        let text = text(&registry);
        assert!(text.contains("\nringlog_flush_seconds_total{shard=\"0\"} 1.500000\n"), "{text}");
    }
}
