//! `ringlog group records`, `release`, `remove`, `pause` and `resume`: the daily work with a share group.

use super::lag::share_lag;
use super::letters::Keys;
use super::{members, share};
use crate::advice::explain;
use crate::confirm::ConfirmFlags;
use crate::contents::{Selector, place_text};
use crate::offsets::{Isolation, LATEST, Place};
use crate::report::{Cell, Report, Table};
use crate::session::{BrokerFlags, Session};
use crate::settings::{Assignment, Changes, Resource};
use crate::units::millis_text;
use clap::{Args, ValueEnum};
use ringlog_admin::groups::{Group, GroupType};
use ringlog_admin::settings::value_of;
use ringlog_admin::shares::{self, PAUSED, Position, known};
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_metrics::lag::TotalLag;
use ringlog_share::call::RecordAction;
use ringlog_share::replay::Choice;
use ringlog_share::{MemberKey, RecordState};

const MAY_BE_COPY: &str = "the topic may be a mirror's copy that isn't promoted";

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
    /// The record has used up its deliveries, and waits for a release or a removal.
    Parked = RecordState::Parked as isize,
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
    /// Don't read the records' keys from their topics.
    #[arg(long)]
    no_keys: bool,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

#[derive(Clone, Debug, Args)]
pub struct ChangeRecords {
    /// Name of the share group.
    group: String,
    /// The records, such as jobs:0@17, jobs:0@17-20, or all of jobs:0 or jobs.
    #[arg(required = true)]
    records: Vec<Choice>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    pub(crate) brokers: BrokerFlags,
}

pub(super) async fn share_group(session: &mut Session, name: &str) -> Result<Group, ClientError> {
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
        &["topic", "partition", "offset", "state", "deliveries", "for", "waits for offset", "member", "key"];
    let info = share_group(session, &flags.group).await?;
    session.select(&flags.topic).await?;
    let members: SortedMap<MemberKey, String> =
        info.members.iter().map(|it| (MemberKey::of(&it.id), it.text())).collect();
    let mut positions = share::positions(session, &flags.group, flags.limit).await?;
    let mut problems = Vec::from_iter(positions.is_empty().then(|| super::NO_PARTITION.to_owned()));
    positions.retain(|place, _| flags.topic.is_empty() || flags.topic.iter().any(|it| it.matches(place)));
    for position in positions.values_mut() {
        position.details.records.retain(|it| flags.state.is_none_or(|state| state as i8 == it.state));
    }
    let listed =
        positions.iter().flat_map(|(place, it)| it.details.records.iter().map(move |it| (place, it.offset)));
    let keys = Keys::read(session, listed.filter(|_| !flags.no_keys).collect()).await;
    let mut table = Table::new("records", COLUMNS);
    for (place, position) in &positions {
        if position.start_offset >= 0 && position.details.locks < 0 {
            problems
                .push(format!("{}: its leader doesn't list its records; {MAY_BE_COPY}", place_text(place)));
        }
        for record in &position.details.records {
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
                keys.of(place, record.offset),
            ]);
        }
    }
    let sum = |count: fn(&Position) -> i64| {
        positions.values().map(|it| known(count(it))).collect::<ringlog_metrics::Sum>()
    };
    let unfinished: TotalLag = positions.values().map(share_lag).collect();
    let report = keys.noted_in(Report { problems, ..Report::default() }).fact("unfinished", unfinished);
    let report =
        report.fact("held", sum(|it| it.details.locks)).fact("delayed", sum(|it| it.details.delayed));
    let report = report.fact("blocked", sum(|it| it.details.blocked));
    Ok(report.fact("parked", sum(|it| it.details.parked)).table(table))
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

/// Releases or removes the chosen records.
pub(super) async fn change(
    session: &mut Session,
    flags: &ChangeRecords,
    action: RecordAction,
) -> Result<Report, ClientError> {
    let group = &flags.group;
    share_group(session, group).await?;
    let positions = share::positions(session, group, 0).await?;
    let (mut ranges, mut steps) = (Vec::new(), Vec::new());
    for choice in &flags.records {
        let places: Vec<Place> =
            positions.keys().filter(|it| choice.within(it, 0).is_some()).cloned().collect();
        if places.is_empty() {
            let why = format!("group {group} doesn't consume {choice} here; {MAY_BE_COPY}");
            return Err(ClientError::Missing { what: "nothing was changed", why });
        }
        // Records that arrive after the question stay.
        for (place, end) in bounds(session, &places, LATEST).await? {
            ranges.extend(choice.within(&place, end).map(|offsets| (choice, place, offsets)));
        }
        steps.push(action.step(choice));
    }
    let (confirm, fact, kind) = match action {
        RecordAction::Release => (flags.confirm.without_loss(), "released", "held, delayed or parked"),
        RecordAction::ReleaseParked => (flags.confirm.without_loss(), "released", "parked"),
        RecordAction::Remove => (flags.confirm.clone(), "removed", "unfinished"),
    };
    if let Some(preview) = confirm.review(session, &format!("group {group}"), &steps).await? {
        return Ok(preview);
    }
    let (mut changed, mut problems) = (0, Vec::new());
    for (choice, place, offsets) in ranges {
        match session.run(shares::change_records(group, action as i8, &place, &offsets)).await {
            Ok(0) if choice.offsets.is_some() => problems.push(format!("{choice}: no record is {kind}")),
            Ok(count) => changed += count,
            Err(error) => problems.push(explain(&error)),
        }
    }
    Ok(Report { problems, ..Report::default() }.fact(fact, changed))
}

/// The start or the end of each partition. An unknown offset is an error.
pub(super) async fn bounds(
    session: &mut Session,
    places: &[Place],
    which: i64,
) -> Result<SortedMap<Place, i64>, ClientError> {
    let found = session.list_offsets(places, which, Isolation::ReadUncommitted).await?;
    let bound = |place: &Place| match found.get(place) {
        Some(Some(offset)) => Ok((place.clone(), *offset)),
        _ => Err(ClientError::Missing {
            what: "offset",
            why: format!("{} doesn't report it", place_text(place)),
        }),
    };
    places.iter().map(bound).collect()
}
