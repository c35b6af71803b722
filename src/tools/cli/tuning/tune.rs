//! `ringlog tune`: proposes settings for this machine, applies them, and restores the former values.
#![expect(clippy::disallowed_methods, reason = "this command runs no shard")]

use crate::args::TuneFlags;
use crate::check::needs;
use ringlog_host::tune::{
    BrokerUser, Change, Outcome, Snapshot, apply, outcomes_to_text, plan, plan_to_text, undo, undo_to_text,
    undoable,
};
use ringlog_host::{BrokerNeeds, gather_below};
use ringlog_rt::print_line;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Exit status if changes are proposed. `ringlog check` uses the same status for warnings.
const PROPOSES: u8 = 3;

/// Runs the command and returns the exit status.
///
/// # Errors
/// Messages for the operator.
pub(crate) fn tune(flags: &TuneFlags) -> Result<u8, Vec<String>> {
    let root = flags.root.as_path();
    let failed = |problem| vec![problem];
    if flags.undo {
        let changes = undoable(root).map_err(failed)?;
        if flags.dry_run || changes.is_empty() {
            print_line(&undo_to_text(&changes));
            return Ok(0);
        }
        let done = undo(root).map_err(failed)?;
        return report(done.iter().map(|(change, outcome)| (change, outcome)));
    }
    let needs = needs(&flags.config)?;
    let facts = gather_below(root, &needs);
    let earlier = undoable(root).map_err(failed)?;
    let user = broker_user(root, &needs).map_err(failed)?;
    let plan = plan(&facts, &Snapshot::read(root, &facts), &user, &earlier, flags.persist);
    print_line(&plan_to_text(&plan));
    let changes: Vec<Change> = plan.changes().cloned().collect();
    if changes.is_empty() {
        return Ok(0);
    }
    if flags.dry_run || !flags.apply {
        print_line(
            "\nNothing was changed. To set this, run `ringlog tune --apply` as root. Add --persist to keep it when the",
        );
        print_line("machine restarts. `ringlog tune --undo` puts the former settings back.");
        return Ok(PROPOSES);
    }
    let outcomes = apply(root, &changes).map_err(|why| vec![format!("nothing was changed: {why}")])?;
    print_line("");
    report(changes.iter().zip(&outcomes))
}

fn report<'a>(outcomes: impl Iterator<Item = (&'a Change, &'a Outcome)>) -> Result<u8, Vec<String>> {
    let (text, failed) = outcomes_to_text(outcomes);
    print_line(&text);
    // The printed text already explains the failure.
    if failed == 0 { Ok(0) } else { Err(Vec::new()) }
}

/// The owner of the data directory. If the directory doesn't exist yet, this is the user who runs the command, with or
/// without `sudo`.
fn broker_user(root: &Path, needs: &BrokerNeeds) -> Result<BrokerUser, String> {
    let sudo = || Some((number("SUDO_UID")?, number("SUDO_GID")?));
    let owner = |path: &Path| std::fs::metadata(path).map(|found| (found.uid(), found.gid()));
    let known = owner(&needs.data_dir).ok().or_else(sudo);
    let (id, group) = match known {
        Some(known) => known,
        None => owner(Path::new("/proc/self")).map_err(|error| format!("/proc/self: {error}"))?,
    };
    let users = std::fs::read_to_string(root.join("etc/passwd")).unwrap_or_default();
    Ok(BrokerUser { name: name_of(&users, id), is_root: id == 0, group })
}

fn number(variable: &str) -> Option<u32> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Looks up a user's name in the text of `/etc/passwd`. For users that aren't listed, such as LDAP users, returns
/// `:UID`, which limits.conf(5) accepts.
fn name_of(users: &str, id: u32) -> String {
    let name = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(id)).then(|| name.to_owned())
    });
    name.unwrap_or_else(|| format!(":{id}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_named_as_in_the_limits_of_pam() {
        let users = "root:x:0:0:root:/root:/bin/sh\nkafka:x:77:78::/:/bin/false\nbroken\n";
        assert_eq!((name_of(users, 77), name_of(users, 78)), ("kafka".to_owned(), ":78".to_owned()));
    }
}
