//! The supervisor of a mirror follows the source's topics, schemas, settings, ACLs and groups. It runs on the active broker with
//! the lowest ID, or on a broker that stands in. Two supervisors may work for a moment, so each change checks what it
//! relies on. `ringlog_mirror::supervision` decides.

use super::delivery::{self, Delivery};
use super::groups::{self, Round};
use super::hidden::HiddenTopics;
use super::promoter::Promoter;
use super::source::Source;
use super::survey::Among;
use super::{calls, log_starts, schemas, standby, survey};
use ringlog_audit::{Author, of_acl};
use ringlog_base::notify::Notify;
use ringlog_base::{SortedSet, TopicId};
use ringlog_cluster::{ClusterState, Command, CommandOutcome, Mirror, MirrorCommand, Phase};
use ringlog_metrics::condition::Condition;
use ringlog_mirror::absences::Absences;
use ringlog_mirror::call::Reports;
use ringlog_mirror::coverage::{self, Coverage};
use ringlog_mirror::holdback::{Holdback, is_reversing};
use ringlog_mirror::offsets::{self, CopiedEnds};
use ringlog_mirror::omissions::{self, RoundEvidence};
use ringlog_mirror::promotion::SourceEnds;
use ringlog_mirror::schemas::Progress;
use ringlog_mirror::supervision::{self, Supervision};
use ringlog_mirror::{Finding, Findings, Problem, Selection, SourceView, promotion, topics};
use ringlog_shard_context::LISTED_MAX;
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;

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
    supervision: RefCell<Supervision>,
    schemas: RefCell<Progress>,
    /// Notified when the metadata may have changed.
    changed: Notify,
    is_ended: Cell<bool>,
}

impl Supervisor {
    pub(super) fn start(node: &Rc<NodeContext>, cluster: &ClusterState, mirror: &Mirror) -> Rc<Self> {
        let supervisor = Rc::new(Supervisor {
            node: node.clone(),
            mirror: mirror.clone(),
            supervision: RefCell::new(Supervision::new(cluster, mirror)),
            schemas: RefCell::default(),
            changed: Notify::default(),
            is_ended: Cell::new(false),
        });
        supervisor.node.world().spawn(supervisor.clone().supervise_task());
        supervisor
    }

