//! The disk of the model. It knows exactly what each file of the journal has, and checks whatever is freed.

use super::logs::Fragment;
use crate::journal::{Address, ChainId, FileId, STREAMS};
use crate::plan::{CachedStream, Erasures, FILE_AGE_MAX, FileState, JournalFile, Limits, ample_bytes};
use ringlog_base::{SortedMap, SortedSet};
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

#[derive(Default)]
struct File {
    size: u32,
    end: u32,
    freed: u32,
    since: Duration,
    erase_by_ms: Option<i64>,
    /// The truth: the positions of the fragments that a log or a checkpoint needs, and when the first record was deleted.
    needed: SortedSet<u32>,
    deleted_at: Option<Duration>,
}

#[derive(Default)]
struct Stream {
    /// The file that takes entries, if it exists yet.
    number: u32,
    /// The size of the file that is ready to follow it.
    ready: Option<u32>,
}

pub(super) struct Disk {
    limits: Limits,
    size: u64,
    pub(super) used_bytes: u64,
    /// The bytes of records in the journal, and in segment files.
    pub(super) live_bytes: u64,
    pub(super) sorted_bytes: u64,
    /// The longest time from the deletion of a record until its file was freed.
    erasure_max: Duration,
    run: u32,
    streams: [Stream; STREAMS],
    files: SortedMap<FileId, File>,
    /// The sizes of freed files that wait to be used again, and since when.
    spare: VecDeque<(u32, Duration)>,
    /// No file is prepared before an entry needs it.
    needs_space: bool,
    /// The newest fragments with their room, latest first.
    recent: VecDeque<(Address, u32)>,
    passed_bytes: [u64; STREAMS],
}

impl Disk {
    pub(super) fn new(limits: Limits, size: u64) -> Self {
        let (erasure_max, streams, files, spare) = Default::default();
        Disk {
            limits,
            size,
            used_bytes: 0,
            live_bytes: 0,
            sorted_bytes: 0,
            erasure_max,
            run: 1,
            streams,
            files,
            spare,
            needs_space: false,
            recent: VecDeque::new(),
            passed_bytes: [0; STREAMS],
        }
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.size - self.used_bytes
    }

    pub(super) fn is_nearly_full(&self) -> bool {
        self.free_bytes() < ample_bytes(self.size)
    }

    /// The bytes that a stream can take without a new file.
    pub(super) fn room(&self, stream: u8) -> u64 {
        let open = self.files.get(&self.open_file(stream)).map_or(0, |file| file.size - file.end);
        (open + self.streams[usize::from(stream)].ready.unwrap_or(0)).into()
    }

    /// The bytes of the entries in a stretch.
    pub(super) fn length_of(&self, Range { start, end }: &Range<Address>) -> u64 {
        let within = |(id, file): (&FileId, &File)| {
            u64::from(id.at(file.end).min(*end).position.saturating_sub(id.at(0).max(*start).position))
        };
        self.files.range(start.file..=end.file).map(within).sum()
    }

    /// The streams' shares of a cache that has the newest fragments.
    pub(super) fn cached(&mut self, cache_bytes: u64) -> Vec<CachedStream> {
        let (mut streams, mut sum) = (SortedMap::<ChainId, CachedStream>::new(), 0);
        let kept = self.recent.iter().position(|&(address, room)| {
            sum += u64::from(room);
            if sum <= cache_bytes {
                let stream = streams
                    .entry(address.chain())
                    .or_insert(CachedStream { addresses: address..address.plus(room as usize), bytes: 0 });
                (stream.addresses.start, stream.bytes) = (address, stream.bytes + u64::from(room));
            }
            sum > cache_bytes
        });
        self.recent.truncate(kept.unwrap_or(1000).min(1000));
        streams.values().cloned().collect()
    }

    /// The bytes that a stream has got since the model began.
    pub(super) fn passed_bytes(&self, stream: u8) -> u64 {
        self.passed_bytes[usize::from(stream)]
    }

    fn open_file(&self, stream: u8) -> FileId {
        ChainId { run: self.run, shard: 0, stream }.file(self.streams[usize::from(stream)].number)
    }

