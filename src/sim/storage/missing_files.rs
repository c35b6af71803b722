//! A file of the only replica is absent or short for a while. Its return must heal everything.

use super::machine::{LOG_DIR, MOMENT, Machine, TIMEOUT, key, keys};
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::FileSystem;
use ringlog_log::journal::FileIndex;
use ringlog_seeds::Seeds;
use ringlog_storage::{LogOpening, OpenError};
use std::path::{Path, PathBuf};

impl Machine {
    /// Opens the logs that are closed, except those that wait.
    pub(super) async fn try_to_open(&self) {
        for key in keys().into_iter().filter(|key| !self.storage(*key).catalog().is_open(*key)) {
            match self.storage(key).catalog().open(self.request(key, LogOpening::Recover)).await {
                Ok(opened) => self.change(key, |log| {
                    log.note_recovered(&opened.state, false, &self.lost(key));
                    log.status = opened.status;
                }),
                Err(error) => assert_eq!(error, OpenError::Repairing),
            }
        }
    }

    /// Starts the engines, and gives the scrubber the time for a pass.
    pub(super) async fn start_alone(&self) {
        self.model.is_alone.set(true);
        self.start_engines().await;
        self.try_to_open().await;
        self.begin_sorting();
        self.exec.sleep(2 * TIMEOUT).await;
    }

    pub(super) fn waits_for(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap().to_str().unwrap();
        keys()
            .into_iter()
            .flat_map(|key| self.storage(key).health().missing_files().remove(0).files)
            .any(|it| it.contains(name))
    }

    pub(super) async fn take_away(&self, path: &Path) -> Vec<u8> {
        let content = self.content(path).await;
        self.disk.remove(path).await.unwrap();
        self.disk.sync_dir(path.parent().unwrap()).await.unwrap();
        content
    }

    pub(super) async fn assert_whole(&self) {
        for key in keys() {
            assert_eq!((self.check_batches(key).await, self.lost(key)), (0, Vec::new()));
            assert!(self.storage(key).health().missing_files().remove(0).logs.is_empty());
        }
    }

    /// Leaves all batches in segment files.
    pub(super) async fn write_and_stop(&self) {
        self.start().await;
        self.append_to_all(24).await;
        self.stop().await;
    }
}

/// Returns `None` if no log has needed the missing bytes.
async fn run(machine: &Machine, kind: &str) -> Option<()> {
    let exec = &machine.exec;
    machine.conf.borrow_mut().shards = 1 + exec.below(2) as u16;
    if kind == "segment" {
        machine.write_and_stop().await;
    }
    machine.start_without_sorting().await;
    machine.append_to_all(3 + exec.below(40) as usize).await;
    match kind {
        "replayed" => machine.crash(false),
        "running" => {}
        _ => machine.stop().await,
    }
    let files = machine.files(if kind == "segment" { ".seg" } else { ".data" });
    // A running engine still writes to the newest files of its chains.
    let path = &files[if kind == "running" { 0 } else { exec.below(files.len() as u64) as usize }];
    let is_second_next = |it: &Path| it.with_extension("").file_stem() == path.with_extension("").file_stem();
    if kind == "running" && !files.get(2).is_some_and(|it| is_second_next(it)) {
        return None;
    }
    let content = machine.take_away(path).await;
    let copied =
        exec.chance(50).then(|| (1 + exec.below(4) as usize) * BLOCK_BYTES).filter(|it| *it < content.len());
    println!("{kind}: {} has {copied:?} bytes", path.display());
    if let Some(copied) = copied {
        machine.overwrite(path, 0, &content[..copied]).await;
    }
    if kind == "running" {
        machine.model.is_alone.set(true);
        machine.begin_sorting();
    } else {
        machine.start_alone().await;
    }
    // Erasing makes the sorter copy all that it can.
    keys().into_iter().for_each(|key| machine.storage(key).health().erase(Some(1)));
    exec.sleep(4 * TIMEOUT).await;
    if !machine.waits_for(path) {
        machine.assert_whole().await;
        return None;
    }
    for key in keys().into_iter().filter(|key| machine.storage(*key).catalog().is_open(*key)) {
        machine.append_durably(key, 3_000).await;
    }
    for _ in 0..exec.below(3) {
        if exec.chance(50) {
            machine.stop().await
        } else {
            machine.crash(true)
        }
        machine.start_alone().await;
        assert!(machine.waits_for(path), "a restart goes on waiting");
    }
    return_file(machine, path, &content, copied).await;
    Some(())
}

