//! Opens the data directory before any shard runs: locks it, checks which node and cluster it belongs to, and finds out
//! whether the last shutdown was clean.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "runs once at start and stop, before and after the shards"
)]

use ringlog_base::shared_names::{DIRECTORY_FORMAT, IDENTITY_FILES};
use ringlog_base::{BrokerEpoch, TopicId};
use ringlog_shard::{CLOCK_FILE, clock_file_at};
use serde::{Deserialize, Serialize};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::{Path, PathBuf};

/// The file that identifies a data directory. It never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeIdentity {
    /// Layout of the directory.
    pub(crate) format: u32,
    /// `node.id` of the broker that created the directory.
    pub(crate) node_id: i32,
    /// ID of the cluster: 16 bytes in Kafka's base64 form.
    pub(crate) cluster_id: String,
}

/// A data directory that only this process uses.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) path: PathBuf,
    pub(crate) identity: NodeIdentity,
    /// Whether the last process that used the directory shut down cleanly.
    pub(crate) was_clean: bool,
    /// The broker epoch of the previous process, if it was a broker of a cluster.
    pub(crate) clean_epoch: Option<BrokerEpoch>,
    /// Whether the directory was created just now.
    pub(crate) is_new: bool,
    _lock: ringlog_rt::DirLock,
}

pub(crate) const LOG_DIR: &str = "log";
/// Apache Kafka has this file in each of its log directories.
const KAFKA_FILE: &str = "meta.properties";
const CLEAN_MARKER: &str = "clean-shutdown";
/// Replaces the clean-shutdown marker while a process uses the directory. If the directory is copied over an older
/// backup, the copy may have both markers, which shows that the clean-shutdown marker is stale.
const RUNNING_MARKER: &str = "running";
const EPOCH_PREFIX: &str = "broker epoch ";
const CHECKSUM_PREFIX: &str = "# crc32c ";

impl DataDir {
    /// Locks a data directory for this process, and creates the directory if it doesn't exist.
    ///
    /// # Errors
    /// A message for the operator: the directory is in use, belongs to another node or cluster, has another format, or
    /// can't be written.
    pub(crate) fn open(path: &Path, node_id: i32, cluster_id: Option<&str>) -> Result<Self, String> {
        let at =
            |what: &str, error: std::io::Error| format!("data directory {}: {what}: {error}", path.display());
        refuse_kafka(path)?;
        if !path.join(LOG_DIR).exists() {
            crate::mount_points::require_disk(path)?;
        }
        std::fs::create_dir_all(path).map_err(|error| at("can't be created", error))?;
        let lock = ringlog_rt::DirLock::acquire(path)?;
        let (stored, logs) = (read_identity(path)?, path.join(LOG_DIR));
        let is_new = stored.is_none() && !logs.exists();
        if has_older_files(&logs) {
            return Err(refuse_older(path));
        }
        let identity = match &stored {
            Some(text) => check_identity(path, text, node_id, cluster_id)?,
            None => NodeIdentity {
                format: DIRECTORY_FORMAT,
                node_id,
                cluster_id: cluster_id.map_or_else(new_cluster_id, str::to_owned),
            },
        };
        let marker = read_marker(path);
        let (clean_epoch, was_clean) = (marker.as_deref().and_then(parse_epoch), marker.is_some());
        match stored {
            Some(text) => restore_identity(path, &text),
            None => write_identity(path, &identity).map_err(|error| at("can't be written", error))?,
        }
        date_data(path);
        Ok(DataDir { path: path.to_owned(), identity, was_clean, clean_epoch, is_new, _lock: lock })
    }

    /// Removes the marker of the last clean shutdown. Call this when nothing can stop the start any more, and before the
    /// first write. Otherwise a crash could leave a stale marker behind.
    ///
    /// # Errors
    /// The marker can't be removed durably.
    pub(crate) fn remove_clean_marker(path: &Path) -> std::io::Result<()> {
        let (clean, running) = (path.join(CLEAN_MARKER), path.join(RUNNING_MARKER));
        // Renaming keeps the file's disk block, so that the next shutdown needs no free space.
        if std::fs::rename(&clean, &running).is_err() {
            match std::fs::remove_file(clean) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            // Errors are ignored, because a broker must start on a full disk. An unclosed journal also shows that a
            // clean-shutdown marker is stale.
            let _ = std::fs::write(running, "\n");
        }
        sync_dir(path)
    }

