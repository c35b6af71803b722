//! Copies the schema registry of a source that is a Ringlog cluster. `ringlog_mirror::schemas` decides.

use super::source::{Source, problem_of};
use super::supervisor::Supervisor;
use ringlog_admin::{api, schemas as requests};
use ringlog_base::{ErrorCode, SortedMap, SortedSet, weighted_chunks};
use ringlog_cluster::Phase;
use ringlog_mirror::schemas::{self, Copied, SCHEMAS, Treatment};
use ringlog_mirror::{Findings, Problem, Selection};
use ringlog_registry::{Name, Proposal, Refusal, Registry, Step, decode_edits, topic_of};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::generated::FetchSchemasResponse;
use std::rc::Rc;
use std::time::Duration;

/// Records arrive sooner than the supervisor's next round, and need their schemas after a failover.
const PAUSE: Duration = Duration::from_millis(250);
const SUBJECTS_AT_ONCE: usize = 64;
const PROPOSAL_BYTES: usize = 1 << 20;

/// Copies new schemas between the supervisor's rounds, which report what fails.
pub(super) async fn copy_task(supervisor: Rc<Supervisor>, mut source: Source, selection: Selection) {
    let node = source.node().clone();
    loop {
        supervisor.until(|| supervisor.schemas().digests.is_some()).await;
        if supervisor.is_ended() {
            return;
        }
        let began = node.world().mono();
        if copy(&supervisor, &mut source, &selection, false).await != Ok(true) {
            supervisor.schemas().digests = None;
        }
        node.world().sleep(PAUSE.max(node.world().mono().saturating_sub(began))).await;
    }
}

/// Compares all subjects, because the source may have granted the mirror's user further ones.
pub(super) async fn follow(
    supervisor: &Supervisor,
    source: &mut Source,
    selection: &Selection,
    findings: &mut Findings,
) {
    if let Err(problem) = copy(supervisor, source, selection, true).await {
        findings.problem(SCHEMAS, problem);
    }
    supervisor.schemas().report(findings);
    supervisor.wake();
}

/// Returns whether there is a registry to follow.
async fn copy(
    supervisor: &Supervisor,
    source: &mut Source,
    selection: &Selection,
    lists_all: bool,
) -> Result<bool, Problem> {
    let node = source.node().clone();
    if supervisor.topics(Phase::is_fetching).is_empty()
        || !source.connection(None).await?.versions().has(api::FETCH_SCHEMAS)
    {
        return Ok(false);
    }
    let own = || node.view().read().registry().clone();
    let known = supervisor.schemas().digests.filter(|(_, here)| !lists_all && *here == own().digest());
    let first = match source.run(None, &requests::list(0, known.map_or(0, |it| it.0)).catching()).await? {
        Err(refusal) if refusal.code == ErrorCode::UnsupportedVersion.code() => return Ok(false),
        page => page?,
    };
    let is_ready = node.view().read().check_registry();
    match is_ready {
        Err(why) if !first.subjects.is_empty() => return Err(Problem::stop(why)),
        Err(_) => return Ok(false),
        Ok(()) => {}
    }
    let ids = first.id_floor.saturating_add(1)..first.id_ceiling.saturating_add(1);
    if let Some(floor) = own().floor_beside(ids, node.world().random()) {
        propose(&node, vec![Step::RaiseIdFloor(floor)]).await?;
    }
    let digest = first.digest;
    if known.is_none_or(|it| it.0 != digest) {
        let listed = list(source, first).await?;
        copy_subjects(supervisor, source, selection, listed).await?;
    }
    supervisor.schemas().digests = Some((digest, own().digest()));
    Ok(true)
}

/// The subjects that the mirror's user may see, with their fingerprints.
async fn list(source: &mut Source, mut page: FetchSchemasResponse) -> Result<SortedMap<Name, u64>, Problem> {
    let (mut listed, mut from) = (SortedMap::new(), 0);
    loop {
        listed.extend(page.subjects.iter().map(|it| (it.name.as_str().into(), it.digest.cast_unsigned())));
        if page.next <= from {
            return Ok(listed);
        }
        from = page.next;
        page = source.run(None, &requests::list(from, 0)).await?;
    }
}

