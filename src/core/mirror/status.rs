//! Describes a mirror for DescribeMirrors.

use crate::call::{PartitionReport, Reports};
use crate::coverage::{self, Coverage, Facts};
use crate::{Finding, Findings};
use ringlog_base::{Order, PartitionIndex, TopicPartition};
use ringlog_cluster::{ClusterState, Mirror, MirroredTopic, Topic};
use ringlog_wire::generated::DescribeMirrorsRequest;
use ringlog_wire::generated::describe_mirrors_response::{
    CoveredSubject, DescribedMirror, DescribedPartition, DescribedTopic, MirrorFinding,
};

/// `found` has the findings of the mirror's supervisor. The description has no credentials.
#[must_use]
pub fn describe(
    cluster: &ClusterState,
    mirror: &Mirror,
    (reports, found): (&Reports, Vec<Finding>),
    request: &DescribeMirrorsRequest,
) -> DescribedMirror {
    let mut findings = Findings::default();
    findings.extend(found);
    coverage::recall(cluster, &mirror.name, |_| true, &mut findings);
    let facts = Facts { found: findings, reports: Some(reports), accepted: &[] };
    let Coverage { states, findings, .. } = coverage::assess(cluster, &mirror.name, facts);
    let states = states
        .into_iter()
        .map(|(subject, it)| CoveredSubject { subject: subject.into(), state: it.name().into() });
    let describe = |(topic, mirrored)| {
        let mut described = describe_topic(topic, mirrored, reports);
        described.partitions.retain(|_| request.include_partitions);
        described
    };
    let mut topics: Vec<DescribedTopic> = cluster.topics_of_mirror(&mirror.name).map(describe).collect();
    topics.order_by(|one, other| one.name.cmp(&other.name));
    let Mirror { name, source_cluster, source, rules, .. } = mirror;
    let security_protocol = match (source.login.is_some(), source.tls.is_some()) {
        (false, false) => "PLAINTEXT",
        (false, true) => "SSL",
        (true, false) => "SASL_PLAINTEXT",
        (true, true) => "SASL_SSL",
    };
    let finding = |Finding { is_error, subject, text }| MirrorFinding {
        is_error,
        subject: subject.into(),
        text: text.into(),
    };
    DescribedMirror {
        name: name.clone(),
        source_cluster: source_cluster.as_str().into(),
        bootstrap: source.bootstrap.iter().map(|address| address.as_str().into()).collect(),
        security_protocol: security_protocol.into(),
        topic_pattern: rules.topics.as_str().into(),
        exclude_topics: rules.exclude_topics.as_str().into(),
        group_pattern: rules.groups.as_str().into(),
        exclude_groups: rules.exclude_groups.as_str().into(),
        skip_deleted: rules.skip_deleted.as_str().into(),
        copies_acls: rules.copies_acls,
        bytes_per_second: rules.bytes_per_second.cast_signed(),
        replication_factor: rules.replication_factor,
        coverage: states.collect(),
        acls: if request.include_acls { crate::acls::copied(cluster, mirror) } else { Vec::new() },
        findings: findings.into_list().into_iter().map(finding).collect(),
        topics,
    }
}

fn describe_topic(topic: &Topic, mirrored: &MirroredTopic, reports: &Reports) -> DescribedTopic {
    let (mut partitions, mut lags) = (Vec::new(), Vec::new());
    for (index, partition) in (0..).zip(&mirrored.partitions) {
        if mirrored.phase.is_promoted() {
            partitions.push(DescribedPartition {
                copied_end: partition.final_end,
                source_end: -1,
                lag_ms: -1,
                is_stopped: false,
            });
            lags.push(None);
            continue;
        }
        let report = reports.get(&TopicPartition { topic: topic.id, partition: PartitionIndex(index) });
        let problem = report.and_then(|report| report.problem.as_ref());
        let number = |field: fn(&PartitionReport) -> i64| report.map_or(-1, field);
        partitions.push(DescribedPartition {
            copied_end: number(|it| it.replicated_end),
            source_end: number(|it| it.source_end),
            lag_ms: number(|it| it.lag_ms),
            is_stopped: partition.stop.is_some() || problem.is_some_and(|problem| problem.is_stop),
        });
        // A partition with a problem doesn't know the source's end offset, so its lag is unknown.
        lags.push(report.filter(|_| problem.is_none()).and_then(PartitionReport::lag));
    }
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let lag_ms = partitions.iter().try_fold(0, |most, it| (it.lag_ms >= 0).then(|| it.lag_ms.max(most)));
    DescribedTopic {
        name: topic.name.clone(),
        phase: mirrored.phase.name().into(),
        partition_count: count(partitions.len()),
        stopped_count: count(partitions.iter().filter(|it| it.is_stopped).count()),
        lag: lags.into_iter().try_fold(0, |sum: i64, lag| Some(sum.saturating_add(lag?))).unwrap_or(-1),
        lag_ms: lag_ms.unwrap_or(-1),
        partitions,
    }
}
