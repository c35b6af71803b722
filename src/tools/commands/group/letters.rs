//! `ringlog group letters`, `replay` and `skip-letters`: the dead letters of a share group.

use super::queue::{bounds, share_group};
use super::share;
use crate::advice::explain;
use crate::confirm::{ConfirmFlags, counted, named};
use crate::consume::brokers::consumer_conf;
use crate::contents::{partitions_of, place_text};
use crate::offsets::{EARLIEST, Isolation, LATEST, Place};
use crate::report::{Cell, Report, Table};
use crate::session::{BrokerFlags, Session};
use crate::settings::Resource;
use bytes::Bytes;
use clap::Args;
use ringlog_admin::consumer::{Consumer, Found};
use ringlog_admin::lock::GroupLock;
use ringlog_admin::partitions;
use ringlog_admin::retry::is_leader_moving;
use ringlog_admin::routing::Transport as _;
use ringlog_admin::settings::value_of;
use ringlog_admin::shares::{self, LETTERS_TOPIC};
use ringlog_base::limits::FRAME_BYTES_MAX;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_io::Runtime;
use ringlog_share::replay::{Choice, Mode, Passed, Replay, ReplayClient, Stored, position_group, read_keys};
use std::time::Duration;

/// The most records that a replay names as gone.
const GONE_NAMED_MAX: usize = 20;

