//! Carries out moves of replicas, a few partitions at a time, and prints the progress.

use super::places::Change;
use super::throttle;
use crate::session::Session;
use ringlog_admin::moves::{self, Factor, Moving};
use ringlog_admin::{Place, Refusal};
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;
use ringlog_metrics::Sum;
use std::time::Duration;

/// Timeout of the request that starts partition reassignments, in ms.
const TIMEOUT_MS: i32 = 30_000;

/// The most partitions in one request that cancels moves.
const CANCELS_MAX: usize = 1000;

/// Time between two checks of the moves in progress.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

/// Time between two lines about the progress.
const PROGRESS_PAUSE: Duration = Duration::from_secs(5);

/// If no move has ended for this long, the progress names the brokers that the moves wait for.
const LONG_WAIT: Duration = Duration::from_secs(30);

/// Moves replicas, a few partitions at a time, and prints the progress to standard error. If the command is
/// interrupted, the cluster completes the moves that have begun, and their throttle stays.
pub(super) async fn carry_out(
    session: &mut Session,
    changes: Vec<Change>,
    at_once: u16,
    factor: Factor,
    rate: Option<i64>,
) -> Result<(), ClientError> {
    let Some(rate) = rate.filter(|_| !changes.is_empty()) else {
        return move_in_turn(session, changes, at_once, factor).await;
    };
    let mut topics = throttle::topics_of(&changes);
    throttle::set(session, &changes, rate).await?;
    let moved = move_in_turn(session, changes, at_once, factor).await;
    let others = under_way(session).await?;
    topics.retain(|topic| others.keys().all(|(other, _)| other != topic));
    moved.and(throttle::remove(session, Some(&topics)).await)
}

async fn move_in_turn(
    session: &mut Session,
    changes: Vec<Change>,
    at_once: u16,
    factor: Factor,
) -> Result<(), ClientError> {
    let (count, bytes) = (changes.len(), changes.iter().map(|it| it.bytes_to_copy().exact()).collect());
    let begun = session.world.mono();
    let mut progress = Progress { begun, told: begun, advanced: (0, begun), count, bytes };
    let mut waiting = changes.into_iter().peekable();
    let mut moving: SortedMap<(String, i32), i64> = SortedMap::new();
    let (mut done, mut done_bytes) = (0, 0);
    while waiting.peek().is_some() || !moving.is_empty() {
        let room = usize::from(at_once).saturating_sub(moving.len());
        let next: Vec<Change> = waiting.by_ref().take(room).collect();
        if !next.is_empty() {
            begin(session, &next, factor).await?;
        }
        moving.extend(next.into_iter().map(|change| {
            let bytes = change.bytes_to_copy().lower_bound();
            ((change.topic, change.partition), bytes)
        }));
        let under_way = under_way(session).await?;
        moving.retain(|place, bytes| {
            let stays = under_way.contains_key(place);
            if !stays {
                (done, done_bytes) = (done + 1, done_bytes + *bytes);
            }
            stays
        });
        let awaited = moving.keys().flat_map(|place| &under_way[place].adding).copied().collect();
        progress.tell(session.world.mono(), (done, done_bytes), &awaited);
        if !moving.is_empty() {
            session.world.sleep(LOOK_PAUSE).await;
        }
    }
    Ok(())
}

pub(super) async fn begin(
    session: &mut Session,
    changes: &[Change],
    factor: Factor,
) -> Result<(), ClientError> {
    reassign(session, changes, Some(factor)).await?.into_iter().next().map_or(Ok(()), |it| Err(it.into()))
}

pub(super) async fn cancel(session: &mut Session, changes: &[Change]) -> Result<Vec<Refusal>, ClientError> {
    let mut refusals = Vec::new();
    for changes in changes.chunks(CANCELS_MAX) {
        refusals.extend(reassign(session, changes, None).await?);
    }
    Ok(refusals)
}

