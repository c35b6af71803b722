//! Committed offsets and recent rebalances of groups, for operators.

use super::GroupCoordinator;
use super::fetch::is_of_topic;
use super::groups::Group;
use super::uncommitted::fill;
use crate::offsets::OffsetAndMetadata;
use crate::rebalance_history::{
    PartitionOwners, Rebalance, RebalanceHistory, RebalanceReason, RestlessGroup,
};
use ringlog_base::{Now, Offset, TopicId};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::layout::ReadProgress;
use ringlog_wire::Str;

/// A group may be restless if it has rebalanced this many times within this period.
const RESTLESS_REBALANCES_MIN: usize = 4;
const RESTLESS_PERIOD_MS: i64 = 60_000;

/// A rebalance is reported after this time. Members that poll rejoin within seconds.
const LONG_REBALANCE_MS: u64 = 30_000;

/// A committed offset, for operators.
#[derive(Clone, Debug, PartialEq)]
pub struct CommittedOffset {
    pub group: Str,
    pub topic: Str,
    pub partition: i32,
    /// May be `NONE` or `AT_LEADER`.
    pub offset: Offset,
    /// The rate at which commits advance, in records per second.
    pub rate: f64,
    /// The ID of the member that reads the partition. Empty if no member is known to read it.
    pub reader: Str,
}

/// How much a group is in use. Lists of all offsets have a limit, so abandoned groups must come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    HasMembers,
    /// Consumers that assign their partitions themselves have committed since the group was last packed.
    Commits,
    Idle,
}

impl Activity {
    pub const ALL: [Activity; 3] = [Activity::HasMembers, Activity::Commits, Activity::Idle];
}

/// What a list of offsets includes.
#[derive(Clone, Copy, Debug)]
pub struct Listing<'a> {
    pub activity: Activity,
    /// `None` stands for all groups.
    pub group: Option<&'a str>,
}

fn listed_offset(committed: &OffsetAndMetadata, topic: TopicId) -> Offset {
    if committed.offset >= 0 && is_of_topic(committed, topic) {
        committed.offset
    } else {
        CommittedOffset::NONE
    }
}

impl GroupCoordinator {
    fn activity(&self, group: &Group) -> Activity {
        match group {
            _ if !group.is_unused() => Activity::HasMembers,
            Group::Classic(it) if it.protocol_type().is_empty() && self.offsets.has_unpacked(&it.id) => {
                Activity::Commits
            }
            _ => Activity::Idle,
        }
    }

    /// The groups with this activity: all of them, or `only` one.
    fn groups_by(&self, activity: Activity, only: Option<&str>) -> impl Iterator<Item = &Str> {
        let all = only.is_none().then(|| self.groups.iter()).into_iter().flatten();
        let groups = all.chain(only.and_then(|id| self.groups.get(id)));
        // The first test spares most groups a lookup.
        let is_wanted = move |it: &&Group| {
            it.is_unused() != (activity == Activity::HasMembers) && self.activity(it) == activity
        };
        groups.filter(is_wanted).map(Group::id)
    }

    /// A group's recent rebalances. `None` if the group doesn't exist.
    #[must_use]
    pub fn rebalances(&self, group: &str) -> Option<Vec<Rebalance>> {
        self.groups.contains(group).then(|| {
            self.rebalance_histories.get(group).map(RebalanceHistory::rebalances).unwrap_or_default()
        })
    }

    /// The groups that have had at least `least` rebalances since the wall-clock time `since_ms`.
    pub fn restless_groups(&self, since_ms: i64, least: usize) -> impl Iterator<Item = RestlessGroup> {
        self.rebalance_histories.restless(since_ms, least)
    }

    /// Appends the committed offsets of one group, or of all groups, to `list` until it has `most` entries. The first
    /// `skip` offsets are omitted, and `skip` is reduced by the number omitted. The entries of a group follow each other.
    pub fn list_committed_offsets(
        &self,
        Listing { activity, group }: Listing<'_>,
        now_ms: u64,
        skip: &mut usize,
        most: usize,
        list: &mut Vec<CommittedOffset>,
    ) {
        for id in self.groups_by(activity, group) {
            if list.len() >= most {
                return;
            }
            let owners = self.owners(id);
            fill(list, self.uncommitted(id, &owners).chain(self.shared(id)), skip, most);
            for (topic, partitions) in self.offsets.topics(id) {
                let skipped = partitions.len().min(*skip);
                *skip -= skipped;
                let topic_id = self.topic_id(&topic, TopicId::ZERO);
                for (partition, committed) in partitions.iter().skip(skipped) {
                    if list.len() >= most {
                        return;
                    }
                    let committed = self.settings.losses.apply(id, partition, committed);
                    list.push(CommittedOffset {
                        group: id.clone(),
                        topic: topic.clone(),
                        partition,
                        offset: listed_offset(&committed, topic_id),
                        rate: committed.commit_rate.rate(now_ms, committed.offset),
                        reader: owners.get(&(topic.clone(), partition)).cloned().unwrap_or_default(),
                    });
                }
            }
        }
    }

