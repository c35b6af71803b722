//! Opens a node's directories before any shard runs. One that is missing, broken or hung stays offline, and the node starts
//! with the others (`docs/internals/design/disks.md`).

#![expect(clippy::disallowed_methods, reason = "runs once at start and stop, before and after the shards")]

use crate::data_dir::{
    DataDir, LOG_DIR, check_identity, read_checked, read_identity, refuse_kafka, with_checksum, write_durably,
};
use ringlog_base::shared_names::MEMBERSHIP_FILES;
use ringlog_base::{BrokerEpoch, SortedSet};
use ringlog_conf::BrokerConf;
use ringlog_log::dirs::{Admission, Found, Membership, admit};
use ringlog_metrics::dirs::{Absence, LogDir, LogDirs, START_PATIENCE, silent_at_start};
use ringlog_rt::{finish_within, probe_direct_io, random_secret};
use ringlog_shard::{RESERVE_FILE, RESERVE_STEP_BYTES};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// An empty file by which the operator says that a directory is on a new disk.
const NEW_DISK_FILE: &str = "new-disk";

/// What a path has.
struct Probe {
    found: Found,
    cluster_id: Option<String>,
    has_logs: bool,
}

/// Why an attempt to open the directories has ended. A number is the index of an entry of `log.dirs`.
enum Setback {
    Refused(String),
    Silent(usize),
    Failed(usize, String),
}

pub(crate) struct NodeDirs {
    /// The directories that the node uses, in the order of `state`.
    pub(crate) used: Vec<DataDir>,
    /// For each of them, whether an earlier process has had logs there.
    has_logs: Vec<bool>,
    pub(crate) state: Arc<LogDirs>,
}

impl NodeDirs {
    /// # Errors
    /// A message for the operator.
    pub(crate) fn open(conf: &BrokerConf, shards: u16) -> Result<Self, String> {
        if let [only] = &conf.log_dirs[..]
            && read_membership(Path::new(only)).is_none()
        {
            check_former_dir(conf, || !has_data(Path::new(only)))?;
            let dir = DataDir::open(Path::new(only), conf.node_id, conf.cluster_id.as_deref())?;
            let state = LogDirs::new(&conf.log_dirs, shards, Absence::None);
            return Ok(NodeDirs { has_logs: vec![!dir.is_new], used: vec![dir], state });
        }
        // A disk may fail or hang at any step. The node then begins again, like one that has crashed at that step.
        let (mut silent, mut suspects) = (SortedSet::new(), SortedSet::new());
        loop {
            let probes = probe_all(conf, &mut silent);
            check_former_dir(conf, || probes.iter().all(|it| matches!(it.found, Found::Empty { .. })))?;
            match Self::open_admitted(conf, shards, &probes) {
                Ok(dirs) => return Ok(dirs),
                Err(Setback::Silent(index)) => _ = silent.insert(index),
                // The next probe shows whether the disk has failed.
                Err(Setback::Failed(index, _)) if suspects.insert(index) => {}
                Err(Setback::Failed(_, why) | Setback::Refused(why)) => return Err(why),
            }
        }
    }

    fn open_admitted(conf: &BrokerConf, shards: u16, probes: &[Probe]) -> Result<Self, Setback> {
        let mut new_id = || u64::from_le_bytes(random_secret().as_chunks().0[0]);
        let found: Vec<_> =
            conf.log_dirs.iter().cloned().zip(probes.iter().map(|it| it.found.clone())).collect();
        let Admission { used: members, offline, absence } =
            admit(&found, &mut new_id).map_err(Setback::Refused)?;
        let (path, mut used) = (|index: usize| conf.log_dirs[index].as_str(), Vec::<DataDir>::new());
        let known_id = members.iter().find_map(|(index, _)| probes[*index].cluster_id.as_ref());
        for (index, _) in &members {
            let first_id = used.first().map(|first| &first.identity.cluster_id);
            let (node_id, cluster_id) =
                (conf.node_id, conf.cluster_id.as_ref().or(known_id).or(first_id).cloned());
            used.push(step(conf, *index, move |path| {
                let dir = DataDir::open(path, node_id, cluster_id.as_deref())?;
                dir.is_new.then(|| probe_direct_io(path)).transpose().map_err(|error| error.to_string())?;
                Ok(dir)
            })?);
        }
        for (index, membership) in members.iter().cloned() {
            step(conf, index, move |path| write_membership(path, &membership))?;
        }
        let has_logs = |(dir, (index, _)): (&DataDir, &(usize, _))| {
            !dir.is_new && (used.len() == 1 || probes[*index].has_logs)
        };
        let has_logs = used.iter().zip(&members).map(has_logs).collect();
        let indexes = members.iter().map(|(index, _)| *index).chain(offline.iter().map(|(index, _)| *index));
        let state =
            LogDirs::new(&indexes.map(|index| path(index).to_owned()).collect::<Vec<_>>(), shards, absence);
        for (dir, (_, why)) in state.all()[used.len()..].iter().zip(offline) {
            tracing::error!(dir = dir.path(), why, "a log directory is offline");
            dir.fail(why);
        }
        Ok(NodeDirs { used, has_logs, state })
    }

