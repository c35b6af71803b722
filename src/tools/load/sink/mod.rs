//! Writes the intervals and results of a run to the terminal and to files.

mod hgrm;
mod progress;

pub use hgrm::hgrm;
pub use progress::Progress;

use ringlog_generator::engine::Sink;
use ringlog_generator::measure::{Measures, RunInterval};
use std::io;
use std::path::Path;

/// Passes each interval to several sinks in order.
#[derive(Default)]
pub struct Sinks(pub Vec<Box<dyn Sink>>);

impl Sink for Sinks {
    fn on_interval(&mut self, interval: &RunInterval, measures: &Measures) {
        self.0.iter_mut().for_each(|sink| sink.on_interval(interval, measures));
    }
}

/// Writes a file, and creates missing folders.
///
/// # Errors
/// The path and the error of the operating system.
#[expect(clippy::disallowed_methods, reason = "files are written before and after a run, not by a shard")]
pub fn write(path: &str, bytes: &[u8]) -> io::Result<()> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{path} can't be written: {error}"));
    if let Some(folder) = Path::new(path).parent().filter(|folder| !folder.as_os_str().is_empty()) {
        std::fs::create_dir_all(folder).map_err(named)?;
    }
    std::fs::write(path, bytes).map_err(named)
}
