//! Damage to the files of a journal. No log may serve a wrong batch, or lack a durable batch without saying so. Damage
//! to the head, an index or the manifest costs nothing.

use super::machine::{MOMENT, Machine, TIMEOUT, key, keys};
use crate::disk::DiskFault;
use futures_lite::future::or;
use ringlog_base::ids::owner_shard;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::FileSystem;
use ringlog_log::journal::ENTRY_HEADER_BYTES;
use ringlog_seeds::Seeds;
use ringlog_storage::{LogOpening, OpenError, Truncation};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::time::Duration;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// What has become of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Whole,
    /// The log doesn't know what it lacks, and has to be fetched again.
    Refused,
    /// The log has said that it may lack records. It has lost this many batches in its middle, and at its end.
    Lacks(usize, usize),
}

impl Machine {
    /// Starts the engine, repairs the logs and checks them.
    async fn start_damaged(&self) -> [Fate; 3] {
        self.start_engines().await;
        let mut fates = [Fate::Whole; 3];
        for (key, fate) in keys().into_iter().zip(&mut fates) {
            let (marker, batches) = (format!("{key}/lost-records"), self.look(key, |log| log.batches.len()));

            let is_told = self.files("").iter().any(|path| path.to_string_lossy().contains(&marker));
            match self.open(key, LogOpening::Recover, is_told).await {
                Err(OpenError::Damaged(_)) if is_told && !self.model.is_alone.get() => *fate = Fate::Refused,
                Err(error) => panic!("{key}: {error:?}"),
                Ok(()) if is_told => {
                    *fate = Fate::Lacks(0, batches - self.look(key, |log| log.batches.len()))
                }
                Ok(()) => {}
            }
        }
        self.scrub(key(0)).await;
        for (key, fate) in keys().into_iter().zip(&mut fates) {
            if *fate == Fate::Refused {
                self.storage(key).catalog().set_aside(key, "damaged").await.unwrap();
                self.create(key).await;
            }
            self.check_batches(key).await;
            let lost = self.lost(key);
            let is_lost = |offset| lost.iter().any(|offsets| offsets.contains(&offset));
            let count =
                self.look(key, |log| log.batches.iter().filter(|it| is_lost(it.0.base_offset)).count());
            assert!(count == 0 || self.model.is_alone.get(), "the other replica has everything");
            *fate = match *fate {
                Fate::Lacks(_, at_end) => Fate::Lacks(count, at_end),
                _ if count > 0 => Fate::Lacks(count, 0),
                fate => fate,
            };
        }
        fates
    }

    /// Checks that the logs take appends, and that the next start finds no damage.
    async fn go_on(&self) {
        self.append_to_all(3).await;
        self.crash(true);
        self.start_engines().await;
        for key in keys() {
            self.open(key, LogOpening::Recover, true).await.unwrap();
            assert!(self.look(key, |log| log.batches.last().is_some_and(|last| last.0.bytes > 9_000)));
            self.check_batches(key).await;
        }
        self.assert_undamaged();
    }
}

/// The damage to a journal that has nine entries of one block each. The entries belong to the three logs in turn.
#[derive(Clone, Copy, Debug)]
enum Harm {
    Removed,
    Truncated {
        blocks: u64,
    },
    /// The file is rolled back to when it had six entries.
    Stale,
    Zeroed {
        block: u64,
    },
    Unreadable {
        block: u64,
    },
    /// A bit is flipped where an entry has its records.
    Flipped {
        block: u64,
    },
    /// The disk has lost the write of a block, which still has an entry of another log.
    Foreign {
        block: u64,
    },
}

async fn write_and_harm(machine: &Machine, harm: Harm) {
    machine.start_without_sorting().await;
    for key in keys().into_iter().cycle().take(9) {
        machine.append_durably(key, 1_000).await;
    }
    machine.exec.sleep(MOMENT).await;
    machine.crash(false);
    let path = &machine.files(".data")[0];
    match harm {
        Harm::Removed => machine.disk.remove(path).await.unwrap(),
        Harm::Truncated { blocks } => {
            machine.disk.open(path).await.unwrap().truncate(blocks * BLOCK).await.unwrap()
        }
        Harm::Stale => machine.overwrite(path, 6 * BLOCK, &[0; 3 * BLOCK_BYTES]).await,
        Harm::Zeroed { block } => machine.overwrite(path, block * BLOCK, &[0]).await,
        Harm::Unreadable { block } => machine.disk.make_unreadable(path, block * BLOCK..(block + 1) * BLOCK),
        Harm::Foreign { block } => {
            let (mut content, at) = (machine.content(path).await, block as usize * BLOCK_BYTES);
            content.copy_within(at + BLOCK_BYTES..at + 2 * BLOCK_BYTES, at);
            machine.overwrite(path, 0, &content).await;
        }
        Harm::Flipped { block } => {
            let mut content = machine.content(path).await;
            content[block as usize * BLOCK_BYTES + 500] ^= 1;
            machine.overwrite(path, 0, &content).await;
        }
    }
}

