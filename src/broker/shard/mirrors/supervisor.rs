//! The supervisor of a mirror follows the source's topics, settings, ACLs and groups. It runs on the active broker with
//! the lowest ID, or on a broker that stands in. Two supervisors may work for a moment, so each change checks what it
//! relies on.

use super::delivery::{self, Delivery};
use super::groups::{self, Round};
use super::hidden::HiddenTopics;
use super::promoter::Promoter;
use super::source::Source;
use super::survey::Among;
use super::{calls, log_starts, standby, survey};
use ringlog_audit::{Author, of_acl};
use ringlog_base::notify::Notify;
use ringlog_base::{SortedMap, SortedSet, TopicId, plural};
use ringlog_cluster::{
    ClusterState, Command, CommandOutcome, Mirror, MirrorCommand, Phase, SourceTopic, Topic,
};
use ringlog_metrics::condition::Condition;
use ringlog_mirror::absences::Absences;
use ringlog_mirror::call::Reports;
use ringlog_mirror::coverage::{self, Coverage, Facts, State};
use ringlog_mirror::holdback::{Holdback, is_reversing};
use ringlog_mirror::offsets::{self, CopiedEnds};
use ringlog_mirror::omissions::{self, FailingSince, RoundEvidence};
use ringlog_mirror::promotion::SourceEnds;
use ringlog_mirror::{Finding, Findings, Problem, Selection, SourceView, promotion, topics};
use ringlog_shard_context::LISTED_MAX;
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The pause after a round is this many times the round's duration, within the limits below. So a large source isn't
/// kept busy.
const PAUSE_FACTOR: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// `MirroredTopic::tombstones_after_ms` is raised when it is behind by this part (1/8) of `delete.retention.ms`, but not
/// more often than each ten seconds.
const TOMBSTONE_SHARE: i64 = 8;
const TOMBSTONE_STEP_MS_MIN: i64 = 10_000;

/// The topics that one proposal creates or changes have about this many partitions at most.
const PARTITIONS_AT_ONCE: usize = 2000;

/// The finding until a supervisor has finished its first round.
pub(super) fn not_compared() -> Finding {
    Finding { is_error: true, subject: coverage::MIRROR.into(), text: coverage::NOT_COMPARED.into() }
}

fn last_reversal_ms(cluster: &ClusterState, mirror: &Mirror) -> Option<i64> {
    cluster.topics_of_mirror(&mirror.name).filter_map(|(it, _)| Some(cluster.reversal(it.id)?.at_ms)).max()
}

/// What a round leaves for the next one.
#[derive(Default)]
struct Earlier {
    hidden: HiddenTopics,
    log_ends: SourceEnds,
    holdback: Holdback,
    /// The groups whose offsets were raised to the starts of their logs while newer positions have waited.
    raised: SortedSet<Str>,
    absences: Absences,
    /// The leaders' reports, until the round has been assessed.
    reports: Option<Reports>,
}

pub(super) struct Supervisor {
    node: Rc<NodeContext>,
    /// The mirror as it was when the tasks were started.
    mirror: Mirror,
    /// The time of the last reversal before this supervisor started. A later reversal invalidates its findings.
    reversed_ms: Option<i64>,
    /// What the last round has found, and what keeps topics from being promoted.
    round_findings: RefCell<Vec<Finding>>,
    promotion_findings: RefCell<Vec<Finding>>,
    /// The first errors that both of the last two rounds have found.
    lasting_errors: RefCell<Vec<Finding>>,
    /// The subjects that had an error after the last round.
    states: RefCell<SortedMap<String, State>>,
    /// Notified when the metadata may have changed.
    changed: Notify,
    is_ended: Cell<bool>,
}

impl Supervisor {
    pub(super) fn start(node: &Rc<NodeContext>, cluster: &ClusterState, mirror: &Mirror) -> Rc<Self> {
        let reversed_ms = last_reversal_ms(cluster, mirror);
        let (states, promotion_findings, lasting_errors, changed, is_ended) = Default::default();
        let (node, mirror) = (node.clone(), mirror.clone());
        let supervisor = Rc::new(Supervisor {
            node,
            mirror,
            reversed_ms,
            round_findings: RefCell::new(vec![not_compared()]),
            states,
            promotion_findings,
            lasting_errors,
            changed,
            is_ended,
        });
        supervisor.node.world().spawn(supervisor.clone().supervise_task());
        supervisor
    }

