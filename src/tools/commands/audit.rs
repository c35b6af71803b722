//! `ringlog audit`: the audit logs of all brokers as one list (`docs/guide/audit.md`).

use super::position::{Position, time_text};
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_admin::cluster;
use ringlog_audit::Entry;
use ringlog_base::{Order, plural};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;

#[derive(Clone, Debug, Args)]
pub struct ListAudit {
    /// Only entries from this time on: an age such as 2h, or a time such as 2027-01-05T09:00.
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    since: Option<Position>,
    /// Only what this user has done.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only entries whose action, name or details have this text.
    #[arg(long, value_name = "TEXT")]
    about: Option<String>,
    /// Show at most this many entries, the newest.
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 10_000)]
    limit: usize,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

fn parse_since(text: &str) -> Result<Position, &'static str> {
    let time = text.parse().ok().filter(|it| matches!(it, Position::Ago(_) | Position::Time(_)));
    time.ok_or("must be an age such as 2h, or a time such as 2027-01-05T09:00")
}

impl ListAudit {
    fn selects(&self, it: &Entry) -> bool {
        let is_user =
            |name: &String| it.author.user == *name || it.author.user.strip_prefix("User:") == Some(name);
        let is_about = |text: &String| {
            [&it.action, &it.name, &it.details.to_string()].iter().any(|it| it.contains(text))
        };
        self.user.as_ref().is_none_or(is_user) && self.about.as_ref().is_none_or(is_about)
    }
}

pub(crate) async fn run(session: &mut Session, flags: &ListAudit) -> Result<Report, ClientError> {
    let since_ms = match flags.since {
        Some(Position::Ago(age)) => {
            session.world.wall_ms().saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX))
        }
        Some(Position::Time(ms)) => ms,
        _ => 0,
    };
    let (since, mut entries, mut problems, mut found) =
        (time_text(since_ms).unwrap_or_default(), Vec::new(), Vec::new(), 0);
    for broker in session.run(cluster::describe(true)).await?.brokers {
        let (id, mut cursor, mut damaged) = (broker.broker_id, Some(String::new()), 0_usize);
        if broker.is_fenced {
            problems.push(format!("the entries of broker {id} are missing, because it is down"));
            continue;
        }
        while let Some(at) = cursor.take() {
            let (lines, next) = match session.run(cluster::read_audit_log(id, &at, since_ms)).await {
                Ok(page) => page,
                Err(error) => {
                    problems.push(format!("broker {id}: {}", super::advice::explain(&error)));
                    break;
                }
            };
            cursor = next;
            for line in lines.split(|it| *it == b'\n').filter(|it| !it.is_empty()) {
                match serde_json::from_slice::<Entry>(line) {
                    Ok(it) if it.time >= since && flags.selects(&it) => {
                        entries.push(it);
                        found += 1;
                    }
                    Ok(_) => {}
                    Err(_) => damaged += 1,
                }
            }
            if entries.len() > flags.limit.saturating_mul(2) {
                keep_newest(&mut entries, flags.limit);
            }
        }
        if damaged > 0 {
            eprintln!(
                "ringlog: broker {id} has {}, as a crash or a full disk leaves them",
                plural(damaged, "torn line")
            );
        }
    }
    keep_newest(&mut entries, flags.limit);
    let report = Report { problems, ..Report::default() };
    let report =
        if found > entries.len() { report.fact("older entries", found - entries.len()) } else { report };
    Ok(report.table(table(entries)))
}

fn keep_newest(entries: &mut Vec<Entry>, limit: usize) {
    entries.order_by_key(|it| it.time.clone());
    entries.drain(..entries.len().saturating_sub(limit));
}

fn table(entries: Vec<Entry>) -> Table {
    let columns =
        &["time", "broker", "user", "host", "client", "action", "name", "result", "count", "details"];
    let mut table = Table::new("entries", columns);
    for Entry { time, broker, author, action, name, details, result, count, .. } in entries {
        let count = count.map_or(1, u64::cast_signed);
        let details =
            if details.is_null() { Cell::Missing } else { Cell::Formatted(details.to_string(), details) };
        let [time, user, host, client, action, name, result] =
            [time, author.user, author.host, author.client, action, name, result].map(Cell::from);
        table.row([time, broker.into(), user, host, client, action, name, result, count.into(), details]);
    }
    table
}