#[test]
fn each_log_knows_what_the_journal_has_lost() {
    use Fate::{Lacks, Whole};
    let cases = [
        (Harm::Removed, [Lacks(0, 3); 3]),
        (Harm::Truncated { blocks: 0 }, [Lacks(0, 3); 3]),
        (Harm::Truncated { blocks: 4 }, [Lacks(0, 1), Lacks(0, 2), Lacks(0, 2)]),
        (Harm::Truncated { blocks: 20 }, [Whole; 3]),
        (Harm::Stale, [Lacks(0, 1); 3]),
        // The next entry names the partition of a lost entry.
        (Harm::Zeroed { block: 0 }, [Lacks(1, 0), Whole, Whole]),
        (Harm::Zeroed { block: 4 }, [Whole, Lacks(1, 0), Whole]),
        (Harm::Unreadable { block: 7 }, [Whole, Lacks(0, 1), Whole]),
        (Harm::Zeroed { block: 8 }, [Lacks(0, 0), Lacks(0, 0), Lacks(0, 1)]),
        // The sector may have had an entry that the head doesn't know yet.
        (Harm::Unreadable { block: 9 }, [Lacks(0, 0); 3]),
        (Harm::Unreadable { block: 20 }, [Whole; 3]),
        (Harm::Foreign { block: 4 }, [Whole, Lacks(1, 0), Whole]),
        (Harm::Flipped { block: 0 }, [Lacks(1, 0), Whole, Whole]),
        (Harm::Flipped { block: 4 }, [Whole, Lacks(1, 0), Whole]),
        (Harm::Flipped { block: 8 }, [Whole, Whole, Lacks(1, 0)]),
        // The zeros after the last entry aren't needed.
        (Harm::Flipped { block: 9 }, [Whole; 3]),
    ];
    for (harm, expected) in cases {
        Machine::run(1, async |machine| {
            println!("{harm:?}");
            write_and_harm(machine, harm).await;
            machine.model.is_alone.set(true);
            assert_eq!(machine.start_damaged().await, expected);
            assert_eq!(machine.metrics().journals_damaged_total.get(), u64::from(expected != [Whole; 3]));
            let may_return = matches!(
                harm,
                Harm::Removed | Harm::Truncated { blocks: ..9 } | Harm::Unreadable { block: ..=9 }
            );
            assert_eq!(machine.has_given_up.get(), may_return, "only what can't be read is waited for");
            machine.go_on().await;
        });
    }
}

#[test]
fn another_replica_replaces_what_the_journal_has_lost() {
    // A hole shows which batches are missing, but nothing says how many followed the last one.
    let (hole, end) = (Harm::Zeroed { block: 4 }, Harm::Zeroed { block: 7 });
    for (harm, fate) in [(hole, Fate::Whole), (end, Fate::Refused), (Harm::Flipped { block: 4 }, Fate::Whole)]
    {
        Machine::run(2, async |machine| {
            write_and_harm(machine, harm).await;
            assert_eq!(machine.start_damaged().await, [Fate::Whole, fate, Fate::Whole]);
            machine.go_on().await;
        });
    }
}

/// Damages any file of a journal whose logs are partly sorted. Returns `None` if there is no file of this kind, or if
/// the damage to a file of entries has hit nothing that a log needs.
async fn run(machine: &Machine, kind: &str) -> Option<()> {
    let exec = &machine.exec;
    machine.conf.borrow_mut().journal_bytes = 256 << 10;
    machine.start().await;
    machine.append_to_all(exec.below(30) as usize).await;
    if exec.chance(50) {
        machine.stop().await
    } else {
        machine.crash(false)
    }
    machine.start().await;
    machine.append_to_all(1 + exec.below(25) as usize).await;
    machine.crash(false);
    if exec.chance(30) {
        machine.start_without_sorting().await;
        machine.stop().await;
    }
    let files =
        if kind.ends_with("index") { machine.indexes(kind == "journal index") } else { machine.files(kind) };
    let path = files.get(exec.below(files.len().max(1) as u64) as usize)?;
    println!("{:?} in {}", machine.disk.damage(path), path.display());
    machine.model.is_alone.set(exec.chance(50));
    let fates = machine.start_damaged().await;
    assert!(kind == ".data" || fates == [Fate::Whole; 3], "{fates:?}");
    let metrics = machine.metrics();
    let is_noticed = metrics.journals_damaged_total.get() + metrics.damage_found_total.get() > 0;
    machine.go_on().await;
    (is_noticed || kind != ".data").then_some(())
}

