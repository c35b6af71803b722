//! The daily work with a share group: its waiting records, its pause, and the replay of its dead letters.

use super::calls::{Cluster, Problem};
use super::changes::{is_preview, number, report, text};
use super::messages::wait_for_memory;
use super::query::Query;
use super::reading::{Reading, consumer_conf, leader_of};
use super::topic::{find, offsets};
use bytes::Bytes;
use futures_lite::future::block_on;
use ringlog_admin::consumer::{Consumer, Found};
use ringlog_admin::groups::{self, GroupType, Member};
use ringlog_admin::lock::GroupLock;
use ringlog_admin::partitions::Isolation::ReadUncommitted;
use ringlog_admin::partitions::{EARLIEST, LATEST};
use ringlog_admin::settings::{self, Resource, Setting, value_of};
use ringlog_admin::shares::{self, LETTERS_TOPIC, PAUSED, known};
use ringlog_base::memory::{Pool, WorkMemory};
use ringlog_base::{Order, plural};
use ringlog_share::call::RecordAction;
use ringlog_share::replay::{Mode, Passed, Place, Replay, ReplayClient, Stored, position_group, read_keys};
use ringlog_share::{MemberKey, RecordState};
use serde_json::{Value, json};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Instant;

/// The most records of each state that the page lists for a partition, and for all together.
const LISTED_PER_PARTITION: i32 = 20;
const LISTED_MAX: usize = 500;

/// One replay covers at most this many offsets of the letters' topic, so that its request ends in seconds.
const REPLAYED_MAX: i64 = 1000;

/// The console runs inside a broker. The command replays larger records.
const RECORD_BYTES_MAX: usize = 2 << 20;

fn settings_of(cluster: &Cluster<'_>, group: &str) -> Result<Vec<Setting>, Problem> {
    cluster.run(settings::describe(&Resource::Group(group.to_owned()), None, false))
}

/// The held, delayed, blocked and dead records of a share group, and the settings that decide about the page's buttons.
pub(crate) fn records(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let group = query.required("group")?;
    let positions = cluster.run(shares::positions(group, LISTED_PER_PARTITION))?;
    let described = cluster.run(groups::describe(group, GroupType::Share).catching())?;
    let members = described.map(|group| group.members).unwrap_or_default();
    let mut listed: Vec<_> = positions
        .iter()
        .flat_map(|(place, it)| it.details.records.iter().map(move |record| (place, record)))
        .collect();
    listed.order_by_key(|(.., record)| record.state);
    let records = listed.into_iter().take(LISTED_MAX).map(|((topic, partition), record)| {
        let member = members.iter().find(|it| MemberKey::of(&it.id).0 == record.member.cast_unsigned());
        json!({
            "topic": topic, "partition": partition, "offset": record.offset,
            "state": RecordState::name(record.state), "deliveries": record.deliveries, "ms": known(record.remaining_ms),
            "predecessor": known(record.predecessor), "member": member.map(Member::text),
        })
    });
    // A user may be allowed to see the group, but not its settings.
    let settings = settings_of(cluster, group).unwrap_or_default();
    let [paused, letters] = [PAUSED, LETTERS_TOPIC].map(|name| value_of(&settings, name).unwrap_or_default());
    let waiting = |(.., passed, end): &(i32, Passed, i64)| (end - passed.offset()).max(0);
    let progress = if letters.is_empty() { None } else { replay_progress(cluster, group, letters).ok() };
    Ok(json!({
        "records": records.collect::<Vec<_>>(), "paused": paused.eq_ignore_ascii_case("true"), "letters": letters,
        // The topic may have the letters of other groups too.
        "letters_max": progress.map(|all| all.iter().map(waiting).sum::<i64>()),
    }))
}

