//! Opens a node's directories before any shard runs. One that is missing, broken or hung stays offline, and the node starts
//! with the others (`docs/adr/0067-log-directories.md`).

#![expect(clippy::disallowed_methods, reason = "runs once at start and stop, before and after the shards")]

use crate::data_dir::{
    DataDir, LOG_DIR, check_identity, read_checked, read_identity, refuse_kafka, with_checksum, write_durably,
};
use ringlog_base::BrokerEpoch;
use ringlog_base::shared_names::MEMBERSHIP_FILES;
use ringlog_conf::BrokerConf;
use ringlog_log::dirs::{Admission, Found, Membership, admit};
use ringlog_metrics::dirs::{Absence, LogDirs};
use ringlog_rt::{probe_direct_io, random_secret, spawn_helper};
use ringlog_shard::{RESERVE_FILE, RESERVE_STEP_BYTES};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

/// An empty file by which the operator says that a directory is on a new disk.
const NEW_DISK_FILE: &str = "new-disk";
/// A disk that doesn't answer within this time is offline.
const PROBE_TIME: Duration = Duration::from_secs(10);

pub(crate) struct NodeDirs {
    /// The directories that the node uses, in the order of `state`.
    pub(crate) used: Vec<DataDir>,
    pub(crate) state: Arc<LogDirs>,
}

impl NodeDirs {
    /// # Errors
    /// A message for the operator.
    pub(crate) fn open(conf: &BrokerConf, shards: u16) -> Result<Self, String> {
        let open =
            |path: &str, cluster_id: Option<&str>| DataDir::open(Path::new(path), conf.node_id, cluster_id);
        check_former_dir(conf)?;
        if let [only] = &conf.log_dirs[..]
            && read_membership(Path::new(only)).is_none()
        {
            let used = vec![open(only, conf.cluster_id.as_deref())?];
            return Ok(NodeDirs { used, state: LogDirs::new(&conf.log_dirs, shards, Absence::None) });
        }
        let mut new_id = || u64::from_le_bytes(random_secret().as_chunks().0[0]);
        let Admission { used: members, offline, absence } = admit(&probe_all(conf)?, &mut new_id)?;
        let (path, mut used) = (|index: usize| conf.log_dirs[index].as_str(), Vec::<DataDir>::new());
        let known_id = members.iter().find_map(|(index, _)| cluster_id_of(path(*index), conf.node_id));
        for (index, _) in &members {
            let first_id = used.first().map(|first| &first.identity.cluster_id);
            used.push(open(
                path(*index),
                conf.cluster_id.as_ref().or(known_id.as_ref()).or(first_id).map(String::as_str),
            )?);
        }
        used.iter()
            .filter(|dir| dir.is_new)
            .try_for_each(|dir| probe_direct_io(&dir.path))
            .map_err(|error| error.to_string())?;
        for (dir, (_, membership)) in used.iter().zip(&members) {
            write_membership(&dir.path, membership)?;
        }
        let indexes = members.iter().map(|(index, _)| *index).chain(offline.iter().map(|(index, _)| *index));
        let state =
            LogDirs::new(&indexes.map(|index| path(index).to_owned()).collect::<Vec<_>>(), shards, absence);
        for (dir, (_, why)) in state.all()[used.len()..].iter().zip(offline) {
            tracing::error!(dir = dir.path(), why, "a log directory is offline");
            dir.fail(why);
        }
        Ok(NodeDirs { used, state })
    }

    /// The directories that an earlier process has used.
    fn old(&self) -> impl Iterator<Item = &DataDir> {
        self.used
            .iter()
            .filter(|dir| !dir.is_new && (self.used.len() == 1 || dir.path.join(LOG_DIR).exists()))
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
        self.used.iter().map(|dir| !self.old().any(|old| std::ptr::eq(old, dir))).collect()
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
fn check_former_dir(conf: &BrokerConf) -> Result<(), String> {
    let former = conf.layers.value("data.dir").0;
    let is_left_out = conf.log_dirs != [former] && cluster_id_of(former, conf.node_id).is_some();
    if is_left_out && !conf.log_dirs.iter().any(|dir| has_data(Path::new(dir))) {
        return Err(format!(
            "log.dirs: all directories are empty, and this node's data is in data.dir = {former}. Add that directory to \
             log.dirs, or delete it"
        ));
    }
    Ok(())
}

/// Looks at each path on a thread of its own, because a disk may hang.
fn probe_all(conf: &BrokerConf) -> Result<Vec<(String, Found)>, String> {
    let (results, received) = channel();
    for (index, path) in conf.log_dirs.iter().cloned().enumerate() {
        let (results, node_id, cluster_id) = (results.clone(), conf.node_id, conf.cluster_id.clone());
        let look = move || {
            _ = results.send((
                index,
                probe(Path::new(&path), node_id, cluster_id.as_deref()).unwrap_or_else(Found::Unusable),
            ))
        };
        spawn_helper("probe", look).map_err(|error| format!("no thread can be started: {error}"))?;
    }
    drop(results);
    let silent = Found::Unusable(format!("it hasn't answered within {PROBE_TIME:?}"));
    let mut found: Vec<_> = conf.log_dirs.iter().map(|path| (path.clone(), silent.clone())).collect();
    while let Ok((index, result)) = received.recv_timeout(PROBE_TIME) {
        found[index].1 = result;
    }
    Ok(found)
}

fn probe(path: &Path, node_id: i32, cluster_id: Option<&str>) -> Result<Found, String> {
    refuse_kafka(path)?;
    let identity = read_identity(path)?;
    identity.as_deref().map(|text| check_identity(path, text, node_id, cluster_id)).transpose()?;
    if identity.is_none() && !path.join(LOG_DIR).exists() {
        return Ok(Found::Empty { is_confirmed: path.join(NEW_DISK_FILE).exists() });
    }
    probe_direct_io(path).map_err(|error| error.to_string())?;
    Ok(Found::Used(read_membership(path)))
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
