//! `ringlog doctor`: says what is wrong with a cluster or soon will be, and what to change.
//!
//! A Ringlog broker judges its whole cluster from the conditions that the nodes report. `doctor` adds what only a
//! client can see: whether the advertised addresses work, and its own clock. If no broker has such a report, `doctor`
//! collects what the Kafka protocol tells, and has it judged by the same code (`ringlog-diagnosis`).
//!
//! | file | duty |
//! |---|---|
//! | `gather`, `groups` | collect facts with the Kafka protocol |
//! | `rights` | which requests the user may send |

pub(crate) mod gather;
mod groups;
mod rights;

use super::session::Session;
use crate::activity::likely_addresses;
use crate::advice::explain;
use crate::report::pretty_json;
use ringlog_base::escape::printable;
use ringlog_client::ClientError;
use ringlog_diagnosis::{DiskUse, FINDINGS_PAGE, Facts, Finding, Kind, Level, Report, judge};
use ringlog_io::World as _;
use ringlog_rt::get_page;
use ringlog_wire::generated::metadata_response::MetadataResponse;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

/// Time limit for each request. A broker that needs longer is in trouble.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for a report. A broker waits twice for brokers that hang, and may have to measure for 2 s.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// No further broker is asked for a report after this time, and groups are watched until the second time at most.
const ASKING_MAX: Duration = Duration::from_secs(30);
const WATCHING_MAX: Duration = Duration::from_secs(52);

/// Maximum number of admin addresses to try if the user hasn't named an address.
const ADDRESSES_MAX: usize = 4;

/// What to print, and the exit status.
pub(super) struct Diagnosis {
    pub(super) text: String,
    pub(super) status: u8,
}

/// Examines the cluster. `admin` is the value of `--admin`, if given.
pub(super) async fn run(
    session: &mut Session,
    as_json: bool,
    admin: Option<&str>,
) -> Result<Diagnosis, ClientError> {
    session.limit_calls(CALL_TIMEOUT);
    let begun = session.world.mono();
    let metadata = session.metadata(None).await;
    let mut facts = Facts { bootstrap: session.bootstrap().to_vec(), ..Facts::default() };
    if let Ok(metadata) = &metadata {
        gather::layout(session, metadata, &mut facts).await;
    }
    let findings = match (ask_for_report(session, &facts, admin, begun + ASKING_MAX), metadata) {
        (Ok((report, asked_ms)), metadata) => {
            let mut findings = report.with_outside_view(&facts, asked_ms);
            if let Err(error) = metadata {
                let problem = format!("This command can't use the cluster as a client: {}", explain(&error));
                let advice = "If no other finding explains that, correct --bootstrap or --command-config.";
                let effect = "Other clients with the same settings fail too.";
                let at = findings.partition_point(|finding| finding.level == Level::Error);
                findings.insert(at, Kind::Address.error(problem, effect, advice));
            }
            findings
        }
        (Err(problem), metadata) => {
            gather::all(session, &metadata?, &mut facts, begun + WATCHING_MAX).await;
            let note = Kind::Unknown.warning(
                "Nobody looked at certificates, limits, damage, clocks, or refused and throttled clients."
                    .to_owned(),
                format!("Only Ringlog brokers know that, at admin.listen, and none answers: {problem}."),
                "Name the address with --admin, or run `ringlog doctor` on the machine of a broker.",
            );
            judge(&facts).into_iter().chain([note.at(Level::Note)]).collect()
        }
    };
    let text =
        if as_json { pretty_json(&BTreeMap::from([("findings", &findings)])) } else { text(&findings) };
    Ok(Diagnosis { text, status: status(&findings) })
}

/// What fills the brokers' disks, according to a broker's report, or why no broker has answered.
pub(super) async fn disk_uses(
    session: &mut Session,
    metadata: &MetadataResponse,
    admin: Option<&str>,
) -> Result<Vec<DiskUse>, String> {
    let until = session.world.mono() + ASKING_MAX;
    let mut facts = Facts { bootstrap: session.bootstrap().to_vec(), ..Facts::default() };
    gather::layout(session, metadata, &mut facts).await;
    ask_for_report(session, &facts, admin, until).map(|(report, _)| report.disks)
}

