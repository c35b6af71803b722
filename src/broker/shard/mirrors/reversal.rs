//! Turns the topics that another cluster has taken over into copies of that cluster's topics
//! (`docs/internals/design/mirrors.md`). A request cuts only what an earlier request with `ValidateOnly` has named.

use super::schemas::{self, Scope};
use super::source::Source;
use super::{calls, divergence, survey};
use ringlog_admin::mirrors::Action;
use ringlog_admin::settings::{self, Resource};
use ringlog_base::{ErrorCode, SortedMap, TopicId};
use ringlog_cluster::{
    Command, CommandError, CommandOutcome, Mirror, MirrorCommand, TopicToReverse, is_internal_topic,
};
use ringlog_mirror::reversal::{self, Cleanup, Comparison};
use ringlog_mirror::schemas::SCHEMAS;
use ringlog_mirror::topics::subject;
use ringlog_mirror::{Findings, Problem, Selection, request, tiering};
use ringlog_security::acl::AclOperation;
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::generated::{AlterMirrorRequest, AlterMirrorResponse};
use std::rc::Rc;
use std::time::Duration;

/// The active controller lets frozen topics take writes again after this time, in case this broker has crashed.
const FROZEN_MS: i64 = 60_000;

/// A comparison is repeated for this long, because leaders may not know their new epochs yet.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A request in progress.
struct Job<'a> {
    source: Source,
    request: &'a AlterMirrorRequest,
    findings: &'a mut Findings,
    response: &'a mut AlterMirrorResponse,
}

async fn execute(node: &NodeContext, command: MirrorCommand) -> Result<(), CommandError> {
    let outcome = node.command(vec![Command::Mirror(command)]).await.pop();
    if let Some(CommandOutcome::Refused(error)) = outcome { Err(error) } else { Ok(()) }
}

pub(super) async fn run(
    node: &Rc<NodeContext>,
    request: &AlterMirrorRequest,
    findings: &mut Findings,
    response: &mut AlterMirrorResponse,
) -> Result<(), CommandError> {
    let mut mirror = {
        let cluster = node.view().read();
        let action = if cluster.mirror(&request.name).is_some() { Action::Update } else { Action::Create };
        request::definition(&cluster, action, request)?
    };
    let selection = survey::selection(node.world(), &mirror).await;
    let selection = selection.map_err(|why| CommandError::new(ErrorCode::InvalidRequest, why))?;
    let mut job = Job { source: Source::new(node, &mirror), request, findings, response };
    let topics = job.choose(selection.clone()).await;
    let topics = topics.map_err(|problem| job.findings.error("source", problem.text)).unwrap_or_default();
    if job.findings.has_error() || topics.is_empty() {
        return Ok(());
    } else if request.validate_only {
        job.note_schemas(&selection).await;
        job.plan(&topics).await;
        return Ok(());
    }
    job.source.cluster_id().clone_into(&mut mirror.source_cluster);
    let until_ms = node.world().wall_ms() + FROZEN_MS;
    let outcome = job.reverse(mirror, &topics, until_ms).await;
    if outcome.is_err() || job.findings.has_error() {
        drop(execute(node, MirrorCommand::Thaw { due_ms: until_ms }).await);
    }
    outcome
}