/// Each partition of a group's dead letters, with what replays have passed, and with its end.
fn replay_progress(
    cluster: &Cluster<'_>,
    group: &str,
    topic: &str,
) -> Result<Vec<(i32, Passed, i64)>, Problem> {
    let [starts, ends] = offsets(cluster, &find(cluster, topic)?, ReadUncommitted, [EARLIEST, LATEST])?;
    let replayed = cluster.run(shares::replay_positions(&position_group(group), topic))?;
    let passed =
        |partition| Passed::read(replayed.get(&partition), starts.get(&partition).map_or(0, |start| *start));
    Ok(ends.into_iter().map(|(partition, end)| (partition, passed(partition), end)).collect())
}

fn record_at(topic: &str, partition: Option<i64>, offset: Option<i64>) -> Result<(Place, i64), Problem> {
    match (partition.and_then(|it| i32::try_from(it).ok()), offset) {
        (Some(partition), Some(offset)) if (0..i64::MAX).contains(&offset) => {
            Ok(((topic.to_owned(), partition), offset))
        }
        _ => Err(Problem::Request("A partition and an offset are needed.".to_owned())),
    }
}

/// The key of one record. The list lacks the keys, because each would cost a fetch every few seconds.
pub(crate) fn key(cluster: &Cluster<'_>, query: &Query, pool: &Arc<Pool>) -> Result<Value, Problem> {
    let (place, offset) =
        record_at(query.required("topic")?, query.number("partition")?, query.number("offset")?)?;
    let keys = block_on(read_keys(&mut Client::new(cluster, pool), &place, &[offset].into()))?;
    let key = keys
        .get(&offset)
        .ok_or_else(|| Problem::Request("The record is gone, or can't be decoded.".to_owned()))?;
    Ok(json!({ "key": key }))
}

/// Releases or removes one record of a share group. The body is `{"group", "topic", "partition", "offset"}`.
pub(crate) fn change_record(
    cluster: &Cluster<'_>,
    body: &Value,
    action: RecordAction,
) -> Result<Value, Problem> {
    let (is_preview, group) = (is_preview(body)?, text(body, "group")?);
    let (place, offset) =
        record_at(text(body, "topic")?, number(body, "partition")?, number(body, "offset")?)?;
    if !is_preview
        && cluster.run(shares::change_records(group, action as i8, &place, &(offset..offset + 1)))? == 0
    {
        let why = "Nothing was changed. The record is finished, or has neither a lock nor a delay to end.";
        return Err(Problem::Request(why.to_owned()));
    }
    Ok(report(is_preview, &[action.step(&format_args!("{}:{}@{offset}", place.0, place.1))]))
}

/// Pauses or resumes a share group. The body is `{"group", "paused"}`.
pub(crate) fn set_paused(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let (is_preview, group) = (is_preview(body)?, text(body, "group")?);
    let is_paused = body["paused"]
        .as_bool()
        .ok_or_else(|| Problem::Request("The field paused must be true or false.".to_owned()))?;
    let changes = [(PAUSED, is_paused.then_some("true"))];
    cluster.run(settings::alter(&Resource::Group(group.to_owned()), &changes, is_preview))?;
    let step = match is_paused {
        true => {
            format!("The members of {group} get no further records. They can finish those that they hold.")
        }
        false => format!("The members of {group} get records again."),
    };
    Ok(report(is_preview, &[step]))
}

