//! Applies user changes that were made on the command line. `ringlog user` writes them to the data directory, which the
//! broker checks at startup and while it runs. The first user can thus be created without logging in.
//!
//! The files contain SCRAM credentials instead of passwords, but these must stay secret too.

use ringlog_base::{ErrorCode, SortedSet};
use ringlog_cluster::{Command, CommandOutcome};
use ringlog_io::{Files, IoError};
use ringlog_rt::RtWorld;
use ringlog_shard::Shard;
use ringlog_wire::{DecodeError, Reader, Writer};
use std::path::Path;
use std::time::Duration;

/// The subdirectory of the data directory that contains one file per change. The file names sort by age.
pub const FOLDER: &str = "new-users";

/// The extension of complete files.
pub const EXTENSION: &str = "change";

/// The extension of changes that the broker has refused.
pub const REFUSED_EXTENSION: &str = "refused";

/// Largest file that is read. A change of two credentials has about 500 bytes.
const FILE_BYTES_MAX: u64 = 16 * 1024;

/// Interval between checks for new files.
const INTERVAL: Duration = Duration::from_secs(1);

/// Encodes commands as the content of a change file.
#[must_use]
pub fn encode(commands: &[Command]) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.array_len(Some(commands.len()), true);
    commands.iter().for_each(|command| command.encode(&mut writer));
    writer.into_pieces().concat()
}

fn decode(mut reader: Reader, is_allowed: fn(&Command) -> bool) -> Result<Vec<Command>, DecodeError> {
    let count = reader.array_len(true)?.ok_or(DecodeError::Length)?;
    let commands = (0..count).map(|_| Command::decode(&mut reader)).collect::<Result<Vec<_>, _>>()?;
    reader.finish()?;
    if commands.iter().all(is_allowed) { Ok(commands) } else { Err(DecodeError::Value) }
}

/// Applies the waiting changes of users, and later changes as they arrive. Returns when the waiting changes are in the
/// metadata, so that the new users can log in as soon as clients are accepted.
pub(super) async fn begin(shard: &Shard, world: &RtWorld, files: Files) {
    let mut folder =
        Folder { shard: shard.clone(), world: world.clone(), files, unreadable: SortedSet::new() };
    folder.take_over().await;
    world.spawn(async move {
        loop {
            folder.world.shared().next_period(INTERVAL).await;
            folder.take_over().await;
        }
    });
}

/// The result of applying the commands in a change file.
enum Outcome {
    Done,
    /// Some commands were rejected, or there was nothing to change.
    Refused,
    /// There is no active controller, so the commands have to be retried.
    Later,
}

struct Folder {
    shard: Shard,
    world: RtWorld,
    files: Files,
    /// Unreadable files that were already logged and aren't retried.
    unreadable: SortedSet<String>,
}

impl Folder {
    async fn take_over(&mut self) {
        let files = self.files.clone();
        // Usually the folder doesn't exist.
        let Ok(names) = files.list(Path::new(FOLDER)).await else { return };
        for name in names {
            let path = Path::new(FOLDER).join(&name);
            if path.extension().is_none_or(|extension| extension != EXTENSION)
                || self.unreadable.contains(&name)
            {
                continue;
            }
            let commands = match read(&files, &path, |it| matches!(it, Command::AlterUser { .. })).await {
                Ok(commands) => commands,
                Err(problem) => {
                    tracing::error!("can't read the change of a user in {}: {problem}", path.display());
                    self.unreadable.insert(name);
                    continue;
                }
            };
            let outcome = match self.execute(commands).await {
                // The order of the changes matters, so the later files wait too.
                Outcome::Later => return,
                Outcome::Done => files.remove(&path).await,
                // `ringlog user` sees the new extension and reports the refusal.
                Outcome::Refused => files.rename(&path, &path.with_extension(REFUSED_EXTENSION)).await,
            };
            if let Err(error) = outcome {
                tracing::warn!(%error, "a change of a user will be made again");
            }
        }
    }

    async fn execute(&self, commands: Vec<Command>) -> Outcome {
        let (mut changed, mut refused) = (false, false);
        for command in commands {
            let Command::AlterUser { name, .. } = &command else { continue };
            let name = name.clone();
            match self.shard.command_of("Local:data-dir", command).await {
                CommandOutcome::Refused(refusal) => match refusal.error {
                    ErrorCode::RequestTimedOut => return Outcome::Later,
                    // Removing a user deletes the credentials of all SCRAM mechanisms, and the user may not have all of
                    // them.
                    ErrorCode::ResourceNotFound => {}
                    _ => {
                        refused = true;
                        tracing::error!(user = ?name, "the user isn't changed: {}", refusal.message);
                    }
                },
                _ => {
                    changed = true;
                    tracing::info!(user = ?name, "changed a user, as `ringlog user` asked for");
                }
            }
        }
        if changed && !refused { Outcome::Done } else { Outcome::Refused }
    }
}

pub(super) async fn read(
    files: &Files,
    path: &Path,
    is_allowed: fn(&Command) -> bool,
) -> Result<Vec<Command>, String> {
    let io = |error: IoError| error.to_string();
    let file = files.open(path).await.map_err(io)?;
    let size = file.size().await.map_err(io)?;
    if size > FILE_BYTES_MAX {
        return Err(format!("it has more than {FILE_BYTES_MAX} bytes"));
    }
    let size = usize::try_from(size).expect("it was checked");
    let content = file.read(0, size).await.map_err(io)?;
    decode(Reader::new(content), is_allowed).map_err(|error| error.to_string())
}