    /// Writes the marker of a clean shutdown, with the epoch under which the broker was registered.
    ///
    /// # Errors
    /// The marker can't be written. The next start then scans the logs.
    pub(crate) fn mark_clean(&self, epoch: Option<BrokerEpoch>) -> std::io::Result<()> {
        let epoch = epoch.map_or(-1, |epoch| epoch.0);
        let (text, running) =
            (with_checksum(&format!("{EPOCH_PREFIX}{epoch}\n")), self.path.join(RUNNING_MARKER));
        // The file may be missing, or on a bad sector.
        overwrite(&running, &text).or_else(|_| write_durably(&self.path, RUNNING_MARKER, &text))?;
        std::fs::rename(running, self.path.join(CLEAN_MARKER))?;
        sync_dir(&self.path)
    }
}

/// Gives logs that lack the file `clock` the time of their last change. Otherwise they would expire by whatever the clock says.
fn date_data(path: &Path) {
    let file = path.join(CLOCK_FILE);
    let entries = (!file.exists()).then(|| std::fs::read_dir(path.join(LOG_DIR)).ok()).flatten();
    let times = entries.into_iter().flatten().filter_map(|entry| entry.ok()?.metadata().ok());
    if let Some(ms) = times.map(|it| it.mtime().saturating_mul(1000)).max() {
        // A broker must start on a full disk.
        _ = std::fs::write(file, clock_file_at(ms));
    }
}

/// Recognizes an older format even if the identity is lost, or was written again by hand. The storage engine would take
/// the files for damaged ones, and give up their records.
fn has_older_files(logs: &Path) -> bool {
    let is_older = |file: &Path| {
        let mut magic = [0; 8];
        std::fs::File::open(file).and_then(|file| file.read_exact_at(&mut magic, 0)).is_ok()
            && matches!(&magic, b"RINGCKP3" | b"RINGJHD\x01" | b"RINGJNL\x02")
    };
    let mut entries = std::fs::read_dir(logs).into_iter().flatten().flatten().map(|entry| entry.path());
    !logs.join("manifest").exists() && entries.any(|it| is_older(&it) || is_older(&it.join("checkpoint")))
}

fn refuse_older(path: &Path) -> String {
    format!(
        "data directory {}: has a format from before Ringlog 0.3.0, and is unchanged; run 0.3.0 first, which converts \
         it, and before that 0.2.0 if `format` in its ringlog.toml is 1 (docs/guide/compatibility.md)",
        path.display()
    )
}

/// Refuses a new data directory that is Apache Kafka's data directory, or lies inside it. Kafka wouldn't start again
/// with our files there.
///
/// # Errors
/// A message for the operator.
pub fn refuse_kafka(path: &Path) -> Result<(), String> {
    let place = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let kafka = place.ancestors().find(|folder| folder.join(KAFKA_FILE).exists());
    match kafka.filter(|_| !path.join(IDENTITY_FILES[0]).exists()) {
        Some(kafka) => Err(format!(
            "data directory {}: an Apache Kafka has its data in {}; choose another folder (data.dir)",
            path.display(),
            kafka.display()
        )),
        None => Ok(()),
    }
}