#[test]
fn damage_to_any_file_is_repaired_or_reported() {
    let kinds = [".data", ".data", ".data", "journal index", "segment index", "manifest", "journal-0"];
    Seeds::new(14, 1500).run(|seed| {
        Machine::run_until_harmed(seed, async |machine| {
            run(machine, kinds[seed as usize % kinds.len()]).await
        });
    });
}

#[test]
fn damage_to_the_journal_of_a_running_engine_is_repaired() {
    for is_unreadable in [false, true] {
        Machine::run(3, async |machine| {
            machine.start_without_sorting().await;
            machine.append_to_all(15).await;
            let path = &machine.files(".data")[0];
            match is_unreadable {
                true => machine.disk.make_unreadable(path, BLOCK..2 * BLOCK),
                false => machine.overwrite(path, BLOCK, &[0]).await,
            }
            machine.scrub(key(0)).await;
            assert_eq!(machine.metrics().damage_found_total.get(), 1);
            machine.check_batches(key(0)).await;
            machine.crash(true);
            assert_eq!(machine.start_damaged().await, [Fate::Whole; 3]);
        });
    }
}

/// A batch doesn't name its partition, so its own CRC also fits in the place of another log's batch.
#[test]
fn a_batch_of_another_log_is_never_served() {
    for is_running in [false, true] {
        Machine::run(4, async |machine| {
            machine.start_without_sorting().await;
            for (key, byte) in [(key(0), 0), (key(1), 1)] {
                machine.append_batch(
                    key,
                    0,
                    BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[byte; 900])),
                );
                machine.wait_until_durable(key).await;
            }
            machine.append_to_all(15).await;
            let (path, len) =
                (&machine.files(".data")[0], machine.look(key(0), |log| log.batches[0].0.bytes));
            let (mut content, from) = (machine.content(path).await, BLOCK_BYTES + ENTRY_HEADER_BYTES);
            content.copy_within(from..from + len, ENTRY_HEADER_BYTES);
            machine.overwrite(path, 0, &content).await;
            machine.model.is_alone.set(true);
            if is_running {
                assert!(machine.read(key(0), 0).await.is_err());
                machine.scrub(key(0)).await;
            }
            machine.crash(false);
            assert_eq!(machine.start_damaged().await, [Fate::Lacks(1, 0), Fate::Whole, Fate::Whole]);
        });
    }
}

/// The files of all journals have the same names, so a restore or a cloned disk can mix them. Only their IDs differ.
#[test]
fn entries_and_indexes_of_another_journal_are_ignored() {
    let write = async |machine: &Machine, byte: u8, batches: usize| {
        machine.start_without_sorting().await;
        for _ in 0..batches {
            let value = vec![byte; 900 + usize::from(byte)];
            machine.append_batch(key(0), 0, BatchBuilder::new(Codec::None, 1).record(1, None, Some(&value)));
            machine.wait_until_durable(key(0)).await;
        }
        machine.exec.sleep(TIMEOUT).await;
        machine.crash(false);
    };
    let (entries, index_path, index) = Machine::run(6, async |other| {
        write(other, 1, 100).await;
        let index = other.indexes(true).remove(0);
        (other.content(&other.files(".data")[0]).await, index.clone(), other.content(&index).await)
    });
    for (batches, has_foreign_index) in [(1, false), (100, true)] {
        Machine::run(7, async |machine| {
            write(machine, 2, batches).await;
            match has_foreign_index {
                true => machine.overwrite(&index_path, 0, &index).await,
                false => machine.overwrite(&machine.files(".data")[0], BLOCK, &entries[BLOCK_BYTES..]).await,
            }
            machine.model.is_alone.set(true);
            assert_eq!(machine.start_damaged().await, [Fate::Whole; 3]);
            assert_eq!(machine.look(key(0), |log| log.batches.len()), batches);
        });
    }
}

