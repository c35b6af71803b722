//! Rewrites the checkpoint of a log.

use crate::old::{Marks, decode_checkpoint};
use crate::{at, replace, sync};
use ringlog_base::limits::{BATCH_HEADER_BYTES, FRAME_BYTES_MAX};
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, Checkpoint, SegmentInfo};
use ringlog_log::scan::Scan;
use ringlog_log::segment::SegmentName;
use ringlog_wire::batch::BatchMeta;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The error number of a bad sector.
const EIO: i32 = 5;

/// Whether an error shows damage, which the broker repairs, and not a problem that the operator has to solve first.
fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(EIO)
}

/// Reads the checkpoint in a log's directory. `None` if it is missing, damaged, or converted already.
pub(crate) fn read_old(dir: &Path) -> io::Result<Option<(Checkpoint, Marks)>> {
    let path = dir.join(CHECKPOINT_FILE_NAME);
    match std::fs::read(&path) {
        Err(error) if is_damage(&error) => Ok(None),
        read => Ok(decode_checkpoint(read.map_err(at(&path))?.into()).ok()),
    }
}

/// Rewrites the checkpoint of a log whose batches are all in its segment files.
pub(crate) fn rewrite(dir: &Path, key: TopicPartition) -> io::Result<()> {
    // An interrupted conversion may have ended between its rename and its flush.
    let Some((mut checkpoint, _)) = read_old(dir)? else { return sync(dir) };
    if let Some(last) = checkpoint.segments.last_mut() {
        let path = dir.join(SegmentName::plain(last.info.base_offset).file_name());
        match File::open(&path).and_then(|file| extend(&file, &mut last.info, checkpoint.durable)) {
            // The segment then ends before `durable`, which tells the broker that the rest is damaged.
            Err(error) if is_damage(&error) => {}
            outcome => outcome.map_err(at(&path))?,
        }
    }
    replace(dir, CHECKPOINT_FILE_NAME, &checkpoint.encode(key))
}

/// Moves the end of a segment over the valid batches below `durable`. 0.2.0 ended the last segment before its last
/// block, to make a start read that block.
fn extend(file: &File, segment: &mut SegmentInfo, durable: Offset) -> io::Result<()> {
    let SegmentInfo { next_offset, has_offset_gaps, .. } = *segment;
    let mut scan =
        Scan { next_offset, epoch: LeaderEpoch(-1), epoch_max: LeaderEpoch(i32::MAX), has_offset_gaps };
    while segment.next_offset < durable {
        let mut batch = vec![0; BATCH_HEADER_BYTES];
        file.read_exact_at(&mut batch, segment.end)?;
        // Compression by the broker can make a batch somewhat larger than its request.
        let Some(meta) = BatchMeta::read(&batch).filter(|meta| meta.bytes <= 2 * FRAME_BYTES_MAX) else {
            break;
        };
        batch.resize(meta.bytes, 0);
        file.read_exact_at(&mut batch, segment.end)?;
        if scan.take(&batch, true).is_err() || scan.next_offset > durable {
            break;
        }
        (segment.next_offset, segment.end) = (scan.next_offset, segment.end + meta.bytes as u64);
    }
    Ok(())
}
