//! Begins the restore that `ringlog restore` has prepared. The command leaves a file in the new data directory of one broker.

use crate::new_users;
use futures_lite::future::poll_once;
use ringlog_base::ErrorCode;
use ringlog_cluster::{Command, CommandOutcome, TierCommand};
use ringlog_io::{Files, IoError};
use ringlog_rt::RtWorld;
use ringlog_shard::Shard;
use std::path::Path;

pub use ringlog_shard::{CLOCK_FILE, clock_file_at};

/// The file in the data directory. It has `TierCommand::BeginRestore`, as `new_users::encode` writes it.
pub const FILE: &str = "restore";

/// Whether a broker has run in a data directory.
#[must_use]
pub fn was_used(data_dir: &Path) -> bool {
    data_dir.join(crate::data_dir::LOG_DIR).exists()
}

/// Returns when the metadata knows of the restore, so that no client of this broker can create a topic before.
///
/// # Errors
/// The text is for the operator. The broker must not go on as a part of an empty cluster.
pub(super) async fn begin(shard: &Shard, world: &RtWorld, files: &Files) -> Result<(), String> {
    let path = Path::new(FILE);
    if let Err(IoError::NotFound(_)) = files.open(path).await {
        return Ok(());
    }
    let failed = |why: String| {
        format!(
            "the restore can't begin: {why}. To start without it, remove the file {FILE} from the data directory"
        )
    };
    let commands =
        new_users::read(files, path, |it| matches!(it, Command::Tier(TierCommand::BeginRestore { .. })))
            .await;
    for command in commands.map_err(failed)? {
        while let CommandOutcome::Refused(refusal) = shard.command(command.clone()).await {
            if refusal.error != ErrorCode::RequestTimedOut || poll_once(world.stopping()).await.is_some() {
                return Err(failed(refusal.message));
            }
        }
    }
    // A repeated command changes nothing.
    _ = files.remove(path).await;
    Ok(())
}