/// Begins moves or, without a `factor`, cancels them.
async fn reassign(
    session: &mut Session,
    changes: &[Change],
    factor: Option<Factor>,
) -> Result<Vec<Refusal>, ClientError> {
    let changes = changes.iter().map(|it| ((it.topic.clone(), it.partition), factor.map(|_| it.to.clone())));
    let operation =
        moves::reassign(&changes.collect::<Vec<_>>(), factor.unwrap_or(Factor::Changes), TIMEOUT_MS);
    // A move may end just before it is cancelled.
    let has_ended = ErrorCode::NoReassignmentInProgress.code();
    Ok(session.run(operation).await?.into_iter().filter(|refusal| refusal.code != has_ended).collect())
}

/// Lists the partition reassignments in progress.
pub(super) async fn under_way(session: &mut Session) -> Result<SortedMap<Place, Moving>, ClientError> {
    Ok(session.run(moves::list(TIMEOUT_MS)).await?.into_iter().collect())
}

/// Prints the progress of the moves.
struct Progress {
    begun: Duration,
    told: Duration,
    /// The number of partitions that have moved, and when it last grew.
    advanced: (usize, Duration),
    count: usize,
    bytes: Sum,
}

impl Progress {
    /// `awaited` has the brokers that are getting replicas.
    fn tell(&mut self, now: Duration, (done, bytes): (usize, i64), awaited: &SortedSet<i32>) {
        if done > self.advanced.0 {
            self.advanced = (done, now);
        }
        if now.saturating_sub(self.told) >= PROGRESS_PAUSE && done < self.count {
            self.told = now;
            eprintln!("{}{}", self.line(now, done, bytes), self.wait(now, awaited).unwrap_or_default());
        }
    }

    /// A move to a broker that is down, or whose disk is offline or full, waits without an error.
    fn wait(&self, now: Duration, awaited: &SortedSet<i32>) -> Option<String> {
        let brokers: Vec<String> = awaited.iter().map(|id| format!("broker {id}")).collect();
        (now >= self.advanced.1 + LONG_WAIT && !brokers.is_empty()).then(|| {
            format!("; waiting for {} (`ringlog doctor` finds offline brokers and disks)", brokers.join(", "))
        })
    }

    fn line(&self, now: Duration, done: usize, bytes: i64) -> String {
        let megabytes = |bytes: i64| (bytes / 1_000_000).to_string();
        let text = format!(
            "{done} of {} partitions have moved, {} of {} MB",
            self.count,
            megabytes(bytes),
            self.bytes.text(megabytes)
        );
        let Some(all) = self.bytes.exact() else { return text };
        let left = u64::try_from(all - bytes).unwrap_or(0);
        match u64::try_from(bytes) {
            Ok(bytes) if bytes > 0 => {
                let seconds =
                    u128::from(left) * now.saturating_sub(self.begun).as_millis() / u128::from(bytes) / 1000;
                format!("{text}; about {seconds} s left")
            }
            _ => text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_has_a_forecast_and_names_the_brokers_of_a_long_wait() {
        let progress = Progress {
            begun: Duration::from_secs(10),
            told: Duration::ZERO,
            advanced: (2, Duration::from_secs(30)),
            count: 8,
            bytes: Sum::Exactly(400_000_000),
        };
        let line = |seconds, done, bytes| progress.line(Duration::from_secs(seconds), done, bytes);
        assert_eq!(line(15, 0, 0), "0 of 8 partitions have moved, 0 of 400 MB");
        assert_eq!(line(30, 2, 100_000_000), "2 of 8 partitions have moved, 100 of 400 MB; about 60 s left");
        let wait = |seconds| progress.wait(Duration::from_secs(seconds), &[4, 2].into_iter().collect());
        assert_eq!(wait(59), None);
        assert!(wait(60).unwrap().starts_with("; waiting for broker 2, broker 4 ("));
    }
}
