//! `ringlog user`: creates, changes and removes users that authenticate by SASL.
#![expect(clippy::disallowed_methods, reason = "this command runs no shard")]

use super::sources;
use crate::args::{ConfigFlags, UserCommand};
use bytes::Bytes;
use ringlog_admin::users;
use ringlog_base::limits::USER_BYTES_MAX;
use ringlog_cluster::{Command, CredentialChange};
use ringlog_commands::Task;
use ringlog_commands::pages::DataDirFlags;
use ringlog_node::restore::was_used;
use ringlog_node::{new_users, refuse_kafka};
use ringlog_rt::print_line;
use ringlog_rt::{create_folder, get_page_unix, random_secret, write_private_file};
use ringlog_security::sasl::{ITERATIONS_DEFAULT, ScramCredential, ScramMechanism};
use ringlog_wire::generated::AlterUserScramCredentialsRequest;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How often to poll whether a running broker has applied the change, and the pause between polls.
const CHECKS_MAX: u32 = 100;
const CHECK_PAUSE: Duration = Duration::from_millis(100);

/// Runs the command.
///
/// # Errors
/// Messages for the operator.
pub(super) fn run(command: &UserCommand) -> Result<(), Vec<String>> {
    let (name, brokers, flags, changes, removal) = match command {
        UserCommand::List(brokers) => return ringlog_commands::run(Task::ListUsers(brokers.clone())),
        UserCommand::Add { name, password_file, mechanisms, brokers, flags } => {
            (name, brokers, flags, add(password_file, mechanisms), None)
        }
        UserCommand::Remove { name, confirm, brokers, flags } => {
            (name, brokers, flags, Ok(ScramMechanism::ALL.map(Change::Remove).into()), Some(confirm.clone()))
        }
    };
    let changes = check_name(name).and(changes).map_err(|problem| vec![problem])?.into_iter();
    let is_for_cluster = match flags.are_given() || sources::data_dir(&DataDirFlags::default())?.1 {
        true => brokers.name_cluster(),
        false => brokers.has_cluster().map_err(|problem| vec![problem])?,
    };
    if !is_for_cluster {
        let loss = format!("user {name}: all credentials, connections and delegation tokens");
        if let Some(confirm) = removal
            && !confirm
                .review_without_cluster(&format!("user {name}"), &[loss])
                .map_err(|problem| vec![problem])?
        {
            return Ok(());
        }
        let commands: Vec<Command> = changes.map(|change| change.command(name)).collect();
        return hand_over(&commands, flags).map_err(|problem| vec![problem]);
    }
    if flags.are_given() {
        return Err(vec![
            "name either a running cluster (--bootstrap) or a data directory, not both".to_owned(),
        ]);
    }
    let requests = changes.map(|change| change.request(name)).collect();
    ringlog_commands::run(Task::AlterUser { name: name.clone(), requests, removal, brokers: brokers.clone() })
}

/// A change of a user's credential for one mechanism.
enum Change {
    Set { mechanism: ScramMechanism, salt: Bytes, password: String },
    Remove(ScramMechanism),
}

impl Change {
    /// Converts the change to a command that is stored in a data directory.
    fn command(self, name: &str) -> Command {
        let change = match self {
            Change::Set { mechanism, salt, password } => {
                let salted = mechanism.salt_password(password.as_bytes(), &salt, ITERATIONS_DEFAULT);
                CredentialChange::Set(ScramCredential::from_salted_password(
                    mechanism,
                    &salted,
                    salt,
                    ITERATIONS_DEFAULT,
                ))
            }
            Change::Remove(mechanism) => CredentialChange::Remove(mechanism),
        };
        Command::AlterUser { name: name.into(), change }
    }

    /// Converts the change to a request for a running cluster.
    fn request(self, name: &str) -> AlterUserScramCredentialsRequest {
        match self {
            Change::Set { mechanism, salt, password } => users::setting(name, mechanism, &password, salt),
            Change::Remove(mechanism) => users::removal(name, mechanism),
        }
    }
}

fn check_name(name: &str) -> Result<(), String> {
    let is_valid = (1..=USER_BYTES_MAX).contains(&name.len()) && !name.contains('\0');
    if is_valid { Ok(()) } else { Err(format!("a user's name has 1 to {USER_BYTES_MAX} bytes")) }
}

fn add(password_file: &Path, mechanisms: &[String]) -> Result<Vec<Change>, String> {
    let password = ringlog_rt::read_password(password_file)?;
    let mechanisms = if mechanisms.is_empty() {
        ScramMechanism::ALL.to_vec()
    } else {
        mechanisms.iter().map(|name| mechanism(name)).collect::<Result<_, _>>()?
    };
    let change = |mechanism| Change::Set {
        mechanism,
        salt: Bytes::copy_from_slice(&random_secret()),
        password: password.clone(),
    };
    Ok(mechanisms.into_iter().map(change).collect())
}

fn mechanism(name: &str) -> Result<ScramMechanism, String> {
    let found = ScramMechanism::ALL.into_iter().find(|mechanism| mechanism.name() == name);
    let known = || ScramMechanism::ALL.map(ScramMechanism::name).join(", ");
    found
        .ok_or_else(|| format!("--mechanism {name}: must be one of {}; all of them serve for PLAIN", known()))
}

fn write_change(dir: &Path, commands: &[Command]) -> Result<PathBuf, String> {
    refuse_kafka(dir)?;
    let folder = dir.join(new_users::FOLDER);
    let failed = |path: &Path, error: std::io::Error| format!("{}: {error}", path.display());
    create_folder(&folder).map_err(|error| failed(&folder, error))?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let path = folder.join(format!("{:020}.{}", now.as_nanos(), new_users::EXTENSION));
    write_private_file(&path, &new_users::encode(commands)).map_err(|error| failed(&path, error))?;
    Ok(path)
}

/// Writes the commands to the first log directory that works. If the broker is running, waits until it has executed them.
fn hand_over(commands: &[Command], flags: &ConfigFlags) -> Result<(), String> {
    let dirs: Vec<PathBuf> = sources::layers(flags).log_dirs().into_iter().map(PathBuf::from).collect();
    // Beside a directory with data, an empty one may be a mount point without its disk, where no broker would look.
    let is_new = !dirs.iter().any(|dir| was_used(dir));
    let mut written = Err(String::new());
    for dir in dirs.iter().filter(|dir| is_new || was_used(dir)) {
        written = written.or_else(|_| write_change(dir, commands));
    }
    let path = written?;
    if dirs.iter().all(|dir| get_page_unix(&ringlog_pages::socket_path(dir), "/metrics").is_err()) {
        print_line("the change will be made when the broker with this data directory starts");
        return Ok(());
    }
    for _ in 0..CHECKS_MAX {
        if !path.exists() {
            let refused = std::fs::remove_file(path.with_extension(new_users::REFUSED_EXTENSION)).is_ok();
            if refused {
                return Err(
                    "nothing was changed: there is no such user, or the broker's log says why".to_owned()
                );
            }
            print_line("done");
            return Ok(());
        }
        std::thread::sleep(CHECK_PAUSE);
    }
    Err("the broker hasn't made the change yet; its log may say why".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mechanisms_are_named_as_in_kafka() {
        assert_eq!(mechanism("SCRAM-SHA-512"), Ok(ScramMechanism::Sha512));
        assert!(mechanism("PLAIN").is_err_and(|why| why.contains("SCRAM-SHA-256, SCRAM-SHA-512")));
    }
}