    /// The size of a file for new entries. `None` if the disk is full.
    fn allocate(&mut self, has_small_entries: bool) -> Option<u32> {
        if let Some((size, _)) = self.spare.pop_front() {
            return Some(size);
        }
        let size = self.limits.new_file_bytes(if has_small_entries {
            0
        } else {
            self.live_bytes.min(self.free_bytes())
        });
        self.used_bytes += Some(size).filter(|size| *size <= self.free_bytes())?;
        u32::try_from(size).ok()
    }

    /// Writes a fragment that takes `room` bytes of a file. `None` if the disk is full.
    pub(super) fn write(
        &mut self,
        stream: u8,
        len: u32,
        room: u32,
        now: Duration,
        is_light: bool,
    ) -> Option<Address> {
        if self.files.get(&self.open_file(stream)).is_some_and(|file| file.end + room > file.size) {
            // Real batches are small enough to fill the file, so the rest costs nothing.
            let file = self.files.get_mut(&self.open_file(stream)).unwrap();
            let rest = file.size - file.end;
            (file.size, self.used_bytes) = (file.end, self.used_bytes - u64::from(rest));
            self.close(stream);
        }
        let (id, index) = (self.open_file(stream), usize::from(stream));
        if !self.files.contains_key(&id) {
            let size = self.streams[index].ready.take().or_else(|| self.allocate(is_light))?;
            self.files.insert(id, File { size, since: now, ..File::default() });
            self.streams[index].ready = if self.needs_space { None } else { self.allocate(is_light) };
        }
        let file = self.files.get_mut(&id).unwrap();
        file.needed.insert(file.end);
        self.recent.push_front((id.at(file.end), room));
        self.passed_bytes[index] += u64::from(room);
        (file.end, self.live_bytes) = (file.end + room, self.live_bytes + u64::from(len));
        Some(id.at(file.end - room))
    }

    pub(super) fn close(&mut self, stream: u8) {
        self.streams[usize::from(stream)].number +=
            u32::from(self.files.contains_key(&self.open_file(stream)));
    }

    /// Gives up the file that is ready for a stream.
    pub(super) fn drop_ready(&mut self, stream: u8) {
        self.used_bytes -= u64::from(self.streams[usize::from(stream)].ready.take().unwrap_or(0));
    }

    pub(super) fn note_sorted(&mut self, fragment: &Fragment) {
        let bytes = u64::from(fragment.len);
        assert!(bytes <= self.free_bytes(), "sorting has the space that it needs");
        self.live_bytes -= bytes;
        (self.sorted_bytes, self.used_bytes) = (self.sorted_bytes + bytes, self.used_bytes + bytes);
    }

    /// A fragment that was sorted may still have its old copy in the journal.
    pub(super) fn note_deleted(&mut self, fragment: &Fragment, now: Duration) {
        let bytes = u64::from(fragment.len);
        match fragment.is_sorted {
            true => {
                (self.sorted_bytes, self.used_bytes) = (self.sorted_bytes - bytes, self.used_bytes - bytes)
            }
            false => self.live_bytes -= bytes,
        }
        if let Some(file) = self.files.get_mut(&fragment.address.file) {
            file.deleted_at.get_or_insert(now);
        }
    }

    /// Records that neither a log nor its checkpoint needs a fragment any more.
    pub(super) fn note_unneeded(&mut self, fragment: Address) {
        assert!(
            self.files.get_mut(&fragment.file).is_some_and(|file| file.needed.remove(&fragment.position))
        );
    }

    pub(super) fn add_deadline(&mut self, ids: std::ops::RangeInclusive<FileId>, deadline_ms: i64) {
        self.files.range_mut(ids).for_each(|(_, file)| _ = file.erase_by_ms.get_or_insert(deadline_ms));
    }

