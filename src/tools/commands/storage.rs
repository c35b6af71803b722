//! `ringlog cluster erase` and `give-up`. Each sends a request to a broker, follows the broker's reports, and then
//! withdraws the request.

use super::activity::AdminFlags;
use super::advice::explain;
use super::confirm::{ConfirmFlags, counted};
use super::doctor;
use super::report::{Cell, Report, Table};
use super::session::{BrokerFlags, Session};
use clap::Args;
use ringlog_admin::cluster;
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_diagnosis::{StorageWork, names};
use ringlog_io::Runtime as _;
use std::time::Duration;

/// The time between two requests for a report.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// A command stops waiting when the reports haven't changed for this long. A broker can restart in that time.
const STALL_MAX: Duration = Duration::from_mins(2);

/// How often `erase` repeats a request that another command has removed.
const ATTEMPTS_MAX: u32 = 10;

/// The arguments of `ringlog cluster erase`.
#[derive(Clone, Debug, Args)]
pub struct Erase {
    /// IDs of the brokers. The default is all brokers.
    #[arg(value_name = "BROKER")]
    ids: Vec<i32>,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
    #[command(flatten)]
    admin: AdminFlags,
}

/// The arguments of `ringlog cluster give-up`.
#[derive(Clone, Debug, Args)]
pub struct GiveUp {
    /// ID of the broker.
    #[arg(value_name = "BROKER")]
    id: i32,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
    #[command(flatten)]
    admin: AdminFlags,
}

type Brokers = SortedMap<i32, StorageWork>;

async fn look(session: &mut Session, flags: &AdminFlags) -> Result<Brokers, ClientError> {
    let (answer, admin) =
        (session.metadata(Some(&[])).await?, flags.admin.clone().or_else(|| session.admin.clone()));
    let why = match doctor::broker_report(session, &answer, admin.as_deref()).await {
        Ok(report) if !report.storage.is_empty() => return Ok(report.storage),
        Ok(_) => "the broker that answers is too old for this command".to_owned(),
        Err(why) => why,
    };
    Err(ClientError::Missing {
        what: "no report",
        why: format!("{why}; name a broker's admin.listen with --admin"),
    })
}

/// Waits until all brokers meet a condition, or stall. Keeps the last complete report of each broker in `brokers`.
async fn follow(
    session: &mut Session,
    flags: &AdminFlags,
    brokers: &mut Brokers,
    is_done: &dyn Fn(&StorageWork) -> bool,
    describe: fn(&StorageWork) -> String,
) {
    let mut changed = session.world.mono();
    while !brokers.values().all(is_done) && session.world.mono() < changed + STALL_MAX {
        session.world.sleep(LOOK_PAUSE).await;
        for (id, now) in look(session, flags).await.unwrap_or_default() {
            if let Some(known) =
                brokers.get_mut(&id).filter(|it| now.is_complete && **it != now && !is_done(it))
            {
                eprintln!("broker {id}: {}", if is_done(&now) { "done".to_owned() } else { describe(&now) });
                (*known, changed) = (now, session.world.mono());
            }
        }
    }
}

fn silent(id: i32) -> String {
    format!("broker {id} doesn't run, or is starting")
}

fn bytes_left(work: &StorageWork) -> Cell {
    Cell::Bytes(i64::try_from(work.bytes_left).unwrap_or(i64::MAX))
}