/// How long a command waits for another replay. That is longer than the lock of an interrupted one lasts by default.
const LOCK_WAIT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Args)]
pub struct ListLetters {
    /// Name of the share group.
    group: String,
    /// Only the letters of these records, such as jobs:0@17, jobs:0@17-20, jobs:0 or jobs.
    records: Vec<Choice>,
    /// List at most this many letters.
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: u32,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct ReplayLetters {
    /// Name of the share group.
    group: String,
    /// Only the letters of these records, such as jobs:0@17, jobs:0@17-20, jobs:0 or jobs.
    records: Vec<Choice>,
    /// Write the records to this topic, instead of their own. Other groups of their own topics then don't get them again.
    #[arg(long, value_name = "TOPIC")]
    to: Option<String>,
    /// Replay at most this many letters.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct SkipLetters {
    /// Name of the share group.
    group: String,
    /// The letters in the dead-letter topic, such as failed:0@17, failed:0@17-20, failed:0 or failed.
    #[arg(required = true)]
    letters: Vec<Choice>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

/// For each partition of a group's letters: what replays have passed, and the partition's end.
type Progress = SortedMap<Place, (Passed, i64)>;

async fn progress(session: &mut Session, group: &str) -> Result<Progress, ClientError> {
    share_group(session, group).await?;
    let settings = session.settings(&Resource::Group(group.to_owned())).await?;
    let Some(topic) = value_of(&settings, LETTERS_TOPIC).filter(|name| !name.is_empty()) else {
        let why = format!("group {group} has no {LETTERS_TOPIC}, so it has no letters");
        return Err(ClientError::Missing { what: "dead letters", why });
    };
    let places: Vec<Place> = partitions_of(&[session.topic(topic).await?]).into_keys().collect();
    let committed = session.run(shares::replay_positions(&position_group(group), topic)).await?;
    let (starts, ends) = (bounds(session, &places, EARLIEST).await?, bounds(session, &places, LATEST).await?);
    let of = |it: &Place| (it.clone(), (Passed::read(committed.get(&it.1), starts[it]), ends[it]));
    Ok(places.iter().map(of).collect())
}

async fn refuse_copy(session: &mut Session, progress: &Progress) -> Result<(), ClientError> {
    let Some((topic, _)) = progress.keys().next() else { return Ok(()) };
    let obstacle = session.storage(Some(topic)).await?.replay_obstacle(topic);
    obstacle.map_or(Ok(()), |why| Err(ClientError::Missing { what: "nothing was changed", why }))
}

/// Waits until no other command replays or skips the group's letters.
async fn lock(session: &mut Session, group: &str) -> Result<GroupLock, ClientError> {
    let mut lock = GroupLock::new(position_group(group), session.world.random());
    let (until, mut has_told) = (session.world.mono() + LOCK_WAIT, false);
    while session.may_retry(until) {
        let now = session.world.mono();
        if let Some(epoch) = session.run(lock.take()).await? {
            lock.note_held(epoch, now);
            return Ok(lock);
        } else if !std::mem::replace(&mut has_told, true) {
            eprintln!("ringlog: waiting, because another replay of the group runs, or was just interrupted");
        }
        session.pause().await;
    }
    Err(ClientError::Missing {
        what: "nothing was changed",
        why: format!("another replay of group {group} is running"),
    })
}

/// Changes the position of a group's replays under its lock. `change` gets the position as it is by then.
async fn with_lock<T>(
    session: &mut Session,
    group: &str,
    change: impl AsyncFnOnce(&mut Client<'_>, Progress) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let lock = lock(session, group).await?;
    let mut client = Client { lock: Some(lock), ..Client::new(session) };
    let outcome = match progress(client.session, group).await {
        Ok(progress) => change(&mut client, progress).await,
        Err(error) => Err(error),
    };
    if let Some(lock) = &client.lock {
        // Otherwise the lock ends with its session.
        _ = client.session.run(lock.release()).await;
    }
    outcome
}

fn plan(group: &str, records: &[Choice], letters_max: u64) -> Replay {
    let chosen = records.iter().map(|it| (it.clone(), false)).collect();
    Replay {
        group: group.to_owned(),
        chosen,
        letters_max,
        record_bytes_max: FRAME_BYTES_MAX,
        ..Replay::default()
    }
}

async fn run(
    client: &mut Client<'_>,
    plan: &Replay,
    mode: Mode,
    progress: &Progress,
) -> Result<Replay, ClientError> {
    let mut replay = Replay { mode, now_ms: client.session.world.wall_ms(), ..plan.clone() };
    for (place, (passed, end)) in progress {
        replay.run(client, place, passed.clone(), *end).await?;
    }
    Ok(replay)
}

pub(super) async fn list(session: &mut Session, flags: &ListLetters) -> Result<Report, ClientError> {
    let progress = progress(session, &flags.group).await?;
    let plan = plan(&flags.group, &flags.records, u64::from(flags.limit) + 1);
    let Replay { mut listed, obstacles, expired, .. } =
        run(&mut Client::new(session), &plan, Mode::List, &progress).await?;
    let has_more = listed.len() > flags.limit as usize;
    listed.truncate(flags.limit as usize);
    let uncopied = listed.iter().filter(|it| !it.has_copy).map(|it| (&it.record.0, it.record.1));
    let keys = Keys::read(session, uncopied.collect()).await;
    let mut table = Table::new("letters", &["letter", "record", "key"]);
    let name = |((topic, index), offset): &(Place, i64)| Cell::from(format!("{topic}:{index}@{offset}"));
    for it in listed {
        let key = if it.has_copy { it.key.into() } else { keys.of(&it.record.0, it.record.1) };
        table.row([name(&it.letter), name(&it.record), key]);
    }
    let report = keys.noted_in(Report { problems: obstacles, ..Report::default() });
    Ok(with_expired(report, &expired).fact("has more", has_more).table(table))
}

fn with_expired(report: Report, expired: &[String]) -> Report {
    if expired.is_empty() { report } else { report.fact("expired", expired) }
}

pub(super) async fn skip(session: &mut Session, flags: &SkipLetters) -> Result<Report, ClientError> {
    let group = &flags.group;
    let before = progress(session, group).await?;
    refuse_copy(session, &before).await?;
    let mut losses = Vec::new();
    for choice in &flags.letters {
        if before.iter().all(|(place, (_, end))| choice.within(place, *end).is_none_or(|it| it.is_empty())) {
            let why = format!("the dead-letter topic of group {group} has no {choice}");
            return Err(ClientError::Missing { what: "nothing was changed", why });
        }
        losses.push(format!("no replay will run the letters of {choice}"));
    }
    if let Some(preview) =
        flags.confirm.review(session, &format!("the letters of group {group}"), &losses).await?
    {
        return Ok(preview);
    }
    let skip = async |client: &mut Client<'_>, now: Progress| {
        let mut expired = Vec::new();
        for (place, (passed, _)) in now {
            // Letters that have come since the question stay.
            let (mut after, end) = (passed.clone(), before.get(&place).map_or(0, |(_, end)| *end));
            flags.letters.iter().for_each(|choice| after.add(choice.within(&place, end).unwrap_or_default()));
            if after != passed {
                expired.extend(passed.expired(&place));
                client.commit(&place, &after).await?;
            }
        }
        Ok(expired)
    };
    let expired = with_lock(session, group, skip).await?;
    let names: Vec<String> = flags.letters.iter().map(Choice::to_string).collect();
    Ok(with_expired(Report::default().fact("skipped", &names[..]), &expired))
}

pub(super) async fn replay(session: &mut Session, flags: &ReplayLetters) -> Result<Report, ClientError> {
    let group = &flags.group;
    let progress = progress(session, group).await?;
    refuse_copy(session, &progress).await?;
    let mut plan = plan(group, &flags.records, flags.limit.unwrap_or(u64::MAX));
    plan.topics = share::positions(session, group, 0).await?.into_keys().map(|(topic, _)| topic).collect();
    if let Some(name) = &flags.to {
        plan.target =
            Some((name.clone(), i32::try_from(session.topic(name).await?.partitions.len()).unwrap_or(1)));
    }
    for topic in plan.destinations() {
        plan.hazards.extend(session.run(shares::replay_hazard(&topic)).await?.map(|why| (topic, why)));
    }
    let counted = run(&mut Client::new(session), &plan, Mode::Count, &progress).await?;
    let subject = format!("the letters of group {group}");
    if let Some(preview) = flags.confirm.without_loss().review(session, &subject, &counted.steps()).await? {
        return Ok(Report { problems: problems(&counted), ..preview });
    }
    let write = async |client: &mut Client<'_>, mut now: Progress| {
        // Letters that have come since the question stay.
        now.iter_mut().for_each(|(place, (_, end))| *end = progress.get(place).map_or(0, |(_, end)| *end));
        run(client, &plan, Mode::Write, &now).await
    };
    let replay = with_lock(session, group, write).await?;
    let report = Report { problems: problems(&replay), ..Report::default() };
    Ok(report.fact("replayed", replay.letters() as usize - replay.gone.len()))
}

fn problems(replay: &Replay) -> Vec<String> {
    let gone = replay
        .gone
        .iter()
        .take(GONE_NAMED_MAX)
        .map(|(place, offset)| format!("{}@{offset}", place_text(place)));
    let gone: Vec<String> = gone.collect();
    let problem = format!(
        "{} had no copy, and their topics no longer have the {}",
        counted(replay.gone.len(), "letter"),
        named("record", &gone)
    );
    let has_read_all = replay.obstacles.is_empty() && replay.letters() < replay.letters_max;
    let missed =
        replay.chosen.iter().filter(|(it, is_found)| has_read_all && it.offsets.is_some() && !is_found);
    let missed = missed.map(|(it, _)| format!("{it} has no letter that waits for a replay"));
    (!gone.is_empty())
        .then_some(problem)
        .into_iter()
        .chain(replay.expired.clone())
        .chain(replay.obstacles.clone())
        .chain(missed)
        .collect()
}

/// The keys of listed records. They are fetched as by any consumer, so a user without Read on the topic doesn't see them.
#[derive(Default)]
pub(super) struct Keys {
    found: SortedMap<Place, SortedMap<i64, Option<String>>>,
    /// Why the keys of some topics can't be read.
    failures: SortedMap<String, String>,
}

impl Keys {
    pub(super) async fn read(session: &mut Session, records: Vec<(&Place, i64)>) -> Self {
        let mut wanted: SortedMap<&Place, SortedSet<i64>> = SortedMap::new();
        for (place, offset) in records {
            wanted.entry(place).or_default().insert(offset);
        }
        let (mut keys, mut client) = (Keys::default(), Client::new(session));
        for (place, offsets) in wanted {
            if !keys.failures.contains_key(&place.0) {
                match read_keys(&mut client, place, &offsets).await {
                    Ok(found) => drop(keys.found.insert(place.clone(), found)),
                    Err(error) => drop(keys.failures.insert(place.0.clone(), explain(&error))),
                }
            }
        }
        keys
    }

