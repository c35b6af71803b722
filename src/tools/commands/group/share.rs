//! The start offsets of share groups, which take the place of committed offsets.

use super::lag::{GroupLag, Logs, Standings, of_share, share_lag};
use crate::contents::place_text;
use crate::offsets::Place;
use crate::report::{Cell, Table};
use crate::session::Session;
use crate::units::millis_text;
use ringlog_admin::shares::{self, Position, known};
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_metrics::lag::TotalLag;

/// The partitions for which a group has a state. Each position lists `listed_records` of each state.
pub(super) async fn positions(
    session: &mut Session,
    group: &str,
    listed_records: i32,
) -> Result<SortedMap<Place, Position>, ClientError> {
    Ok(session.run(shares::positions(group, listed_records)).await?.into_iter().collect())
}

/// The sum of the lag, the lag of each partition, and the problems if there are any. Only Ringlog has the columns after the lag.
pub(super) async fn tables(session: &mut Session, group: &str) -> Result<GroupLag, ClientError> {
    const COLUMNS: &[&str] = &[
        "topic",
        "partition",
        "start offset",
        "end offset",
        "lag",
        "oldest",
        "locks",
        "delayed",
        "blocked",
        "redeliveries",
        "dead letters",
        "given up",
        "estimated",
    ];
    let positions = positions(session, group, 0).await?;
    let mut standings: Standings =
        positions.iter().map(|(place, it)| (place.clone(), of_share(it))).collect();
    let logs = Logs::of(session, &mut [&mut standings]).await?;
    let (mut offsets, mut problems) =
        (Table::new("offsets", COLUMNS), Table::new("problems", &["partition", "problem"]));
    for (place, position @ Position { start_offset, lag, details, .. }) in &positions {
        let age = |ms: i64| Cell::Formatted(millis_text(ms.unsigned_abs() / 1000 * 1000), ms.into());
        let mut row = vec![
            place.0.as_str().into(),
            place.1.into(),
            known(*start_offset).into(),
            logs.of_partition(place, standings[place]).map(|it| it.end).into(),
            share_lag(position).map(|it| TotalLag::from(Some(it))).into(),
            known(details.oldest_age_ms).filter(|_| *lag > 0).map(age).into(),
        ];
        let counts = [
            details.locks,
            details.delayed,
            details.blocked,
            details.redeliveries,
            details.dead_letters,
            details.given_up,
        ];
        row.extend(counts.map(|count| known(count).into()));
        row.push(details.is_lag_estimate.into());
        offsets.rows.push(row);
        if !details.problem.is_empty() {
            problems.row([place_text(place).into(), details.problem.as_str().into()]);
        }
    }
    let tables = if problems.rows.is_empty() { vec![offsets] } else { vec![offsets, problems] };
    Ok(GroupLag { total: logs.total(&standings), tables, problems: logs.into_problems() })
}
