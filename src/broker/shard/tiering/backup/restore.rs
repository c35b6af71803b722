//! Gives a new cluster the settings, users and topics of the snapshot that `ringlog restore` has prepared. The replicas then
//! find their records by the heads.

use crate::objects::TierContext;
use ringlog_backup::{read_snapshot, restore};
use ringlog_cluster::{CommandOutcome, TierCommand, TierStatus};
use ringlog_conf::ConfigLayers;

/// Does nothing while brokers are missing. Another broker can repeat all of it.
///
/// # Errors
/// The text is for the operator.
pub(super) async fn run(node: &TierContext, status: TierStatus) -> Result<(), String> {
    if node.view().read().brokers().filter(|(_, it)| it.is_active()).count() < status.restore_brokers.into() {
        return Ok(());
    }
    let snapshot = read_snapshot(node.objects(), status.epoch).await?;
    // The files of other brokers are unknown, and may lack a setting that this broker's file has.
    let is_configured = |name: &str, value: &str| {
        node.conf().layers.value(name).0 == value
            && (!node.conf().cluster.has_peers() || ConfigLayers::default().value(name).0 == value)
    };
    for some in restore::proposals(&snapshot, &is_configured) {
        if node.view().read().tier().status() != status {
            break;
        }
        for outcome in node.command(some).await {
            if let CommandOutcome::Refused(refusal) = outcome {
                return Err(refusal.message);
            }
        }
    }
    let to = TierStatus { restore_brokers: 0, ..status };
    node.tier_command(TierCommand::SetStatus { from: status, to })
        .await
        .map_err(|refusal| refusal.message)?;
    tracing::info!(
        topics = node.view().read().topics().count(),
        "the cluster is restored from the object store"
    );
    Ok(())
}
