//! Examines a journal that the previous process has left: whether it is closed, which entries have to be replayed, and
//! what is lost. Nothing is written here.

use super::read_closing;
use super::reader::{Found, JournalReader};
use crate::StorageError;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{File, Files, IoError};
use ringlog_log::journal::{
    EntryPlace, JournaledEnds, LostEntries, Progress, Ring, Run, Survey, Tally, journal_name, progress_name,
};
use ringlog_log::segment::block_floor;
use std::path::{Path, PathBuf};

/// A journal as it is found at startup.
pub(super) struct FoundJournal<F: Files> {
    pub(super) path: PathBuf,
    pub(super) shard: u16,
    pub(super) progress: Option<Progress>,
    /// The previous process stopped cleanly, and the journal is still closed.
    pub(super) is_clean: bool,
    /// `None` if there is nothing to replay and nothing to close.
    pub(super) content: Option<JournalContent<F>>,
    /// What is wrong with the file, in words.
    pub(super) damage: Option<&'static str>,
    /// The disk fails to read a part of the file.
    pub(super) has_bad_sector: bool,
    pub(super) lost: LostEntries,
    pub(super) ends: JournaledEnds,
}

/// The valid entries of a journal.
pub(super) struct JournalContent<F: Files> {
    pub(super) file: F::File,
    pub(super) size: u64,
    /// The runs of consecutive entries, oldest first.
    pub(super) runs: Vec<Run>,
    pub(super) newest: Run,
    /// The oldest entry that has to be replayed; the newest entry if nothing has to be replayed.
    pub(super) first: EntryPlace,
    /// Where to write an entry that marks replayed entries as obsolete: after the newest entry, if there is room.
    pub(super) release: Option<EntryPlace>,
}

impl<F: Files> JournalContent<F> {
    pub(super) fn ring(&self) -> Ring {
        Ring::of(self.first, self.newest.last, self.newest.end, self.size)
    }
}

impl<F: Files> FoundJournal<F> {
    /// Examines the journal of a shard. `was_clean` means that the previous process claims to have closed it.
    ///
    /// # Errors
    /// There are no file descriptors left.
    pub(super) async fn examine(
        files: &F,
        dir: &Path,
        shard: u16,
        was_clean: bool,
    ) -> Result<Self, StorageError> {
        let mut found = FoundJournal {
            path: dir.join(journal_name(shard)),
            shard,
            progress: read_progress(files, &dir.join(progress_name(shard))).await?,
            is_clean: false,
            content: None,
            damage: None,
            has_bad_sector: false,
            lost: LostEntries::default(),
            ends: JournaledEnds::new(),
        };
        let opened = async {
            let file = files.open(&found.path).await?;
            Ok::<_, IoError>((block_floor(file.size().await?), file))
        };
        match opened.await {
            Ok((size, file)) if was_clean && found.is_closed(&file, size).await => found.is_clean = true,
            Ok((size, file)) => found.read(file, size, was_clean).await,
            Err(error) if error.is_shortage() => return Err(error.into()),
            Err(IoError::NotFound(_)) if found.progress.is_none() => found.is_clean = was_clean,
            Err(IoError::NotFound(_)) => found.lose_newest("the file is missing", was_clean),
            Err(_) => found.lose_newest("the file can't be opened", was_clean),
        }
        Ok(found)
    }

    /// Whether the journal is unused since it was closed. The closing entry stays in the first block until the journal
    /// wraps around, and the first entry after it is in the second block.
    async fn is_closed(&self, file: &F::File, size: u64) -> bool {
        let Some(closing) = read_closing(file).await else { return false };
        let second = JournalReader::new(file, BLOCK_BYTES as u64..size).next().await;
        let was_used = matches!(second, Some(Found::Entry(entry)) if entry.place.mark > closing.mark);
        let differs = |progress: Progress| progress.is_ahead_of(Some(closing.mark)) || size < progress.size;
        !was_used && !self.progress.is_some_and(differs)
    }

