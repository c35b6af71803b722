//! One shard's part in the files of earlier runs: it measures them, tells the other shards what it needs of them, and
//! lets go of them.

use crate::files::{open_if_present, remove_if_exists};
use crate::journal::{Journal, write_manifest};
use crate::state::{Dir, Engine};
use ringlog_io::IoError;
use ringlog_log::journal::{Address, FileId, JournalName, Manifest};
use ringlog_log::plan::{FileUse, JournalFile, Others};
use std::ops::Range;
use std::rc::Rc;

/// The most files whose sizes one call asks for.
const MEASURED_AT_ONCE: usize = 256;

/// A file that this shard may still need.
struct Held {
    /// The file's index among the inherited files.
    index: usize,
    /// `None` until it is measured.
    size: Option<u32>,
    /// The live bytes that the other shards know of.
    published: u64,
}

pub(super) struct InheritedShare {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    held: Vec<Held>,
    /// This shard's checkpoints cover the chains of the manifest.
    is_covered: bool,
    /// This shard was the last of which that is true, and hasn't written the manifest without them yet.
    must_publish: bool,
}

impl InheritedShare {
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine { dir, journal, deadlines, .. } = engine.clone();
        let files = journal.inherited().files();
        for file in files {
            if let Some(deadline) = file.erase_by_ms() {
                deadlines.add(file.id(), deadline);
            }
        }
        for head in journal.inherited().manifest().chains.iter().filter(|it| it.lacks_files()) {
            deadlines.add_if_absent(&(head.oldest.file..=head.durable.file.next()));
        }
        let held = (0..files.len()).map(|index| Held { index, size: None, published: 0 }).collect();
        InheritedShare { dir, journal, held, is_covered: false, must_publish: false }
    }

    pub(super) fn is_measured(&self) -> bool {
        self.held.iter().all(|held| held.size.is_some())
    }

    /// The files that this shard holds, for the planner.
    pub(super) fn describe(&self) -> Vec<JournalFile> {
        let inherited = self.journal.inherited();
        let describe = |Held { index, size, .. }: &Held| {
            let (file, end) = (&inherited.files()[*index], size.unwrap_or(0));
            let freed = file.freed_upto();
            let (state, bytes) = (inherited.state_of(file.id()), end.saturating_sub(freed).into());
            JournalFile {
                id: file.id(),
                state,
                end,
                freed,
                bytes,
                erase_by_ms: file.erase_by_ms(),
                others: None,
            }
        };
        self.held.iter().map(describe).collect()
    }

    /// Publishes the uses of the files from `describe`, and adds to the files what the other shards have in them.
    pub(super) fn exchange(&mut self, files: &mut [JournalFile], uses: &[FileUse]) {
        for ((held, file), used) in self.held.iter_mut().zip(files).zip(uses) {
            let shared = &self.journal.inherited().files()[held.index];
            shared.publish_live_bytes(std::mem::replace(&mut held.published, used.bytes), used.bytes);
            shared.publish_progress(self.dir.conf.shard.0, used.pinned_from, used.turn());
            if !shared.is_shared() {
                continue;
            }
            let bytes = match shared.live_bytes().saturating_sub(used.bytes) {
                // A shard that hasn't looked yet may need all the rest.
                0 => file.bytes.saturating_sub(used.bytes).max(1),
                others => others,
            };
            let (pinned_from, turn) = shared.progress_of_others(self.dir.conf.shard.0);
            file.others = Some(Others { bytes, pinned_from, turn });
        }
    }

    /// Whether this shard should store the deadline of a file.
    pub(super) fn is_concerned(&self, id: FileId) -> bool {
        let (inherited, conf) = (self.journal.inherited(), &self.dir.conf);
        // One shard stores the deadlines of a file that only other shards hold, because the shard that has caused a
        // deadline may have let go of the file.
        let is_held =
            || self.held.binary_search_by_key(&id, |held| inherited.files()[held.index].id()).is_ok();
        inherited.is_absent(id)
            || (inherited.file(id).is_some_and(|file| !file.is_freed())
                && (id.chain.shard % conf.shards == conf.shard.0 || is_held()))
    }

    /// Lets go of files, and removes those that no other shard holds. `ids` must be in order.
    pub(super) async fn release(&mut self, ids: &[FileId]) -> Result<(), IoError> {
        let (journal, files) = (&self.journal, self.journal.inherited().files());
        let released: Vec<Held> =
            self.held.extract_if(.., |held| ids.binary_search(&files[held.index].id()).is_ok()).collect();
        let mut has_removed = false;
        for Held { index, published, .. } in released {
            let file = &files[index];
            file.publish_live_bytes(published, 0);
            file.publish_progress(self.dir.conf.shard.0, None, u64::MAX);
            journal.close_for_reads(file.id());
            if file.release() {
                remove_if_exists(&journal.files, &journal.path(JournalName::Data(file.id()))).await?;
                has_removed = true;
            }
        }
        if has_removed { journal.files.sync_dir(&journal.dir).await } else { Ok(()) }
    }

    /// Frees blocks at the start of a file, which no shard needs.
    pub(super) async fn deallocate(&self, addresses: Range<Address>) -> Result<(), IoError> {
        let files = self.journal.inherited().files();
        if let Some(held) = self.held.iter().find(|held| files[held.index].id() == addresses.start.file) {
            let (pinned_from, _) = files[held.index].progress_of_others(self.dir.conf.shard.0);
            assert!(addresses.end.position <= pinned_from, "no other shard needs the blocks");
            files[held.index].note_freed_upto(addresses.end.position);
            self.journal.deallocate(addresses).await?;
        }
        Ok(())
    }

    /// Finds out the sizes of some files. A start doesn't wait for that, because a large journal has many files.
    pub(super) async fn measure(&mut self) -> Result<(), IoError> {
        let journal = &self.journal;
        for held in self.held.iter_mut().filter(|held| held.size.is_none()).take(MEASURED_AT_ONCE) {
            let path = journal.path(JournalName::Data(journal.inherited().files()[held.index].id()));
            let size = match open_if_present(&journal.files, &path).await? {
                Some(file) => file.size().await?,
                None => 0,
            };
            held.size = Some(u32::try_from(size).unwrap_or(u32::MAX - 1));
        }
        Ok(())
    }

    /// Records that no log of this shard needs a restart to read the chains of earlier runs. The last shard takes them
    /// out of the manifest.
    pub(super) async fn note_covered(&mut self) -> Result<(), IoError> {
        let (journal, inherited) = (&self.journal, self.journal.inherited());
        if !std::mem::replace(&mut self.is_covered, true) {
            journal.receipts.flush().await;
            self.must_publish = inherited.note_shard_covered();
        }
        if !self.must_publish || !inherited.is_published() {
            return Ok(());
        }
        if !inherited.manifest().chains.is_empty() {
            write_manifest(
                &journal.files,
                &journal.dir,
                &Manifest { chains: Vec::new(), ..*inherited.manifest() },
            )
            .await?;
        }
        for name in journal.files.list(&journal.dir).await?.iter().filter_map(|name| JournalName::parse(name))
        {
            let is_outdated = match name {
                JournalName::Head(shard) => shard >= inherited.manifest().shards,
                JournalName::Index(id) => id.chain.run < inherited.manifest().run,
                JournalName::Data(_) => false,
            };
            if is_outdated {
                remove_if_exists(&journal.files, &journal.path(name)).await?;
            }
        }
        self.must_publish = false;
        inherited.note_covered();
        self.dir.signals.plan_due.notify();
        Ok(())
    }
}
