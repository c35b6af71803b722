//! `ringlog group records`, `pause`, `resume` and `replay`: the daily work with a share group.

use super::{members, share};
use crate::confirm::{ConfirmFlags, counted, named};
use crate::consume::brokers::consumer_conf;
use crate::contents::{Selector, partitions_of, place_text};
use crate::offsets::{EARLIEST, Isolation, LATEST, Place};
use crate::report::{Cell, Report, Table};
use crate::session::{BrokerFlags, Session};
use crate::settings::{Assignment, Changes, Resource};
use crate::units::millis_text;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use ringlog_admin::consumer::{Consumer, Found};
use ringlog_admin::groups::{self, Group, GroupType};
use ringlog_admin::partitions;
use ringlog_admin::retry::is_leader_moving;
use ringlog_admin::routing::Transport as _;
use ringlog_admin::settings::value_of;
use ringlog_admin::shares::{LETTERS_TOPIC, PAUSED, Position, known};
use ringlog_base::limits::FRAME_BYTES_MAX;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_io::Runtime;
use ringlog_share::replay::{Replay, ReplayClient, Stored, position_group};
use ringlog_share::{MemberKey, RecordState};
use std::ops::Range;

/// The most records that a replay names as gone.
const GONE_NAMED_MAX: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum State {
    /// A member has the record's lock.
    Held = RecordState::Held as isize,
    /// The record waits for the time in its header, or for the pause after its release.
    Delayed = RecordState::Delayed as isize,
    /// The record waits for an earlier record of its key.
    Blocked = RecordState::Blocked as isize,
    /// The record waits for its dead letter.
    Dead = RecordState::Dead as isize,
}