    /// The directories that an earlier process has used.
    fn old(&self) -> impl Iterator<Item = &DataDir> {
        self.used.iter().zip(&self.has_logs).filter(|(_, has_logs)| **has_logs).map(|(dir, _)| dir)
    }

    pub(crate) fn is_new(&self) -> bool {
        self.old().next().is_none()
    }

    /// Whether one process has closed all directories cleanly. A directory that was offline then may lack its newest records.
    pub(crate) fn was_clean(&self) -> bool {
        let epoch = self.old().next().and_then(|dir| dir.clean_epoch);
        self.old().all(|dir| dir.was_clean && dir.clean_epoch == epoch)
    }

    /// Whether the last process has crashed. The first directory decides, because a disk that was away has an outdated marker.
    pub(crate) fn has_crashed(&self) -> bool {
        self.old().next().is_some_and(|dir| !dir.was_clean)
    }

    pub(crate) fn clean_epoch(&self) -> Option<BrokerEpoch> {
        self.old().next().and_then(|dir| dir.clean_epoch).filter(|_| self.was_clean())
    }

    /// For each directory, whether no earlier process has had logs there.
    pub(crate) fn are_new(&self) -> Vec<bool> {
        self.has_logs.iter().map(|has_logs| !has_logs).collect()
    }

    /// See `DataDir::mark_clean`.
    pub(crate) fn mark_clean(&self, epoch: Option<BrokerEpoch>) -> std::io::Result<()> {
        let working = self.used.iter().zip(self.state.all()).filter(|(_, state)| state.failure().is_none());
        let outcomes: Vec<_> = working.map(|(dir, _)| dir.mark_clean(epoch)).collect();
        outcomes.into_iter().collect()
    }
}

fn has_data(path: &Path) -> bool {
    !matches!(read_identity(path), Ok(None)) || path.join(LOG_DIR).exists()
}

fn cluster_id_of(path: &str, node_id: i32) -> Option<String> {
    let text = read_identity(Path::new(path)).ok()??;
    Some(check_identity(Path::new(path), &text, node_id, None).ok()?.cluster_id)
}

/// Refuses to begin a new node beside the data that `data.dir` has had so far.
fn check_former_dir(conf: &BrokerConf, are_all_empty: impl Fn() -> bool) -> Result<(), String> {
    let (former, node_id) = (conf.layers.value("data.dir").0, conf.node_id);
    if conf.log_dirs == [former] || !are_all_empty() {
        return Ok(());
    }
    let path = former.to_owned();
    match finish_within(START_PATIENCE, [move || cluster_id_of(&path, node_id)]).pop().flatten() {
        Some(None) => Ok(()),
        Some(Some(_)) => Err(format!(
            "log.dirs: all directories are empty, and this node's data is in data.dir = {former}. Add that directory to \
             log.dirs, or delete it"
        )),
        None => Err(format!(
            "log.dirs: all directories are empty, and data.dir = {former} may have this node's data, but {}",
            silent_at_start()
        )),
    }
}

/// Runs a step of the start in one of several directories, on a thread of its own.
fn step<T: Send + 'static>(
    conf: &BrokerConf,
    index: usize,
    work: impl FnOnce(&Path) -> Result<T, String> + Send + 'static,
) -> Result<T, Setback> {
    let path = PathBuf::from(&conf.log_dirs[index]);
    let outcome = finish_within(START_PATIENCE, [move || work(&path)]).pop().flatten();
    outcome.ok_or(Setback::Silent(index))?.map_err(|why| Setback::Failed(index, why))
}

