//! Damage to the files of a journal. No log may serve a wrong batch, or lack a durable batch without saying so. Damage
//! to the head, an index or the summaries costs nothing.

use super::machine::{MOMENT, Machine, key, keys};
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{File, Files};
use ringlog_seeds::Seeds;
use ringlog_storage::{LogOpening, OpenError};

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
            // The journal is loaded when a log can be opened.
            self.store(key).create_dirs(std::iter::empty()).await;
            let is_told = self.disk.has_file(&marker);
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
                self.store(key).set_aside(key, "damaged").await.unwrap();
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
        // A start that has lost an index reads the file, and reports damage that was repaired long ago.
        for path in self.files(".index") {
            self.disk.open(&path).await.unwrap().sync().await.unwrap();
        }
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
    /// A bit of a record is flipped.
    Flipped {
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
        (Harm::Flipped { block: 4 }, [Whole, Lacks(1, 0), Whole]),
        (Harm::Flipped { block: 8 }, [Whole, Whole, Lacks(1, 0)]),
    ];
    for (harm, expected) in cases {
        Machine::run(1, async |machine| {
            println!("{harm:?}");
            write_and_harm(machine, harm).await;
            machine.model.is_alone.set(true);
            assert_eq!(machine.start_damaged().await, expected);
            assert_eq!(machine.metrics().journals_damaged_total.get(), u64::from(expected != [Whole; 3]));
            machine.go_on().await;
        });
    }
}

#[test]
fn another_replica_replaces_what_the_journal_has_lost() {
    for (harm, fate) in
        [(Harm::Zeroed { block: 4 }, Fate::Refused), (Harm::Flipped { block: 4 }, Fate::Whole)]
    {
        Machine::run(2, async |machine| {
            write_and_harm(machine, harm).await;
            assert_eq!(machine.start_damaged().await, [Fate::Whole, fate, Fate::Whole]);
            machine.go_on().await;
        });
    }
}

/// Damages any file of a journal whose logs are partly sorted. Returns the kind of file.
async fn run(machine: &Machine) -> &'static str {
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
    let kind = [".data", ".data", ".data", ".index", ".summaries", "journal-0"][exec.below(6) as usize];
    let files = machine.files(kind);
    if let Some(path) = files.get(exec.below(files.len().max(1) as u64) as usize) {
        println!("{:?} in {}", machine.disk.damage(path), path.display());
    }
    machine.model.is_alone.set(exec.chance(50));
    let fates = machine.start_damaged().await;
    assert!(kind == ".data" || fates == [Fate::Whole; 3], "{fates:?}");
    machine.go_on().await;
    kind
}

#[test]
fn damage_to_any_file_is_repaired_or_reported() {
    Seeds::new(16, 1500).run(|seed| Machine::run(seed, run)).assert_kinds(4);
}

#[test]
fn damage_to_the_journal_of_a_running_engine_is_repaired() {
    for is_unreadable in [false, true] {
        Machine::run(3, async |machine| {
            machine.start().await;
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