#[test]
fn a_damaged_copy_in_the_journal_never_replaces_the_sorted_batch() {
    let mut has_both = false;
    for operations in 0..30 {
        Machine::run(operations, async |machine| {
            machine.start_without_sorting().await;
            machine.append_durably(key(0), 10_000).await;
            machine.exec.sleep(MOMENT).await;
            machine.disk.inject_fault(operations, DiskFault::Hangs);
            machine.begin_sorting();
            machine.exec.sleep(TIMEOUT).await;
            machine.crash(false);
            let (batch, journal) =
                (machine.look(key(0), |log| log.batches[0].1.clone()), machine.files(".data"));
            let Some(segment) = machine.files(".seg").pop() else { return };
            if machine.content(&segment).await.get(BLOCK_BYTES..).is_some_and(|it| it.starts_with(&batch)) {
                has_both |= !machine.disk.has_file(&format!("{}/checkpoint", key(0)));
                machine.overwrite(&journal[0], BLOCK, &[0]).await;
                machine.model.is_alone.set(true);
                assert_eq!(machine.start_damaged().await, [Fate::Whole; 3]);
            }
        });
    }
    assert!(has_both, "a process has ended between sorting and the checkpoint");
}

#[test]
fn the_logs_of_a_shard_whose_journal_is_missing_report_their_loss() {
    for (prefix, has_lost) in [("journal-1", [false, true]), ("journal-", [true, true])] {
        Machine::run(5, async |machine| {
            machine.conf.borrow_mut().shards = 2;
            machine.start_without_sorting().await;
            machine.append_to_all(3).await;
            machine.crash(false);
            for path in machine.files("").iter().filter(|it| it.to_string_lossy().contains(prefix)) {
                machine.disk.remove(path).await.unwrap();
            }
            machine.model.is_alone.set(true);
            let expected = keys().map(|key| has_lost[usize::from(owner_shard(key, 2).0)]);
            assert!(expected.contains(&true), "the shard has a log");
            assert_eq!(machine.start_damaged().await.map(|fate| fate != Fate::Whole), expected);
            machine.stop().await;
            machine.start_engines().await;
            for (key, has_lost) in keys().into_iter().zip(expected) {
                machine.open(key, LogOpening::Recover, false).await.unwrap();
                assert_eq!(machine.lost(key), Vec::from_iter(has_lost.then_some(0..0)), "the report lasts");
            }
        });
    }
}

#[test]
fn the_last_copy_of_a_log_finds_its_batches_without_its_checkpoint() {
    for damage in ["missing", "stale", "foreign", "emptied"] {
        Machine::run(6, async |machine| {
            let append_and_stop = async || {
                machine.start_without_sorting().await;
                machine.append_to_all(24).await;
                // A foreign checkpoint that is behind the log's receipt would be refused as stale.
                machine.append_durably(key(1), 10_000).await;
                machine.stop().await;
            };
            let path = |index| machine.files(&format!("{}/checkpoint", key(index))).remove(0);
            append_and_stop().await;
            let (own, stale) = (path(0), machine.content(&path(0)).await);
            append_and_stop().await;
            match damage {
                "missing" => machine.disk.remove(&own).await.unwrap(),
                "stale" => machine.overwrite(&own, 0, &stale).await,
                "foreign" => machine.overwrite(&own, 0, &machine.content(&path(1)).await).await,
                _ => {
                    machine.disk.remove_dir(own.parent().unwrap()).await.unwrap();
                    machine.disk.create_dir(own.parent().unwrap()).await.unwrap();
                }
            }
            machine.model.is_alone.set(true);
            assert_eq!(machine.start_damaged().await, [Fate::Whole; 3], "{damage}");
            assert_eq!(machine.metrics().damage_found_total.get(), 1, "{damage}");
            machine.go_on().await;
        });
    }
}

#[test]
fn an_emptied_directory_of_a_sorted_log_is_a_loss_of_known_offsets() {
    Machine::run(6, async |machine| {
        machine.start().await;
        machine.append_to_all(24).await;
        machine.sort().await;
        machine.stop().await;
        for path in machine.files("").iter().filter(|it| it.parent().unwrap().ends_with(key(0).to_string())) {
            machine.disk.remove(path).await.unwrap();
        }
        machine.model.is_alone.set(true);
        let batches = machine.look(key(0), |log| log.batches.len());
        assert_eq!(machine.start_damaged().await, [Fate::Lacks(batches, 0), Fate::Whole, Fate::Whole]);
        machine.go_on().await;
    });
}

