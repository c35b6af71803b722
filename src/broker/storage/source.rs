//! Where readers get the bytes of a segment that aren't in memory.
//!
//! Fetches, timestamp searches, compaction, the scrubber and repairs know a segment only as a `ByteSource`. They verify
//! and cache what they get. To keep batches in another place, implement the trait and return it from `Segment::source`.

use bytes::Bytes;
use ringlog_io::{File, Files, IoError};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;

/// An operation of a source. It is boxed so that one log can have sources of several types.
pub(crate) type Reading<'a, T> = Pin<Box<dyn Future<Output = Result<T, IoError>> + 'a>>;

/// The bytes of one segment, by their positions in its file. A source can only be read.
pub(crate) trait ByteSource {
    /// Prepares reads. From then on the bytes stay readable, even if the segment is removed from its log.
    fn open(&self) -> Reading<'_, ()>;

    /// Reads up to `len` bytes at any position. Returns fewer only at the end.
    fn read(&self, position: u64, len: usize) -> Reading<'_, Bytes>;
}

/// A segment's file, which is opened when it is first needed. Its writer and its readers share it.
pub(crate) type SharedFile<F> = Rc<RefCell<Option<<F as Files>::File>>>;

/// Returns a segment's file, which is opened if it isn't open yet.
pub(crate) async fn open_shared<F: Files>(
    files: &F,
    shared: &SharedFile<F>,
    path: &Path,
) -> Result<F::File, IoError> {
    let open = shared.borrow().clone();
    if let Some(file) = open {
        return Ok(file);
    }
    let file = files.open(path).await?;
    Ok(shared.borrow_mut().get_or_insert(file).clone())
}

/// The file of a segment of an open log.
pub(crate) struct SegmentFile<F: Files> {
    pub(crate) files: F,
    pub(crate) file: SharedFile<F>,
    pub(crate) path: PathBuf,
}

impl<F: Files> ByteSource for SegmentFile<F> {
    fn open(&self) -> Reading<'_, ()> {
        Box::pin(async { open_shared(&self.files, &self.file, &self.path).await.map(drop) })
    }

    fn read(&self, position: u64, len: usize) -> Reading<'_, Bytes> {
        Box::pin(
            async move { open_shared(&self.files, &self.file, &self.path).await?.read(position, len).await },
        )
    }
}

/// A file that is open already.
struct OpenFile<T>(T);

impl<T: File> ByteSource for OpenFile<T> {
    fn open(&self) -> Reading<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn read(&self, position: u64, len: usize) -> Reading<'_, Bytes> {
        Box::pin(self.0.read(position, len))
    }
}

/// The source for a file that the caller has opened by its name.
pub(crate) fn of_file(file: impl File) -> Rc<dyn ByteSource> {
    Rc::new(OpenFile(file))
}
