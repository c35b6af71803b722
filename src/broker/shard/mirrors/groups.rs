//! Copies the committed offsets of the source's groups.

use super::delivery::Delivery;
use super::source::{Source, problem_of};
use super::{calls, share_groups};
use ringlog_admin::{CoordinatorType, Failure, cluster, groups};
use ringlog_base::{ErrorCode, Order, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_mirror::absences::Listed;
use ringlog_mirror::call::GroupOffsets;
use ringlog_mirror::holdback::Positions;
use ringlog_mirror::offsets::{CopiedEnds, Stored, explain_refusal, subject};
use ringlog_mirror::{Findings, Problem, Selection, SourceView};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use ringlog_wire::generated::list_groups_response::ListedGroup;

/// The number of groups whose offsets are requested together.
pub(super) const GROUPS_AT_ONCE: usize = 64;

/// The state of a group without members.
const EMPTY: &str = "Empty";

/// A group of the source.
#[derive(Clone, Default)]
pub(super) struct SourceGroup {
    pub(super) name: Str,
    /// Its type in ListGroups; empty if the source names no type.
    pub(super) kind: Str,
    pub(super) coordinator: i32,
    pub(super) has_members: bool,
    /// False if only its copied offsets here speak of it.
    pub(super) is_listed: bool,
    /// The partitions in which it has a copied offset.
    pub(super) stored: Vec<TopicPartition>,
}

impl SourceGroup {
    pub(super) fn is(&self, kind: groups::GroupType) -> bool {
        self.kind.eq_ignore_ascii_case(kind.name())
    }

    pub(super) fn listing(&self) -> Option<(Str, Listed)> {
        let listed = Listed { is_share: self.is(groups::GroupType::Share), has_members: self.has_members };
        self.is_listed.then(|| (self.name.clone(), listed))
    }
}

/// How careful a round is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    Regular,
    /// Reads the offsets as the last round would, and stores nothing.
    DryRun,
    /// Shows that the last round can succeed, before the copy ends.
    Rehearsal,
    Last,
}

/// Lists the selected groups of all brokers, and those that have `stored` offsets.
pub(super) async fn list(
    source: &mut Source,
    (view, selection): (&SourceView, &Selection),
    mut stored: Stored,
    findings: &mut Findings,
) -> Vec<SourceGroup> {
    let mut found = SortedMap::new();
    view.unlisted_groups.iter().for_each(|why| findings.error("groups", why.clone()));
    for &coordinator in view.brokers.keys() {
        let listed = source.run(Some(coordinator), &groups::list(coordinator)).await;
        let mut listed = listed.map_err(|problem| findings.error("groups", problem.text)).unwrap_or_default();
        let selection = selection.clone();
        let select = move || {
            listed.retain(|group| selection.has_group(&group.group_id));
            listed
        };
        for ListedGroup { group_id, group_state, group_type, .. } in
            source.node().world().compute(select).await
        {
            let (name, has_members) =
                (group_id.detached(), !group_state.is_empty() && group_state.as_str() != EMPTY);
            let stored = stored.remove(&name).unwrap_or_default();
            found.entry(name.clone()).or_insert(SourceGroup {
                name,
                kind: group_type.detached(),
                coordinator,
                has_members,
                is_listed: true,
                stored,
            });
        }
    }
    let selection = selection.clone();
    let select = move || stored.into_iter().filter(|(name, _)| selection.has_group(name)).collect();
    let unlisted = source.node().world().compute(select).await;
    found.extend(locate(source, unlisted, findings).await.into_iter().map(|it| (it.name.clone(), it)));
    found.into_values().collect()
}

/// Finds the coordinators of groups that are on no broker's list. Only a coordinator can say whether such a group was
/// deleted, or its coordinator was moving.
pub(super) async fn locate(
    source: &mut Source,
    unlisted: Stored,
    findings: &mut Findings,
) -> Vec<SourceGroup> {
    let mut found = Vec::new();
    for (name, stored) in unlisted {
        let located = source.run(None, &cluster::find_coordinator(CoordinatorType::Group, &name)).await;
        let Ok((coordinator, _)) = located.map_err(|problem| findings.error("groups", problem.text)) else {
            break;
        };
        found.push(SourceGroup { name, coordinator, stored, ..SourceGroup::default() });
    }
    found
}

/// The groups and partitions that have a copied position.
pub(super) fn stored_of(some: &[SourceGroup]) -> SortedSet<(Str, TopicPartition)> {
    some.iter().flat_map(|it| it.stored.iter().map(|key| (it.name.clone(), *key))).collect()
}