/// Puts a file back, of which `copied` bytes may be there, and checks that all logs are whole.
async fn return_file(machine: &Machine, path: &Path, content: &[u8], copied: Option<usize>) {
    let exec = &machine.exec;
    let restarts = exec.chance(50);
    if restarts {
        machine.crash(true);
    }
    match copied {
        Some(from) if exec.chance(50) => machine.overwrite(path, from as u64, &content[from..]).await,
        _ => {
            machine.overwrite(&path.with_extension("part"), 0, content).await;
            machine.disk.rename(&path.with_extension("part"), path).await.unwrap();
            machine.disk.sync_dir(path.parent().unwrap()).await.unwrap();
        }
    }
    if restarts {
        machine.start_alone().await
    } else {
        exec.sleep(TIMEOUT).await
    }
    machine.try_to_open().await;
    exec.sleep(MOMENT).await;
    machine.assert_whole().await;
    machine.append_to_all(3).await;
    machine.crash(true);
    machine.start_alone().await;
    machine.assert_whole().await;
}

#[test]
fn a_file_that_returns_heals_everything() {
    let kinds = ["covered", "replayed", "segment", "running"];
    Seeds::new(24, 800).run(|seed| {
        Machine::run_until_harmed(seed, async |machine| {
            run(machine, kinds[seed as usize % kinds.len()]).await
        });
    });
}

#[test]
fn logs_without_checkpoints_find_their_batches_in_a_file_that_returns() {
    Machine::run(4, async |machine| {
        machine.write_and_stop().await;
        let earlier = machine.files(".data");
        machine.start_without_sorting().await;
        machine.append_to_all(6).await;
        machine.crash(false);
        let path = machine.files(".data").into_iter().find(|it| !earlier.contains(it)).unwrap();
        let content = machine.take_away(&path).await;
        for checkpoint in &machine.files("/checkpoint")[..2] {
            machine.take_away(checkpoint).await;
        }
        machine.start_alone().await;
        assert!(machine.waits_for(&path));
        machine.overwrite(&path, 0, &content).await;
        machine.exec.sleep(TIMEOUT).await;
        machine.try_to_open().await;
        machine.exec.sleep(TIMEOUT).await;
        machine.assert_whole().await;
    });
}

#[test]
fn a_consent_covers_only_the_losses_that_were_shown() {
    Machine::run(1, async |machine| {
        machine.write_and_stop().await;
        let (files, storage) = (machine.files(".seg"), || machine.storage(key(0)));
        machine.take_away(&files[0]).await;
        machine.start_alone().await;
        let outdated = storage().health().missing_files().remove(0);
        machine.exec.sleep(8 * TIMEOUT).await;
        machine.take_away(&files[1]).await;
        machine.exec.sleep(TIMEOUT).await;
        storage().health().give_up(outdated.token);
        machine.exec.sleep(TIMEOUT).await;
        let shown = storage().health().missing_files().remove(0);
        assert_eq!((shown.files.len(), machine.lost(key(0))), (2, Vec::new()));
        storage().health().give_up(shown.token);
        machine.exec.sleep(TIMEOUT).await;
        assert_eq!(machine.lost(key(0)), shown.logs[&key(0)]);

        // A segment with placeholders has the name of a compacted segment, which the checkpoint doesn't know.
        machine.stop().await;
        let path = &machine.files(".seg")[0];
        let content = machine.take_away(path).await;
        machine.start_alone().await;
        storage().health().give_up(shown.token);
        machine.exec.sleep(TIMEOUT).await;
        assert!(*path != files[0] && machine.waits_for(path));
        machine.overwrite(path, 0, &content).await;
        machine.exec.sleep(TIMEOUT).await;
        assert!(!machine.waits_for(path));
        machine.check_batches(key(0)).await;
    });
}