#[derive(Clone, Debug, Args)]
pub struct ListRecords {
    /// Name of the share group.
    group: String,
    /// Only this topic, or one partition of it.
    #[arg(long, value_name = "TOPIC[:PARTITION]")]
    topic: Vec<Selector>,
    /// Only the records in this state.
    #[arg(long)]
    state: Option<State>,
    /// The most records of each state in each partition.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(i32).range(1..=10_000))]
    limit: i32,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct ReplayLetters {
    /// Name of the share group.
    group: String,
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

async fn share_group(session: &mut Session, name: &str) -> Result<Group, ClientError> {
    let info = members::describe(session, name).await?;
    let why = format!("{name} is a consumer group, and this command is for share groups");
    if info.kind == GroupType::Share {
        Ok(info)
    } else {
        Err(ClientError::Missing { what: "share group", why })
    }
}

pub(super) async fn records(session: &mut Session, flags: &ListRecords) -> Result<Report, ClientError> {
    const COLUMNS: &[&str] =
        &["topic", "partition", "offset", "state", "deliveries", "for", "waits for offset", "member"];
    let info = share_group(session, &flags.group).await?;
    session.select(&flags.topic).await?;
    let members: SortedMap<MemberKey, String> =
        info.members.iter().map(|it| (MemberKey::of(&it.id), it.text())).collect();
    let mut positions = share::positions(session, &flags.group, flags.limit).await?;
    positions.retain(|place, _| flags.topic.is_empty() || flags.topic.iter().any(|it| it.matches(place)));
    let (mut table, mut problems) = (Table::new("records", COLUMNS), Vec::new());
    for (place, position) in &positions {
        if position.start_offset >= 0 && position.details.locks < 0 {
            problems.push(format!("{}: its leader doesn't list its records", place_text(place)));
        }
        for record in position
            .details
            .records
            .iter()
            .filter(|it| flags.state.is_none_or(|state| state as i8 == it.state))
        {
            let time =
                |ms: i64| Cell::Formatted(millis_text(ms.unsigned_abs().next_multiple_of(1000)), ms.into());
            let member = || {
                members
                    .get(&MemberKey(record.member.cast_unsigned()))
                    .map_or("one that has left the group", String::as_str)
            };
            table.row([
                place.0.as_str().into(),
                place.1.into(),
                record.offset.into(),
                RecordState::name(record.state).into(),
                i32::from(record.deliveries).into(),
                known(record.remaining_ms).map(time).into(),
                known(record.predecessor).into(),
                (record.state == RecordState::Held as i8).then(member).into(),
            ]);
        }
    }
    let sum = |count: fn(&Position) -> i64| {
        positions.values().map(|it| known(count(it))).collect::<ringlog_metrics::Sum>()
    };
    let report = Report { problems, ..Report::default() }.fact("unfinished", sum(|it| it.lag));
    let report =
        report.fact("held", sum(|it| it.details.locks)).fact("delayed", sum(|it| it.details.delayed));
    Ok(report.fact("blocked", sum(|it| it.details.blocked)).table(table))
}

pub(super) async fn set_paused(
    session: &mut Session,
    group: &str,
    is_paused: bool,
) -> Result<Report, ClientError> {
    let (name, resource) = (PAUSED.to_owned(), Resource::Group(group.to_owned()));
    if let Err(error) = share_group(session, group).await {
        // The setting outlives a deleted group, and would pause the next group of its name.
        let settings = session.settings(&resource).await.unwrap_or_default();
        let is_set = value_of(&settings, PAUSED) == Some("true");
        if is_paused || !is_set {
            return Err(error);
        }
    }
    let changes = match is_paused {
        true => Changes { set: vec![Assignment { name, value: "true".to_owned() }], reset: Vec::new() },
        false => Changes { set: Vec::new(), reset: vec![name] },
    };
    session.change_settings(&resource, &changes).await?;
    Ok(Report::default().fact(if is_paused { "paused" } else { "resumed" }, group))
}

/// The letters of a group that no replay has passed, in each partition of their topic.
async fn unread_letters(
    session: &mut Session,
    group: &str,
) -> Result<SortedMap<Place, Range<i64>>, ClientError> {
    let settings = session.settings(&Resource::Group(group.to_owned())).await?;
    let Some(topic) = value_of(&settings, LETTERS_TOPIC).filter(|name| !name.is_empty()) else {
        let why = format!("group {group} has no {LETTERS_TOPIC}, so it has no letters");
        return Err(ClientError::Missing { what: "nothing was replayed", why });
    };
    let places: Vec<Place> = partitions_of(&[session.topic(topic).await?]).into_keys().collect();
    let replayed = session.run(groups::committed_offsets(&position_group(group), None)).await?;
    let starts = session.list_offsets(&places, EARLIEST, Isolation::ReadUncommitted).await?;
    let ends = session.list_offsets(&places, LATEST, Isolation::ReadUncommitted).await?;
    let unread = |place: Place| {
        let start = starts[&place].max(replayed.get(&place).copied()).unwrap_or(0);
        let end = ends[&place].unwrap_or(0);
        (place, start..end)
    };
    Ok(places.into_iter().map(unread).collect())
}

pub(super) async fn replay(session: &mut Session, flags: &ReplayLetters) -> Result<Report, ClientError> {
    let group = &flags.group;
    share_group(session, group).await?;
    let topics: SortedSet<String> =
        share::positions(session, group, 0).await?.into_keys().map(|(topic, _)| topic).collect();
    let target = match &flags.to {
        Some(name) => {
            Some((name.clone(), i32::try_from(session.topic(name).await?.partitions.len()).unwrap_or(1)))
        }
        None => None,
    };
    let unread = unread_letters(session, group).await?;
    let run = async |session: &mut Session, is_preview| {
        let (letters_max, now_ms) = (flags.limit.unwrap_or(u64::MAX), session.world.wall_ms());
        let (group, topics, target) = (group.clone(), topics.clone(), target.clone());
        let mut replay = Replay {
            group,
            topics,
            target,
            letters_max,
            record_bytes_max: FRAME_BYTES_MAX,
            is_preview,
            now_ms,
            ..Replay::default()
        };
        let consumer = Consumer::new(consumer_conf(Isolation::ReadUncommitted));
        let mut client = Client { session, consumer, leaders: SortedMap::new() };
        for (place, offsets) in &unread {
            replay.run(&mut client, place, offsets.clone()).await?;
        }
        Ok::<_, ClientError>(replay)
    };
    let planned = run(session, true).await?;
    let steps = planned.steps();
    if let Some(preview) =
        flags.confirm.without_loss().review(session, &format!("the letters of group {group}"), &steps).await?
    {
        return Ok(Report { problems: planned.obstacles, ..preview });
    }
    let replay = run(session, false).await?;
    let gone: Vec<String> = replay
        .gone
        .iter()
        .take(GONE_NAMED_MAX)
        .map(|(place, offset)| format!("{}@{offset}", place_text(place)))
        .collect();
    let problem = format!(
        "{} had no copy, and their topics no longer have the {}",
        counted(replay.gone.len(), "letter"),
        named("record", &gone)
    );
    let problems =
        (!gone.is_empty()).then_some(problem).into_iter().chain(replay.obstacles.clone()).collect();
    let report = Report { problems, ..Report::default() };
    Ok(report.fact("replayed", replay.letters() as usize - replay.gone.len()))
}

struct Client<'a> {
    session: &'a mut Session,
    consumer: Consumer,
    /// The leaders of the partitions that get records.
    leaders: SortedMap<Place, i32>,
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

    async fn commit(&mut self, group: &str, place: &Place, offset: i64) -> Result<(), ClientError> {
        self.session.run(groups::commit(group, &SortedMap::from([(place.clone(), offset)]), None)).await
    }
}
