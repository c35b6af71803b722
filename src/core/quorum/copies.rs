//! Reads the metadata log from the two copies that a voter keeps. Both files get the same frames, and a write is
//! durable once it is in both. So if one file is damaged, the other still has every entry and vote that the voter has
//! acknowledged.
//!
//! A single file can't reveal every fault: an outdated file looks valid, and an erased last frame looks like a torn
//! write.

use super::effects::LogEntry;
use super::log_file::{Damage, HEAD_BYTES, LogContent, LogFileError, frame_at, read_log};
use bytes::Bytes;
use ringlog_base::NodeId;
use ringlog_base::limits::BLOCK_BYTES;

/// The log that results from merging the two files.
#[derive(Debug)]
pub struct MergedLog {
    /// The log. It reports `damage` only if both files lack a frame that one of them must have had.
    pub log: LogContent,
    /// The valid frames.
    pub frames: Bytes,
    /// Whether each file has exactly these frames.
    pub is_intact: [bool; 2],
}

impl MergedLog {
    /// Orders the logs of a node's several directories. The greatest is the newest.
    #[must_use]
    pub fn rank(&self) -> impl Ord + use<> {
        let is_used = !self.frames.is_empty() || self.log.damage.is_some();
        (progress(&self.log), is_used, self.log.damage.is_none())
    }

    /// Whether two logs of a quorum's only voter have forked: `other` has an entry that this log lacks. A single voter never
    /// truncates its log, so an outdated copy would be a prefix. Entries that a snapshot has replaced aren't compared.
    #[must_use]
    pub fn has_diverged_from(&self, other: &MergedLog) -> bool {
        let (own, other) = (&self.log, &other.log);
        let first = own.snapshot.as_ref().map_or(0, |it| it.index) + 1;
        let differs = |entry: &LogEntry| {
            let at = entry.index.checked_sub(first).and_then(|at| usize::try_from(at).ok());
            at.is_some_and(|at| own.entries.get(at) != Some(entry))
        };
        let is_alone = |log: &LogContent| log.newest_members().voters().count() == 1;
        is_alone(own)
            && is_alone(other)
            && own.damage.is_none()
            && (other.last() > own.last() || other.entries.iter().any(differs))
    }
}

/// Reads a log from its files. A file that is missing or can't be read is given as empty.
///
/// # Errors
/// A file is the log of another node or of a newer build, or neither file is a log.
pub fn read_copies(files: &[Bytes; 2], node: NodeId) -> Result<MergedLog, LogFileError> {
    let [first, second] = files;
    if first == second {
        let log = read_log(first, node)?;
        let (frames, is_intact) = (splice(first, second), [log.damage.is_none(); 2]);
        return Ok(MergedLog { log, frames, is_intact });
    }
    let read_alone = |file| match read_log(file, node) {
        Err(LogFileError::Foreign) => Ok(None),
        read => read.map(Some),
    };
    let alone = [read_alone(first)?, read_alone(second)?];
    let read_spliced = |frames: Bytes| read_log(&frames, node).map(|log| (log, frames));
    let (one, other) = (read_spliced(splice(first, second))?, read_spliced(splice(second, first))?);
    let (mut log, frames) = if progress(&other.0) > progress(&one.0) { other } else { one };
    if frames.is_empty() && alone.contains(&None) {
        return Err(LogFileError::Foreign);
    }
    let is_intact = [0, 1].map(|nth| {
        let has_no_more = alone[nth].as_ref().is_some_and(|it| it.damage.is_none() && it.end == log.end);
        has_no_more && files[nth].starts_with(&frames)
    });
    let has_intact_file = is_intact.contains(&true) && !frames.is_empty();
    for file in alone.iter().flatten() {
        let Some(damage) = file.damage else { continue };
        let is_lost = match damage.is_at_end {
            true => damage.position >= log.end && !has_intact_file,
            false => damage.last > log.last() || file.term > log.term,
        };
        if is_lost {
            let last = damage.last.max(log.damage.map_or(log.last(), |known| known.last));
            log.damage = Some(Damage { last, ..damage });
            if (file.term, file.vote.is_some()) > (log.term, log.vote.is_some()) {
                (log.term, log.vote) = (file.term, file.vote);
            }
        }
    }
    Ok(MergedLog { log, frames, is_intact })
}

/// Extends a running CRC-32C of a file with more bytes. The initial `crc` is 0.
#[must_use]
pub fn extend_crc(crc: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc, bytes)
}

/// A sort key that shows which of two copies of a voter's log is newer. The copies begin with different frames if only
/// one file was rewritten.
fn progress(log: &LogContent) -> impl Ord + use<> {
    (log.term, log.commit, log.last(), log.vote.is_some(), log.end)
}

/// Returns the chain of valid frames from the start of `file`. Frames that `file` lacks are taken from `spare` if
/// possible.
fn splice(file: &Bytes, spare: &Bytes) -> Bytes {
    let (mut frames, mut last_crc) = (Vec::new(), 0);
    loop {
        let at = frames.len();
        let next =
            |file| frame_at(file, at).filter(|frame| frame.previous_crc == last_crc).map(|it| (file, it));
        let Some((source, frame)) = next(file).or_else(|| next(spare)) else { return frames.into() };
        frames.extend_from_slice(&source[at..at + HEAD_BYTES + frame.body.len()]);
        frames.resize(frames.len().next_multiple_of(BLOCK_BYTES), 0);
        last_crc = frame.crc;
    }
}
