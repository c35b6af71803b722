//! Sorting: copies stretches of a log's extents from the journal to its segment files, at their positions. A fragment that the
//! journal has lost is zeros in the file too, and a repair mends it. A read error ends the work on its extent instead,
//! because the zeros could replace the only intact copy.

use super::PartitionLog;
use super::missing::is_file_short;
use super::scanner::read_header;
use super::segment::{Segment, write_header};
use super::source::SegmentSource;
use super::status::{Claim, Work};
use crate::files::{StorageError, is_unreadable};
use crate::journal::{Journal, may_concern};
use ringlog_base::join_all;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{File, Files, IoError};
use ringlog_log::journal::Address;
use ringlog_log::layout::{Extent, IndexEntry, Sorted};
use ringlog_log::segment::{SegmentHeader, block_ceil, block_floor};
use std::ops::Range;
use std::rc::Rc;

/// What a job sorts of the extents that it gets.
#[derive(Clone, Debug)]
pub(super) enum SortRange {
    /// The fragments that begin at these addresses.
    Addresses(Range<Address>),
    /// The bytes from this position on, which is the start of a fragment.
    From(u64),
}

/// One write of a job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SortStep {
    pub(crate) bytes: usize,
    pub(crate) operations: u32,
}

/// The stretch of one extent that a job copies.
struct ExtentSort {
    header: SegmentHeader,
    source: SegmentSource,
    extent: Extent,
    wanted: SortRange,
    /// The end of the segment's durable bytes.
    durable: u64,
    /// The stretch, once it was found, and the next position to write, a multiple of the block size.
    stretch: Option<(Sorted, u64)>,
    /// The first position that couldn't be read.
    damaged_at: Option<u64>,
    skips_unreadable: bool,
}

impl ExtentSort {
    /// Finds the wanted fragments, as far as they begin within `bytes_max` bytes.
    async fn find_stretch(&self, bytes_max: u64) -> Result<Sorted, IoError> {
        let (extent, source) = (&self.extent, &self.source);
        let end = extent.positions.end.min(self.durable);
        let (address, position) = (
            |it: &IndexEntry| it.location.map(|it| it.address),
            |it: Option<IndexEntry>| it.map_or(end, |it| it.position.min(end)),
        );
        let (from, addresses) = match &self.wanted {
            SortRange::Addresses(wanted) if wanted.start <= extent.addresses.start => {
                (extent.positions.start, wanted.clone())
            }
            SortRange::Addresses(wanted) => (
                position(source.first_fragment_not(extent, &|it| address(it) < Some(wanted.start)).await?),
                wanted.clone(),
            ),
            SortRange::From(from) if *from <= extent.positions.start => {
                (extent.positions.start, extent.addresses.clone())
            }
            SortRange::From(from) => {
                let first = source.first_fragment_not(extent, &|it| it.position < *from).await?;
                (
                    position(first),
                    first.as_ref().and_then(address).unwrap_or(extent.addresses.start)..extent.addresses.end,
                )
            }
        };
        let limit = end.min(from.saturating_add(bytes_max));
        let next = source
            .first_fragment_not(extent, &|it| it.position < limit && address(it) < Some(addresses.end))
            .await?;
        let after = next.as_ref().and_then(address).unwrap_or(extent.addresses.end);
        Ok(Sorted { positions: from..position(next).max(from), addresses: addresses.start..after })
    }

    /// Opens the file, or creates it. Returns whether its name may not be durable.
    async fn prepare_file(&self) -> Result<bool, IoError> {
        let (files, own) = (&self.source.journal().files, self.source.files());
        if own.layout().needs_file() && self.source.file().await?.is_some() {
            return Ok(false);
        }
        // A file may be left over from an earlier segment with the same base offset, or from a crash.
        let file = own.data().get_or_create(files).await?;
        if read_header(&file).await? != Some(self.header) {
            write_header(files, &file, &self.header).await?;
        }
        Ok(true)
    }

    /// Writes the blocks from `at` on that have bytes below `to`. Their other bytes are written too, so that a block
    /// never loses what it had.
    async fn write_step(&mut self, at: u64, to: u64, step_bytes: usize) -> Result<SortStep, IoError> {
        assert_eq!(at, block_floor(at), "direct I/O begins at a block");
        assert!(at < to && to <= self.durable, "only durable batches reach the file");
        let size = usize::try_from(block_ceil(to) - at).map_or(step_bytes, |left| left.min(step_bytes));
        let len = usize::try_from(self.durable - at).map_or(size, |left| left.min(size));
        let mut buf = self.source.journal().files.alloc(size);
        let (bytes, padding) = buf.bytes_mut().split_at_mut(len);
        padding.fill(0);
        let watch = self.source.journal().read_errors.watch();
        let reads = match self.fill(at, bytes).await {
            Err(error) if is_unreadable(&error) && self.skips_unreadable => {
                self.fill_by_parts(at, bytes).await?
            }
            outcome => outcome?,
        };
        if self.damaged_at.is_some() && !self.skips_unreadable {
            watch.check(&|path| may_concern(self.source.files().dir(), path))?;
        }
        let file = self.source.files().data().get_or_create(&self.source.journal().files).await?;
        file.write(at, &buf.seal(size)).await?;
        Ok(SortStep { bytes: size, operations: reads + 1 })
    }

