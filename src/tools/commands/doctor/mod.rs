//! `ringlog doctor`: says what is wrong with a cluster or soon will be, and what to change.
//!
//! | file | duty |
//! |---|---|
//! | `facts` | what is known about the cluster |
//! | `gather`, `groups` | ask the brokers for it |
//! | `availability`, `damage`, `design`, `clients`, `load`, `clocks` | pure functions, one for each problem |
//! | `finding` | a problem, and how it is printed |

mod availability;
mod clients;
mod clocks;
mod damage;
mod design;
mod facts;
mod finding;
mod gather;
mod groups;
mod load;

use super::session::Session;
use facts::Facts;
use finding::{Finding, Findings, names};
use ringlog_client::ClientError;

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
    let findings = judge(&gather::gather(session, admin).await?);
    let text = if as_json { findings.json() } else { findings.text() };
    Ok(Diagnosis { text, status: findings.status() })
}

/// Runs all checks. Errors come before warnings; otherwise the findings keep the order of the checks.
fn judge(facts: &Facts) -> Findings {
    let mut findings: Vec<Finding> = availability::judges().iter().filter_map(|judge| judge(facts)).collect();
    let others = design::judges().into_iter().chain(clients::judges()).chain(load::judges());
    findings.extend(damage::judge(facts));
    findings.extend(clocks::judge(facts));
    findings.extend(others.flat_map(|judge| judge(facts)));
    findings.extend(not_examined(facts));
    findings.extend(not_asked(facts));
    findings.sort_by_key(|finding| finding.level);
    Findings(findings)
}

/// A note about the checks that were skipped because no broker's `/activity` page could be read.
fn not_asked(facts: &Facts) -> Option<Finding> {
    const WHAT: &str = "Nobody looked at the load of single clients, at the brokers' clocks, and at who makes groups \
                        rebalance";
    if let Some(problem) = &facts.no_activity {
        return Some(Finding::note(
            format!("{WHAT}."),
            format!("Only Ringlog brokers know that, at admin.listen, and none answers: {problem}."),
            "Name the address with --admin, or run `ringlog doctor` on the machine of a broker.",
        ));
    }
    let told = facts.activity.brokers();
    let silent: Vec<i32> = facts.up().into_iter().filter(|id| !told.contains(id)).collect();
    (!silent.is_empty()).then(|| {
        Finding::note(
            format!("{WHAT} on broker {}.", names(&silent)),
            "The broker that was asked got no answer from there.",
            "Run `ringlog doctor` again, or name that broker with --admin.",
        )
    })
}

fn not_examined(facts: &Facts) -> Option<Finding> {
    let all = &facts.unknown;
    (!all.is_empty()).then(|| {
        Finding::warning(
            format!("Not everything could be examined: {}.", names(all)),
            "There may be problems that aren't listed here.",
            "Run `ringlog doctor` again when this is solved.",
        )
    })
}