    pub(super) fn supervision(&self) -> RefMut<'_, Supervision> {
        self.supervision.borrow_mut()
    }

    pub(super) fn schemas(&self) -> &RefCell<Progress> {
        &self.schemas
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

    pub(super) fn conditions(&self) -> Vec<Condition> {
        let fault = |(Finding { subject, text, .. }, is_stop)| Condition::MirrorFault {
            mirror: self.mirror.name.to_string(),
            is_stop,
            subject,
            why: text,
        };
        self.supervision().lasting_errors().take(LISTED_MAX).map(fault).collect()
    }

    /// Whether the findings have no error but accepted omissions, which become notes.
    pub(super) async fn permits(&self, selection: &Selection, findings: &mut Findings) -> bool {
        let coverage = self.supervision().assess(&self.node.view().read(), std::mem::take(findings));
        if coverage.findings.has_error() {
            self.store_omissions(&coverage, selection, RoundEvidence::default()).await;
        }
        *findings = coverage.findings;
        !findings.has_error()
    }

    /// The mirror's topics whose phase meets a condition.
    pub(super) fn topics(&self, is_wanted: impl Fn(Phase) -> bool) -> Vec<TopicId> {
        supervision::topics(&self.node.view().read(), &self.mirror.name, is_wanted)
    }

    async fn supervise_task(self: Rc<Self>) {
        let (world, mut source) = (self.node.world(), Source::new(&self.node, &self.mirror));
        let selection = match survey::selection(world, &self.mirror).await {
            Ok(selection) => selection,
            Err(text) => return self.supervision().fail(text),
        };
        world.spawn(Promoter::new(self.clone(), source.fork(), selection.clone()).run());
        world.spawn(schemas::copy_task(self.clone(), source.fork(), selection.clone()));
        let mut earlier = Earlier::default();
        while !self.is_ended() {
            let (began, mut findings) = (world.mono(), Findings::default());
            let result = self.round(&mut source, (&selection, &mut earlier), &mut findings).await;
            let is_cut_off = result.is_err() && !source.is_connected();
            let evidence =
                result.map_err(|problem| findings.error("source", problem.text)).unwrap_or_default();
            let round = self.supervision().end_round(&self.node.view().read(), &mut findings, world.mono());
            self.store_omissions(&round, &selection, evidence).await;
            if self.supervision().needs_stand_in(&self.node.view().read(), is_cut_off) {
                findings.extend(vec![standby::request(self.node.id())]);
            }
            match earlier.reports.take() {
                Some(reports) => self.report(findings, &reports),
                None => self.report(findings, &calls::gather(&self.node, &self.mirror.name).await.0),
            }
            let pause = supervision::pause_after(&round, world.mono().saturating_sub(began));
            self.node.within(pause, self.until(|| false)).await;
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
        let command = omissions::command(&self.node.view().read(), mirror, &known, round, &evidence);
        self.command(Vec::from_iter(command)).await;
    }

    /// Keeps the findings for `ringlog mirror status`, and logs an error that has lasted for two rounds.
    fn report(&self, found: Findings, reports: &Reports) {
        let mut supervision = self.supervision();
        supervision.publish(&self.node.view().read(), found, reports);
        if let Some((Finding { subject, text, .. }, _)) = supervision.lasting_errors().next()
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
        supervision::note_raised(&earlier.raised, findings);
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
        schemas::follow(self, source, selection, findings).await;
        let (reports, _) = calls::gather(&self.node, &self.mirror.name).await;
        let fetching = self.topics(Phase::is_fetching);
        let commands = {
            let cluster = self.node.view().read();
            supervision::tombstone_commands(&cluster, &self.node.settings(&cluster), &fetching, &reports)
        };
        self.command(commands).await;
        let ends = CopiedEnds::new(&self.node.view().read(), &fetching, &view, &reports);
        let mut evidence = RoundEvidence::new(&self.node.view().read(), mirror, &view, stores);
        omissions::find_deleted(&self.node.view().read(), &following, &view, findings);
        if !ends.is_empty() && !self.mirror.rules.groups.is_empty() {
            let listed = groups::list(source, (&view, selection), stored, findings).await;
            let knows_stored = knows_stored && !is_reversing(&self.node.view().read(), &fetching, &reports);
            let (now, retention) = (self.node.world().mono(), self.node.conf().groups.offsets_retention);
            let listings = listed.iter().filter_map(groups::SourceGroup::listing).collect();
            absences.begin_round(listings, now, retention);
            let delivery = Delivery::regular(mirror, &view, (holdback, absences), knows_stored);
            let copied = groups::copy(source, (&view, selection), listed, (&ends, delivery), findings).await;
            absences.report(findings);
            if stores {
                evidence.settled.extend(copied.iter().map(|name| offsets::subject(name)));
            }
        }
        let watermarks = source.ends_of(&view, &fetching).await;
        promotion::find_withheld(&self.node.view().read(), &earlier.log_ends, &watermarks, findings);
        earlier.holdback.check_source(&watermarks);
        earlier.log_ends = source.log_ends(&view, watermarks).await;
        // Once all topics have moved, this cluster's administrators decide who may use them.
        if !self.topics(Phase::follows_source).is_empty() {
            self.follow_acls(source, selection, findings).await;
        }
        let promoted = supervision::promoted(&self.node.view().read(), mirror, &view);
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
        let changed = survey::changed_topics(source, &self.mirror, found, findings).await?;
        for some in supervision::proposals(changed) {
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
        if !self.mirror.rules.copies_acls {
            return;
        }
        let Some(command) = survey::acls(source, (&self.mirror, selection), &[], findings).await else {
            return;
        };
        let held = || {
            let cluster = self.node.view().read();
            SortedSet::from_iter(cluster.mirror(&self.mirror.name).into_iter().flat_map(|it| it.acls.clone()))
        };
        let before = held();
        for why in self.command(vec![command]).await.into_iter().flatten() {
            findings.error("ACLs", why);
        }
        let (after, author) = (held(), Author::inside(&format!("Mirror:{}", self.mirror.name)));
        let added = after.difference(&before).map(|acl| of_acl("add-acl", acl));
        let removed = before.difference(&after).map(|acl| of_acl("remove-acl", acl));
        self.node.audit(added.chain(removed).map(|it| it.by(&author).ended([])));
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
