//! Truncates a follower's log that has diverged from its leader's. The truncation is durable before the follower
//! fetches or appends anything else.

use ringlog_base::{Offset, TopicPartition};
use ringlog_log::state::PriorState;
use ringlog_replica::ReplicaEvent;
use ringlog_shard_context::message::{ToMetadata, ToReplication};
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_replicas::Replicas;
use ringlog_shard_replicas::roles::is_relied_on;
use ringlog_storage::{LogState, Truncation};

/// Tells a follower's state machine that its log has diverged from the leader's, and performs the truncation that
/// the state machine decides on.
pub(super) fn reconcile(replicas: &Replicas, key: TopicPartition, event: ReplicaEvent, out: &mut Outbox) {
    let effects =
        replicas.get_mut(key).filter(|it| it.state() != LogState::Offline).map(|mut it| it.step_alone(event));
    let Some(effects) = effects else { return };
    if effects.overruled {
        let name = replicas.node().name_of(key);
        // No records are lost yet: a replica in the ISR or ELR keeps its log, and the leader can commit nothing
        // without it.
        if is_relied_on(replicas.node(), key) {
            let what = "the leader lacks committed records that this replica has";
            tracing::error!(partition = %name, "{what}");
        } else {
            replicas.node().metrics().count_unclean_elections(1);
            let what =
                "committed records are lost: the leader lacks them, and has accepted others in their place";
            tracing::error!(partition = %name, "{what}");
        }
        out.send_local(ToMetadata::Reopen(key));
    }
    let truncation = effects.truncate_to.map(Truncation::To).or(effects.restart_at.map(Truncation::Restart));
    let Some(truncation) = truncation else { return };
    if let Some(suppressed) = replicas.node().may_log("truncation") {
        let name = replicas.node().name_of(key);
        let what = "this replica removes records that its leader lacks";
        tracing::info!(partition = %name, ?truncation, suppressed, "{what}");
    }
    report_lost_records(replicas, key, truncation);
    replicas.writer().truncate(key, truncation, PriorState::default());
}

/// Reports a truncation that removes records which this replica has acknowledged as the leader.
fn report_lost_records(replicas: &Replicas, key: TopicPartition, truncation: Truncation) {
    let (Truncation::To(from) | Truncation::Restart(from)) = truncation;
    let Some(upto) = replicas.with(key, |it| it.replica().acknowledged_end()).filter(|end| *end > from)
    else {
        return;
    };
    replicas.node().metrics().acknowledged_truncations_total.add(1);
    if let Some(suppressed) = replicas.node().may_log("acknowledged truncation") {
        let name = replicas.node().name_of(key);
        let what = "this replica removes records that it has acknowledged with acks=1";
        tracing::warn!(partition = %name, from, upto, suppressed, "{what}");
    }
}

/// Removes the whole log, because the follower may have missed tombstones. The new log starts at offset `at`.
pub(super) fn recopy(replicas: &Replicas, key: TopicPartition, at: Offset) {
    if let Some(suppressed) = replicas.node().may_log("recopy") {
        let name = replicas.node().name_of(key);
        let what = "this replica is further behind than delete.retention.ms, and copies the log again";
        tracing::warn!(partition = %name, suppressed, "{what}");
    }
    replicas.writer().truncate(key, Truncation::Restart(at), PriorState::default());
}

/// Tells a replica what was removed from its log, and lets a follower fetch again.
pub(super) fn end_truncation(replicas: &Replicas, key: TopicPartition, done: Option<Truncation>) {
    let position = replicas.change_in_task(|table, pending| {
        let partition = table.get_mut(key)?;
        match done {
            Some(Truncation::To(to)) => partition.step(ReplicaEvent::Truncated { to }, pending),
            Some(Truncation::Restart(at)) => partition.step(ReplicaEvent::Restarted { at }, pending),
            None => {}
        }
        if let Some(prior) = partition.tier_mut().bootstrap.prior.take().filter(|_| done.is_some()) {
            partition.step(ReplicaEvent::Continued { prior }, pending);
        }
        partition.replica().fetch_position()
    });
    let mut out = replicas.node().outbox();
    // The leader must not go on after the records that it has sent.
    out.send_local(ToReplication::SetLeader { partition: key, leader: None });
    out.send_local(ToReplication::SetLeader {
        partition: key,
        leader: position.map(|position| position.leader),
    });
    replicas.node().route(out);
}
