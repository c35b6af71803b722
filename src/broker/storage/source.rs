//! Where readers get the bytes of a segment.
//!
//! Fetches, timestamp searches, compaction, the scrubber and repairs know a segment only as a `ByteSource`. They verify
//! and cache what they get, and don't know whether it was in the segment's file or in the journal.

use crate::journal::Journal;
use crate::log::Rope;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_io::{File, Files, IoError, SealedBuf, WriteBuf};
use ringlog_log::journal::Placement;
use std::cell::RefCell;
use std::ops::Range;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;

/// An operation of a source. It is boxed so that one log can have sources of several types.
pub(crate) type Reading<'a, T> = Pin<Box<dyn Future<Output = Result<T, IoError>> + 'a>>;

/// The bytes of one segment, by their positions in its file. A source can only be read.
pub(crate) trait ByteSource {
    /// Prepares reads. From then on the bytes in the file stay readable, even if the segment is removed from its log.
    fn open(&self) -> Reading<'_, ()>;

    /// Reads up to `len` bytes at any position. Returns fewer only at the end.
    fn read(&self, position: u64, len: usize) -> Reading<'_, Bytes>;

    /// Extends a rope by appended bytes that are still in memory, up to the position `to`. They need no verification.
    fn extend_from_memory(&self, rope: &mut Rope, to: u64);
}

/// A segment's file, which is opened when it is first needed. Its writer and its readers share it.
pub(crate) type SharedFile<F> = Rc<RefCell<Option<<F as Files>::File>>>;

/// A segment of a log: its file, and the bytes after it that are only in the journal.
#[derive(Clone)]
pub(crate) struct SegmentSource<F: Files> {
    pub(crate) journal: Rc<Journal<F>>,
    pub(crate) file: SharedFile<F>,
    pub(crate) path: PathBuf,
    pub(crate) placement: Rc<RefCell<Placement>>,
}

impl<F: Files> SegmentSource<F> {
    /// Returns the segment's file, which is opened if it isn't open yet.
    pub(crate) async fn open_file(&self) -> Result<F::File, IoError> {
        let open = self.file.borrow().clone();
        if let Some(file) = open {
            return Ok(file);
        }
        let file = self.journal.files.open(&self.path).await?;
        Ok(self.file.borrow_mut().get_or_insert(file).clone())
    }

    /// Fills `out` with the bytes from a position on. Bytes that neither the file nor the journal has are zeros.
    pub(crate) async fn fill(&self, from: u64, out: &mut [u8]) -> Result<(), IoError> {
        let (to, mut in_file) = (from + out.len() as u64, Vec::<Range<u64>>::new());
        let mut covered = from;
        let reads = {
            let placement = self.placement.borrow();
            let extents = placement.extents(from.max(placement.sorted), to).inspect(|extent| {
                in_file.extend(Some(covered..extent.position).filter(|gap| !gap.is_empty()));
                covered = extent.position + extent.len as u64;
            });
            self.journal.copy_extents(extents, from, out)?
        };
        reads.run(from, out).await?;
        in_file.extend(Some(covered..to).filter(|gap| !gap.is_empty()));
        for gap in in_file {
            let into = &mut out[index(gap.start - from)..index(gap.end - from)];
            let found = self.open_file().await?.read(gap.start, into.len()).await?;
            into[..found.len()].copy_from_slice(&found);
            into[found.len()..].fill(0);
        }
        Ok(())
    }

    async fn read_bytes(&self, position: u64, len: usize) -> Result<Bytes, IoError> {
        let (sorted, end) = (self.placement.borrow().sorted, self.placement.borrow().end());
        let len = index(end.saturating_sub(position).min(len as u64));
        if len == 0 {
            return Ok(Bytes::new());
        }
        if position + len as u64 <= sorted {
            return self.open_file().await?.read(position, len).await;
        }
        let size = len.next_multiple_of(BLOCK_BYTES);
        let mut buf = self.journal.files.alloc(size);
        // A read may begin in the header, which isn't in the journal.
        let in_header = SEGMENT_HEADER_BYTES.saturating_sub(index(position)).min(len);
        let (header, batches) = buf.bytes_mut()[..len].split_at_mut(in_header);
        header.fill(0);
        self.fill(position + header.len() as u64, batches).await?;
        Ok(buf.seal(size).share(0..len))
    }
}

impl<F: Files> ByteSource for SegmentSource<F> {
    fn open(&self) -> Reading<'_, ()> {
        let has_file = self.placement.borrow().sorted > SEGMENT_HEADER_BYTES as u64;
        Box::pin(async move { if has_file { self.open_file().await.map(drop) } else { Ok(()) } })
    }

    fn read(&self, position: u64, len: usize) -> Reading<'_, Bytes> {
        Box::pin(self.read_bytes(position, len))
    }

    fn extend_from_memory(&self, rope: &mut Rope, to: u64) {
        self.journal.extend_from_memory(&self.placement.borrow(), rope, to);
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

    fn extend_from_memory(&self, _: &mut Rope, _: u64) {}
}

/// The source for a file that the caller has opened by its name.
pub(crate) fn of_file(file: impl File) -> Rc<dyn ByteSource> {
    Rc::new(OpenFile(file))
}

fn index(position: u64) -> usize {
    usize::try_from(position).expect("Ringlog runs on 64-bit machines")
}
