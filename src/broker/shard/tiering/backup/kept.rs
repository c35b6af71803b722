//! Keeps some snapshots for long, so that a slow copy of the store has one. A restore finds later records by their labels.
//!
//! Overwriting one name wouldn't do: rclone discards an object that has changed since its listing.

use bytes::Bytes;
use ringlog_backup::Place;
use ringlog_cluster::{ClusterState, MetadataRecord};
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::names;
use std::time::Duration;

/// A snapshot is kept after this many intervals, or after one if topics, schemas, settings or permissions have changed.
const PAUSE_INTERVALS: u32 = 10;
/// These span a day with the default interval.
const KEPT_MAX: usize = 144;

/// What labels can't tell a restore: the records of topics, settings and permissions, the number of partitions, and the
/// digest of the schemas.
#[derive(PartialEq)]
pub(super) struct Definitions(Vec<MetadataRecord>, usize, u64);

impl Definitions {
    fn of(state: &ClusterState) -> Self {
        use MetadataRecord::{
            Acl, BrokerConfigs, ClientQuotas, GroupConfigs, NodeConfigs, Topic, UserCredential,
        };
        let mut records = state.records();
        records.retain(|it| {
            matches!(
                it,
                Topic { .. }
                    | BrokerConfigs { .. }
                    | NodeConfigs { .. }
                    | GroupConfigs { .. }
                    | ClientQuotas(_)
                    | UserCredential { .. }
                    | Acl { .. }
            )
        });
        records.shrink_to_fit();
        Definitions(records, state.topics().map(|it| it.partitions.len()).sum(), state.registry().digest())
    }
}

/// The last kept snapshot, with its time.
#[derive(Default)]
pub(super) struct Kept(Option<(Duration, Definitions)>);

impl Kept {
    /// `Some` if the snapshot of this state has to be kept.
    pub(super) fn due(
        &self,
        state: &ClusterState,
        now: Duration,
        interval: Duration,
    ) -> Option<(Duration, Definitions)> {
        let Some((at, last)) = &self.0 else { return Some((now, Definitions::of(state))) };
        let new = (now >= *at + interval).then(|| Definitions::of(state))?;
        (new != *last || now >= *at + PAUSE_INTERVALS * interval).then_some((now, new))
    }

    pub(super) async fn keep(
        &mut self,
        store: &dyn ObjectStore,
        place: &Place,
        epoch: u64,
        snapshot: Bytes,
        due: (Duration, Definitions),
    ) -> Result<(), ObjectError> {
        store.put(names::kept(epoch), vec![snapshot]).await?;
        self.0 = Some(due);
        store
            .delete(place.kept.iter().rev().skip(KEPT_MAX - 1).map(|epoch| names::kept(*epoch)).collect())
            .await
    }
}
