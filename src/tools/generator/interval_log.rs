//! Writes the interval log of HdrHistogram: the histograms of every interval, for its own tools and for
//! HistogramLogAnalyzer. Values are in nanoseconds; a tag names each histogram. These tools add up all intervals with the
//! same tag, so the warm-up and each phase of a job have tags of their own.

use crate::engine::Sink;
use crate::measure::{Measures, RunInterval, RunPart};
use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

/// Collects the log of one phase in memory; a phase has at most some thousand intervals.
pub struct IntervalLog {
    phase: String,
    /// The beginning of the tags.
    prefix: String,
    text: Vec<u8>,
    done: std::sync::mpsc::Sender<Vec<u8>>,
    began: bool,
    start_ms: i64,
}

impl IntervalLog {
    /// Starts the HdrHistogram log of a phase that begins at `start_ms`. The text is sent to `done` when this value is
    /// dropped.
    #[must_use]
    pub fn new(
        phase: &str,
        is_only_phase: bool,
        start_ms: i64,
        done: std::sync::mpsc::Sender<Vec<u8>>,
    ) -> Self {
        let phase = phase.replace(|it: char| it.is_whitespace() || it == ',', "_");
        let prefix = if is_only_phase { String::new() } else { format!("{phase}.") };
        IntervalLog { phase, prefix, text: Vec::new(), done, began: false, start_ms }
    }

    fn write(&mut self, interval: &RunInterval, measures: &Measures) -> std::io::Result<()> {
        let mut serializer = V2DeflateSerializer::new();
        let start = UNIX_EPOCH + Duration::from_millis(u64::try_from(self.start_ms).unwrap_or(0));
        let mut builder = IntervalLogWriterBuilder::new();
        if !std::mem::replace(&mut self.began, true) {
            builder.add_comment(&format!("phase {}; values in nanoseconds", self.phase));
            builder.with_start_time(start);
            builder.with_base_time(start);
            builder.with_max_value_divisor(1e6);
        } else {
            builder.with_max_value_divisor(1e6);
        }
        let mut lines = Vec::new();
        {
            let mut writer = builder.begin_log_with(&mut lines, &mut serializer)?;
            for (name, hist) in measures.hists().into_iter().filter(|(_, hist)| !hist.is_empty()) {
                let (begin, length) =
                    (Duration::from_secs_f64(interval.start), Duration::from_secs_f64(interval.seconds));
                let tag = format!(
                    "{}{}{name}",
                    self.prefix,
                    if interval.part == RunPart::Warmup { "warmup." } else { "" }
                );
                let written = writer.write_histogram(hist, begin, length, Tag::new(&tag));
                written.map_err(|error| std::io::Error::other(format!("{error:?}")))?;
            }
        }
        self.text.write_all(&lines)
    }
}

impl Sink for IntervalLog {
    fn on_interval(&mut self, interval: &RunInterval, measures: &Measures) {
        // Writing to memory fails only if a histogram can't be serialized, which never happens with these histograms.
        let _ = self.write(interval, measures);
    }
}

impl Drop for IntervalLog {
    fn drop(&mut self) {
        let _ = self.done.send(std::mem::take(&mut self.text));
    }
}
