//! Writes a node's own small files to all its directories, so that they survive the loss of any one disk.

use crate::state::DataDir;
use futures_lite::future::or;
use ringlog_base::notify::Notify;
use ringlog_io::{IoError, LocalBoxFuture, World};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// When one directory has a write, the others get this much longer. A voter that waited for a hung disk would lose its term.
pub const GRACE: Duration = Duration::from_millis(400);

type DirWrite = LocalBoxFuture<'static, Result<(), IoError>>;
type Outcomes = RefCell<Vec<Option<Result<(), IoError>>>>;

/// Runs one kind of write in all directories, one write at a time.
pub struct EveryDir {
    world: World,
    dirs: Rc<[DataDir]>,
    /// The directories that haven't finished an earlier write.
    is_busy: Rc<[Cell<bool>]>,
    finished: Rc<Notify>,
}

impl EveryDir {
    #[must_use]
    pub fn new(world: &World, dirs: &Rc<[DataDir]>) -> Self {
        let is_busy = dirs.iter().map(|_| Cell::new(false)).collect();
        EveryDir { world: world.clone(), dirs: dirs.clone(), is_busy, finished: Rc::default() }
    }

    pub(super) fn world(&self) -> &World {
        &self.world
    }

    /// The directories that are neither offline nor busy with an earlier write.
    pub fn ready(&self) -> impl Iterator<Item = &DataDir> {
        let is_alone = self.dirs.len() == 1;
        self.dirs
            .iter()
            .filter(move |dir| is_alone || dir.state().failure().is_none() && !self.is_busy[dir.index].get())
    }

    /// The directories that are still busy with a write.
    pub fn late(&self) -> impl Iterator<Item = &DataDir> {
        self.dirs.iter().filter(|dir| self.is_busy[dir.index].get() && dir.state().failure().is_none())
    }

    /// Checks a condition whenever a directory has ended a write.
    pub async fn until(&self, condition: impl FnMut() -> bool) {
        self.finished.until(condition).await;
    }

    /// Runs the writes that `begin` returns for the ready directories. A write that is late goes on in the background, and
    /// its directory misses the following writes.
    ///
    /// # Errors
    /// No directory has the write. The error is a shortage if any directory has had one.
    pub async fn write(&self, begin: &dyn Fn(&DataDir) -> Option<DirWrite>) -> Result<(), IoError> {
        let no_dir = || IoError::NotFound("a log directory that works and is up to date".into());
        if let [only] = &*self.dirs {
            return begin(only).ok_or_else(no_dir)?.await;
        }
        let outcomes: Rc<Outcomes> = Rc::default();
        for (dir, write) in self.ready().filter_map(|dir| Some((dir.clone(), begin(dir)?))) {
            let (is_busy, finished, outcomes) =
                (self.is_busy.clone(), self.finished.clone(), outcomes.clone());
            let nth = outcomes.borrow().len();
            outcomes.borrow_mut().push(None);
            is_busy[dir.index].set(true);
            self.world.spawn(async move {
                let outcome = write.await.inspect_err(|error| dir.note_error(error));
                outcomes.borrow_mut()[nth] = Some(outcome);
                is_busy[dir.index].set(false);
                finished.notify();
            });
        }
        let have_all_ended = || outcomes.borrow().iter().all(Option::is_some);
        let has_succeeded = || outcomes.borrow().contains(&Some(Ok(())));
        self.finished.until(|| have_all_ended() || has_succeeded()).await;
        or(self.finished.until(have_all_ended), self.world.sleep(GRACE)).await;
        if has_succeeded() {
            return Ok(());
        }
        let errors = outcomes.take().into_iter().filter_map(|outcome| outcome?.err());
        Err(errors.max_by_key(IoError::is_shortage).unwrap_or_else(no_dir))
    }
}