/// Replays the next dead letters of a share group. The body is `{"group"}`.
pub(crate) fn replay(cluster: &Cluster<'_>, body: &Value, pool: &Arc<Pool>) -> Result<Value, Problem> {
    let (is_preview, group) = (is_preview(body)?, text(body, "group")?);
    let name = value_of(&settings_of(cluster, group)?, LETTERS_TOPIC).unwrap_or_default().to_owned();
    if name.is_empty() {
        return Err(Problem::Request(format!("{group} has no topic for dead letters.")));
    }
    if let Some(why) = cluster.run(ringlog_admin::topics::storage(Some(&name)))?.replay_obstacle(&name) {
        return Err(Problem::Request(format!("Nothing was changed: {why}.")));
    }
    let mut client = Client::new(cluster, pool);
    if !is_preview {
        client.take_lock(group)?;
    }
    let progress = replay_progress(cluster, group, &name)?;
    let topics = cluster.run(shares::positions(group, 0))?.into_iter().map(|((topic, _), _)| topic).collect();
    let now_ms = crate::wall_ms();
    let mut replay = Replay {
        group: group.to_owned(),
        topics,
        letters_max: u64::MAX,
        record_bytes_max: RECORD_BYTES_MAX,
        mode: if is_preview { Mode::Count } else { Mode::Write },
        now_ms,
        ..Replay::default()
    };
    for topic in replay.destinations() {
        replay.hazards.extend(cluster.run(shares::replay_hazard(&topic))?.map(|why| (topic, why)));
    }
    let (mut budget, mut left) = (REPLAYED_MAX, 0);
    for (partition, passed, end) in progress {
        let start = passed.offset();
        let upto =
            block_on(replay.run(&mut client, &(name.clone(), partition), passed, end.min(start + budget)))?;
        (budget, left) = (budget - (upto - start), left + (end - upto).max(0));
    }
    let mut steps = replay.steps();
    steps.extend(replay.obstacles.iter().chain(&replay.expired).cloned());
    steps.extend(steps.is_empty().then(|| "No letter of the group is found.".to_owned()));
    steps.extend(
        (left > 0).then(|| format!("{} of {name} are left for the next replay.", plural(left, "record"))),
    );
    let mut result = report(is_preview, &steps);
    result["gone"] = replay.gone.len().into();
    Ok(result)
}

struct Client<'a> {
    cluster: &'a Cluster<'a>,
    pool: &'a Arc<Pool>,
    /// The memory for decoding the batches of the last fetch.
    memory: Option<WorkMemory>,
    /// Only a client that has the lock may write. The lock's times count from `began`.
    lock: Option<GroupLock>,
    began: Instant,
}

impl<'a> Client<'a> {
    #[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
    fn new(cluster: &'a Cluster<'a>, pool: &'a Arc<Pool>) -> Self {
        Client { cluster, pool, memory: None, lock: None, began: Instant::now() }
    }

    fn take_lock(&mut self, group: &str) -> Result<(), Problem> {
        let mut lock = GroupLock::new(position_group(group), RandomState::new().hash_one(group));
        let (now, busy) =
            (self.began.elapsed(), format!("Nothing was changed: another replay of {group} is running."));
        lock.note_held(self.cluster.run(lock.take())?.ok_or(Problem::Request(busy))?, now);
        self.lock = Some(lock);
        Ok(())
    }

    fn keep_lock(&mut self) -> Result<&GroupLock, Problem> {
        let (now, lock) =
            (self.began.elapsed(), self.lock.as_mut().expect("a client that writes has the lock"));
        if let Some(renewal) = lock.renew(now) {
            lock.note_held(self.cluster.run(renewal)?, now);
        }
        Ok(lock)
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        if let Some(lock) = &self.lock {
            // Otherwise the lock ends with its session.
            _ = self.cluster.run(lock.release());
        }
    }
}

impl ReplayClient for Client<'_> {
    type Error = Problem;

    async fn fetch(&mut self, place: &Place, offset: i64, bytes: i32) -> Result<Stored, Problem> {
        self.memory = None;
        let mut consumer = Consumer::new(consumer_conf(ReadUncommitted, bytes));
        Ok(match consumer.read(&mut Reading::begin(self.cluster, None), place, offset).await? {
            Found::Batches(batches, _) => {
                self.memory = Some(wait_for_memory(self.pool, &batches));
                Stored::Batches(batches)
            }
            Found::Deleted(start) => Stored::AbsentUpto(start),
            Found::End(_) => Stored::AbsentUpto(i64::MAX),
        })
    }

    async fn produce(&mut self, place: &Place, batch: Bytes) -> Result<(), Problem> {
        self.keep_lock()?;
        super::produce::send(self.cluster, leader_of(self.cluster, place)?, place, batch).map(drop)
    }

    async fn commit(&mut self, place: &Place, passed: &Passed) -> Result<(), Problem> {
        let commit = self.keep_lock()?.commit(place, passed.offset(), &passed.metadata());
        self.cluster.run(commit)
    }
}
