//! Reads a coordinator's groups, their committed offsets and their recent rebalances.

use super::groups::{Group, Groups};
use super::offsets::{is_of_topic, topic_id};
use crate::consumer::Topics;
use crate::offsets::{CommittedOffsets, OffsetAndMetadata};
use crate::rebalance_history::{
    PartitionOwners, Rebalance, RebalanceHistories, RebalanceHistory, RebalanceReason,
};
use crate::settings::GroupSettings;
use ringlog_base::{Now, Offset, SortedSet, TopicId};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::layout::ReadProgress;
use ringlog_wire::Str;
use ringlog_wire::generated::list_groups_response::ListedGroup;
use std::borrow::Cow;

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
    /// The number of the group's members, with those that have no partition. A node of an earlier release doesn't say.
    pub members: Option<u32>,
}

impl CommittedOffset {
    /// The offset of a partition without a commit, as in OffsetFetch.
    pub const NONE: Offset = -1;
    /// The offset of a share group's partition, whose leader has the position.
    pub const AT_LEADER: Offset = -2;
}

/// How much a group is in use. Lists of all offsets have a limit, so abandoned groups must come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    HasMembers,
    /// The group has no members, but consumers with manual assignment have committed since it was last packed.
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

/// A coordinator's state, for reading.
#[derive(Clone, Copy)]
pub struct GroupView<'a> {
    pub(super) settings: &'a GroupSettings,
    pub(super) topics: &'a Topics,
    pub(super) groups: &'a Groups,
    pub(super) offsets: &'a CommittedOffsets,
    pub(super) histories: &'a RebalanceHistories,
}

impl<'a> GroupView<'a> {
    pub(super) fn list(self, states: &[Str], types: &[Str]) -> Vec<ListedGroup> {
        // Cache the filter result for each pair of group state and type, because the filter lists may be long.
        let mut known = ringlog_base::SortedMap::new();
        let wanted = |filter: &[Str], name: &str| {
            filter.is_empty() || filter.iter().any(|one| one.eq_ignore_ascii_case(name))
        };
        let is_wanted = |group: &ListedGroup| {
            let search = || wanted(states, &group.group_state) && wanted(types, &group.group_type);
            *known.entry((group.group_state.clone(), group.group_type.clone())).or_insert_with(search)
        };
        self.groups.iter().map(Group::listing).filter(is_wanted).collect()
    }

    pub(super) fn find_moved(self, groups: &[Str]) -> Vec<(Str, Option<TopicId>)> {
        let mut moved = Vec::new();
        for id in groups {
            let (is_working, mut topics): (bool, SortedSet<TopicId>) = match self.groups.get(id) {
                Some(Group::Share(group)) => (
                    !group.is_empty()
                        && group.summaries().any(|it| {
                            !group.is_mirrored(it.partition)
                                && !(self.settings.copies.is_reversed)(it.partition.topic)
                        }),
                    group.summaries().map(|it| it.partition.topic).collect(),
                ),
                group => (
                    group.is_some_and(|group| !group.is_unused()),
                    self.offsets.topics(id).filter_map(|(name, _)| Some(self.topics.get(&name)?.0)).collect(),
                ),
            };
            topics.retain(|topic| !self.settings.copies.contains(*topic));
            let reasons = topics.into_iter().map(Some).chain(is_working.then_some(None));
            moved.extend(reasons.map(|topic| (id.clone(), topic)));
        }
        moved
    }