    pub(super) fn works_for(&self, cluster: &ClusterState, mirror: &Mirror) -> bool {
        let own = &self.mirror;
        (&own.source_cluster, &own.source, &own.rules)
            == (&mirror.source_cluster, &mirror.source, &mirror.rules)
            && self.reversed_ms == last_reversal_ms(cluster, mirror)
    }

    pub(super) fn wake(&self) {
        self.changed.notify();
    }

    pub(super) fn end(&self) {
        self.is_ended.set(true);
        self.wake();
    }

    pub(super) fn is_ended(&self) -> bool {
        self.is_ended.get()
    }

    /// Waits until a condition on the metadata holds, or the supervisor has ended.
    pub(super) async fn until(&self, mut condition: impl FnMut() -> bool) {
        self.changed.until(|| self.is_ended() || condition()).await;
    }

    pub(super) fn mirror(&self) -> &Mirror {
        &self.mirror
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        [&self.promotion_findings, &self.round_findings].iter().flat_map(|it| it.borrow().clone()).collect()
    }

    pub(super) fn conditions(&self) -> Vec<Condition> {
        let fault = |Finding { subject, text, .. }: Finding| Condition::MirrorFault {
            mirror: self.mirror.name.to_string(),
            is_stop: self.states.borrow().get(&subject) >= Some(&State::Stopped),
            subject,
            why: text,
        };
        self.lasting_errors.borrow().iter().cloned().map(fault).collect()
    }

    /// The number of subjects in these states.
    pub(super) fn count(&self, states: &[State]) -> usize {
        self.states.borrow().values().filter(|it| states.contains(it)).count()
    }

    fn assess(&self, found: Findings, reports: Option<&Reports>) -> Coverage {
        coverage::assess(&self.node.view().read(), &self.mirror.name, Facts { found, reports, accepted: &[] })
    }

    /// Whether the findings have no error but accepted omissions, which become notes.
    pub(super) async fn permits(&self, selection: &Selection, findings: &mut Findings) -> bool {
        let coverage = self.assess(std::mem::take(findings), None);
        if coverage.findings.has_error() {
            self.store_omissions(&coverage, selection, RoundEvidence::default()).await;
        }
        *findings = coverage.findings;
        !findings.has_error()
    }

    pub(super) fn set_promotion_findings(&self, findings: Findings) {
        self.promotion_findings.replace(findings.into_list());
    }

    /// Keeps only the notes of the last promotion. It may have ended before anybody has asked for them.
    pub(super) fn forget_obstacles(&self) {
        self.promotion_findings.borrow_mut().retain(|finding| !finding.is_error);
    }

    /// The mirror's topics whose phase meets a condition.
    pub(super) fn topics(&self, is_wanted: impl Fn(Phase) -> bool) -> Vec<TopicId> {
        let cluster = self.node.view().read();
        cluster
            .topics_of_mirror(&self.mirror.name)
            .filter(|(_, it)| is_wanted(it.phase))
            .map(|(it, _)| it.id)
            .collect()
    }

