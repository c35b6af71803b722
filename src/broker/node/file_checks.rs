//! Notices when files outside the data directory change, such as certificates.
//!
//! The files are small, so a thread reads them every few seconds and compares. That notices every way in which a file
//! can be replaced.
#![expect(clippy::disallowed_methods, reason = "a thread of its own sleeps here, not a shard")]

use ringlog_rt::spawn_helper;
use std::time::Duration;

/// The pause between two checks.
const INTERVAL: Duration = Duration::from_secs(3);

/// Calls `check` every few seconds until the process ends, on a thread with this name.
pub(super) fn repeat(thread: &str, mut check: impl FnMut() + Send + 'static) -> Result<(), String> {
    let run = move || {
        loop {
            std::thread::sleep(INTERVAL);
            check();
        }
    };
    spawn_helper(thread, run).map_err(|error| format!("no thread can be started: {error}"))
}
