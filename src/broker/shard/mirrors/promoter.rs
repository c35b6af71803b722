//! Takes the topics of a mirror from `Promoting` through `Closing` to `Promoted`. Each step starts from the metadata, so
//! another broker can go on after a crash.

use super::groups::Round;
use super::source::Source;
use super::supervisor::Supervisor;
use super::survey::Among;
use super::{calls, log_starts};
use ringlog_admin::transactions;
use ringlog_base::{PartitionIndex, ProducerId, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_cluster::{MirrorCommand, Phase};
use ringlog_mirror::call::{MirrorCall, Reports};
use ringlog_mirror::offsets::CopiedEnds;
use ringlog_mirror::promotion::{self, Evidence, ProducerNames, SourceEnds, Stillness};
use ringlog_mirror::{Findings, Problem, Selection, SourceView};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use std::rc::Rc;
use std::time::Duration;

/// The pause between two looks at a source that isn't ready, and at topics that are closing.
const SOURCE_PAUSE: Duration = Duration::from_millis(200);
const CLOSING_PAUSE: Duration = Duration::from_millis(50);

/// A failover waits this long for the coordinators that have to raise offsets. One that is offline must not keep producers out.
const RAISE_WAIT: Duration = Duration::from_secs(20);

/// What one look at the source and at the copy has shown.
pub(super) struct Observation {
    pub(super) view: SourceView,
    pub(super) reports: Reports,
    ends: SourceEnds,
    /// Whether the source had been unchanged for long enough.
    pub(super) is_quiet: bool,
}

/// Looks at the source and at the copy, and adds the obstacles to a promotion. `stillness` has the earlier looks.
pub(super) async fn observe(
    source: &mut Source,
    (mirror, topics): (&Str, &[TopicId]),
    (stillness, quiet): (&mut Stillness, Duration),
    findings: &mut Findings,
) -> Result<Observation, Problem> {
    let node = source.node().clone();
    let view = source.view_of(topics).await?;
    let quiet_from = node.world().mono().saturating_sub(quiet);
    let ends = source.log_ends_of(&view, topics).await;
    stillness.observe(&ends, node.world().mono());
    let (reports, _) = calls::gather(&node, mirror).await;
    let mut names = ProducerNames::new();
    if reports.values().any(|it| !it.open_transactions.is_empty() && topics.contains(&it.partition.topic)) {
        for &broker in view.brokers.keys() {
            // Old brokers lack the API, and the mirror's user may lack the permission.
            let listed =
                source.run(Some(broker), &transactions::list(broker, &[transactions::ONGOING], None)).await;
            names.extend(
                listed.into_iter().flatten().map(|it| (ProducerId(it.producer_id), it.transactional_id)),
            );
        }
    }
    let evidence =
        Evidence { source: &view, ends: &ends, stillness, quiet_from, reports: &reports, names: &names };
    promotion::find_obstacles(&node.view().read(), topics, &evidence, findings);
    Ok(Observation { is_quiet: quiet.is_zero() || stillness.is_still_since(quiet_from), view, reports, ends })
}

pub(super) struct Promoter {
    supervisor: Rc<Supervisor>,
    source: Source,
    selection: Selection,
    /// The observations for each promotion, by its `until_ms` and `quiet_ms`. The topics of one request share these
    /// values, and are promoted together or not at all.
    promotions: SortedMap<(i64, i32), Stillness>,
}

impl Promoter {
    pub(super) fn new(supervisor: Rc<Supervisor>, source: Source, selection: Selection) -> Self {
        Promoter { supervisor, source, selection, promotions: SortedMap::new() }
    }

    pub(super) async fn run(mut self) {
        let (supervisor, node) = (self.supervisor.clone(), self.source.node().clone());
        node.world().spawn(finish_failovers(supervisor.clone(), node.clone()));
        let is_due = |phase| matches!(phase, Phase::Promoting { .. } | Phase::Closing { is_failover: false });
        loop {
            if supervisor.topics(is_due).is_empty() {
                supervisor.supervision().forget_obstacles();
                supervisor.until(|| !supervisor.topics(is_due).is_empty()).await;
            }
            if supervisor.is_ended() {
                return;
            }
            let mut findings = Findings::default();
            let mut earlier = std::mem::take(&mut self.promotions);
            for (_, mirrored) in node.view().read().topics_of_mirror(&supervisor.mirror().name) {
                if let Phase::Promoting { until_ms, quiet_ms } = mirrored.phase {
                    let key = (until_ms, quiet_ms);
                    self.promotions.entry(key).or_insert_with(|| earlier.remove(&key).unwrap_or_default());
                }
            }
            for key in Vec::from_iter(self.promotions.keys().copied()) {
                let mut own = Findings::default();
                self.promote(key, &mut own).await.unwrap_or_else(|problem| own.error("source", problem.text));
                findings.extend(own.into_list());
            }
            let (mut own, closing) = (Findings::default(), Phase::Closing { is_failover: false });
            self.finish(&mut own).await.unwrap_or_else(|problem| own.error("source", problem.text));
            let is_waiting_here = !own.has_error() && !supervisor.topics(|phase| phase == closing).is_empty();
            findings.extend(own.into_list());
            supervisor.supervision().set_promotion_findings(findings);
            node.world().sleep(if is_waiting_here { CLOSING_PAUSE } else { SOURCE_PAUSE }).await;
        }
    }

    /// Ends the copy of the topics of one promotion if nothing stands in the way, or gives the promotion up.
    async fn promote(
        &mut self,
        (until_ms, quiet_ms): (i64, i32),
        findings: &mut Findings,
    ) -> Result<(), Problem> {
        let (supervisor, node) = (self.supervisor.clone(), self.source.node().clone());
        let (from, mirror) = (Phase::Promoting { until_ms, quiet_ms }, &supervisor.mirror().name);
        let topics = supervisor.topics(|phase| phase == from);
        if node.world().wall_ms() >= until_ms {
            let topics = topics.into_iter().map(|id| (id, from, Vec::new())).collect();
            supervisor.command(vec![MirrorCommand::SetPhase { topics, phase: Phase::Copying }]).await;
            return Ok(());
        }
        let stillness = self.promotions.entry((until_ms, quiet_ms)).or_default();
        let quiet = Duration::from_millis(quiet_ms.unsigned_abs().into());
        let seen = observe(&mut self.source, (mirror, &topics), (stillness, quiet), findings).await?;
        if findings.has_error() || !seen.is_quiet {
            return Ok(());
        }
        let names: Vec<String> = seen.view.topics.keys().map(ToString::to_string).collect();
        supervisor.follow_topics(&mut self.source, &self.selection, Among::Named(&names), findings).await?;
        super::schemas::follow(&supervisor, &mut self.source, &self.selection, findings).await;
        supervisor.follow_acls(&mut self.source, &self.selection, findings).await;
        let ends = CopiedEnds::new(&node.view().read(), &topics, &seen.view, &seen.reports);
        supervisor.copy_groups(&mut self.source, &self.selection, (&ends, Round::Rehearsal), findings).await;
        // The steps above have taken time, in which the source must not have changed either.
        let last = observe(&mut self.source, (mirror, &topics), (stillness, quiet), findings).await?;
        if supervisor.permits(&self.selection, findings).await
            && last.ends == seen.ends
            && node.world().wall_ms() < until_ms
        {
            let ends = |id: TopicId| {
                let first = TopicPartition { topic: id, partition: PartitionIndex(0) };
                last.ends.range(first..).take_while(|(key, _)| key.topic == id).map(|(_, end)| *end).collect()
            };
            let topics = topics.into_iter().map(|id| (id, from, ends(id))).collect();
            let command = MirrorCommand::SetPhase { topics, phase: Phase::Closing { is_failover: false } };
            supervisor
                .command(vec![command])
                .await
                .into_iter()
                .flatten()
                .for_each(|why| findings.error("mirror", why));
        }
        Ok(())
    }

    /// Takes the last offsets of groups for the topics whose copy has ended, and makes these topics writable.
    async fn finish(&mut self, findings: &mut Findings) -> Result<(), Problem> {
        let (supervisor, node) = (&self.supervisor, self.source.node().clone());
        let topics = supervisor.topics(|phase| phase == Phase::Closing { is_failover: false });
        if topics.is_empty() {
            return Ok(());
        }
        let (reports, _) = calls::gather(&node, &supervisor.mirror().name).await;
        if !is_settled(&node, &topics, &reports) {
            return Ok(());
        }
        let view = self.source.view_of(&topics).await?;
        let ends = CopiedEnds::new(&node.view().read(), &topics, &view, &reports);
        if !ends.cover(&topics) {
            findings.error(
                "source",
                "it no longer shows all topics, so their last offsets can't be read; fail them over",
            );
        }
        supervisor.copy_groups(&mut self.source, &self.selection, (&ends, Round::Last), findings).await;
        if supervisor.permits(&self.selection, findings).await {
            open(supervisor, topics, false).await;
        }
        Ok(())
    }
}

/// Whether all partitions of these topics are ready for producers.
fn is_settled(node: &NodeContext, topics: &[TopicId], reports: &Reports) -> bool {
    let cluster = node.view().read();
    promotion::partitions(&cluster, topics)
        .all(|(_, key, _)| reports.get(&key).is_some_and(|report| report.is_settled()))
}

async fn open(supervisor: &Supervisor, topics: Vec<TopicId>, is_failover: bool) {
    let (count, mirror) = (topics.len(), supervisor.mirror().name.as_str());
    let topics = topics.into_iter().map(|id| (id, Phase::Closing { is_failover }, Vec::new())).collect();
    let command = MirrorCommand::SetPhase { topics, phase: Phase::Promoted { is_failover } };
    if supervisor.command(vec![command]).await == [None] {
        tracing::info!(
            mirror,
            topics = count,
            is_failover,
            "mirrored topics are promoted, and take writes now"
        );
    }
}

/// Returns whether all coordinators have moved their groups out of the records that these reversed topics have lost. The
/// groups would skip the new records at those offsets. `reports` has all partitions of the topics.
async fn rewind(node: &NodeContext, topics: &[TopicId], reports: &Reports) -> bool {
    let mut log_ends = Vec::new();
    for &id in topics {
        let first = TopicPartition { topic: id, partition: PartitionIndex(0) };
        let own = reports.range(first..).take_while(|(key, _)| key.topic == id);
        log_ends.push((id, Vec::from_iter(own.map(|(_, it)| it.log_end))));
    }
    calls::ask_coordinators(node, MirrorCall::Rewind { log_ends }).await.is_ok()
}

/// Raises the offsets of groups to the starts of these logs for the last time. After `RAISE_WAIT`, that goes on in the
/// background.
async fn raise_offsets(supervisor: &Rc<Supervisor>, node: &Rc<NodeContext>, mut topics: Vec<TopicId>) {
    let (supervisor, own) = (supervisor.clone(), node.clone());
    let mut raising = Box::pin(async move {
        while !supervisor.is_ended() && !log_starts::raise(&own, &topics, true, &mut SortedSet::new()).await {
            own.world().sleep(SOURCE_PAUSE).await;
            topics.retain(|id| own.view().read().mirrored(*id).is_some_and(|it| !it.phase.follows_source()));
        }
    });
    if !node.within(RAISE_WAIT, &mut raising).await {
        node.world().spawn(raising);
    }
}

/// Makes each topic that fails over writable as soon as it is ready. The task is separate, so that it never waits for
/// the source.
async fn finish_failovers(supervisor: Rc<Supervisor>, node: Rc<NodeContext>) {
    let closing = || supervisor.topics(|phase| phase == Phase::Closing { is_failover: true });
    loop {
        supervisor.until(|| !closing().is_empty()).await;
        if supervisor.is_ended() {
            return;
        }
        // The topics are listed first, so that no report is from before they began to close.
        let mut topics = closing();
        let (reports, _) = calls::gather(&node, &supervisor.mirror().name).await;
        topics.retain(|id| is_settled(&node, std::slice::from_ref(id), &reports));
        let reversed = Vec::from_iter(topics.extract_if(.., |id| node.view().read().reversal(*id).is_some()));
        if !topics.is_empty() {
            raise_offsets(&supervisor, &node, topics.clone()).await;
            open(&supervisor, topics, true).await;
        }
        if !reversed.is_empty() && rewind(&node, &reversed, &reports).await {
            raise_offsets(&supervisor, &node, reversed.clone()).await;
            open(&supervisor, reversed, true).await;
        }
        node.world().sleep(CLOSING_PAUSE).await;
    }
}