/// Appends a checksum to a text, on a line that TOML treats as a comment.
pub(crate) fn with_checksum(text: &str) -> String {
    format!("{text}{CHECKSUM_PREFIX}{:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Returns the text before its checksum. `None` if there is no checksum, or it doesn't match.
fn verify_checksum(bytes: &[u8]) -> Option<&str> {
    let (text, crc) = std::str::from_utf8(bytes).ok()?.rsplit_once(CHECKSUM_PREFIX)?;
    (crc == format!("{:08x}\n", crc32c::crc32c(text.as_bytes()))).then_some(text)
}

/// Reads a text that `with_checksum` has written. `None` if the file doesn't exist.
///
/// # Errors
/// The file is damaged or unreadable.
pub(crate) fn read_checked(file: &Path) -> Result<Option<String>, String> {
    match std::fs::read(file) {
        Ok(bytes) => match verify_checksum(&bytes) {
            Some(text) => Ok(Some(text.to_owned())),
            None => Err("its checksum doesn't match".to_owned()),
        },
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

/// Reads the text of the identity file, or of its copy if necessary. `None` if the directory has neither.
pub(crate) fn read_identity(path: &Path) -> Result<Option<String>, String> {
    let file = path.join(IDENTITY_FILES[0]);
    let why = match (read_checked(&file), read_checked(&path.join(IDENTITY_FILES[1]))) {
        (Ok(Some(text)), _) | (_, Ok(Some(text))) => return Ok(Some(text)),
        (Ok(None), Ok(None)) => return Ok(None),
        (Err(why), _) | (_, Err(why)) => why,
    };
    // A file without a checksum is accepted too, because a hand-written file has none.
    let is_plain = |text: &String| !text.contains('#') && text.contains("cluster_id");
    std::fs::read_to_string(&file).ok().filter(is_plain).map(Some).ok_or_else(|| {
        format!(
            "{} can't be read ({why}), and there is no sound copy. Write it again with three lines: format = {DIRECTORY_FORMAT}, \
             node_id = N, and cluster_id = \"ID\" as the other nodes have it",
            file.display()
        )
    })
}

/// Rewrites the identity file and its copy if they differ from `text`. Startup continues if that fails, for example on
/// a full disk.
fn restore_identity(path: &Path, text: &str) {
    for name in IDENTITY_FILES {
        let file = path.join(name);
        if read_checked(&file).is_ok_and(|there| there.as_deref() == Some(text)) {
            continue;
        }
        // A first start that was interrupted has written one file, and nothing else.
        let was_used = [LOG_DIR, RUNNING_MARKER, CLEAN_MARKER].iter().any(|name| path.join(name).exists());
        if file.exists() || was_used {
            tracing::warn!(file = %file.display(), "a small file is damaged and is written again");
        }
        if let Err(error) = write_durably(path, name, &with_checksum(text)) {
            tracing::debug!(file = %file.display(), %error, "the identity isn't written");
        }
    }
}

fn write_identity(path: &Path, identity: &NodeIdentity) -> std::io::Result<()> {
    let text = with_checksum(&toml::to_string(identity).map_err(std::io::Error::other)?);
    IDENTITY_FILES.into_iter().try_for_each(|name| write_durably(path, name, &text))
}

/// Replaces the content of a small file that exists, which needs no space.
fn overwrite(path: &Path, text: &str) -> std::io::Result<()> {
    let file = std::fs::OpenOptions::new().write(true).open(path)?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

/// Reads the marker of a clean shutdown. `None` if it is missing or can't be trusted.
fn read_marker(path: &Path) -> Option<String> {
    let why = match read_checked(&path.join(CLEAN_MARKER)) {
        Ok(Some(_)) if path.join(RUNNING_MARKER).exists() => "the directory was used after it".to_owned(),
        Ok(marker) => return marker,
        Err(why) => why,
    };
    tracing::warn!(why, "the marker of the last clean stop is ignored: the logs are scanned");
    None
}

/// Reads the broker epoch from the marker of a clean shutdown.
fn parse_epoch(marker: &str) -> Option<BrokerEpoch> {
    marker
        .strip_prefix(EPOCH_PREFIX)?
        .lines()
        .next()?
        .trim()
        .parse()
        .ok()
        .filter(|epoch| *epoch >= 0)
        .map(BrokerEpoch)
}

pub(crate) fn check_identity(
    path: &Path,
    text: &str,
    node_id: i32,
    cluster_id: Option<&str>,
) -> Result<NodeIdentity, String> {
    let place = path.join(IDENTITY_FILES[0]);
    let failed = |error: toml::de::Error| format!("{}: {error}", place.display());
    // The format is read first, because another format may have other fields.
    let fields: toml::Table = toml::from_str(text).map_err(failed)?;
    match fields.get("format").and_then(toml::Value::as_integer) {
        Some(format) if format < i64::from(DIRECTORY_FORMAT) => return Err(refuse_older(path)),
        Some(format) if format > i64::from(DIRECTORY_FORMAT) => {
            return Err(format!(
                "{}: format {format} is not one this build knows ({DIRECTORY_FORMAT})",
                place.display()
            ));
        }
        _ => {}
    }
    let identity: NodeIdentity = toml::from_str(text).map_err(failed)?;
    if identity.node_id != node_id {
        let theirs = identity.node_id;
        return Err(format!(
            "{}: belongs to node {theirs}, not {node_id}; set node.id = {theirs}",
            place.display()
        ));
    }
    if cluster_id.is_some_and(|wanted| wanted != identity.cluster_id) {
        return Err(format!("{}: belongs to cluster {}", place.display(), identity.cluster_id));
    }
    Ok(identity)
}

/// Returns a random ID in Apache Kafka's form. As in Kafka, the ID never begins with `-`, which would look like a flag
/// on a command line.
#[must_use]
pub fn new_cluster_id() -> String {
    use std::hash::BuildHasher;
    loop {
        let bits = std::hash::RandomState::new();
        let id = (u128::from(bits.hash_one(0)) << 64) | u128::from(bits.hash_one(1));
        let text = TopicId(id.to_be_bytes()).to_string();
        if !text.starts_with('-') {
            return text;
        }
    }
}

pub(crate) fn write_durably(dir: &Path, name: &str, text: &str) -> std::io::Result<()> {
    let fresh = dir.join(format!("{name}.new"));
    let mut file = std::fs::File::create(&fresh)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&fresh, dir.join(name))?;
    sync_dir(dir)
}

fn sync_dir(dir: &Path) -> std::io::Result<()> {
    std::fs::File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a test on the directory of a broker that has stopped cleanly.
    fn with_stopped(name: &str, test: impl FnOnce(&Path, NodeIdentity)) {
        let path = std::env::temp_dir().join(format!("ringlog-{name}-{}", std::process::id()));
        let dir = DataDir::open(&path, 1, None).unwrap();
        DataDir::remove_clean_marker(&path).unwrap();
        dir.mark_clean(Some(BrokerEpoch(17))).unwrap();
        let identity = dir.identity.clone();
        drop(dir);
        test(&path, identity);
        std::fs::remove_dir_all(&path).unwrap();
    }

    #[test]
    fn a_damaged_or_missing_identity_is_replaced_by_its_copy() {
        with_stopped("identity", |path, identity| {
            let whole = std::fs::read(path.join(IDENTITY_FILES[0])).unwrap();
            let mut flipped = whole.clone();
            flipped[40] ^= 1;
            for name in IDENTITY_FILES {
                for content in [None, Some(vec![]), Some(vec![0; whole.len()]), Some(flipped.clone())] {
                    std::fs::remove_file(path.join(name)).unwrap();
                    content.into_iter().for_each(|bytes| std::fs::write(path.join(name), bytes).unwrap());
                    assert_eq!(DataDir::open(path, 1, None).unwrap().identity, identity);
                    assert_eq!(std::fs::read(path.join(name)).unwrap(), whole);
                }
            }
            for name in IDENTITY_FILES {
                std::fs::write(path.join(name), &flipped).unwrap();
            }
            assert!(DataDir::open(path, 1, None).unwrap_err().contains("there is no sound copy"));
            std::fs::write(path.join(IDENTITY_FILES[0]), toml::to_string(&identity).unwrap()).unwrap();
            assert_eq!(DataDir::open(path, 1, None).unwrap().identity, identity);
        });
    }

    #[test]
    fn logs_without_a_clock_file_get_the_time_of_their_last_change() {
        with_stopped("dated", |path, _| {
            std::fs::create_dir(path.join(LOG_DIR)).unwrap();
            let open_after_change = |seconds| {
                let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
                let file =
                    std::fs::File::create(path.join(LOG_DIR).join(format!("journal-{seconds}"))).unwrap();
                file.set_modified(time).unwrap();
                DataDir::open(path, 1, None).unwrap();
                std::fs::read(path.join(CLOCK_FILE)).unwrap()
            };
            assert_eq!([7, 9].map(open_after_change), [7000; 2].map(clock_file_at));
        });
    }

    #[test]
    fn a_damaged_or_stale_marker_is_ignored() {
        with_stopped("marker", |path, _| {
            let epoch = || DataDir::open(path, 1, None).unwrap().clean_epoch;
            assert_eq!(epoch(), Some(BrokerEpoch(17)));
            let marker = std::fs::read_to_string(path.join(CLEAN_MARKER)).unwrap();
            std::fs::write(path.join(CLEAN_MARKER), marker.replace("17", "16")).unwrap();
            assert_eq!(epoch(), None);
            DataDir::remove_clean_marker(path).unwrap();
            std::fs::write(path.join(CLEAN_MARKER), marker).unwrap();
            assert_eq!(epoch(), None, "a copy was made over an older one");
        });
    }

    fn contents(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.flat_map(|entry| contents(&entry.unwrap().path())).collect(),
            Err(_) => vec![(path.to_owned(), std::fs::read(path).unwrap())],
        }
    }

    fn assert_refused(path: &Path, why: &str) {
        let before = contents(path);
        let refusal = DataDir::open(path, 1, None).unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
        assert_eq!(contents(path), before);
    }

    #[test]
    fn another_format_is_refused_and_left_unchanged() {
        with_stopped("format", |path, _| {
            for (format, why) in [
                ("1", "before Ringlog 0.3.0"),
                ("2", "before Ringlog 0.3.0"),
                ("2\nis_being_converted = true", "before Ringlog 0.3.0"),
                ("4", "format 4 is not one this build knows"),
            ] {
                let text = format!("format = {format}\nnode_id = 1\ncluster_id = \"c\"\n");
                std::fs::write(path.join(IDENTITY_FILES[0]), with_checksum(&text)).unwrap();
                assert_refused(path, why);
            }
        });
    }

    #[test]
    fn older_files_are_refused_even_if_the_identity_is_wrong_or_lost() {
        for (name, old, new) in
            [("log/t-0/checkpoint", "RINGCKP3", "RINGCKP4"), ("log/journal-0", "RINGJHD\x01", "RINGJHD\x02")]
        {
            with_stopped("older-files", |path, _| {
                std::fs::create_dir_all(path.join("log/t-0")).unwrap();
                std::fs::write(path.join(name), old).unwrap();
                for lost in IDENTITY_FILES.into_iter().rev() {
                    std::fs::remove_file(path.join(lost)).unwrap();
                    assert_refused(path, "before Ringlog 0.3.0");
                }
                std::fs::write(path.join(name), new).unwrap();
                DataDir::open(path, 1, None).unwrap();
            });
        }
    }

    #[test]
    fn the_data_of_kafka_is_left_alone() {
        let kafka = std::env::temp_dir().join(format!("ringlog-beside-kafka-{}", std::process::id()));
        std::fs::create_dir(&kafka).unwrap();
        std::fs::write(kafka.join(KAFKA_FILE), "version=1\n").unwrap();
        for path in [kafka.clone(), kafka.join("ringlog")] {
            assert!(DataDir::open(&path, 1, None).unwrap_err().contains("Apache Kafka has its data"));
        }
        assert_eq!(std::fs::read_dir(&kafka).unwrap().count(), 1, "nothing is written");
        std::fs::remove_dir_all(&kafka).unwrap();
    }

    #[test]
    fn the_marker_tells_the_epoch() {
        assert_eq!(parse_epoch(&format!("{EPOCH_PREFIX}17\n")), Some(BrokerEpoch(17)));
        assert_eq!(parse_epoch(&format!("{EPOCH_PREFIX}-1\n")), None, "it wasn't in a cluster");
        assert_eq!(parse_epoch("1\n"), None);
    }

    #[test]
    fn cluster_ids_differ_and_never_look_like_flags() {
        let ids: ringlog_base::SortedSet<String> = (0..1000).map(|_| new_cluster_id()).collect();
        assert_eq!(ids.len(), 1000);
        assert!(ids.iter().all(|id| id.len() == 22 && !id.starts_with('-')));
    }
}