pub(crate) async fn erase(session: &mut Session, command: &Erase) -> Result<Report, ClientError> {
    let all = look(session, &command.admin).await?;
    let ids = if command.ids.is_empty() { all.keys().copied().collect() } else { command.ids.clone() };
    let (request, mut asked, mut problems) =
        ((session.world.random() >> 1).max(1), Brokers::new(), Vec::new());
    for id in ids {
        if !all.get(&id).is_some_and(|it| it.is_complete) {
            problems.push(silent(id));
        } else if let Err(error) = session.run(cluster::erase(id, Some(request))).await {
            problems.push(format!("broker {id}: {}", explain(&error)));
        } else {
            asked.insert(id, StorageWork::default());
        }
    }
    if asked.is_empty() {
        return Ok(Report { problems, ..Report::default() });
    }
    // Another command may replace the request. Its result counts too, unless it is from before this command began.
    let earlier: Vec<u64> = all.values().filter_map(|it| it.request).collect();
    let is_done = |it: &StorageWork| it.erased.is_some_and(|done| done != 0 && !earlier.contains(&done));
    let is_withdrawn = |it: &StorageWork| it.is_complete && it.request.is_none();
    for _ in 0..ATTEMPTS_MAX {
        let describe = |it: &StorageWork| format!("{} of journal files left", bytes_left(it));
        follow(session, &command.admin, &mut asked, &|it| is_done(it) || is_withdrawn(it), describe).await;
        if !asked.values().any(is_withdrawn) {
            break;
        }
        // The other command has finished between two looks, and has removed the request.
        for (id, work) in asked.iter_mut().filter(|(_, it)| is_withdrawn(it)) {
            session.run(cluster::erase(*id, Some(request))).await?;
            *work = StorageWork::default();
        }
    }
    let mut table = Table::new("brokers", &["broker", "erased", "left bytes"]);
    for (id, work) in asked {
        let left = if work.is_complete { bytes_left(&work) } else { Cell::Missing };
        table.row([id.into(), (is_done(&work) && work.kept.is_empty()).into(), left]);
        if !is_done(&work) {
            let why = if work.files.is_empty() {
                "`ringlog doctor` may say why".to_owned()
            } else {
                format!("it waits for {}", names(&work.files))
            };
            problems.push(format!("broker {id} makes no progress, and keeps trying; {why}"));
            continue;
        }
        if !work.kept.is_empty() {
            problems.push(format!("broker {id} may still have deleted records in {}", names(&work.kept)));
        }
        problems.extend(session.run(cluster::erase(id, None)).await.err().map(|error| explain(&error)));
    }
    Ok(Report { problems, ..Report::default() }.table(table))
}

pub(crate) async fn give_up(session: &mut Session, command: &GiveUp) -> Result<Report, ClientError> {
    let (id, mut brokers) = (command.id, look(session, &command.admin).await?);
    let unchanged = |why| ClientError::Missing { what: "nothing was changed", why };
    brokers.retain(|other, it| *other == id && it.is_complete);
    let describe = |it: &StorageWork| format!("repairing; {} without files", counted(it.logs, "partition"));
    follow(session, &command.admin, &mut brokers, &|it| !it.is_repairing, describe).await;
    let shown = brokers.get(&id).ok_or_else(|| unchanged(silent(id)))?.clone();
    if shown.tokens.is_empty() {
        return Err(unchanged(format!("broker {id} waits for no missing file")));
    }
    if let Some(preview) = command.confirm.review(session, &format!("broker {id}"), &losses(&shown)).await? {
        return Ok(preview);
    }
    session.run(cluster::give_up(id, &shown.tokens)).await?;
    let is_done =
        |it: &StorageWork| !it.is_repairing && !it.tokens.iter().any(|token| shown.tokens.contains(token));
    follow(session, &command.admin, &mut brokers, &is_done, describe).await;
    session.run(cluster::give_up(id, &[])).await?;
    let (now, report) = (&brokers[&id], Report::default().fact("broker", id));
    let problem = match (now.tokens.is_empty(), now.is_repairing) {
        (true, false) => return Ok(report.fact("given up", &shown.files[..])),
        (true, true) => format!("broker {id} is still repairing its logs; `ringlog doctor` names them"),
        (false, _) => format!("broker {id} still waits for {}; run the command again", names(&now.files)),
    };
    Ok(Report { problems: vec![problem], ..report })
}

/// The totals come first, because the list of partitions may be shortened.
fn losses(work: &StorageWork) -> Vec<String> {
    let (mut lines, online) =
        (vec![format!("the records in {}", names(&work.files))], work.logs.saturating_sub(work.offline));
    if online > 0 {
        let (offsets, logs) = (counted(work.offsets, "offset"), counted(online, "partition"));
        lines.push(format!("in all {offsets} of {logs}, which consumers will skip"));
    }
    if work.offline > 0 {
        let logs = counted(work.offline, "offline partition");
        lines
            .push(format!("any number of records of {logs}, whose last offsets may be given to new records"));
    }
    lines.push("any transaction whose outcome only these files have, which is aborted".to_owned());
    [lines, work.losses.clone()].concat()
}