impl Job<'_> {
    /// Finds the selected topics that both clusters have, and that take writes here.
    async fn choose(&mut self, selection: Selection) -> Result<Vec<(TopicId, Cleanup)>, Problem> {
        let (node, view) = (self.source.node().clone(), self.source.view(None, None).await?);
        if !self.source.connection(None).await?.versions().has(ringlog_admin::api::ALTER_MIRROR) {
            return Err(Problem::stop("it isn't Ringlog, and so hasn't taken topics over from this cluster"));
        }
        // A broker that has shown the high leader epochs of a copy knows by now that the topic is a copy.
        let storage = self.source.run(None, &ringlog_admin::topics::storage(None)).await?;
        let rights = self.source.run(None, &ringlog_admin::topics::authorized_operations()).await?;
        for it in node.view().read().topics() {
            if !is_internal_topic(&it.name) && !view.topics.contains_key(&it.name) {
                self.findings.note(subject(&it.name), "the source doesn't show it, so it stays as it is");
            }
        }
        let select = move || {
            let selected = view.topics.into_iter().filter(|(name, it)| selection.has_topic(name, it));
            Vec::from_iter(selected.map(|(name, it)| (selection.skips_deleted(&name), name, it)))
        };
        let (mut chosen, mut has_copies) = (SortedMap::new(), false);
        for (skips_deleted, name, topic) in node.world().compute(select).await {
            let cluster = node.view().read();
            let Some(local) = cluster.topic(&name) else { continue };
            if let Some(copy) = cluster.read_only(local.id) {
                has_copies = true;
                if copy.mirror != self.request.name || !copy.phase.follows_source() {
                    let text = format!("it is {} in the mirror {}", copy.phase.name(), copy.mirror);
                    self.findings.error(subject(&name), text);
                }
                continue;
            }
            reversal::check_topic(local, &topic, storage.mirror(&name), self.findings);
            if rights.get(name.as_str()).is_some_and(|it| !AclOperation::Read.is_in(*it)) {
                self.findings.error(subject(&name), "the mirror's user lacks Read on it");
            }
            chosen.insert(name.to_string(), (local.id, skips_deleted));
            self.response.topics.push(name);
        }
        if chosen.is_empty() && !has_copies {
            return Err(Problem::stop(
                "this cluster has none of the selected topics; use `ringlog mirror create`",
            ));
        }
        let names: Vec<String> = chosen.keys().cloned().collect();
        let operation = settings::describe_topics(&Resource::Broker(None), &names, &Cleanup::KEYS, false);
        let described: SortedMap<_, _> =
            self.source.run(None, &operation).await?.into_iter().collect::<Result<_, _>>()?;
        let with_cleanup = |(name, (id, skips_deleted)): (String, _)| match described.get(&name) {
            Some(settings) => Ok((id, Cleanup::new(settings, skips_deleted))),
            None => Err(Problem::passing(format!("it doesn't describe the settings of {name}"))),
        };
        let topics: Vec<(TopicId, Cleanup)> =
            chosen.into_iter().map(with_cleanup).collect::<Result<_, Problem>>()?;
        for (id, _) in topics.iter().filter(|(_, cleanup)| cleanup.tombstone_ms.is_some()) {
            tiering::check_compactable(&node.view().read(), *id, self.findings);
        }
        Ok(topics)
    }

    /// Names the subjects that the mirror will leave out. They hold up its promotion, but not the reversal.
    async fn note_schemas(&mut self, selection: &Selection) {
        let scope = Scope { mirror: &self.request.name, selection, reversed: &self.response.topics };
        let mut found = Findings::default();
        if let Err(problem) = schemas::rehearse(&mut self.source, scope, &mut found).await {
            found.problem(SCHEMAS, problem);
        }
        found.into_list().into_iter().for_each(|it| self.findings.note(it.subject, it.text));
    }

    async fn reverse(
        &mut self,
        mirror: Mirror,
        topics: &[(TopicId, Cleanup)],
        until_ms: i64,
    ) -> Result<(), CommandError> {
        let (node, name) = (self.source.node().clone(), mirror.name.clone());
        execute(
            &node,
            MirrorCommand::Freeze { topics: topics.iter().map(|(id, _)| *id).collect(), until_ms },
        )
        .await?;
        let Some(topics) = self.plan(topics).await else { return Ok(()) };
        let (count, now_ms) = (topics.len(), node.world().wall_ms());
        execute(&node, MirrorCommand::Reverse { mirror: Box::new(mirror), topics, now_ms }).await?;
        let (mirror, cuts) = (name.as_str(), self.response.cuts.len());
        tracing::info!(mirror, topics = count, cuts, "topics are reversed, and are read-only copies now");
        // This call moves the offsets of groups out of the records that are cut. The supervisor repeats it.
        calls::keep(&node, &name).await;
        Ok(())
    }

    /// Puts the cuts into the response. Returns the topics if the request has accepted these cuts.
    async fn plan(&mut self, topics: &[(TopicId, Cleanup)]) -> Option<Vec<TopicToReverse>> {
        let world = self.source.node().world().clone();
        let until = world.mono() + COMPARISON_TIMEOUT;
        loop {
            match self.try_plan(topics).await {
                Err(problem) if !problem.is_stop && world.mono() < until => world.sleep(RETRY_PAUSE).await,
                outcome => {
                    return outcome.map_err(|problem| self.findings.error("mirror", problem.text)).ok()?;
                }
            }
        }
    }

    async fn try_plan(
        &mut self,
        topics: &[(TopicId, Cleanup)],
    ) -> Result<Option<Vec<TopicToReverse>>, Problem> {
        let all = divergence::compare(&mut self.source, topics).await?;
        self.response.cuts = all.iter().filter_map(Comparison::planned).collect();
        self.response.cuts_digest = reversal::digest(&all);
        if self.request.validate_only {
            all.iter().for_each(|it| it.note_start(self.findings));
            return Ok(None);
        } else if self.request.cuts_digest != self.response.cuts_digest {
            return Err(Problem::stop(
                "the records to cut have changed since they were shown; stop the producers of this cluster",
            ));
        }
        let topics = all.chunk_by(|one, other| one.place.0 == other.place.0);
        Ok(Some(topics.map(reversal::describe).collect()))
    }
}