    async fn fill(&mut self, at: u64, bytes: &mut [u8]) -> Result<u32, IoError> {
        let filled = self.source.fill(at, bytes).await?;
        self.damaged_at = self.damaged_at.or(filled.damaged_at);
        Ok(filled.reads)
    }

    /// Reads a range in which the segment's file has a bad sector, so that the bytes from the journal are kept.
    async fn fill_by_parts(&mut self, at: u64, bytes: &mut [u8]) -> Result<u32, IoError> {
        let extent = self.extent.positions.clone();
        let index = |position: u64| {
            usize::try_from(position.saturating_sub(at)).unwrap_or(usize::MAX).min(bytes.len())
        };
        let (start, end) = (index(extent.start), index(extent.end));
        let reads = self.fill(at + start as u64, &mut bytes[start..end]).await?;
        for part in [0..start, end..bytes.len()] {
            match self.fill(at + part.start as u64, &mut bytes[part.clone()]).await {
                Err(error) if is_unreadable(&error) => {
                    self.damaged_at.get_or_insert(at + part.start as u64);
                    bytes[part].fill(0);
                }
                outcome => drop(outcome?),
            }
        }
        Ok(reads)
    }
}

/// Copies bytes of one log to its segment files.
pub(crate) struct SortJob {
    extents: Vec<ExtentSort>,
    /// The index of the extent that is being copied, and the bytes that later stretches may have.
    current: usize,
    bytes_left: u64,
    /// The name of a file may not be durable.
    has_new_file: bool,
    _claim: Option<Claim>,
}

impl SortJob {
    /// Begins to sort the durable fragments at some addresses, up to about `bytes_max`. `None` if there are none, or other
    /// work has the files.
    pub(crate) fn begin(log: &PartitionLog, addresses: &Range<Address>, bytes_max: u64) -> Option<Self> {
        if [Work::Exclusive, Work::Sort, Work::Repair].into_iter().any(|work| log.status.has(work)) {
            return None;
        }
        let sound = log.segments.iter().filter(|segment| segment.damaged_at.is_none());
        let wanted = sound.map(|segment| (segment, SortRange::Addresses(addresses.clone())));
        SortJob::new(&log.journal, wanted, bytes_max, Some(log.status.claim(Work::Sort)))
    }

    /// A job for the wanted bytes of some segments, up to about `bytes_max`. `None` if they have none.
    pub(super) fn new<'a>(
        journal: &Rc<Journal>,
        segments: impl Iterator<Item = (&'a Segment, SortRange)>,
        bytes_max: u64,
        claim: Option<Claim>,
    ) -> Option<Self> {
        let mut extents = Vec::new();
        for (segment, wanted) in segments {
            let is_wanted = |extent: &&Extent| match &wanted {
                SortRange::Addresses(addresses) => extent.overlaps(addresses),
                SortRange::From(from) => extent.positions.end > *from,
            };
            let (header, durable) = (segment.header(), segment.durable.end);
            for extent in
                segment.layout().extents().iter().filter(is_wanted).filter(|it| it.positions.start < durable)
            {
                let (source, extent, wanted) = (segment.source(journal), extent.clone(), wanted.clone());
                extents.push(ExtentSort {
                    header,
                    source,
                    extent,
                    wanted,
                    durable,
                    stretch: None,
                    damaged_at: None,
                    skips_unreadable: false,
                });
            }
        }
        (!extents.is_empty()).then_some(SortJob {
            extents,
            current: 0,
            bytes_left: bytes_max,
            has_new_file: false,
            _claim: claim,
        })
    }

    /// Lets the job write zeros for what it can't read.
    pub(crate) fn skip_unreadable(&mut self) {
        self.extents.iter_mut().for_each(|it| it.skips_unreadable = true);
    }

