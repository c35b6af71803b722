//! The descriptor of a file or directory on a disk.

use super::Deleter;
use crate::blocking::JobQueue;
use std::ops::Deref;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Closes descriptors on the blocking thread of their directory.
#[derive(Clone)]
pub(super) struct Closer {
    pub(super) jobs: JobQueue,
    pub(super) deleter: Arc<Deleter>,
}

impl Closer {
    pub(super) fn adopt(self, file: OwnedFd) -> Arc<Descriptor> {
        Arc::new(Descriptor { file: Some(file), closer: self })
    }
}

/// An open file that any thread may drop without blocking. `close` itself may free blocks, and then waits for the disk.
pub(crate) struct Descriptor {
    /// `None` only while dropping.
    file: Option<OwnedFd>,
    closer: Closer,
}

impl Deref for Descriptor {
    type Target = OwnedFd;

    fn deref(&self) -> &OwnedFd {
        self.file.as_ref().expect("only drop takes the descriptor")
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            let deleter = Arc::clone(&self.closer.deleter);
            // Sending fails only if the thread has panicked, which aborts the process.
            let _ = self.closer.jobs.send(Box::new(move || deleter.close(file)));
        }
    }
}
