//! The background tasks of one engine. A task's struct lists the state that it may touch.
//!
//! Tasks run on the shard's thread, so they interleave only where they wait. A task that writes a log's files holds a
//! `Claim` of some `Work` on it, and one that works on the journal's files holds `Life::claim_journal`. Closing a log or
//! the journal waits for these claims.
//!
//! | file | task | woken by | excludes |
//! |---|---|---|---|
//! | `commit` | group commit: writes and fsyncs entries | `commit_due`, a write's end, `commit_delay` | nothing |
//! | `head` | writes the head, from which a restart reads | `flushed`, `planned` | nothing |
//! | `planning`, `inherited` | asks the planners what is due | `plan_due`, a copy's due time | nothing |
//! | `files` | prepares, indexes and frees journal files | `files_due` | nothing |
//! | `files` | zeroes files that wait for entries | `zeroing_due` | entries in the bytes that it writes |
//! | `sorter` | sorts to free the journal, and sorts closed logs | `sort_due` | other sorts of the log (`Sort`); skips a log in a repair or a truncation |
//! | `sorter` | sorts cached batches for their readers | `copy_due` | other sorts of the log (`Sort`); skips a log in a repair or a truncation |
//! | `checkpoints` | writes checkpoints | `checkpoints_due` | other checkpoints; skips a log in a truncation or a move's last step |
//! | `retention` | drops old segments | its interval, `retention_due` | skips a log in a `Replacement` or a truncation |
//! | `compaction` | compacts the dirtiest log | its interval, `compaction_due` | skips a log in a `Move` or a repair; stops for a repair or a truncation |
//! | `truncation` | cuts one log | the shard | all other work on the log but a `Move` (`Exclusive`) |
//! | `repair`, `reindex` | rewrites damaged segments | `Repairs::schedule` | waits for the log's sort, checkpoint and compaction; stops for a truncation |
//! | `scrubber` | verifies all logs, unless its rate is 0 | its own pace | nothing |
//! | `scrubber` | lists the logs' folders, likewise | `ticked` | nothing |
//! | `missing` | notices that a missing file has returned, or was given up | a wait, then each second | nothing |
//! | `hang` | finds a disk that hangs | `commit_due`, with several disks also `planned` and `dir_checked`; then it polls | nothing |
//! | `erasure` | runs retention, and makes the deadlines for erasing due | the operator | the reuse of journal files |
//! | `tick` | measures free space, ages caches, and wakes planning, files, checkpoints and compaction | each second | nothing |
//! | here | resumes stalled logs | a shortage, then a pause | nothing |
//!
//! The task that moves a log spans two engines, and is in `facade::mover`.

mod checkpoints;
mod commit;
mod compaction;
mod compaction_pace;
mod erasure;
mod files;
mod hang;
mod head;
mod inherited;
mod missing;
mod planning;
mod reindex;
mod repair;
mod retention;
mod scrubber;
mod sorter;
mod tick;
mod truncation;

pub(crate) use checkpoints::Checkpointer;
pub(crate) use erasure::Eraser;
pub use hang::HANG_TIME;
pub(crate) use head::HeadWriter;
pub(crate) use truncation::Truncator;

use crate::files::RETRY_PAUSE;
use crate::state::{DiskState, Engine, RepairSource, Shortage};
use commit::Committer;
use compaction::Compactor;
use files::FileKeeper;
use hang::DiskWatcher;
use missing::FileWatcher;
use planning::Planning;
use repair::Repairer;
use retention::Retention;
use ringlog_io::World;
use scrubber::Scrubber;
use sorter::Sorter;
use std::rc::Rc;
use tick::Ticker;

/// Starts the tasks that need no journal. They run until the shard ends.
pub(crate) fn start_log_tasks(engine: &Engine, copies: Rc<dyn RepairSource>) {
    let world = &engine.dir.world;
    world.spawn(Committer::new(engine).commit_task());
    world.spawn(Sorter::new(engine).sort_task());
    world.spawn(Sorter::new(engine).copy_task());
    world.spawn(Ticker::new(engine).tick_task());
    if engine.dir.dirs.are_several() {
        world.spawn(DiskWatcher::new(engine).isolate_hang_task());
    } else {
        // A broker with one disk is demoted as a whole if the disk hangs.
        world.spawn(DiskWatcher::new(engine).watch_disk_task());
    }
    world.spawn(Retention::new(engine).retention_task());
    world.spawn(Compactor::new(engine).compaction_task());
    world.spawn(resume_task(world.clone(), engine.shortage.clone(), engine.disk.clone()));
    world.spawn(Checkpointer::new(engine).checkpoint_task());
    world.spawn(FileWatcher::new(engine, copies.clone()).watch_task());
    world.spawn(Repairer::new(engine, copies).repair_task());
    if engine.dir.conf.scrub_bytes_per_second > 0 {
        world.spawn(Scrubber::new(engine).scrub_task());
        world.spawn(Scrubber::new(engine).listing_task());
    }
}

/// Starts the tasks that work on the journal's files, once the run has begun. They run until the journal is closed.
pub(crate) fn start_journal_tasks(engine: &Engine) {
    let (world, keeper) = (&engine.dir.world, Rc::new(FileKeeper::new(engine)));
    world.spawn(HeadWriter::new(engine).head_task());
    world.spawn(Planning::new(engine).planning_task());
    world.spawn(keeper.clone().file_task());
    world.spawn(keeper.zeroing_task());
}

async fn resume_task(world: World, shortage: Rc<Shortage>, disk: Rc<DiskState>) {
    loop {
        shortage.until_acute().await;
        world.sleep(RETRY_PAUSE).await;
        if shortage.is_acute() {
            disk.measure_space().await;
            shortage.review();
        }
    }
}
