//! The disks of a simulated node, and the paths of `log.dirs` at which they are mounted. A start decides by the real rules
//! which of them it uses.

use super::disk::Disk;
use super::exec::Exec;
use ringlog_io::FlushScope;
use ringlog_log::dirs::{Found, Membership, admit};
use ringlog_metrics::dirs::{Absence, LogDirs};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// A disk, and what a start writes to it before any shard runs.
pub struct Volume {
    pub disk: Disk,
    content: RefCell<Found>,
    /// The last process that has used the disk has closed it cleanly.
    is_clean: Cell<bool>,
}

impl Volume {
    /// `is_confirmed` stands for `ringlog disk format`.
    pub fn new(exec: &Exec, is_confirmed: bool) -> Rc<Self> {
        let scope = if exec.chance(50) { FlushScope::Device } else { FlushScope::File };
        let content = RefCell::new(Found::Empty { is_confirmed });
        Rc::new(Volume { disk: Disk::new(exec.clone(), scope), content, is_clean: Cell::new(false) })
    }

    /// A copy of the disk as it is now, such as a cloud's snapshot of a running broker.
    pub(super) fn copy(&self, exec: &Exec) -> Rc<Self> {
        let copy = Volume::new(exec, false);
        copy.disk.restore(&self.disk.snapshot(), std::path::Path::new(super::disk::ROOT));
        copy.content.replace(self.content.borrow().clone());
        copy
    }
}

/// What a process has of the disks.
#[derive(Clone)]
pub(super) struct Mounted {
    pub(super) state: Arc<LogDirs>,
    /// In the order of `state`, each with whether it is new.
    pub(super) used: Vec<(Rc<Volume>, bool)>,
    pub(super) was_clean: bool,
}

impl Mounted {
    /// Marks the disks that haven't failed as closed cleanly.
    pub(super) fn mark_clean(&self) {
        for ((volume, _), dir) in self.used.iter().zip(self.state.all()) {
            volume.is_clean.set(dir.failure().is_none());
        }
    }
}

/// The path of the mount point with this index.
pub(crate) fn mount_point(index: usize) -> String {
    format!("/disk-{index}")
}

/// Opens the volumes at the mount points. `None` is a mount point without its disk.
pub(super) fn mount(exec: &Exec, volumes: &[Option<Rc<Volume>>], shards: u16) -> Mounted {
    let content = |volume: &Option<Rc<Volume>>| {
        volume.as_ref().map_or(Found::Empty { is_confirmed: false }, |it| it.content.borrow().clone())
    };
    let paths: Vec<_> =
        volumes.iter().enumerate().map(|(index, it)| (mount_point(index), content(it))).collect();
    let (members, offline, absence): (Vec<(usize, Option<Membership>)>, _, _) = match &paths[..] {
        [(_, Found::Empty { .. } | Found::Used(None))] => (vec![(0, None)], Vec::new(), Absence::None),
        _ => {
            let it = admit(&paths, &mut || exec.below(u64::MAX)).expect("the node can start");
            (it.used.into_iter().map(|(index, own)| (index, Some(own))).collect(), it.offline, it.absence)
        }
    };
    let indexes = members.iter().map(|it| it.0).chain(offline.iter().map(|it| it.0));
    let state = LogDirs::new(&indexes.map(mount_point).collect::<Vec<_>>(), shards, absence);
    state.all()[members.len()..].iter().zip(offline).for_each(|(dir, (_, why))| dir.fail(why));
    let (mut used, mut was_clean) = (Vec::new(), true);
    for (index, membership) in members {
        let volume = volumes[index].clone().expect("an empty mount point is never taken for a new disk");
        let is_new = matches!(volume.content.replace(Found::Used(membership)), Found::Empty { .. });
        was_clean &= volume.is_clean.take() || is_new;
        used.push((volume, is_new));
    }
    Mounted { state, used, was_clean }
}