    async fn supervise_task(self: Rc<Self>) {
        let (world, mut source) = (self.node.world(), Source::new(&self.node, &self.mirror));
        let selection = match survey::selection(world, &self.mirror).await {
            Ok(selection) => selection,
            Err(text) => {
                return drop(self.round_findings.replace(vec![Finding {
                    is_error: true,
                    subject: "mirror".into(),
                    text,
                }]));
            }
        };
        world.spawn(Promoter::new(self.clone(), source.fork(), selection.clone()).run());
        let (mut was_cut_off, mut earlier, mut failing) =
            (false, Earlier::default(), FailingSince::default());
        while !self.is_ended() {
            let (began, mut findings) = (world.mono(), Findings::default());
            let result = self.round(&mut source, (&selection, &mut earlier), &mut findings).await;
            let is_cut_off = result.is_err() && !source.is_connected();
            let evidence =
                result.map_err(|problem| findings.error("source", problem.text)).unwrap_or_default();
            failing.mark(&mut findings, world.mono());
            let round = self.assess(findings.clone(), None);
            let is_complete = round.subjects(State::Unknown).next().is_none();
            self.store_omissions(&round, &selection, evidence).await;
            if std::mem::replace(&mut was_cut_off, is_cut_off)
                && is_cut_off
                && self.node.view().read().brokers().count() > 1
            {
                findings.extend(vec![standby::request(self.node.id())]);
            }
            match earlier.reports.take() {
                Some(reports) => self.report(findings, &reports),
                None => self.report(findings, &calls::gather(&self.node, &self.mirror.name).await.0),
            }
            // A round that has waited for a broker that is down says nothing about the size of the source.
            let took = if is_complete { world.mono().saturating_sub(began) } else { Duration::ZERO };
            self.node.within((took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX), self.until(|| false)).await;
        }
    }

    async fn store_omissions(&self, round: &Coverage, selection: &Selection, mut evidence: RoundEvidence) {
        let (mirror, selection) = (self.mirror.name.clone(), selection.clone());
        let known = self.node.view().read().mirror_scope(&mirror).omissions.clone();
        let mut subjects = Vec::from_iter(known.iter().map(|it| it.subject.to_string()));
        if !subjects.is_empty() {
            let unselected = move || {
                subjects.retain(|it| !selection.has_subject(it));
                subjects
            };
            evidence.settled.extend(self.node.world().compute(unselected).await);
        }
        let mut omissions = omissions::revise(&known, round, &evidence);
        omissions.retain(|it| !coverage::is_mended(&self.node.view().read(), &mirror, it));
        if omissions != known {
            let is_coded = self.node.view().read().codes_omissions();
            self.command(vec![MirrorCommand::NoteOmissions { mirror, omissions, is_coded }]).await;
        }
    }

    /// Keeps the findings for `ringlog mirror status`, and logs an error that has lasted for two rounds.
    fn report(&self, mut found: Findings, reports: &Reports) {
        coverage::recall(&self.node.view().read(), &self.mirror.name, |_| true, &mut found);
        let mut states = self.assess(found.clone(), Some(reports)).states;
        states.retain(|_, state| *state > State::Accepted);
        self.states.replace(states);
        // The leaders report the problems of their partitions themselves.
        let mut lasting = self.round_findings.replace(self.assess(found, None).findings.into_list());
        lasting.retain(|it| it.is_error && self.round_findings.borrow().contains(it));
        lasting.truncate(LISTED_MAX);
        self.lasting_errors.replace(lasting);
        if let Some(Finding { subject, text, .. }) = self.lasting_errors.borrow().first()
            && let Some(suppressed) = self.node.may_log("mirror round")
        {
            let mirror = self.mirror.name.as_str();
            tracing::warn!(
                mirror,
                subject,
                why = text,
                suppressed,
                "a mirror can't follow its source in everything"
            );
        }
    }

    /// Stores the waiting positions if the copy has caught up. Otherwise keeps the older positions within their logs.
    async fn release_positions(&self, earlier: &mut Earlier, findings: &mut Findings) {
        delivery::release(&self.node, &self.mirror.name, &mut earlier.holdback, findings).await;
        if !earlier.holdback.is_waiting() {
            return earlier.raised.clear();
        }
        log_starts::raise(&self.node, &self.topics(Phase::follows_source), false, &mut earlier.raised).await;
        if let Some(first) = earlier.raised.first() {
            let text = format!(
                "the source has deleted records after the positions of {}, such as group {first}; they go on at the \
                 log's start, and the copy may lack the results of the deleted records",
                plural(earlier.raised.len(), "group")
            );
            findings.note(coverage::GROUPS, text);
        }
    }

