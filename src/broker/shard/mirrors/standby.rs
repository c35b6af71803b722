//! Lets another broker supervise a mirror while the broker with the lowest ID can't reach the source.

use super::calls;
use super::source::Source;
use ringlog_base::NodeId;
use ringlog_cluster::Mirror;
use ringlog_mirror::Finding;
use ringlog_mirror::call::MirrorCall;
use ringlog_shard_context::node::NodeContext;
use std::rc::Rc;
use std::time::Duration;

/// The pause between two checks.
pub(super) const PAUSE: Duration = Duration::from_secs(5);

const SUBJECT: &str = "supervisor";

/// Tells the other brokers that this supervisor gets no connection to the source. They compare the whole finding, so its text
/// is part of the protocol.
pub(super) fn request(own: NodeId) -> Finding {
    let text = format!("broker {own} can't reach the source, so another broker may stand in");
    Finding { is_error: false, subject: SUBJECT.into(), text }
}

/// Tells the operator, and the brokers with higher IDs, that this broker stands in.
pub(super) fn note(own: NodeId) -> Finding {
    let text =
        format!("broker {own} stands in, because the broker with the lowest ID can't reach the source");
    Finding { is_error: false, subject: SUBJECT.into(), text }
}

/// Whether the first broker fails to reach the source, this broker succeeds, and no broker between them stands in.
pub(super) async fn is_needed(node: &Rc<NodeContext>, mirror: &Mirror) -> bool {
    let active: Vec<_> = node
        .view()
        .read()
        .brokers()
        .filter(|(id, it)| *id <= node.id() && it.is_active())
        .map(|it| it.0)
        .collect();
    let [first, between @ .., last] = &active[..] else { return false };
    let reports = async |broker: NodeId, finding: Finding| {
        let reply = calls::call(node, broker, MirrorCall::Findings { mirror: mirror.name.clone() }).await;
        reply.is_some_and(|it| it.findings.contains(&finding))
    };
    if *last != node.id()
        || !reports(*first, request(*first)).await
        || Source::new(node, mirror).connection(None).await.is_err()
    {
        return false;
    }
    for broker in between {
        if reports(*broker, note(*broker)).await {
            return false;
        }
    }
    true
}
