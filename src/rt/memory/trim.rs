//! Returns the allocator's free pages to the kernel while the process has more resident memory than it should.
//!
//! mimalloc keeps freed pages for about a second, which saves a busy shard many page faults. Within that second, a
//! series of large requests can leave behind more pages than the broker's whole budget.
#![expect(unsafe_code, reason = "declares a function of the allocator")]
#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "reading a file of /proc doesn't block"
)]

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// The resident memory must grow by this much between two trims. A process whose live data exceeds the limit would
/// otherwise lose its free pages all the time.
const GROWTH_BYTES_MIN: usize = 8 << 20;

unsafe extern "C" {
    /// With `force`, returns the free pages of all threads' arenas to the kernel at once. Any thread may call it.
    safe fn mi_collect(force: bool);
}

/// Watches the resident memory of the process. All shards share one trimmer.
pub(crate) struct HeapTrimmer {
    statm: File,
    page_bytes: usize,
    resident_bytes_max: usize,
    /// The least resident memory since the last trim.
    lowest_bytes: AtomicUsize,
    is_trimming: AtomicBool,
}

impl HeapTrimmer {
    /// `None` if the kernel doesn't report the resident memory.
    pub(crate) fn new(resident_bytes_max: usize) -> Option<Arc<Self>> {
        let page_bytes = super::page_bytes();
        let statm = File::open("/proc/self/statm").ok()?;
        let (lowest_bytes, is_trimming) = Default::default();
        Some(Arc::new(HeapTrimmer { statm, page_bytes, resident_bytes_max, lowest_bytes, is_trimming }))
    }

    fn resident_bytes(&self) -> Option<usize> {
        let mut text = [0; 128];
        let len = self.statm.read_at(&mut text, 0).ok()?;
        let pages: usize = str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok()?;
        Some(pages * self.page_bytes)
    }

    /// If a trim is due, returns its work. The work takes some milliseconds, and belongs on a helper thread.
    pub(crate) fn due_trim(self: &Arc<Self>) -> Option<impl FnOnce() + Send + 'static> {
        let resident = self.resident_bytes()?;
        let lowest = self.lowest_bytes.fetch_min(resident, Relaxed);
        let is_due = resident > self.resident_bytes_max.max(lowest + GROWTH_BYTES_MIN);
        (is_due && !self.is_trimming.swap(true, Relaxed)).then(|| {
            let this = Arc::clone(self);
            move || {
                mi_collect(true);
                this.lowest_bytes.store(this.resident_bytes().unwrap_or(0), Relaxed);
                this.is_trimming.store(false, Relaxed);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_above_its_limit_is_trimmed_and_by_one_thread_at_a_time() {
        let _resident = std::hint::black_box(vec![1_u8; GROWTH_BYTES_MIN]);
        assert!(HeapTrimmer::new(usize::MAX).unwrap().due_trim().is_none());
        let trimmer = HeapTrimmer::new(0).unwrap();
        let trim = trimmer.due_trim().unwrap();
        assert!(trimmer.due_trim().is_none());
        trim();
        assert!(trimmer.lowest_bytes.swap(0, Relaxed) > GROWTH_BYTES_MIN);
        assert!(trimmer.due_trim().is_some());
    }
}