    async fn round(
        &self,
        source: &mut Source,
        (selection, earlier): (&Selection, &mut Earlier),
        findings: &mut Findings,
    ) -> Result<RoundEvidence, Problem> {
        self.release_positions(earlier, findings).await;
        let (mirror, holdback, absences) = (&self.mirror.name, &mut earlier.holdback, &mut earlier.absences);
        // Only an attempt to store positions shows which groups are refused here.
        let stores = !holdback.is_waiting();
        let (stored, knows_stored) = calls::keep(&self.node, mirror).await;
        let following = self.topics(Phase::follows_source);
        let view = self.follow_topics(source, selection, Among::All(&mut earlier.hidden), findings).await?;
        let (reports, _) = calls::gather(&self.node, &self.mirror.name).await;
        let fetching = self.topics(Phase::is_fetching);
        self.note_tombstones(&fetching, &reports).await;
        let ends = CopiedEnds::new(&self.node.view().read(), &fetching, &view, &reports);
        let is_conclusive = stores && omissions::is_comparable(&self.node.view().read(), mirror, &view);
        let returned =
            omissions::find_returned(&self.node.view().read().mirror_scope(mirror).omissions, &view);
        let mut evidence = RoundEvidence { is_conclusive, settled: returned.into_iter().collect() };
        omissions::find_deleted(&self.node.view().read(), &following, &view, findings);
        if !ends.is_empty() && !self.mirror.rules.groups.is_empty() {
            let listed = groups::list(source, (&view, selection), stored, findings).await;
            let knows_stored = knows_stored && !is_reversing(&self.node.view().read(), &fetching, &reports);
            let (now, retention) = (self.node.world().mono(), self.node.conf().groups.offsets_retention);
            absences.begin_round(
                listed.iter().filter_map(groups::SourceGroup::listing).collect(),
                now,
                retention,
            );
            let delivery = Delivery::regular(mirror, &view, (holdback, absences), knows_stored);
            let copied = groups::copy(source, (&view, selection), listed, (&ends, delivery), findings).await;
            absences.report(findings);
            evidence.settled.extend(copied.iter().filter(|_| stores).map(|name| offsets::subject(name)));
        }
        let watermarks = source.ends_of(&view, &fetching).await;
        promotion::find_withheld(&self.node.view().read(), &earlier.log_ends, &watermarks, findings);
        earlier.holdback.check_source(&watermarks);
        earlier.log_ends = source.log_ends(&view, watermarks).await;
        // Once all topics have moved, this cluster's administrators decide who may use them.
        if !self.topics(Phase::follows_source).is_empty() {
            self.follow_acls(source, selection, findings).await;
        }
        let mut promoted = self.topics(|phase| !phase.follows_source());
        let is_copied_back =
            |own: &Topic| view.topics.get(&own.name).is_some_and(|it| topics::is_copied_back(own, it));
        promoted.retain(|id| !self.node.view().read().topic_by_id(*id).is_some_and(is_copied_back));
        let ends = source.ends_of(&view, &promoted).await;
        promotion::find_late_records(&self.node.view().read(), &promoted, &ends, findings);
        promotion::find_late_partitions(&self.node.view().read(), &promoted, &view, findings);
        earlier.reports = Some(reports);
        Ok(evidence)
    }

    /// Lets this cluster follow topics of the source.
    pub(super) async fn follow_topics(
        &self,
        source: &mut Source,
        selection: &Selection,
        among: Among<'_>,
        findings: &mut Findings,
    ) -> Result<SourceView, Problem> {
        let (view, followed) = survey::followed(source, (&self.mirror, selection), among, findings).await?;
        let result = self.apply_changes(source, (&view, &followed), findings).await;
        let names = followed.iter().map(|(name, _)| name.as_str());
        coverage::require_copies(&self.node.view().read(), &self.mirror.name, names, findings);
        result.map(|()| view)
    }

    async fn apply_changes(
        &self,
        source: &mut Source,
        found: (&SourceView, &survey::Followed),
        findings: &mut Findings,
    ) -> Result<(), Problem> {
        let mut changed =
            survey::changed_topics(source, &self.mirror, found, findings).await?.into_iter().peekable();
        while changed.peek().is_some() {
            let mut count = 0;
            let mut fits = |topic: &SourceTopic| {
                count += topic.partitions.len();
                count - topic.partitions.len() < PARTITIONS_AT_ONCE
            };
            let some = std::iter::from_fn(|| changed.next_if(&mut fits)).collect();
            let (names, commands): (Vec<Str>, _) =
                survey::commands(source, &self.mirror, some, findings).await?.into_iter().unzip();
            for (name, refusal) in names.iter().zip(self.command(commands).await) {
                refusal.into_iter().for_each(|why| findings.error(topics::subject(name), why));
            }
        }
        Ok(())
    }