    /// `oldest` has the address from which a restart would read, for each chain that has uncovered fragments.
    pub(super) fn describe(
        &mut self,
        now: Duration,
        oldest: &SortedMap<ChainId, Address>,
    ) -> Vec<JournalFile> {
        let open = [0, 1, 2, 3].map(|stream| self.open_file(stream));
        let describe = |(&id, file): (&FileId, &mut File)| {
            let state = match oldest.get(&id.chain) {
                _ if id == open[usize::from(id.chain.stream)] => FileState::Open(now - file.since),
                Some(from) if from.file == id => FileState::Replayed(from.position),
                Some(from) if from.file < id => FileState::Replayed(0),
                _ => FileState::Covered,
            };
            if file.size > file.end && state == FileState::Covered && now >= file.since + 3 * FILE_AGE_MAX / 2
            {
                self.used_bytes -= u64::from(std::mem::replace(&mut file.size, file.end) - file.end);
            }
            let File { size, end, freed, erase_by_ms, .. } = *file;
            JournalFile { id, state, end, freed, bytes: (size - freed).into(), erase_by_ms, others: None }
        };
        self.files.iter_mut().map(describe).collect()
    }

    pub(super) fn free(&mut self, id: FileId, now: Duration) {
        let file = self.files.remove(&id).expect("a file is freed once");
        assert!(file.needed.is_empty(), "{id:?} is freed although a log or a checkpoint needs it");
        self.erasure_max = self.erasure_max.max(now - file.deleted_at.unwrap_or(now));
        let size = u64::from(file.size);
        if file.freed == 0 && id.chain.run == self.run && size * 2 > self.limits.file_bytes {
            self.spare.push_back((file.size, now));
        } else {
            self.used_bytes -= size - u64::from(file.freed);
        }
    }

    pub(super) fn deallocate(&mut self, Range { start, end }: Range<Address>) {
        let file = self.files.get_mut(&start.file).expect("the file stays");
        assert!(file.needed.first().is_none_or(|first| *first >= end.position), "{end:?} is needed");
        assert!(start.position == file.freed && end.position <= file.end, "blocks are freed once");
        (file.freed, self.used_bytes) =
            (end.position, self.used_bytes - u64::from(end.position - file.freed));
    }

    /// Removes spare files, as `FileKeeper::remove_surplus` does.
    pub(super) fn remove_surplus(&mut self, now: Duration, needs_space: bool) {
        self.needs_space = needs_space;
        (0..STREAMS as u8).filter(|_| needs_space).for_each(|stream| self.drop_ready(stream));
        let most = (2 * self.limits.file_bytes + self.live_bytes / 16).min(self.limits.dead_bytes);
        let most = if needs_space || self.is_nearly_full() { 0 } else { most };
        while let Some(&(size, since)) = self.spare.front()
            && (now >= since + FILE_AGE_MAX || self.spare_bytes() > most)
        {
            self.spare.pop_front();
            self.used_bytes -= u64::from(size);
        }
    }

    fn spare_bytes(&self) -> u64 {
        self.spare.iter().map(|(size, _)| u64::from(*size)).sum()
    }

    /// The bytes of the journal's entries that no log has.
    pub(super) fn dead_bytes(&self) -> u64 {
        self.files.values().map(|file| u64::from(file.end - file.freed)).sum::<u64>() - self.live_bytes
    }

    /// How long ago the oldest deleted record that is still in a file was deleted. `None` if there is none.
    pub(super) fn oldest_deletion(&self, now: Duration) -> Option<Duration> {
        self.files.values().filter_map(|file| Some(now - file.deleted_at?)).max()
    }

    /// The longest time for which a deleted record has stayed so far. A spare file keeps it for a while longer.
    pub(super) fn erasure_max(&self, now: Duration) -> Duration {
        self.erasure_max.max(self.oldest_deletion(now).unwrap_or_default()) + FILE_AGE_MAX
    }

    /// Begins new chains. Of the deadlines, only what their block has survives.
    pub(super) fn restart(&mut self, now: Duration) {
        self.remove_surplus(now, true);
        self.recent.clear();
        (self.run, self.streams) = (self.run + 1, Default::default());
        let all: Vec<_> = self.files.iter().filter_map(|(id, file)| Some((*id, file.erase_by_ms?))).collect();
        let stored = Erasures::decode(&Erasures::of(&all).encode().into()).unwrap();
        self.files.iter_mut().for_each(|(id, file)| file.erase_by_ms = stored.deadline(*id));
    }
}
