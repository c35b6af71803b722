//! Performs the requests of administrators, on the shard that has received them.

use super::delivery::Delivery;
use super::groups::{self, Round};
use super::hidden::HiddenTopics;
use super::source::Source;
use super::survey::Among;
use super::{calls, inspection, plan, promoter, survey};
use ringlog_admin::mirrors::Action;
use ringlog_base::{ErrorCode, TopicId, plural};
use ringlog_cluster::{
    Command, CommandError, CommandOutcome, Mirror, MirrorCommand, Omission, Phase, decide,
};
use ringlog_mirror::call::Reports;
use ringlog_mirror::coverage::{self, Facts, State, Subject};
use ringlog_mirror::offsets::{CopiedEnds, Stored};
use ringlog_mirror::promotion::{self, SourceEnds, Stillness};
use ringlog_mirror::{Finding, Findings, Problem, holdback, omissions, request, status, topics};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::generated::alter_mirror_response::ActionFinding;
use ringlog_wire::generated::{
    AlterMirrorRequest, AlterMirrorResponse, DescribeMirrorsRequest, DescribeMirrorsResponse,
};
use std::rc::Rc;
use std::time::Duration;

/// The longest time for which a dry run watches the source.
const QUIET_MS_MAX: i32 = 30_000;

/// How long a failover waits for a sign of life from the source.
const SOURCE_WAIT: Duration = Duration::from_secs(5);

/// A request in progress.
struct Job<'a> {
    node: &'a Rc<NodeContext>,
    request: &'a AlterMirrorRequest,
    findings: Findings,
    response: AlterMirrorResponse,
}

pub(super) async fn alter(node: &Rc<NodeContext>, request: &AlterMirrorRequest) -> AlterMirrorResponse {
    let mut job =
        Job { node, request, findings: Findings::default(), response: AlterMirrorResponse::default() };
    if let Err(CommandError { error, message }) = job.run().await {
        return AlterMirrorResponse {
            error_code: error.code(),
            error_message: Some(message.into()),
            ..Default::default()
        };
    }
    let finding = |Finding { is_error, subject, text }| ActionFinding {
        is_error,
        subject: subject.into(),
        text: text.into(),
    };
    AlterMirrorResponse {
        findings: job.findings.into_list().into_iter().map(finding).collect(),
        ..job.response
    }
}

fn invalid(why: impl Into<String>) -> CommandError {
    CommandError::new(ErrorCode::InvalidRequest, why)
}