    /// Makes one write of at most `step_bytes`, a multiple of the block size. `None` if all is written.
    ///
    /// # Errors
    /// A file operation failed. Unless that was for lack of space or file descriptors, the log directory must not be
    /// used any more.
    pub(crate) async fn write_step(&mut self, step_bytes: usize) -> Result<Option<SortStep>, StorageError> {
        assert!(step_bytes.is_multiple_of(BLOCK_BYTES), "direct I/O writes whole blocks");
        while let Some(it) = self.extents.get_mut(self.current) {
            let outcome = match it.stretch.clone() {
                None if self.bytes_left == 0 => break,
                // A write would give a missing file its full size, and a repair would take the zeros for damage.
                None if matches!(it.wanted, SortRange::Addresses(_))
                    && is_file_short(&it.source, it.durable).await? =>
                {
                    it.damaged_at = Some(0);
                    Ok(None)
                }
                None => match it.find_stretch(self.bytes_left).await {
                    // The wanted fragments aren't durable, and the extent must not be divided within their batch.
                    Ok(stretch)
                        if stretch.positions.start >= it.durable && it.durable < it.extent.positions.end =>
                    {
                        Ok(None)
                    }
                    Ok(stretch) => {
                        let Range { start, end } = stretch.positions;
                        self.has_new_file |= start < end && it.prepare_file().await?;
                        self.bytes_left = self.bytes_left.saturating_sub(end - start);
                        it.stretch = Some((stretch, if start < end { block_floor(start) } else { end }));
                        continue;
                    }
                    Err(error) => Err(error),
                },
                Some((Sorted { positions, .. }, at)) if at < positions.end => {
                    it.write_step(at, positions.end, step_bytes).await.map(Some)
                }
                Some(_) => Ok(None),
            };
            match outcome {
                Ok(Some(step)) => {
                    it.stretch.iter_mut().for_each(|(_, at)| *at += step.bytes as u64);
                    return Ok(Some(step));
                }
                Ok(None) => {}
                // The extent stays in the journal, where a repair searches for the fragments that its index has lost.
                Err(error) if is_unreadable(&error) => {
                    (it.stretch, it.damaged_at) = (None, Some(it.extent.positions.start))
                }
                Err(error) => return Err(error.into()),
            }
            self.current += 1;
        }
        Ok(None)
    }

    /// The part of `bytes_max` that the job hasn't used.
    pub(crate) fn bytes_left(&self) -> u64 {
        self.bytes_left
    }

    /// Whether the job has found the stretches of all its extents.
    pub(crate) fn is_complete(&self) -> bool {
        self.extents.iter().all(|it| it.stretch.is_some() || it.damaged_at.is_none())
    }

    /// The written files.
    fn files(&self) -> Vec<File> {
        let mut written: Vec<_> =
            self.extents.iter().filter(|it| it.stretch.is_some()).map(|it| it.source.files()).collect();
        written.dedup_by_key(|files| files.id());
        written.into_iter().filter_map(|files| files.data().if_open()).collect()
    }

    /// Makes the written bytes durable. Each file is flushed, because no other flush covers blocks that it shares with a
    /// copy (`docs/internals/design/disks.md`).
    ///
    /// # Errors
    /// A flush failed.
    pub(crate) async fn flush(&self, files: &Files) -> Result<(), StorageError> {
        join_all(self.files().iter().map(|it| it.sync())).await.into_iter().collect::<Result<(), _>>()?;
        if self.has_new_file {
            files.sync_dir(self.extents[0].source.files().dir()).await?;
        }
        Ok(())
    }

    /// Makes this job and all other written jobs durable, by a flush of the file system. Returns false if the job has
    /// written nothing, and so can't do that.
    ///
    /// # Errors
    /// The flush failed.
    pub(crate) async fn flush_file_system(&self) -> Result<bool, StorageError> {
        match self.files().first() {
            Some(file) => Ok(file.sync_file_system().await.map(|()| true)?),
            None => Ok(false),
        }
    }

    /// Leaves the stretches with unreadable fragments in the journal, because their file may only be missing.
    pub(crate) fn keep_damaged_extents(&mut self) {
        self.extents.iter_mut().filter(|it| it.damaged_at.is_some()).for_each(|it| it.stretch = None);
    }

    /// Records in the layouts that the job is durable. Returns the stretches that they have given up, and the damage
    /// that the job has come across.
    pub(super) fn note_sorted(self) -> (Vec<Extent>, Vec<StorageError>) {
        let (mut sorted, mut damage) = (Vec::new(), Vec::new());
        for ExtentSort { source, stretch, damaged_at, .. } in self.extents {
            let files = source.files();
            assert!(
                stretch.as_ref().is_none_or(|(it, at)| *at >= it.positions.end),
                "the journal gives up only bytes that the file has"
            );
            sorted.extend(stretch.and_then(|(stretch, _)| files.layout_mut().note_sorted(stretch)));
            damage.extend(
                damaged_at
                    .map(|position| StorageError::Corrupt { path: files.data().path().to_owned(), position }),
            );
        }
        (sorted, damage)
    }

    /// Records that a job is durable. Returns whether it has changed an extent, and the damage that it has come across.
    pub(crate) fn end(mut self, log: &mut PartitionLog) -> (bool, Vec<StorageError>) {
        assert!(log.status.has(Work::Sort), "a sort ends in the log that began it");
        self.keep_damaged_extents();
        let (sorted, damage) = self.note_sorted();
        let has_changed = !sorted.is_empty();
        log.holds.release(&log.journal, sorted);
        (has_changed, damage)
    }
}
