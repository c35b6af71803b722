//! Takes the positions of groups to their coordinators here. A regular round holds them back until the copy has the
//! groups' results. A promotion needn't, because its copy is complete.

use super::groups::{self, GROUPS_AT_ONCE, Round};
use super::source::Source;
use super::{calls, share_groups};
use ringlog_admin::{api, transactions};
use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::Phase;
use ringlog_mirror::absences::Absences;
use ringlog_mirror::coverage::GROUPS;
use ringlog_mirror::holdback::{Holdback, Positions, Release};
use ringlog_mirror::{Findings, Problem, SourceView, supervision};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use std::time::Duration;

/// A round looks this often whether the source has written its markers, and whether the copy has caught up.
const LOOKS_MAX: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(25);

const COMMITTING: &str = "PrepareCommit";

/// Positions that have waited for this long get a note.
const NOTED_WAIT: Duration = Duration::from_secs(10);

pub(super) struct Delivery<'a> {
    round: Round,
    holding: Option<Holding<'a>>,
}

struct Holding<'a> {
    mirror: &'a Str,
    view: &'a SourceView,
    holdback: &'a mut Holdback,
    absences: &'a mut Absences,
    /// Whether the coordinators have listed all positions that exist here. Otherwise no position counts as a first one.
    knows_stored: bool,
}

impl<'a> Delivery<'a> {
    pub(super) fn direct(round: Round) -> Self {
        Delivery { round, holding: None }
    }

    pub(super) fn regular(
        mirror: &'a Str,
        view: &'a SourceView,
        (holdback, absences): (&'a mut Holdback, &'a mut Absences),
        knows_stored: bool,
    ) -> Self {
        Delivery {
            round: Round::Regular,
            holding: Some(Holding { mirror, view, holdback, absences, knows_stored }),
        }
    }

    pub(super) fn round(&self) -> Round {
        self.round
    }

    /// `stored` has the groups and partitions that have a copied position; `None` if they are unknown.
    pub(super) async fn deliver(
        &mut self,
        source: &mut Source,
        (mut positions, stored): (Positions, Option<SortedSet<(Str, TopicPartition)>>),
        findings: &mut Findings,
    ) {
        if let Some(Holding { holdback, absences, knows_stored, .. }) = &mut self.holding {
            absences.withhold(&mut positions);
            let stored = stored.filter(|_| *knows_stored);
            let is_first =
                |group: &Str, key| stored.as_ref().is_some_and(|it| !it.contains(&(group.clone(), key)));
            positions = holdback.admit(positions, &is_first);
        }
        store(source.node(), self.round, positions, findings).await;
        self.flush(source, false, findings).await;
    }

    /// Seals the collected positions if they are due, and stores them if the copy catches up soon.
    pub(super) async fn flush(
        &mut self,
        source: &mut Source,
        has_round_ended: bool,
        findings: &mut Findings,
    ) {
        let Some(holding) = self.holding.as_mut().filter(|it| it.holdback.is_due(has_round_ended)) else {
            return;
        };
        if let Err(problem) = holding.seal(source).await {
            *holding.holdback = Holdback::default();
            return findings.error(GROUPS, format!("their positions don't follow, because {}", problem.text));
        }
        for look in 0..LOOKS_MAX {
            release(source.node(), holding.mirror, holding.holdback, findings).await;
            if !holding.holdback.is_waiting() {
                return;
            }
            source.node().world().sleep(FIRST_PAUSE * (1 << look)).await;
        }
    }
}

impl Holding<'_> {
    async fn seal(&mut self, source: &mut Source) -> Result<(), Problem> {
        let node = source.node().clone();
        for &broker in self.view.brokers.keys() {
            await_markers(source, broker).await?;
        }
        let topics = supervision::topics(&node.view().read(), self.mirror, Phase::follows_source);
        let ends = source.ends_of(self.view, &topics).await;
        let (reports, _) = calls::gather(&node, self.mirror).await;
        self.holdback.seal((&node.view().read(), topics), (self.view, ends), &reports, node.world().mono())
    }
}

/// Waits for the transactions that a broker is committing. Their offsets may be visible before the markers of their
/// results are written, and a failover would abort results without a marker.
async fn await_markers(source: &mut Source, broker: i32) -> Result<(), Problem> {
    if !source.connection(Some(broker)).await?.versions().has(api::LIST_TRANSACTIONS) {
        return Ok(());
    }
    let listed = source.run(Some(broker), &transactions::list(broker, &[COMMITTING], None)).await?;
    let (mut names, mut first) =
        (Vec::from_iter(listed.into_iter().map(|it| it.transactional_id)), SortedMap::new());
    for look in 0..LOOKS_MAX {
        if names.is_empty() {
            break;
        }
        source.node().world().sleep(FIRST_PAUSE * (1 << look)).await;
        let mut all = source.run(Some(broker), &transactions::describe_listed(broker, names)).await?;
        // A busy producer may be committing its next transaction by now.
        all.retain(|it| {
            let began_ms = *first.entry(it.transactional_id.clone()).or_insert(it.transaction_start_time_ms);
            it.error_code != 0
                || it.transaction_state.as_str() == COMMITTING && it.transaction_start_time_ms == began_ms
        });
        names = all.into_iter().map(|it| it.transactional_id).collect();
    }
    if names.is_empty() {
        return Ok(());
    }
    Err(Problem::passing("the source is slow to finish the commit of a transaction"))
}

/// Stores the waiting positions if the copy has caught up with them. That needs no answer of the source.
pub(super) async fn release(
    node: &NodeContext,
    mirror: &Str,
    holdback: &mut Holdback,
    findings: &mut Findings,
) {
    if !holdback.is_waiting() {
        return;
    }
    let (reports, _) = calls::gather(node, mirror).await;
    let release = holdback.release(&node.view().read(), &reports);
    match release {
        Release::Ready(positions) => store(node, Round::Regular, positions, findings).await,
        Release::Waiting(key, since) if node.world().mono() >= since + NOTED_WAIT => {
            let name = calls::topic_name(node, key.topic);
            findings.note(
                GROUPS,
                format!("their positions are as far behind as topic {name}, which may have their results"),
            );
        }
        Release::Waiting(..) => {}
    }
}

async fn store(node: &NodeContext, round: Round, positions: Positions, findings: &mut Findings) {
    if round == Round::DryRun {
        return;
    }
    for some in positions.starts.chunks(GROUPS_AT_ONCE) {
        share_groups::store(node, round == Round::Last, some.to_vec(), findings).await;
    }
    for some in positions.offsets.chunks(GROUPS_AT_ONCE) {
        groups::store(node, round, some.to_vec(), findings).await;
    }
}