/// The head learns of the last entry only later, so only the bad sector tells it from an interrupted write.
#[test]
fn a_bad_sector_in_the_last_entry_is_reported_although_a_start_is_interrupted() {
    for (block, operations) in [1, 2].into_iter().flat_map(|block| (0..12).map(move |nth| (block, nth))) {
        Machine::run(7, async |machine| {
            machine.start_without_sorting().await;
            machine.append_durably(key(0), 1_000).await;
            let head = &machine.files("journal-0")[0];
            let old_head = machine.content(head).await;
            machine.append_durably(key(0), 10_000).await;
            machine.crash(false);
            machine.overwrite(head, 0, &old_head).await;
            machine.disk.make_unreadable(&machine.files(".data")[0], block * BLOCK..(block + 1) * BLOCK);
            machine.disk.inject_fault(operations, DiskFault::Hangs);
            or(machine.start_engines(), machine.wait_for_hang()).await;
            machine.crash(false);
            machine.model.is_alone.set(true);
            assert_eq!(machine.start_damaged().await[0], Fate::Lacks(0, 1), "{block} {operations}");
        });
    }
}

/// Recovery drops the incomplete batch, so it leaves no hole that would show the loss before it.
#[test]
fn a_lost_entry_is_reported_although_an_incomplete_batch_follows() {
    Machine::run(7, async |machine| {
        machine.start_without_sorting().await;
        machine.append_durably(key(0), 1_000).await;
        machine.append_durably(key(0), 1_000).await;
        let (path, before) = (&machine.files(".data")[0], machine.look(key(0), |log| log.batches.clone()));
        let head = &machine.files("journal-0")[0];
        let old_head = machine.content(head).await;
        machine.append_durably(key(0), 150_000).await;
        machine.crash(false);
        // The crash came before the last entry of the large batch.
        let files = machine.files(".data");
        assert!(files.len() > 1, "the batch is divided");
        for later in files[1..].iter().chain(&machine.indexes(true)) {
            machine.disk.remove(later).await.unwrap();
        }
        machine.overwrite(head, 0, &old_head).await;
        machine.change(key(0), |log| {
            log.end = before[1].0.last_offset() + 1;
            (log.durable, log.batches) = (log.end, before);
        });
        machine.overwrite(path, BLOCK, &[0]).await;
        machine.model.is_alone.set(true);
        assert_eq!(machine.start_damaged().await[0], Fate::Lacks(0, 1));
    });
}

#[test]
fn the_checkpoint_from_before_a_truncation_counts_as_lost() {
    Machine::run(7, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(9).await;
        machine.stop().await;
        let path = machine.files(&format!("{}/checkpoint", key(0))).remove(0);
        let stale = machine.content(&path).await;
        machine.start_without_sorting().await;
        machine.truncate(key(0), Truncation::To(machine.look(key(0), |log| log.batches[1].0.base_offset)));
        machine.exec.sleep(TIMEOUT).await;
        machine.crash(false);
        machine.overwrite(&path, 0, &stale).await;
        machine.start_engines().await;
        let opened = machine.open(key(0), LogOpening::Recover, false).await;
        assert!(matches!(opened, Err(OpenError::Damaged(_))), "{opened:?}");
    });
}

#[test]
fn a_large_journal_is_not_searched_for_a_log_that_another_replica_has() {
    Machine::run(7, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(450).await;
        machine.stop().await;
        assert!(machine.files(".data").len() > 32);
        machine.disk.remove(&machine.files(&format!("{}/checkpoint", key(0)))[0]).await.unwrap();
        machine.start_engines().await;
        assert!(matches!(machine.open(key(0), LogOpening::Recover, false).await, Err(OpenError::Damaged(_))));
        for key in [key(1), key(2)] {
            machine.open(key, LogOpening::Recover, false).await.unwrap();
        }
        machine.exec.saturate();
        machine.exec.sleep(TIMEOUT).await;
        machine.disk.take_journal_reads();
        machine.begin_sorting();
        machine.exec.sleep(Duration::from_millis(200)).await;
        machine.storage(key(0)).catalog().set_aside(key(0), "damaged").await.unwrap();
        let reads = machine.disk.take_journal_reads();
        assert!(reads < 32, "{reads} reads");
    });
}

#[test]
fn a_second_stray_log_does_not_replace_the_first() {
    Machine::run(13, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(9).await;
        for extension in ["stray", "stray-2"] {
            machine.storage(key(0)).catalog().close_logs(&[key(0)]).wait().await;
            let path = machine.storage(key(0)).catalog().set_aside_numbered(key(0), "stray").await.unwrap();
            assert_eq!(path.extension().unwrap(), extension);
            machine.create(key(0)).await;
        }
        let first = machine.storage(key(0)).health().salvage(key(0), Some("stray"), 0).await;
        assert!(matches!(first, Ok(ringlog_storage::Salvaged::Batches(_))), "{first:?}");
    });
}