    /// A group's committed offsets after the first `skip`, each with its topic, its partition and the offset to show.
    fn committed(
        &self,
        id: &Str,
        skip: &mut usize,
    ) -> impl Iterator<Item = (Str, i32, Offset, Cow<'_, OffsetAndMetadata>)> {
        self.offsets.topics(id).flat_map(move |(topic, partitions)| {
            let skipped = partitions.len().min(*skip);
            *skip -= skipped;
            let topic_id = topic_id(self.topics, &topic, TopicId::ZERO);
            partitions.iter().skip(skipped).map(move |(partition, it)| {
                let it = self.settings.losses.apply(id, partition, it);
                let is_known = it.offset >= 0 && is_of_topic(&it, topic_id);
                (topic.clone(), partition, if is_known { it.offset } else { CommittedOffset::NONE }, it)
            })
        })
    }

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
        self.groups
            .contains(group)
            .then(|| self.histories.get(group).map(RebalanceHistory::rebalances).unwrap_or_default())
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
            let members = Some(
                self.groups.get(id).map_or(0, |it| u32::try_from(it.member_count()).unwrap_or(u32::MAX)),
            );
            let others = self.uncommitted(id, &owners).chain(self.shared(id));
            fill(list, others.map(|it| CommittedOffset { members, ..it }), skip, most);
            for (topic, partition, offset, it) in self.committed(id, skip).take(most - list.len()) {
                let reader = owners.get(&(topic.clone(), partition)).cloned().unwrap_or_default();
                let rate = it.commit_rate.rate(now_ms, it.offset);
                list.push(CommittedOffset {
                    group: id.clone(),
                    topic,
                    partition,
                    offset,
                    rate,
                    reader,
                    members,
                });
            }
        }
    }

    /// The groups that rebalance often, the groups whose rebalance doesn't end, and streams groups that aren't ready.
    pub fn conditions(self, now: Now) -> impl Iterator<Item = Condition> {
        let since_ms = now.wall_ms - RESTLESS_PERIOD_MS;
        let restless = self.histories.restless(since_ms, RESTLESS_REBALANCES_MIN);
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
        not_ready.chain(restless).chain(self.histories.in_progress().filter_map(move |(group, began_ms)| {
            let for_ms = now.mono_ms.saturating_sub(began_ms);
            (for_ms >= LONG_REBALANCE_MS)
                .then(|| Condition::LongRebalance { group: group.to_string(), for_ms })
        }))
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
            let settled_ms = match self.histories.get(id) {
                Some(history) if history.is_rebalancing() => 0,
                history => history.and_then(RebalanceHistory::last_end_ms).map_or(u64::MAX, since),
            };
            let has_members = self.groups.get(id).is_some_and(Group::has_members);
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
            for (topic, partition, offset, committed) in self.committed(id, skip).take(most - list.len()) {
                let reader = owners.get(&(topic.clone(), partition));
                let rate = committed.commit_rate;
                list.push(ReadProgress {
                    group: id.to_string(),
                    topic: topic.to_string(),
                    partition,
                    committed: offset,
                    reader: reader.map(ToString::to_string).unwrap_or_default(),
                    client: reader
                        .and_then(|member| self.groups.get(id)?.client_of(member))
                        .map(ToString::to_string),
                    has_members,
                    settled_ms,
                    standing_ms: rate.standing_ms(now.mono_ms).unwrap_or_else(|| since(committed.commit_ms)),
                    interval_ms: rate.interval_ms(),
                    read_rate: rate.rate(now.mono_ms, committed.offset),
                });
            }
        }
    }

    fn owners(&self, group: &str) -> PartitionOwners {
        self.groups.get(group).and_then(|group| group.owners(self.topics)).unwrap_or_default()
    }

    /// The partitions without a committed offset, in the topics in which the group has an offset or an owner. A lag that
    /// left them out would look better than it is.
    fn uncommitted(&self, group: &Str, owners: &PartitionOwners) -> impl Iterator<Item = CommittedOffset> {
        let committed = self.offsets.topics(group).map(|(topic, _)| topic);
        let topics: SortedSet<Str> = committed.chain(owners.keys().map(|(topic, _)| topic.clone())).collect();
        let all = topics.into_iter().flat_map(|topic| {
            (0..self.topics.get(&topic).map_or(0, |(_, count)| *count))
                .map(move |index| (topic.clone(), index))
        });
        all.filter(move |(topic, index)| self.offsets.get(group, topic, *index).is_none()).map(move |place| {
            CommittedOffset {
                group: group.clone(),
                reader: owners.get(&place).cloned().unwrap_or_default(),
                topic: place.0,
                partition: place.1,
                offset: CommittedOffset::NONE,
                rate: 0.0,
                members: None,
            }
        })
    }

    /// The partitions for which a share group has a state.
    fn shared(&self, group: &Str) -> impl Iterator<Item = CommittedOffset> {
        let states =
            if let Some(Group::Share(it)) = self.groups.get(group) { Some(it.summaries()) } else { None };
        states.into_iter().flatten().filter_map(move |state| {
            Some(CommittedOffset {
                group: group.clone(),
                topic: self.topics.name(state.partition.topic)?.clone(),
                partition: state.partition.partition.0,
                offset: CommittedOffset::AT_LEADER,
                rate: 0.0,
                members: None,
                reader: Str::EMPTY,
            })
        })
    }
}

/// Appends entries to `list` until it has `most`, without the first `skip`. Reduces `skip` by the number omitted.
fn fill<T>(list: &mut Vec<T>, mut entries: impl Iterator<Item = T>, skip: &mut usize, most: usize) {
    *skip -= entries.by_ref().take(*skip).count();
    list.extend(entries.take(most.saturating_sub(list.len())));
}
