//! Copies the schema registry of a source that is a Ringlog cluster. `ringlog_mirror::schemas` decides.

use super::source::{Source, problem_of};
use super::supervisor::Supervisor;
use ringlog_admin::{api, schemas as requests};
use ringlog_base::{ErrorCode, SortedMap, weighted_chunks};
use ringlog_cluster::Phase;
use ringlog_mirror::schemas::{self, Copied, Progress, SCHEMAS};
use ringlog_mirror::{Findings, Problem, Selection};
use ringlog_registry::{Name, Proposal, Refusal, Registry, Step, decode_edits, topic_of};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use ringlog_wire::generated::FetchSchemasResponse;
use std::cell::RefCell;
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
        supervisor.until(|| supervisor.schemas().borrow().digests.is_some()).await;
        if supervisor.is_ended() {
            return;
        }
        let began = node.world().mono();
        if copy(&supervisor, &mut source, &selection, false).await != Ok(true) {
            supervisor.schemas().borrow_mut().digests = None;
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
    supervisor.schemas().borrow().report(findings);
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
    if supervisor.topics(Phase::is_fetching).is_empty() {
        return Ok(false);
    }
    let own = || node.view().read().registry().clone();
    let known =
        supervisor.schemas().borrow().digests.filter(|(_, here)| !lists_all && *here == own().digest());
    let Some(first) = first_page(source, known.map_or(0, |it| it.0)).await? else { return Ok(false) };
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
        let mirror = Scope { mirror: supervisor.mirror().name.as_str(), selection, reversed: &[] };
        copy_subjects(source, mirror, listed, supervisor.schemas(), &|| !supervisor.is_ended()).await?;
    }
    supervisor.schemas().borrow_mut().digests = Some((digest, own().digest()));
    Ok(true)
}

/// `None` if the source has no registry.
async fn first_page(source: &mut Source, digest: i64) -> Result<Option<FetchSchemasResponse>, Problem> {
    if !source.connection(None).await?.versions().has(api::FETCH_SCHEMAS) {
        return Ok(None);
    }
    match source.run(None, &requests::list(0, digest).catching()).await? {
        Err(refusal) if refusal.code == ErrorCode::UnsupportedVersion.code() => Ok(None),
        page => Ok(Some(page?)),
    }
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

/// What decides whether a subject is copied.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) mirror: &'a str,
    pub(super) selection: &'a Selection,
    /// The topics of this cluster that are about to become copies, in order.
    pub(super) reversed: &'a [Str],
}

/// Finds the conflicts that a new mirror would have, and changes nothing.
pub(super) async fn rehearse(
    source: &mut Source,
    scope: Scope<'_>,
    findings: &mut Findings,
) -> Result<(), Problem> {
    if source.node().view().read().registry().is_empty() {
        return Ok(());
    }
    let Some(first) = first_page(source, 0).await? else { return Ok(()) };
    let (listed, progress) = (list(source, first).await?, RefCell::default());
    copy_subjects(source, scope, listed, &progress, &|| false).await?;
    progress.borrow().report(findings);
    Ok(())
}

/// Unless `may_propose` holds, the steps are only tried.
async fn copy_subjects(
    source: &mut Source,
    Scope { mirror, selection, reversed }: Scope<'_>,
    mut listed: SortedMap<Name, u64>,
    progress: &RefCell<Progress>,
    may_propose: &dyn Fn() -> bool,
) -> Result<(), Problem> {
    let (node, patterns) = (source.node().clone(), selection.clone());
    let mut prefixes = schemas::prefixes(&node.view().read(), mirror);
    prefixes.extend(reversed.iter().filter_map(|it| node.view().read().topic(it)?.subject_prefix()));
    let select = move || {
        listed.retain(|it, _| schemas::is_selected(&patterns, &prefixes, it));
        (listed, patterns.has_all_topics_from(""))
    };
    let (selected, is_whole) = node.world().compute(select).await;
    let is_reversed =
        |subject: &str| reversed.binary_search_by(|it| it.as_str().cmp(topic_of(subject))).is_ok();
    let is_followed = |it: &str| {
        selected.contains_key(it)
            && (is_reversed(it) || schemas::is_followed(&node.view().read(), mirror, it))
    };
    let fingerprints = |it: &Name| (selected[it], node.view().read().registry().fingerprint(it));
    for some in Vec::from_iter(selected.keys()).chunks(SUBJECTS_AT_ONCE) {
        let mut changed = some.to_vec();
        changed.retain(|it| is_followed(it) && !progress.borrow().has_copied(it, fingerprints(it)));
        let read = read_all(source, &changed).await?;
        let (mut own, mut steps, mut conflicts) =
            (node.view().read().registry().clone(), Vec::new(), Vec::new());
        for (subject, theirs) in changed.into_iter().zip(read).filter(|(subject, _)| is_followed(subject)) {
            let copying = schemas::copy(&mut own, &theirs, subject, &is_followed, is_whole);
            steps.extend(copying.steps);
            conflicts.push((subject, copying.conflict));
        }
        let bytes = |steps: &Vec<Step>| steps.iter().map(Step::text_bytes).sum();
        for groups in weighted_chunks(steps, PROPOSAL_BYTES, bytes).take_while(|_| may_propose()) {
            propose(&node, groups.concat()).await?;
        }
        for (subject, conflict) in conflicts {
            let copied = Copied { fingerprints: fingerprints(subject), conflict };
            progress.borrow_mut().subjects.insert(subject.clone(), copied);
        }
        node.world().yield_now().await;
    }
    progress.borrow_mut().subjects.retain(|subject, _| selected.contains_key(subject));
    Ok(())
}

/// Each subject as a registry of its own.
async fn read_all(source: &mut Source, subjects: &[&Name]) -> Result<Vec<Registry>, Problem> {
    let (operations, mut all) = (Vec::from_iter(subjects.iter().map(|it| requests::read(it, 0))), Vec::new());
    let replies = source.ask_all(None, &Vec::from_iter(operations.iter().map(|it| &it.request))).await?;
    for ((subject, operation), reply) in subjects.iter().zip(&operations).zip(replies) {
        all.push(read_rest(source, subject, operation.read(&reply).map_err(problem_of)?).await?);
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