#[test]
fn a_replica_that_gets_the_records_back_ends_the_wait() {
    Machine::run(2, async |machine| {
        machine.write_and_stop().await;
        let path = &machine.files(".seg")[0];
        machine.take_away(path).await;
        machine.start_alone().await;
        assert!(machine.waits_for(path));
        machine.model.is_alone.set(false);
        machine.exec.sleep(TIMEOUT).await;
        machine.assert_whole().await;
    });
}

#[test]
fn a_file_that_returns_too_late_adds_nothing_to_a_log_that_has_gone_on() {
    Machine::run(3, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(6).await;
        machine.crash(false);
        let path = &machine.files(".data")[0];
        let content = machine.take_away(path).await;
        machine.model.is_alone.set(true);
        machine.start_engines().await;
        machine.open(key(0), LogOpening::Recover, true).await.unwrap();
        machine.append_durably(key(0), 500).await;
        machine.crash(true);
        machine.overwrite(path, 0, &content).await;
        machine.start_alone().await;
        for key in keys() {
            machine.check_batches(key).await;
        }
        assert_eq!(keys().map(|key| machine.lost(key).len()), [1, 0, 0]);
    });
}

#[test]
fn a_file_is_waited_for_although_the_head_knows_none_of_its_entries() {
    let run = async |machine: &Machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(machine.exec.below(12) as usize).await;
        let head_path = Path::new(LOG_DIR).join("journal-0");
        let (head, indexes) = (machine.content(&head_path).await, machine.indexes(true));
        while machine.indexes(true).last() <= indexes.last() {
            machine.append_to_all(1).await;
        }
        machine.crash(false);
        machine.overwrite(&head_path, 0, &head).await;
        let path = &machine.indexes(true).last().unwrap().with_extension("data");
        let content = machine.take_away(path).await;
        machine.start_alone().await;
        assert!(machine.waits_for(path));
        machine.stop().await;
        machine.start_alone().await;
        assert!(machine.waits_for(path), "a restart goes on waiting");
        machine.overwrite(path, 0, &content).await;
        machine.exec.sleep(TIMEOUT).await;
        machine.try_to_open().await;
        machine.assert_whole().await;
        machine.crash(true);
        machine.start_alone().await;
        machine.assert_whole().await;
    };
    Seeds::new(8, 200).run(|seed| Machine::run(seed, run));
}

#[test]
fn a_new_file_is_waited_for_although_its_index_is_gone_too() {
    let run = async |machine: &Machine| {
        machine.start_without_sorting().await;
        let indexes = machine.indexes(true).len() + 1 + machine.exec.below(2) as usize;
        while machine.indexes(true).len() < indexes {
            machine.append_durably(key(0), 10_000).await;
        }
        machine.exec.sleep(MOMENT / 20).await;
        machine.crash(false);
        let index = machine.indexes(true).pop().unwrap();
        machine.take_away(&index).await;
        let path = &index.with_extension("data");
        let content = machine.take_away(path).await;
        machine.start_alone().await;
        assert!(machine.waits_for(path));
        return_file(machine, path, &content, None).await;
    };
    Seeds::new(6, 200).run(|seed| Machine::run(seed, run));
}

#[test]
fn a_whole_journal_is_waited_for_and_taken_back_by_a_start() {
    let run = async |machine: &Machine, awaited: &str| {
        if machine.exec.chance(50) {
            machine.write_and_stop().await;
        }
        machine.start_without_sorting().await;
        machine.append_to_all(3 + machine.exec.below(20) as usize).await;
        machine.crash(false);
        let mut taken = Vec::new();
        for path in machine.files("") {
            if ["journal-0", awaited].iter().any(|it| path.to_string_lossy().contains(it)) {
                taken.push((machine.take_away(&path).await, path));
            }
        }
        for _ in 0..=machine.exec.below(2) {
            machine.start_alone().await;
            assert!(machine.waits_for(Path::new(awaited)));
            machine.stop().await;
        }
        for (content, path) in &taken {
            machine.overwrite(path, 0, content).await;
        }
        for _ in 0..2 {
            machine.start_alone().await;
            for key in keys() {
                assert_eq!(machine.check_batches(key).await, 0);
                // Without a manifest, nothing says which journal was awaited. So the logs report a possible loss.
                assert!(machine.lost(key).is_empty() || awaited == "manifest");
            }
            machine.append_to_all(3).await;
            machine.crash(true);
        }
    };
    Seeds::new(8, 200).run(|seed| {
        Machine::run(seed, async |machine| run(machine, ["journal-0", "manifest"][seed as usize % 2]).await)
    });
}