    pub(super) async fn follow_acls(
        &self,
        source: &mut Source,
        selection: &Selection,
        findings: &mut Findings,
    ) {
        if self.mirror.rules.copies_acls
            && let Some(command) = survey::acls(source, (&self.mirror, selection), &[], findings).await
        {
            let held = || {
                SortedSet::from_iter(
                    self.node
                        .view()
                        .read()
                        .mirror(&self.mirror.name)
                        .into_iter()
                        .flat_map(|it| it.acls.clone()),
                )
            };
            let before = held();
            self.command(vec![command])
                .await
                .into_iter()
                .flatten()
                .for_each(|why| findings.error("ACLs", why));
            let (after, author) = (held(), Author::inside(&format!("Mirror:{}", self.mirror.name)));
            let added = after.difference(&before).map(|acl| of_acl("add-acl", acl));
            let removed = before.difference(&after).map(|acl| of_acl("remove-acl", acl));
            self.node.audit(added.chain(removed).map(|it| it.by(&author).ended([])));
        }
    }

    /// Copies offsets for a promotion, which has to know all offsets that are stored here.
    pub(super) async fn copy_groups(
        &self,
        source: &mut Source,
        selection: &Selection,
        (ends, round): (&CopiedEnds, Round),
        findings: &mut Findings,
    ) {
        if self.mirror.rules.groups.is_empty() {
            return;
        }
        let (stored, is_complete) = calls::keep(&self.node, &self.mirror.name).await;
        if !is_complete {
            return findings.error("groups", "not all their coordinators here answer");
        }
        // Only a view of all topics shows whether each group has a coordinator.
        let view = &match source.view(None, None).await {
            Ok(whole) => whole,
            Err(problem) => return findings.error("groups", problem.text),
        };
        let listed = groups::list(source, (view, selection), stored, findings).await;
        groups::copy(source, (view, selection), listed, (ends, Delivery::direct(round)), findings).await;
    }

    /// Stores how current the copies of compacted topics are, so that a new leader doesn't take them for outdated.
    async fn note_tombstones(&self, topics: &[TopicId], reports: &Reports) {
        let commands = {
            let cluster = self.node.view().read();
            let settings = self.node.settings(&cluster);
            let command = |&id: &TopicId| {
                let (topic, mirrored) = cluster.topic_by_id(id).zip(cluster.mirrored(id))?;
                topic.configs.get("cleanup.policy").filter(|policy| policy.contains("compact"))?;
                let kept_ms =
                    ringlog_conf::TopicConf::check(&topic.configs, &settings).ok()?.delete_retention_ms;
                let times = promotion::partitions(&cluster, std::slice::from_ref(&id));
                let after_ms =
                    times.map(|(_, key, _)| Some(reports.get(&key)?.tombstones_after_ms)).min()??;
                let is_due = after_ms.saturating_sub(mirrored.tombstones_after_ms)
                    >= TOMBSTONE_STEP_MS_MIN.max(kept_ms / TOMBSTONE_SHARE);
                is_due.then_some(MirrorCommand::NoteTombstones { topic: id, after_ms })
            };
            topics.iter().filter_map(command).collect()
        };
        self.command(commands).await;
    }

    /// Has commands executed, unless the supervisor has ended. Returns the reason for each that was refused.
    pub(super) async fn command(&self, commands: Vec<MirrorCommand>) -> Vec<Option<String>> {
        if commands.is_empty() || self.is_ended() {
            return vec![Some("another broker supervises the mirror now".to_owned()); commands.len()];
        }
        let outcomes = self.node.command(commands.into_iter().map(Command::Mirror).collect()).await;
        let refusal =
            |outcome| if let CommandOutcome::Refused(error) = outcome { Some(error.message) } else { None };
        outcomes.into_iter().map(refusal).collect()
    }
}