    pub(super) fn of(&self, place: &Place, offset: i64) -> Cell {
        self.found.get(place).and_then(|keys| keys.get(&offset)?.clone()).into()
    }

    pub(super) fn noted_in(&self, report: Report) -> Report {
        let reasons: Vec<String> = self.failures.values().cloned().collect();
        if reasons.is_empty() { report } else { report.fact("unknown keys", &reasons[..]) }
    }
}

struct Client<'a> {
    session: &'a mut Session,
    consumer: Consumer,
    /// The leaders of the partitions that get records.
    leaders: SortedMap<Place, i32>,
    /// Only a client that has the lock may write.
    lock: Option<GroupLock>,
}

impl<'a> Client<'a> {
    fn new(session: &'a mut Session) -> Self {
        Client {
            session,
            consumer: Consumer::new(consumer_conf(Isolation::ReadUncommitted)),
            leaders: SortedMap::new(),
            lock: None,
        }
    }

    async fn keep_lock(&mut self) -> Result<(), ClientError> {
        let now = self.session.world.mono();
        if let Some(lock) = &mut self.lock
            && let Some(renewal) = lock.renew(now)
        {
            lock.note_held(self.session.run(renewal).await?, now);
        }
        Ok(())
    }
}

impl ReplayClient for Client<'_> {
    type Error = ClientError;

    async fn fetch(&mut self, place: &Place, offset: i64, bytes: i32) -> Result<Stored, ClientError> {
        self.consumer.set_partition_bytes_max(bytes);
        Ok(match self.consumer.read(self.session, place, offset).await? {
            Found::Batches(batches, _) => Stored::Batches(batches),
            Found::Deleted(start) => Stored::AbsentUpto(start),
            Found::End(_) => Stored::AbsentUpto(i64::MAX),
        })
    }

    async fn produce(&mut self, place: &Place, batch: Bytes) -> Result<(), ClientError> {
        let until = self.session.retry_until();
        loop {
            self.keep_lock().await?;
            if !self.leaders.contains_key(place) {
                let leader = self.session.leaders(std::slice::from_ref(place)).await?.into_keys().next();
                self.leaders.extend(leader.map(|leader| (place.clone(), leader)));
            }
            match self.session.run(partitions::write(self.leaders[place], place, batch.clone())).await {
                Err(ClientError::Refused { code, .. })
                    if is_leader_moving(code) && self.session.back_off(until).await => {}
                other => return other.map(drop),
            }
            self.leaders.remove(place);
        }
    }

    async fn commit(&mut self, place: &Place, passed: &Passed) -> Result<(), ClientError> {
        self.keep_lock().await?;
        let lock = self.lock.as_ref().expect("a client that writes has the lock");
        self.session.run(lock.commit(place, passed.offset(), &passed.metadata())).await
    }
}