#[test]
fn a_stalled_copy_is_waited_for_if_only_the_index_knows_its_entries() {
    let run = async |machine: &Machine| {
        machine.start_without_sorting().await;
        let head_path = Path::new(LOG_DIR).join("journal-0");
        let head = machine.content(&head_path).await;
        let path = &loop {
            machine.append_durably(key(0), 3_000).await;
            if let Some(index) = machine.indexes(true).pop()
                && FileIndex::new(machine.content(&index).await.into()).flatten().count() > 2
            {
                break index.with_extension("data");
            }
        };
        machine.crash(false);
        machine.overwrite(&head_path, 0, &head).await;
        let content = machine.take_away(path).await;
        if machine.exec.chance(50) {
            machine.overwrite(path, 0, &content[..BLOCK_BYTES]).await;
        }
        machine.start_alone().await;
        assert!(machine.waits_for(path));
        machine.overwrite(path, 0, &content[..2 * BLOCK_BYTES]).await;
        machine.exec.sleep(TIMEOUT).await;
        machine.try_to_open().await;
        assert!(machine.waits_for(path), "a part of the file doesn't end the wait");
        return_file(machine, path, &content, Some(2 * BLOCK_BYTES)).await;
    };
    Seeds::new(8, 200).run(|seed| Machine::run(seed, run));
}

/// Writes records to segment files, to the journal or to both, and starts without the first log's directory. Returns the
/// directory's path, and its path meanwhile.
async fn start_without_dir(machine: &Machine) -> (PathBuf, PathBuf) {
    let (exec, dir) = (&machine.exec, Path::new(LOG_DIR).join(key(0).to_string()));
    let end = async || if exec.chance(50) { machine.stop().await } else { machine.crash(true) };
    if exec.chance(50) {
        machine.write_and_stop().await;
    }
    machine.start_without_sorting().await;
    machine.append_to_all(6).await;
    end().await;
    let away = dir.with_file_name("away");
    move_dir(machine, &dir, &away).await;
    for restarts in (0..=exec.below(3)).rev() {
        machine.start_alone().await;
        machine.storage(key(0)).health().erase(Some(1));
        exec.sleep(TIMEOUT).await;
        assert!(machine.waits_for(&dir));
        machine.append_durably(key(1), 3_000).await;
        if restarts > 0 {
            end().await;
        }
    }
    (dir, away)
}

async fn move_dir(machine: &Machine, from: &Path, to: &Path) {
    machine.disk.rename(from, to).await.unwrap();
    machine.disk.sync_dir(Path::new(LOG_DIR)).await.unwrap();
}

#[test]
fn a_directory_that_returns_heals_its_log() {
    let run = async |machine: &Machine| {
        let (dir, away) = start_without_dir(machine).await;
        move_dir(machine, &away, &dir).await;
        if machine.exec.chance(50) {
            machine.exec.sleep(TIMEOUT).await;
            machine.try_to_open().await;
            machine.append_to_all(3).await;
        }
        machine.crash(true);
        machine.start_alone().await;
        machine.assert_whole().await;
    };
    Seeds::new(12, 300).run(|seed| Machine::run(seed, run));
}

#[test]
fn a_directory_that_is_given_up_is_a_recorded_loss() {
    let run = async |machine: &Machine| {
        start_without_dir(machine).await;
        assert!(machine.give_up());
        machine.exec.sleep(TIMEOUT).await;
        for _ in 0..2 {
            assert!(
                machine
                    .storage(key(0))
                    .catalog()
                    .open(machine.request(key(0), LogOpening::Recover))
                    .await
                    .is_ok()
            );
            assert_eq!(machine.lost(key(0)).len(), 1);
            machine.crash(true);
            machine.start_engines().await;
        }
    };
    Seeds::new(4, 100).run(|seed| Machine::run(seed, run));
}