impl Job<'_> {
    async fn run(&mut self) -> Result<(), CommandError> {
        let action =
            Action::from_code(self.request.action).ok_or_else(|| invalid("The action is unknown."))?;
        let accepted = request::accepted(self.request)?;
        let mut commands = match action {
            Action::Create | Action::Update => vec![self.define(action).await?],
            Action::Reverse => {
                super::reversal::run(self.node, self.request, &mut self.findings, &mut self.response).await?;
                // The obstacles to a reversal can't be accepted, only what the mirror leaves out afterwards.
                if self.findings.has_error() || accepted.is_empty() {
                    return Ok(());
                }
                Vec::new()
            }
            Action::Delete => {
                let (name, cluster) = (self.request.name.detached(), self.node.view().read());
                let copies =
                    cluster.topics_of_mirror(&name).filter(|(_, mirrored)| !mirrored.phase.is_promoted());
                self.response.topics = copies.map(|(topic, _)| topic.name.clone()).collect();
                vec![MirrorCommand::Delete {
                    name: name.clone(),
                    deletes_topics: self.request.deletes_topics,
                }]
            }
            Action::Pause | Action::Resume | Action::Promote | Action::Failover => {
                self.change_phase(action).await?
            }
        };
        commands.extend(self.assess(action, accepted)?);
        let commands: Vec<Command> = commands.into_iter().map(Command::Mirror).collect();
        let outcomes = match self.request.validate_only || self.findings.has_error() {
            true => commands.into_iter().map(|command| decide(&self.node.view().read(), command).1).collect(),
            false => self.node.command(commands).await,
        };
        outcomes
            .into_iter()
            .try_for_each(|it| if let CommandOutcome::Refused(error) = it { Err(error) } else { Ok(()) })
    }

    /// Turns the accepted omissions into notes. Returns the command that stores the acceptance, if the request goes ahead.
    fn assess(
        &mut self,
        action: Action,
        subjects: Vec<String>,
    ) -> Result<Option<MirrorCommand>, CommandError> {
        let (cluster, mirror) = (self.node.view().read(), self.request.name.detached());
        // A failover of named topics accepts them.
        let named =
            self.request.topics.iter().filter(|_| action == Action::Failover).map(|it| topics::subject(it));
        let accepted = &Vec::from_iter(named.chain(subjects.clone()));
        let facts = Facts { found: std::mem::take(&mut self.findings), reports: None, accepted };
        let coverage = coverage::assess(&cluster, &mirror, facts);
        self.response.left_out = [State::LeftOut, State::Stopped]
            .iter()
            .flat_map(|it| coverage.subjects(*it))
            .map(Into::into)
            .collect();
        self.findings = coverage.findings;
        let goes_ahead = !self.request.validate_only && !self.findings.has_error();
        Ok((goes_ahead && !subjects.is_empty()).then_some(MirrorCommand::Accept { mirror, subjects }))
    }

    /// Checks a new or changed mirror against its source. A change that keeps the source needs no answer of it, so that a
    /// throttle can be changed at any time.
    async fn define(&mut self, action: Action) -> Result<MirrorCommand, CommandError> {
        let mut mirror = request::definition(&self.node.view().read(), action, self.request)?;
        let selection = survey::selection(self.node.world(), &mirror).await.map_err(invalid)?;
        let (has_source, mut source) =
            (!self.request.source.bootstrap.is_empty(), Source::new(self.node, &mirror));
        if action == Action::Create && self.node.view().read().has_mirror_ended(&mirror.name) {
            self.findings.error(coverage::MIRROR, topics::ENDED);
        }
        let checked = if action == Action::Create || self.request.validate_only {
            let planned = plan::make(&mut source, (&mirror, &selection), &mut self.findings).await;
            planned.map(|plan| (self.response.topics, self.response.groups) = (plan.topics, plan.groups))
        } else if has_source {
            source.connection(None).await.map(drop)
        } else {
            Ok(())
        };
        let checked = match checked {
            Ok(()) if self.request.validate_only => {
                let sized =
                    inspection::inspect(&mut source, &mirror, &self.response.topics, &mut self.findings)
                        .await;
                sized.map(|planned| self.response.planned = planned)
            }
            other => other,
        };
        checked.unwrap_or_else(|problem| self.findings.error("source", problem.text));
        mirror.source_cluster = source.cluster_id().to_owned();
        Ok(match action {
            Action::Create => MirrorCommand::Create(Box::new(mirror)),
            _ => {
                let Mirror { name, source, rules, .. } = mirror;
                MirrorCommand::Update {
                    name,
                    source: has_source.then(|| Box::new(source)),
                    rules: Box::new(rules),
                }
            }
        })
    }

    async fn change_phase(&mut self, action: Action) -> Result<Vec<MirrorCommand>, CommandError> {
        let AlterMirrorRequest { name, timeout_ms, quiet_ms, .. } = self.request;
        let (mirror, listed) = {
            let cluster = self.node.view().read();
            let listed = request::topics(&cluster, action, self.request)?;
            self.response.topics =
                listed.iter().filter_map(|(id, _)| Some(cluster.topic_by_id(*id)?.name.clone())).collect();
            if matches!(action, Action::Promote | Action::Failover)
                && cluster.topics_of_mirror(name).next().is_none()
            {
                self.findings.error(coverage::MIRROR, "it has no topic");
            }
            (ringlog_cluster::find_mirror(&cluster, name)?.clone(), listed)
        };
        let ids: Vec<TopicId> = listed.iter().map(|(id, _)| *id).collect();
        let mut topics: Vec<_> = listed.into_iter().map(|(id, from)| (id, from, Vec::new())).collect();
        let mut commands = Vec::new();
        let phase = match action {
            Action::Promote if !(0..=QUIET_MS_MAX).contains(quiet_ms) || timeout_ms <= quiet_ms => {
                return Err(invalid(format!(
                    "The quiet time is at most {QUIET_MS_MAX} ms, and less than the timeout."
                )));
            }
            Action::Promote => {
                if self.request.topics.is_empty() {
                    let checked = self.find_missing_copies(&mirror).await;
                    checked.unwrap_or_else(|problem| self.findings.error("source", problem.text));
                }
                if self.request.validate_only {
                    let rehearsed = self.rehearse(&mirror, &ids).await;
                    rehearsed.unwrap_or_else(|problem| self.findings.error("source", problem.text));
                }
                Phase::Promoting {
                    until_ms: self.node.world().wall_ms() + i64::from(*timeout_ms),
                    quiet_ms: *quiet_ms,
                }
            }
            Action::Failover => {
                let (reports, cluster) = (self.find_losses(&mirror, &ids).await, self.node.view().read());
                for (id, _, ends) in &mut topics {
                    let partitions = promotion::partitions(&cluster, std::slice::from_ref(id));
                    ends.extend(
                        partitions.map(|(_, key, _)| reports.get(&key).map_or(0, |report| report.log_end)),
                    );
                }
                Phase::Closing { is_failover: true }
            }
            Action::Resume => {
                commands.extend(ids.iter().map(|&topic| MirrorCommand::Retry { topic }));
                Phase::Copying
            }
            _ => Phase::Paused,
        };
        topics.retain(|(_, from, _)| *from != phase);
        commands.push(MirrorCommand::SetPhase { topics, phase });
        Ok(commands)
    }

    /// Asks a source that should be gone for its topics. Returns the end offsets that it names, or `None` if no broker of
    /// its bootstrap addresses has answered in time.
    async fn ask_for_life(&mut self, mirror: &Mirror, topics: &[TopicId]) -> Option<SourceEnds> {
        let (node, mut source, mut ends) = (self.node, Source::new(self.node, mirror), None);
        let ask = async {
            let Ok(view) = source.view(None, None).await else { return };
            let mut following = topics.to_vec();
            following
                .retain(|id| node.view().read().mirrored(*id).is_some_and(|it| it.phase.follows_source()));
            omissions::find_deleted(&node.view().read(), &following, &view, &mut self.findings);
            ends = Some(source.ends_of(&view, &following).await);
        };
        node.within(SOURCE_WAIT, ask).await;
        ends
    }

    /// Finds what a failover of these topics would lack, and whether the source still serves them. Apart from that only
    /// omissions are errors, because the source is expected to fail.
    async fn find_losses(&mut self, mirror: &Mirror, topics: &[TopicId]) -> Reports {
        let AlterMirrorRequest { name, topics: named, is_forced, .. } = self.request;
        let ends = if topics.is_empty() { None } else { self.ask_for_life(mirror, topics).await };
        let ((reports, found), cluster) = (calls::gather(self.node, name).await, self.node.view().read());
        if let served @ [first, ..] = &promotion::find_served(&cluster, topics, ends.as_ref(), &reports)[..] {
            let alive = format!("it is alive, and serves {}, such as {first}", plural(served.len(), "topic"));
            match is_forced {
                true => self.findings.note(coverage::SOURCE, format!("{alive}; both clusters take writes afterwards")),
                false => self.findings.error(
                    coverage::SOURCE,
                    format!("{alive}. Use `ringlog mirror promote`, or add --force to let both clusters take writes"),
                ),
            }
        }
        let is_wanted = |subject: Subject<'_>| match subject {
            Subject::Topic(topic) if !named.is_empty() => named.iter().any(|it| it.as_str() == topic),
            _ => !topics.is_empty(),
        };
        coverage::recall(&cluster, name, is_wanted, &mut self.findings);
        let stored = &cluster.mirror_scope(name).omissions;
        if !topics.is_empty() && stored.contains(&Omission::POSITIONS_PENDING) {
            self.findings.omit(Omission::POSITIONS_PENDING);
        }
        let others = found.into_iter().filter(|it| {
            (it.is_error || it.subject == coverage::GROUPS)
                && !stored.iter().any(|known| known.subject.to_string() == it.subject)
        });
        self.findings.extend(others.map(|it| Finding { is_error: false, ..it }));
        promotion::find_losses(&cluster, topics, &reports, &mut self.findings);
        if !topics.is_empty() {
            holdback::find_unfinished_backlog(&cluster, name, &reports, &mut self.findings);
        }
        reports
    }

    /// Finds the selected topics that a promotion of the whole mirror would leave behind.
    async fn find_missing_copies(&mut self, mirror: &Mirror) -> Result<(), Problem> {
        let selection = survey::selection(self.node.world(), mirror).await.map_err(Problem::passing)?;
        let mut source = Source::new(self.node, mirror);
        let (_, followed) = survey::followed(
            &mut source,
            (mirror, &selection),
            Among::All(&mut HiddenTopics::default()),
            &mut self.findings,
        )
        .await?;
        for (name, _) in followed.iter().filter(|(name, _)| self.response.topics.binary_search(name).is_err())
        {
            self.findings.left_out(topics::subject(name), coverage::NO_COPY);
        }
        Ok(())
    }

    /// Finds what would keep topics from being promoted now.
    async fn rehearse(&mut self, mirror: &Mirror, topics: &[TopicId]) -> Result<(), Problem> {
        let (world, mut source, mut stillness) =
            (self.node.world(), Source::new(self.node, mirror), Stillness::default());
        let quiet = Duration::from_millis(self.request.quiet_ms.unsigned_abs().into());
        let view = source.view_of(topics).await?;
        stillness.observe(&source.log_ends_of(&view, topics).await, world.mono());
        world.sleep(quiet).await;
        let seen = promoter::observe(
            &mut source,
            (&mirror.name, topics),
            (&mut stillness, quiet),
            &mut self.findings,
        )
        .await?;
        if !mirror.rules.groups.is_empty() {
            let selection = survey::selection(world, mirror).await.map_err(Problem::passing)?;
            let whole = source.view(None, None).await?;
            let listed =
                groups::list(&mut source, (&whole, &selection), Stored::new(), &mut self.findings).await;
            let ends = CopiedEnds::new(&self.node.view().read(), topics, &seen.view, &seen.reports);
            self.response.groups = Vec::from_iter(
                groups::copy(
                    &mut source,
                    (&seen.view, &selection),
                    listed,
                    (&ends, Delivery::direct(Round::DryRun)),
                    &mut self.findings,
                )
                .await,
            );
        }
        // Only the coordinators know which groups have moved, and a dry run doesn't ask them.
        let is_wanted = |subject: Subject<'_>| match subject {
            Subject::Topic(_) => false,
            Subject::Group(name) => self.response.groups.binary_search(&name.into()).is_ok(),
            Subject::Acl | Subject::General => true,
        };
        coverage::recall(&self.node.view().read(), &mirror.name, is_wanted, &mut self.findings);
        Ok(())
    }
}

pub(super) async fn describe(
    node: &NodeContext,
    request: &DescribeMirrorsRequest,
) -> DescribeMirrorsResponse {
    let names = match &request.name {
        Some(name) => {
            ringlog_cluster::find_mirror(&node.view().read(), name).map(|mirror| vec![mirror.name.clone()])
        }
        None => Ok(node.view().read().mirrors().map(|mirror| mirror.name.clone()).collect()),
    };
    let mut response = DescribeMirrorsResponse::default();
    match names {
        Err(CommandError { error, message }) => {
            (response.error_code, response.error_message) = (error.code(), Some(message.into()))
        }
        Ok(names) => {
            for name in names {
                let ((reports, findings), cluster) = (calls::gather(node, &name).await, node.view().read());
                let describe = |mirror| status::describe(&cluster, mirror, (&reports, findings), request);
                response.mirrors.extend(cluster.mirror(&name).map(describe));
            }
        }
    }
    response
}
