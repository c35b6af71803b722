//! Looks up the offsets of partitions, from their leaders.

use super::position::Position;
use super::session::Session;
pub(crate) use ringlog_admin::Place;
pub(crate) use ringlog_admin::partitions::{EARLIEST, Isolation, LATEST};
use ringlog_admin::retry::is_leader_moving;
use ringlog_admin::routing::Transport as _;
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_io::Runtime as _;

impl Session {
    /// The offset of the first record at or after the timestamp in each partition; `None` if the partition has no
    /// matching record. Retries while partitions change their leaders.
    pub(crate) async fn list_offsets(
        &mut self,
        places: &[Place],
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<SortedMap<Place, Option<i64>>, ClientError> {
        let mut found = SortedMap::new();
        self.gather_offsets(places, timestamp, isolation, &mut found).await.map(|()| found)
    }

    /// Like `list_offsets`. After an error, `found` has the offsets from the leaders that have answered.
    pub(crate) async fn gather_offsets(
        &mut self,
        places: &[Place],
        timestamp: i64,
        isolation: Isolation,
        found: &mut SortedMap<Place, Option<i64>>,
    ) -> Result<(), ClientError> {
        let until = self.retry_until();
        while places.iter().any(|place| !found.contains_key(place)) {
            match self.list_offsets_once(places, timestamp, isolation, found).await {
                Err(ClientError::Refused { code, .. }) if is_leader_moving(code) && self.is_before(until) => {
                }
                Err(error) if self.is_hanging(&error) && self.is_before(until) => {}
                round => round?,
            }
            if found.len() < places.len() {
                self.pause().await;
            }
        }
        Ok(())
    }

    /// Resolves a position to an offset in each partition.
    pub(crate) async fn resolve(
        &mut self,
        places: &[Place],
        position: Position,
        isolation: Isolation,
    ) -> Result<SortedMap<Place, i64>, ClientError> {
        let starts = self.list_offsets(places, EARLIEST, isolation).await?;
        let ends = self.list_offsets(places, LATEST, isolation).await?;
        let found = match position.timestamp(self.world.wall_ms()) {
            EARLIEST | LATEST => SortedMap::new(),
            timestamp => self.list_offsets(places, timestamp, isolation).await?,
        };
        let offset = |place: &Place| {
            let of = |offsets: &SortedMap<Place, Option<i64>>| offsets.get(place).copied().flatten();
            position.offset(of(&starts).unwrap_or(0), of(&ends).unwrap_or(0), of(&found))
        };
        Ok(places.iter().map(|place| (place.clone(), offset(place))).collect())
    }
}
