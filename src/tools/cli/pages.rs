//! The commands that print a page for operators: `top`, `slow`, `metrics`, `group lag` and `group why`.

use crate::sources;
use ringlog_base::escape::printable_lines;
use ringlog_commands::Task;
use ringlog_commands::pages::{PageFlags, Pages, Scope};
use ringlog_commands::top::Top;
use ringlog_rt::print_line;
use std::io::IsTerminal as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

/// The socket of a broker on this machine, if the user means that broker. Flags decide first, then a data directory in
/// the environment, then a cluster in the environment or the current context. The default data directory comes last.
fn local_socket(flags: &PageFlags) -> Result<Option<PathBuf>, Vec<String>> {
    let names_files = flags.local.data_dir.is_some() || flags.local.config.is_some();
    match (names_files, flags.brokers.name_cluster() || flags.admin.admin.is_some()) {
        (true, true) => {
            return Err(vec![
                "name either a cluster (--bootstrap, --admin) or a data directory, not both".to_owned(),
            ]);
        }
        (false, true) => return Ok(None),
        (_, false) => {}
    }
    let (dir, is_named) = sources::data_dir(&flags.local)?;
    let socket = ringlog_pages::socket_path(&dir);
    // A broker that was killed leaves its socket behind.
    let is_meant = is_named
        || !flags.brokers.has_cluster().map_err(|problem| vec![problem])?
            && UnixStream::connect(&socket).is_ok();
    Ok(is_meant.then_some(socket))
}

fn locate(flags: &PageFlags, scope: Scope) -> Result<Pages, Vec<String>> {
    match local_socket(flags)? {
        Some(socket) => Ok(Pages::at_socket(&socket)),
        None => Pages::of_cluster(flags, scope),
    }
}

/// Prints a page, and returns it. `missing` is the problem if the broker doesn't have it.
fn print_page(flags: &PageFlags, scope: Scope, page: &str, missing: String) -> Result<String, Vec<String>> {
    if flags.brokers.json {
        return Err(vec!["--json: this command prints only text".to_owned()]);
    }
    let text = locate(flags, scope)?.get(page).and_then(|text| text.ok_or(missing));
    let text = text.map_err(|problem| vec![problem])?;
    // The text may come from another machine.
    print_line(&if std::io::stdout().is_terminal() { printable_lines(&text) } else { text.as_str().into() });
    Ok(text)
}

pub(super) fn top(flags: &Top) -> Result<(), Vec<String>> {
    ringlog_commands::top::run(flags, locate(&flags.pages, Scope::Cluster)?)
}

pub(super) fn print_broker_page(flags: &PageFlags, page: &str) -> Result<(), Vec<String>> {
    print_page(flags, Scope::Broker, page, format!("the server at this address has no page {page}")).map(drop)
}

/// Prints the lag of a group. A Ringlog broker's page has more detail, but the Kafka protocol works with any cluster.
pub(super) fn group_lag(group: &str, flags: &PageFlags) -> Result<(), Vec<String>> {
    let names_page =
        flags.admin.admin.is_some() || flags.local.data_dir.is_some() || flags.local.config.is_some();
    if names_page || !flags.brokers.json && local_socket(flags)?.is_some() {
        if flags.brokers.json {
            return Err(vec!["--json: not with --admin, --data-dir or --config".to_owned()]);
        }
        let page = print_page(flags, Scope::Cluster, &ringlog_pages::lag_path(group), unknown_group(group))?;
        return ringlog_pages::is_whole_lag(&page)
            .then_some(())
            .ok_or_else(|| vec!["the lag of some partitions isn't known".to_owned()]);
    }
    ringlog_commands::run(Task::Lag { group: group.to_owned(), brokers: flags.brokers.clone() })
}

pub(super) fn group_why(group: &str, flags: &PageFlags) -> Result<(), Vec<String>> {
    print_page(flags, Scope::Cluster, &ringlog_pages::rebalances_path(group), unknown_group(group)).map(drop)
}

fn unknown_group(group: &str) -> String {
    format!("no broker that answers knows anything about a group {group}")
}