/// Looks at all paths at once, except those that are known to be `silent`. Adds those that don't answer.
fn probe_all(conf: &BrokerConf, silent: &mut SortedSet<usize>) -> Vec<Probe> {
    let look = |(index, path): (usize, &String)| {
        let (path, node_id, cluster_id) = (PathBuf::from(path), conf.node_id, conf.cluster_id.clone());
        let is_asked = !silent.contains(&index);
        move || is_asked.then(|| probe(&path, node_id, cluster_id.as_deref()))
    };
    let answers = finish_within(START_PATIENCE, conf.log_dirs.iter().enumerate().map(look));
    silent.extend((0..answers.len()).filter(|index| answers[*index].is_none()));
    let unusable = |why| Probe { found: Found::Unusable(why), cluster_id: None, has_logs: false };
    answers
        .into_iter()
        .map(|it| it.flatten().unwrap_or_else(|| Err(silent_at_start())).unwrap_or_else(unusable))
        .collect()
}

fn probe(path: &Path, node_id: i32, cluster_id: Option<&str>) -> Result<Probe, String> {
    refuse_kafka(path)?;
    let identity =
        read_identity(path)?.map(|text| check_identity(path, &text, node_id, cluster_id)).transpose()?;
    let (cluster_id, has_logs) = (identity.map(|it| it.cluster_id), path.join(LOG_DIR).exists());
    let found = if cluster_id.is_none() && !has_logs {
        Found::Empty { is_confirmed: path.join(NEW_DISK_FILE).exists() }
    } else {
        probe_direct_io(path).map_err(|error| error.to_string())?;
        Found::Used(read_membership(path))
    };
    Ok(Probe { found, cluster_id, has_logs })
}

/// See `DataDir::remove_clean_marker`. One of several directories that fails or hangs goes offline, and gets no writes.
///
/// # Errors
/// No directory is left.
pub(crate) fn remove_clean_markers(paths: &[PathBuf], state: &LogDirs) -> Result<(), String> {
    let remove = |(path, dir): (&PathBuf, &LogDir)| {
        let (path, failure) = (path.clone(), dir.failure().map(str::to_owned));
        let failed = |error| format!("the clean-shutdown marker can't be removed: {error}");
        move || failure.map_or_else(|| DataDir::remove_clean_marker(&path).map_err(failed), Err)
    };
    let mut work = paths.iter().zip(state.all()).map(remove);
    if paths.len() == 1 {
        return work.try_for_each(|remove| remove());
    }
    let outcomes = finish_within(START_PATIENCE, work)
        .into_iter()
        .map(|it| it.unwrap_or_else(|| Err(silent_at_start())));
    let outcomes =
        outcomes.zip(state.all()).map(|(outcome, dir)| outcome.inspect_err(|why| dir.fail(why.clone())));
    outcomes.fold(Err(String::new()), Result::or)
}

fn read_membership(path: &Path) -> Option<Membership> {
    MEMBERSHIP_FILES.into_iter().find_map(|name| Membership::parse(&read_checked(&path.join(name)).ok()??))
}

fn write_membership(path: &Path, membership: &Membership) -> Result<(), String> {
    let text = with_checksum(&membership.to_string());
    let write = || MEMBERSHIP_FILES.into_iter().try_for_each(|name| write_durably(path, name, &text));
    // A full disk is the usual reason to add another one.
    let use_reserve = |error: std::io::Error| {
        if error.kind() != std::io::ErrorKind::StorageFull {
            return Err(error);
        }
        let reserve =
            std::fs::OpenOptions::new().write(true).open(path.join(RESERVE_FILE)).map_err(|_| error)?;
        reserve.set_len(reserve.metadata()?.len().saturating_sub(RESERVE_STEP_BYTES))?;
        write()
    };
    match write().or_else(use_reserve) {
        Ok(()) => _ = std::fs::remove_file(path.join(NEW_DISK_FILE)),
        // A node must start on a full disk. The directory keeps its ID, and the others have the new list.
        Err(_) if read_membership(path).is_some() => {}
        Err(error) => return Err(format!("log directory {}: can't be written: {error}", path.display())),
    }
    Ok(())
}

/// Confirms that an empty directory is on a new disk, so that the next start uses it although another disk is missing.
///
/// # Errors
/// A message for the operator.
pub fn format_dir(path: &Path) -> Result<(), String> {
    refuse_kafka(path)?;
    if has_data(path) {
        return Err(format!(
            "{} has the data of a node, and is unchanged; name an empty directory",
            path.display()
        ));
    }
    let written = std::fs::create_dir_all(path).and_then(|()| write_durably(path, NEW_DISK_FILE, ""));
    written.map_err(|error| format!("{}: {error}", path.display()))
}
