//! The page `/metrics`: everything that a broker tells Prometheus.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "no shard runs on the threads that serve pages"
)]

use super::lag;
use super::usage::Usage;
use ringlog_metrics::families::BUILD_INFO;
use ringlog_metrics::{MetricsText, ProcessFiles, Registry, TextFormat};
use ringlog_rt::ShardInspector;
use std::fs;
use std::sync::{Mutex, PoisonError};

/// What the page needs.
pub(super) struct Scrape {
    inspector: ShardInspector,
    metrics: Registry,
    usage: Mutex<Usage>,
}

impl Scrape {
    pub(super) fn new(inspector: ShardInspector, metrics: Registry) -> Self {
        Scrape { inspector, metrics, usage: Mutex::default() }
    }

    /// All metrics.
    pub(super) fn text(&self, format: TextFormat) -> String {
        let mut text = MetricsText::new(format);
        text.family(BUILD_INFO).sample(&[("version", &env!("CARGO_PKG_VERSION"))], 1);
        write_process(&mut text);
        self.metrics.write(&mut text);
        // Two scrapes at the same time take turns here, because each needs the totals of the one before.
        let mut usage = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        usage.write(&self.inspector, self.metrics.shards(), &mut text);
        drop(usage);
        lag::write_metrics(&self.inspector, &mut text);
        text.finish()
    }
}

fn write_process(text: &mut MetricsText) {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let files = ProcessFiles {
        stat: &read("/proc/self/stat"),
        status: &read("/proc/self/status"),
        limits: &read("/proc/self/limits"),
        system: &read("/proc/stat"),
        open_fds: fs::read_dir("/proc/self/fd").map_or(0, Iterator::count),
    };
    files.write(text);
}