/// Requests a broker's report. Returns it with this machine's wall clock before and after the request.
fn ask_for_report(
    session: &Session,
    facts: &Facts,
    admin: Option<&str>,
    until: Duration,
) -> Result<(Report, (i64, i64)), String> {
    let login = session.page_login.clone();
    let (login, addresses) = match admin {
        Some(admin) => (login, vec![admin.to_owned()]),
        None => (login.for_guessed_address(), guessed_addresses(facts)),
    };
    // A guessed address may belong to another cluster. Without the cluster's ID, a known port has to do as evidence.
    let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
    let is_wanted = |report: &Report| match facts.layout.cluster.as_str() {
        "" => {
            admin.is_some()
                || report.addresses.iter().any(|it| facts.bootstrap.iter().any(|own| port(own) == port(it)))
        }
        cluster => report.cluster == cluster,
    };
    let (mut problems, mut doubtful) = (Vec::new(), None);
    for address in addresses.iter().take_while(|_| session.world.mono() < until) {
        let before = session.world.wall_ms();
        let text = get_page(address, FINDINGS_PAGE, &login, PAGE_TIMEOUT).map_err(|error| error.to_string());
        let asked_ms = (before, session.world.wall_ms());
        match text.map(|text| serde_json::from_str::<Report>(&text)) {
            Ok(Ok(report)) if report.cluster.is_empty() => {
                problems.push(format!("{address} is starting or too busy"))
            }
            Ok(Ok(report)) if !is_wanted(&report) => {
                problems.push(format!("{address} belongs to another cluster"))
            }
            Ok(Ok(report)) if report.is_doubtful() => {
                doubtful = doubtful.or(Some((report, asked_ms)));
            }
            Ok(Ok(report)) => return Ok((report, asked_ms)),
            Ok(Err(_)) => problems.push(format!("{address}: no Ringlog broker of this version")),
            Err(problem) => problems.push(format!("{address}: {problem}")),
        }
    }
    doubtful.ok_or_else(|| problems.join("; "))
}

/// The likely admin addresses. Those of brokers that have answered come first, because a broker that hangs costs time.
fn guessed_addresses(facts: &Facts) -> Vec<String> {
    let answering = facts.layout.brokers.iter().filter(|broker| !facts.unreachable.contains_key(&broker.id));
    let known: Vec<String> =
        answering.flat_map(|it| it.addresses.clone()).chain(facts.bootstrap.clone()).collect();
    let mut addresses = likely_addresses(&known);
    addresses.truncate(ADDRESSES_MAX);
    addresses
}

/// The exit status: 0 without problems, 3 with warnings, 1 with errors.
fn status(findings: &[Finding]) -> u8 {
    match findings.iter().map(|finding| finding.level).min() {
        None | Some(Level::Note) => 0,
        Some(Level::Warning) => 3,
        Some(Level::Error) => 1,
    }
}

fn text(findings: &[Finding]) -> String {
    let mut out = String::new();
    for Finding { level, problem, effect, advice, .. } in findings {
        let level = match level {
            Level::Error => "ERROR",
            Level::Warning => "WARNING",
            Level::Note => "NOTE",
        };
        let _ = writeln!(out, "{level:<9}{}", printable(problem));
        for line in [effect, advice] {
            let _ = writeln!(out, "{:9}{}", "", printable(line));
        }
        out.push('\n');
    }
    let count = |level| findings.iter().filter(|finding| finding.level == level).count();
    let _ = match (count(Level::Error), count(Level::Warning)) {
        (0, 0) => writeln!(out, "Nothing found."),
        (errors, warnings) => writeln!(out, "Errors: {errors}. Warnings: {warnings}."),
    };
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_finding_decides_the_exit_status() {
        let error = Kind::Damage.error("a\x1b".to_owned(), "b", "c");
        let [warning, note] = [Level::Warning, Level::Note].map(|level| error.clone().at(level));
        let both = [warning, error];
        assert_eq!([status(&[]), status(&both[..1]), status(&both)], [0, 3, 1]);
        assert!(text(&both).contains("ERROR    a\\u{1b}\n         b\n         c\n"), "{}", text(&both));
        assert!(text(&both).ends_with("Errors: 1. Warnings: 1.\n"));
        let note = [note];
        assert!(status(&note) == 0 && text(&note).ends_with("Nothing found.\n"));
    }
}
