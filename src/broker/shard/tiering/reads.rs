//! Reads records from the object store by their offsets. A read never waits: it returns what is downloaded, or begins the
//! download. So a fetch serves its other partitions meanwhile.

use super::downloads::Downloads;
use ringlog_base::{Offset, SortedMap, TopicPartition};
use ringlog_cluster::Location;
use ringlog_io::ObjectError;
use ringlog_shard_replicas::remote::{Missing, RemoteRead};
use ringlog_tier::{Entry, Index};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// The most blocks that are read ahead of one reader.
const AHEAD_MAX: usize = 32;
/// A reader that takes longer for a block needs only one block ahead.
const SLOW_READER: Duration = Duration::from_secs(3);
const READERS_MAX: usize = 4096;

pub(crate) struct RemoteReads {
    downloads: Rc<Downloads>,
    /// The readers, each by the end of its block, with the time when it came to that block and how far it reads ahead.
    readers: RefCell<SortedMap<(TopicPartition, Offset), (Duration, usize)>>,
    /// The blocks that were read to their ends, by the next offset. A fetch may discard what it has read, for its minimum
    /// size, its limit or a quota. So only a read of the next offset shows that a block has arrived.
    finished: RefCell<SortedMap<(TopicPartition, Offset), (Duration, Location)>>,
}

impl RemoteReads {
    pub(super) fn new(downloads: &Rc<Downloads>) -> Rc<Self> {
        Rc::new(RemoteReads {
            downloads: downloads.clone(),
            readers: RefCell::default(),
            finished: RefCell::default(),
        })
    }

    /// Like `read`, but waits for the downloads.
    pub(crate) async fn wait_and_read(
        &self,
        key: TopicPartition,
        offsets: Range<Offset>,
        max_bytes: usize,
        first_whole: bool,
    ) -> Result<RemoteRead, ObjectError> {
        self.downloads.wait(&|| self.read(key, offsets.clone(), max_bytes, first_whole)).await
    }

    pub(super) fn tick(&self) {
        let now = self.downloads.node().world().mono();
        self.readers.borrow_mut().retain(|_, (since, _)| now < *since + SLOW_READER);
        self.finished.borrow_mut().retain(|_, (since, _)| now < *since + SLOW_READER);
    }

    /// Reads batches, starting with the batch that contains `from`. `end` should not exceed the local log start offset.
    /// With `first_whole` the first batch may exceed `max_bytes`.
    pub(crate) fn read(
        &self,
        key: TopicPartition,
        Range { start: mut from, end }: Range<Offset>,
        max_bytes: usize,
        first_whole: bool,
    ) -> Result<RemoteRead, Missing> {
        let head = self.downloads.node().view().read().tier().head(key);
        if let Some((_, at)) = self.finished.borrow_mut().remove(&(key, from)) {
            self.downloads.release_block(at);
        }
        while from < end {
            // The replica and this shard's metadata can disagree about the tier for a moment. The reader tries again.
            let at = head
                .filter(|it| (it.start..it.end()).contains(&from))
                .and_then(|it| it.manifest)
                .ok_or(Missing::Pending)?;
            let mut entries = Vec::new();
            let found =
                self.find_blocks(key, &self.downloads.manifest(key, at)?.index, &(from..end), &mut entries);
            let Some((entry, later)) = entries.split_first() else {
                return Err(found.err().unwrap_or(Missing::Pending));
            };
            let block = self.downloads.block(key, entry.location);
            self.read_ahead(key, entry, later);
            let block = block?;
            let has_batch =
                |from| block.batches_from(from).next().is_some_and(|(meta, _)| meta.base_offset < end);
            let (bytes, next) = block.read(from..end, max_bytes, first_whole);
            if !has_batch(next) {
                // The reader of the last block doesn't come back.
                if has_batch(from) && entry.summary.end < end && self.finished.borrow().len() < READERS_MAX {
                    self.finished
                        .borrow_mut()
                        .insert((key, next), (self.downloads.node().world().mono(), entry.location));
                } else {
                    self.downloads.release_block(entry.location);
                }
            }
            if has_batch(from) {
                return Ok(RemoteRead::Batches {
                    bytes,
                    next,
                    aborted: block.aborted(from..next).copied().collect(),
                });
            }
            from = entry.summary.end;
        }
        Ok(RemoteRead::Skipped(end))
    }

    /// Collects the entries of the first blocks with some offsets, up to a page that isn't downloaded.
    fn find_blocks(
        &self,
        key: TopicPartition,
        index: &Index,
        offsets: &Range<Offset>,
        found: &mut Vec<Entry>,
    ) -> Result<(), Missing> {
        for entry in index.from(offsets.start) {
            match entry.is_page() {
                _ if found.len() > AHEAD_MAX || entry.start >= offsets.end => break,
                true => self.find_blocks(key, &*self.downloads.page(key, entry.location)?, offsets, found)?,
                false => found.push(*entry),
            }
        }
        Ok(())
    }

    /// A reader's lead grows with each block that it finishes quickly, up to its share of the memory.
    fn read_ahead(&self, key: TopicPartition, current: &Entry, later: &[Entry]) {
        let mut readers = self.readers.borrow_mut();
        let place = (key, current.summary.end);
        if !readers.contains_key(&place) && readers.len() < READERS_MAX {
            let blocks =
                readers.remove(&(key, current.start)).map_or(1, |(_, blocks)| AHEAD_MAX.min(4 * blocks));
            readers.insert(place, (self.downloads.node().world().mono(), blocks));
        }
        let (share, mut bytes) = (
            self.downloads.budget().downloaded_block_bytes / readers.len(),
            2 * current.location.len as usize,
        );
        for entry in later.iter().take(readers.get(&place).map_or(0, |(_, blocks)| *blocks)) {
            bytes += entry.location.len as usize;
            if bytes <= share {
                self.downloads.read_ahead(key, current.location, entry.location);
            }
        }
    }
}