    /// Records damage that may have destroyed the newest entries, whose partitions are unknown.
    fn lose_newest(&mut self, damage: &'static str, was_clean: bool) {
        self.damage = Some(damage);
        self.lost.others |= !self.progress.map_or(was_clean, |progress| progress.is_closed);
    }

    async fn read(&mut self, file: F::File, size: u64, was_clean: bool) {
        let (mut survey, mut is_used) = (Survey::default(), false);
        let mut reader = JournalReader::new(&file, 0..size);
        while let Some(found) = reader.next().await {
            is_used |= !matches!(found, Found::Zeros);
            match found {
                Found::Entry(entry) => survey.note_entry(&entry),
                Found::Hidden(positions) => survey.note_hidden(positions),
                Found::Zeros | Found::Other => {}
            }
        }
        let newest = survey.newest();
        let mark = newest.map(|newest| newest.last.mark);
        let is_same = |progress: &Progress| mark.is_none_or(|mark| mark.journal == progress.durable.journal);
        let whole_size = self.progress.filter(is_same).map_or(size, |progress| progress.size.max(size));
        if size < whole_size {
            survey.note_hidden(size..whole_size);
            self.damage = Some("the file is too short");
        } else if survey.has_hidden() {
            (self.damage, self.has_bad_sector) = (Some("a part of the file is unreadable"), true);
        }
        let is_behind =
            self.progress.map_or(mark.is_none() && is_used, |progress| progress.is_ahead_of(mark));
        if is_behind || survey.may_hide_newer(whole_size) {
            self.lose_newest(self.damage.unwrap_or("its newest entries are missing"), was_clean);
        }
        // A stale copy of the journal file needs no replay if the progress file shows that the journal was closed
        // later.
        let is_obsolete = is_behind && self.progress.is_some_and(|progress| progress.is_closed);
        if let Some(newest) = newest.filter(|_| !is_obsolete) {
            self.tally(JournalContent {
                file,
                size,
                runs: survey.runs(),
                newest,
                first: newest.last,
                release: None,
            })
            .await;
        }
    }

    async fn tally(&mut self, mut content: JournalContent<F>) {
        let mut tally = Tally::new(content.newest.last);
        let mut last = None;
        for run in &content.runs {
            let mut reader = JournalReader::new(&content.file, run.first.position..run.end);
            while let Some(found) = reader.next().await {
                if let Found::Entry(entry) = found {
                    tally.note_entry(&entry);
                    last = Some(entry.place);
                }
            }
        }
        // A failing disk may return fewer entries than in the first pass.
        tally.lost.others |= last != Some(content.newest.last);
        if tally.lost != LostEntries::default() {
            self.damage.get_or_insert("entries are missing");
        }
        content.first = tally.first_needed.unwrap_or(content.first);
        let mut ring = content.ring();
        let (mark, oldest) = (ring.next(), content.newest.last.oldest);
        content.release =
            ring.place(BLOCK_BYTES as u64).map(|position| EntryPlace { mark, oldest, position });
        self.lost = LostEntries { others: self.lost.others || tally.lost.others, ..tally.lost };
        (self.ends, self.content) = (tally.ends, Some(content));
    }
}

/// Reads a progress file. `None` if it is missing or damaged; the journal can't be checked for lost entries then.
async fn read_progress(files: &impl Files, path: &Path) -> Result<Option<Progress>, StorageError> {
    let read = async { files.open(path).await?.read(0, BLOCK_BYTES).await };
    let progress = match read.await {
        Err(IoError::NotFound(_)) => return Ok(None),
        Err(error) if error.is_shortage() => return Err(error.into()),
        read => read.ok().and_then(|bytes| Progress::decode(&bytes)),
    };
    if progress.is_none() {
        tracing::warn!(file = %path.display(), "a small file is damaged and is written again");
    }
    Ok(progress)
}
