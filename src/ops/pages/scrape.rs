//! The page `/metrics`: all metrics of a broker, for Prometheus.

use super::usage::Usage;
use super::{exporter, findings, lag};
use ringlog_http::User;
use ringlog_metrics::families::{BUILD_INFO, SCHEMA_MEMORY, SCHEMA_MEMORY_LIMIT, SCHEMA_VERSIONS};
use ringlog_metrics::{MetricsText, ProcessFiles, Registry, TextFormat};
use ringlog_peer::query::NodeHandle;
use std::fs;
use std::sync::{Mutex, OnceLock, PoisonError};

/// The state that `/metrics` keeps between two Prometheus scrapes.
#[derive(Default)]
pub(crate) struct Scrape {
    usage: Mutex<Usage>,
    warning: OnceLock<()>,
}

impl Scrape {
    /// Formats the metrics that a user may see.
    pub(crate) fn text(
        &self,
        node: &dyn NodeHandle,
        metrics: &Registry,
        format: TextFormat,
        user: Option<&User>,
    ) -> String {
        let mut text = match user.filter(|it| !it.sight.has_everything()) {
            Some(user) => self.text_for(user, format),
            None => MetricsText::new(format),
        };
        text.family(BUILD_INFO).sample(&[("version", &env!("CARGO_PKG_VERSION"))], 1);
        write_process(&mut text);
        metrics.write(&mut text);
        write_schemas(node, &mut text);
        // The lock serializes concurrent scrapes, because each scrape needs the totals of the previous scrape.
        let mut usage = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        usage.write(node, metrics.shards(), &mut text);
        drop(usage);
        let lags = lag::query_lag(node, lag::LagScope::ThisBroker);
        lag::write_metrics(&lags, &mut text);
        findings::write_metrics(node, &lags, &mut text);
        exporter::write_metrics(node, metrics, &lags, &mut text);
        text.finish()
    }

    fn text_for(&self, User { principal, sight, .. }: &User, format: TextFormat) -> MetricsText {
        // An alert on a series that is missing never fires.
        self.warning.get_or_init(|| {
            tracing::warn!(
                "{principal} reads metrics, and gets those of a topic or group only with Describe on it"
            );
        });
        let sight = sight.clone();
        MetricsText::filtered(format, move |label, value| match label {
            "topic" => sight.has_topic(value),
            "group" | "consumergroup" => sight.has_group(value),
            _ => true,
        })
    }
}

fn write_schemas(node: &dyn NodeHandle, text: &mut MetricsText) {
    let Some(metadata) = node.metadata() else { return };
    text.family(SCHEMA_VERSIONS).sample(&[], metadata.registry().version_count());
    text.family(SCHEMA_MEMORY).sample(&[], metadata.registry().memory_bytes());
    if let Some(limit) = metadata.schema_limits().values().min() {
        text.family(SCHEMA_MEMORY_LIMIT).sample(&[], *limit);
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