    /// The groups that rebalance often, the groups whose rebalance doesn't end, and streams groups that aren't ready.
    pub fn conditions(&self, now: Now) -> impl Iterator<Item = Condition> {
        let since_ms = now.wall_ms - RESTLESS_PERIOD_MS;
        let restless = self.restless_groups(since_ms, RESTLESS_REBALANCES_MIN);
        let restless = restless.filter(move |it| self.is_churning(&it.group, since_ms)).map(|it| {
            let (mut client, mut reason, mut caused) = (String::new(), "", 0);
            if let Some((cause, count)) = it.cause {
                if !cause.member.is_empty() {
                    client = format!("{} at {}", cause.client_id, cause.client_host.trim_start_matches('/'));
                }
                (reason, caused) = (cause.reason.text(), count as u64);
            }
            let (group, rebalances) = (it.group.to_string(), it.rebalances as u64);
            Condition::RestlessGroup { group, rebalances, client, reason: reason.to_owned(), caused }
        });
        let not_ready = self.groups.iter().filter_map(|group| {
            let Group::Streams(group) = group else { return None };
            Some(Condition::GroupNotReady {
                why: group.obstacle()?.to_string(),
                group: group.id().to_string(),
            })
        });
        not_ready.chain(restless).chain(self.rebalance_histories.in_progress().filter_map(
            move |(group, began_ms)| {
                let for_ms = now.mono_ms.saturating_sub(began_ms);
                (for_ms >= LONG_REBALANCE_MS)
                    .then(|| Condition::LongRebalance { group: group.to_string(), for_ms })
            },
        ))
    }

    /// Whether members both come and go, or rebalance without either. Members that start or stop one by one are normal.
    fn is_churning(&self, group: &str, since_ms: i64) -> bool {
        use RebalanceReason::{Joined, Left, RebalanceTimedOut, SessionTimedOut, WarmedUp};
        let mut recent = self.rebalances(group).unwrap_or_default();
        recent.retain(|it| it.began_ms >= since_ms);
        let count = |reasons: &[RebalanceReason]| {
            recent.iter().filter(|it| it.causes.iter().any(|cause| reasons.contains(&cause.reason))).count()
        };
        let joins = count(&[Joined]);
        let losses = count(&[Left, SessionTimedOut, RebalanceTimedOut]);
        joins.min(losses) >= 2 || joins + losses + count(&[WarmedUp]) == 0
    }

    /// Appends the progress of all committed offsets to `list`. `skip` and `most` work as in `list_committed_offsets`.
    pub fn list_progress(
        &self,
        Listing { activity, group }: Listing<'_>,
        now: Now,
        skip: &mut usize,
        most: usize,
        list: &mut Vec<ReadProgress>,
    ) {
        let since = |wall_ms: i64| now.wall_ms.saturating_sub(wall_ms).max(0).unsigned_abs();
        for id in self.groups_by(activity, group) {
            if list.len() >= most {
                return;
            }
            let owners = self.owners(id);
            let settled_ms = match self.rebalance_histories.get(id) {
                Some(history) if history.is_rebalancing() => 0,
                history => history.and_then(RebalanceHistory::last_end_ms).map_or(u64::MAX, since),
            };
            // Only a group without members may be deleted.
            let has_members = self.groups.get(id).is_some_and(|group| group.check_delete().is_err());
            let uncommitted =
                self.uncommitted(id, &owners).filter(|it| !it.reader.is_empty()).map(|it| ReadProgress {
                    group: id.to_string(),
                    topic: it.topic.to_string(),
                    partition: it.partition,
                    committed: it.offset,
                    reader: it.reader.to_string(),
                    has_members,
                    settled_ms,
                    standing_ms: settled_ms,
                    ..ReadProgress::default()
                });
            fill(list, uncommitted, skip, most);
            for (topic, partitions) in self.offsets.topics(id) {
                let skipped = partitions.len().min(*skip);
                *skip -= skipped;
                let topic_id = self.topic_id(&topic, TopicId::ZERO);
                for (partition, committed) in partitions.iter().skip(skipped) {
                    if list.len() >= most {
                        return;
                    }
                    let committed = self.settings.losses.apply(id, partition, committed);
                    let reader = owners.get(&(topic.clone(), partition));
                    let rate = committed.commit_rate;
                    list.push(ReadProgress {
                        group: id.to_string(),
                        topic: topic.to_string(),
                        partition,
                        committed: listed_offset(&committed, topic_id),
                        reader: reader.map(ToString::to_string).unwrap_or_default(),
                        client: reader
                            .and_then(|member| self.groups.get(id)?.client_of(member))
                            .map(ToString::to_string),
                        has_members,
                        settled_ms,
                        standing_ms: rate
                            .standing_ms(now.mono_ms)
                            .unwrap_or_else(|| since(committed.commit_ms)),
                        interval_ms: rate.interval_ms(),
                        read_rate: rate.rate(now.mono_ms, committed.offset),
                    });
                }
            }
        }
    }

    fn owners(&self, group: &str) -> PartitionOwners {
        self.groups.get(group).and_then(|group| group.owners(&self.topics)).unwrap_or_default()
    }
}
