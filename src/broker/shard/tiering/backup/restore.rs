//! Gives a new cluster the settings, users and topics of the snapshot that `ringlog restore` has prepared. The replicas then
//! find their records by the heads.

use crate::objects::TierContext;
use ringlog_backup::{read_snapshot, restore};
use ringlog_cluster::{Command, CommandOutcome, TierCommand, TierStatus};
use ringlog_conf::ConfigLayers;

/// A proposal ends with the command that brings it to this many partitions, users or ACLs.
const ENTRIES_PER_PROPOSAL: usize = 500;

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
    let mut commands = restore::commands(&snapshot, &is_configured).into_iter();
    while commands.len() > 0 && node.view().read().tier().status() == status {
        let (mut some, mut entries) = (Vec::new(), 0);
        while entries < ENTRIES_PER_PROPOSAL
            && let Some(command) = commands.next()
        {
            entries += if let Command::Tier(TierCommand::RestoreTopic { heads, .. }) = &command {
                heads.len()
            } else {
                1
            };
            some.push(command);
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
