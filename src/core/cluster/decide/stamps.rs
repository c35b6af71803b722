//! Keeps the last stamp of each log directory. A directory with a lower stamp is an older copy of itself
//! (`docs/internals/design/failover.md`).

use super::brokers::find_broker_with_epoch;
use super::{Decided, refuse};
use crate::command::CommandOutcome;
use crate::record::MetadataRecord;
use crate::state::ClusterState;
use crate::version::MetadataVersion;
use ringlog_base::{BrokerEpoch, ErrorCode, NodeId};

/// The directories of a broker that are remembered, including those that it has had before.
const STAMPS_MAX: usize = 128;

impl ClusterState {
    /// The highest number that a broker is known to have stamped on the directory with this ID. It is 0 for an unknown one.
    #[must_use]
    pub fn dir_stamp(&self, broker: NodeId, dir: u64) -> u64 {
        let mut stamps = self.dir_stamps.get(&broker).into_iter().flatten();
        stamps.find(|(id, _)| *id == dir).map_or(0, |(_, number)| *number)
    }
}

/// The stamps of the directories that aren't named stay, because these may return.
pub(super) fn note(state: &ClusterState, id: NodeId, epoch: BrokerEpoch, new: Vec<(u64, u64)>) -> Decided {
    find_broker_with_epoch(state, id, epoch)?;
    if state.metadata_version() < MetadataVersion::V0_5 {
        let why = format!("stamps of directories need metadata.version {}", MetadataVersion::V0_5);
        return refuse(ErrorCode::UnsupportedVersion, why);
    }
    let raised = new.iter().map(|&(dir, number)| (dir, number.max(state.dir_stamp(id, dir))));
    let known = state.dir_stamps.get(&id).into_iter().flatten().copied();
    let others = known.filter(|(dir, _)| new.iter().all(|(named, _)| named != dir));
    let stamps = raised.chain(others).take(STAMPS_MAX).collect();
    Ok((vec![MetadataRecord::DirStamps { id, stamps }], CommandOutcome::Done))
}