async fn copy_subjects(
    supervisor: &Supervisor,
    source: &mut Source,
    selection: &Selection,
    listed: SortedMap<Name, u64>,
) -> Result<(), Problem> {
    let (node, mirror, patterns) = (source.node().clone(), &supervisor.mirror().name, selection.clone());
    let select = move || {
        let selected = listed.keys().filter(|it| schemas::is_selected(&patterns, it)).cloned();
        (SortedSet::from_iter(selected), patterns.has_all_topics_from(""), listed)
    };
    let (selected, is_whole, listed) = node.world().compute(select).await;
    let (mut waiting, mut wanted) = (Vec::from_iter(selected.iter().cloned()), selected.clone());
    let as_of = |subject: &Name| {
        let cluster = node.view().read();
        let treatment = schemas::treatment(&cluster, mirror, subject, selected.contains(subject));
        (listed.get(subject).copied().unwrap_or(0), cluster.registry().fingerprint(subject), treatment)
    };
    while !waiting.is_empty() && !supervisor.is_ended() {
        let some = waiting.split_off(waiting.len().saturating_sub(SUBJECTS_AT_ONCE));
        let mut changed = some.clone();
        changed
            .retain(|it| supervisor.schemas().subjects.get(it).is_none_or(|known| known.as_of != as_of(it)));
        let read = read_all(source, &changed).await?;
        let (mut own, mut steps, mut results) =
            (node.view().read().registry().clone(), Vec::new(), Vec::new());
        for (subject, theirs) in changed.into_iter().zip(read) {
            let copying = match (theirs, as_of(&subject).2) {
                (_, Treatment::Leave) => schemas::Copying::default(),
                (Some(theirs), treatment) => schemas::copy(&mut own, &theirs, &subject, treatment, is_whole),
                (None, _) => {
                    let why = format!(
                        "a copied schema refers to it, and the mirror's user lacks Describe on the topic {}",
                        topic_of(&subject)
                    );
                    schemas::Copying { conflict: Some(why), ..Default::default() }
                }
            };
            steps.extend(copying.steps);
            results.push((subject, copying.conflict, copying.referred));
        }
        let bytes = |steps: &Vec<Step>| steps.iter().map(Step::text_bytes).sum();
        for groups in weighted_chunks(steps, PROPOSAL_BYTES, bytes) {
            propose(&node, groups.concat()).await?;
        }
        for (subject, conflict, referred) in results {
            let copied = Copied { as_of: as_of(&subject), conflict, referred };
            supervisor.schemas().subjects.insert(subject, copied);
        }
        for copied in
            some.iter().filter_map(|it| supervisor.schemas().subjects.get(it).map(|it| it.referred.clone()))
        {
            waiting.extend(copied.into_iter().filter(|it| wanted.insert(it.clone())));
        }
        node.world().yield_now().await;
    }
    supervisor.schemas().subjects.retain(|subject, _| wanted.contains(subject));
    Ok(())
}

/// Each subject as a registry of its own; `None` if the mirror's user may not see it.
async fn read_all(source: &mut Source, subjects: &[Name]) -> Result<Vec<Option<Registry>>, Problem> {
    let (operations, mut all) =
        (Vec::from_iter(subjects.iter().map(|it| requests::read(it, 0).catching())), Vec::new());
    let replies = source.ask_all(None, &Vec::from_iter(operations.iter().map(|it| &it.request))).await?;
    for ((subject, operation), reply) in subjects.iter().zip(&operations).zip(replies) {
        all.push(match operation.read(&reply).map_err(problem_of)? {
            Err(refusal) if refusal.code == ErrorCode::TopicAuthorizationFailed.code() => None,
            page => Some(read_rest(source, subject, page?).await?),
        });
    }
    Ok(all)
}

async fn read_rest(
    source: &mut Source,
    subject: &str,
    mut page: FetchSchemasResponse,
) -> Result<Registry, Problem> {
    let (mut registry, digest, mut from) = (Registry::default(), page.digest, 0);
    loop {
        let edits = decode_edits(page.edits)
            .map_err(|_| Problem::stop("the source's schemas need a newer Ringlog here"))?;
        edits.iter().for_each(|edit| registry.apply(edit));
        if page.digest != digest {
            return Err(Problem::passing(format!("the subject {subject} has changed while it was read")));
        }
        if registry.memory_bytes() > source.node().schemas_memory_bytes_max() {
            return Err(Problem::stop(format!(
                "the subject {subject} needs more memory than schemas have here"
            )));
        }
        if page.next <= from {
            return Ok(registry);
        }
        from = page.next;
        page = source.run(None, &requests::read(subject, from)).await?;
    }
}

async fn propose(node: &NodeContext, steps: Vec<Step>) -> Result<(), Problem> {
    node.propose_schemas(Proposal { steps, ..Proposal::default() }).await.map_err(|refusal| match refusal {
        Refusal::Full(why) => Problem::stop(why),
        Refusal::Conflict(why) | Refusal::Unavailable(why) => Problem::passing(why),
        Refusal::Stale => Problem::passing("the schemas here have changed meanwhile"),
    })
}
