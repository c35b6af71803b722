//! Finds the selected topics that the source's Metadata hides, because the mirror's user lacks Describe on them.

use super::source::Source;
use ringlog_admin::{api, cluster};
use ringlog_base::{ErrorCode, SortedSet};
use ringlog_mirror::coverage::HIDDEN;
use ringlog_mirror::{Findings, Problem, Selection, SourceView};
use ringlog_security::acl::AclOperation;
use std::time::Duration;

/// How often the source is asked for all its replicas.
const PAUSE: Duration = Duration::from_secs(60);

/// The names that the source's brokers have listed with their replicas, but not in Metadata.
#[derive(Default)]
pub(super) struct HiddenTopics {
    names: Vec<String>,
    due: Duration,
}

impl HiddenTopics {
    /// Adds the hidden topics to a view of all topics, each with its error.
    pub(super) async fn add_to(
        &mut self,
        source: &mut Source,
        (view, selection): (&mut SourceView, &Selection),
        findings: &mut Findings,
    ) -> Result<(), Problem> {
        let now = source.node().world().mono();
        if now >= self.due {
            match unlisted_names(source, view).await {
                Ok(Some(names)) => {
                    let selection = selection.clone();
                    let select = move || names.into_iter().filter(|it| selection.has_topic_name(it)).collect();
                    (self.names, self.due) = (source.node().world().compute(select).await, now + PAUSE);
                }
                Ok(None) => findings.left_out(
                    HIDDEN,
                    "the mirror's user lacks Describe on the cluster, or the source doesn't list its replicas, so it \
                     may have selected topics and groups that the mirror can't see",
                ),
                Err(problem) => findings.error(HIDDEN, problem.text),
            }
        }
        self.names.retain(|name| !view.topics.contains_key(name.as_str()));
        if !self.names.is_empty() {
            let named = source.view(None, Some(&self.names)).await?.topics.into_iter();
            view.topics
                .extend(named.filter(|(_, it)| it.error == ErrorCode::TopicAuthorizationFailed.code()));
        }
        Ok(())
    }
}

/// `None` if the source refuses to list its replicas.
async fn unlisted_names(
    source: &mut Source,
    view: &SourceView,
) -> Result<Option<SortedSet<String>>, Problem> {
    // Apache Kafka before 3.2 refuses DescribeLogDirs with an empty list, and without an error.
    let allowed = source.run(None, &cluster::describe(false)).await?.cluster_authorized_operations;
    if !AclOperation::Describe.is_in(allowed)
        || !source.connection(None).await?.versions().has(api::DESCRIBE_LOG_DIRS)
    {
        return Ok(None);
    }
    let mut names = SortedSet::new();
    for &broker in view.brokers.keys() {
        let Ok(disks) = source.run(Some(broker), &cluster::disks(broker, None).catching()).await? else {
            return Ok(None);
        };
        let topics = disks.0.iter().flat_map(|dir| &dir.topics);
        names.extend(topics.filter(|it| !view.topics.contains_key(&it.name)).map(|it| it.name.to_string()));
    }
    Ok(Some(names))
}