/// Copies the settings of groups, and their offsets in some topics. Returns the groups that have an offset in these topics.
pub(super) async fn copy(
    source: &mut Source,
    scope: (&SourceView, &Selection),
    mut all: Vec<SourceGroup>,
    (ends, mut delivery): (&CopiedEnds, Delivery<'_>),
    findings: &mut Findings,
) -> SortedSet<Str> {
    let round = delivery.round();
    let mut copied =
        share_groups::copy_with_settings(source, scope, &all, (ends, &mut delivery), findings).await;
    // A share group may have taken the name of a group whose offsets are still stored here.
    all.retain(|group| !group.is(groups::GroupType::Share) || !group.stored.is_empty());
    all.order_by_key(|group| group.coordinator);
    // A round may be unable to hold all positions back, so another group comes first each time.
    let first = source.node().world().random().checked_rem(all.len() as u64).unwrap_or(0);
    all.rotate_left(usize::try_from(first).expect("an index"));
    for at_broker in all.chunk_by(|one, other| one.coordinator == other.coordinator) {
        for some in at_broker.chunks(GROUPS_AT_ONCE) {
            let read = read(source, some, (ends, round), findings).await;
            let Ok(offsets) = read.map_err(|problem| findings.error("groups", problem.text)) else { break };
            copied.extend(offsets.iter().map(|it| it.group.clone()));
            let positions = Positions { offsets, starts: Vec::new() };
            delivery.deliver(source, (positions, Some(stored_of(some))), findings).await;
        }
    }
    delivery.flush(source, true, findings).await;
    copied
}

pub(super) async fn store(
    node: &NodeContext,
    round: Round,
    offsets: Vec<GroupOffsets>,
    findings: &mut Findings,
) {
    create_group_topic(node, OFFSETS_TOPIC).await;
    for (group, topic, error) in calls::commit(node, round == Round::Last, offsets).await {
        // The copy of the topic has ended meanwhile, and the promotion takes its last offsets.
        if round != Round::Regular || error != ErrorCode::FencedLeaderEpoch {
            explain_refusal(&group, &calls::topic_name(node, topic), error, findings);
        }
    }
}

/// Reports that the source doesn't give out a group's positions.
pub(super) fn explain_failure(group: &str, failure: Failure, findings: &mut Findings) {
    match &failure {
        Failure::Refused(it) if it.code == ErrorCode::GroupAuthorizationFailed.code() => {
            findings.left_out(subject(group), problem_of(failure).text)
        }
        _ => findings.error(subject(group), problem_of(failure).text),
    }
}

/// Reads the offsets of groups that have the same coordinator. Groups without an offset to store are left out.
async fn read(
    source: &mut Source,
    some: &[SourceGroup],
    (ends, round): (&CopiedEnds, Round),
    findings: &mut Findings,
) -> Result<Vec<GroupOffsets>, Problem> {
    // An application with exactly-once nearly always has offsets pending while it runs.
    let operations: Vec<_> =
        some.iter().map(|it| groups::offset_records(&it.name, round != Round::Regular)).collect();
    let requests: Vec<_> = operations.iter().map(|operation| &operation.request).collect();
    let (replies, mut all) = (source.ask_all(Some(some[0].coordinator), &requests).await?, Vec::new());
    for ((group, operation), reply) in some.iter().zip(&operations).zip(replies) {
        let topics = operation.read(&reply).map_err(|error| explain_failure(&group.name, error, findings));
        let Ok(topics) = topics else { continue };
        let offsets = ends.clamp((&group.name, &group.stored), &topics, findings);
        if !offsets.offsets.is_empty() {
            if group.has_members && round != Round::Regular {
                let text = "it has members at the source during the promotion; records that they commit later are delivered again here";
                findings.note(subject(&group.name), text);
            }
            all.push(offsets);
        }
        source.node().world().yield_now().await;
    }
    Ok(all)
}

/// Creates a topic of coordinators unless a client has done so. A failure shows in the commits.
pub(super) async fn create_group_topic(node: &NodeContext, name: &'static str) {
    if node.view().read().topic(name).is_none() {
        let id = TopicId::from_random(node.world().random(), node.world().random());
        let brokers = node.view().read().brokers().count();
        node.command(vec![ringlog_api::create_group_topic(node.conf(), brokers, name, id)]).await;
    }
}
