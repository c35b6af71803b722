//! Looks up the offsets of partitions, from their leaders.

use super::position::Position;
use super::session::Session;
pub(crate) use ringlog_admin::Place;
use ringlog_admin::partitions;
pub(crate) use ringlog_admin::partitions::{EARLIEST, Isolation, LATEST};
use ringlog_base::ErrorCode;
use ringlog_client::{ClientError, api};
use ringlog_io::Runtime as _;
use std::collections::{BTreeMap, BTreeSet};

impl Session {
    /// The offset of the first record at or after the timestamp in each partition; `None` if the partition has no
    /// matching record. Retries while partitions change their leaders.
    pub(crate) async fn list_offsets(
        &mut self,
        places: &[Place],
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<BTreeMap<Place, Option<i64>>, ClientError> {
        let mut found = BTreeMap::new();
        self.gather_offsets(places, timestamp, isolation, &mut found).await.map(|()| found)
    }

    /// Like `list_offsets`. After an error, `found` has the offsets from the leaders that have answered.
    pub(crate) async fn gather_offsets(
        &mut self,
        places: &[Place],
        timestamp: i64,
        isolation: Isolation,
        found: &mut BTreeMap<Place, Option<i64>>,
    ) -> Result<(), ClientError> {
        let until = self.retry_until();
        loop {
            let missing: Vec<Place> =
                places.iter().filter(|place| !found.contains_key(*place)).cloned().collect();
            if missing.is_empty() {
                return Ok(());
            }
            let round = self.list_offsets_once(&missing, timestamp, isolation, found).await;
            match round {
                Ok(()) => {}
                Err(ClientError::Refused { code, .. })
                    if is_leader_moving(code) && self.world.mono() < until => {}
                Err(error) if self.is_hanging(&error) && self.world.mono() < until => {}
                Err(error) => return Err(error),
            }
            if found.len() < places.len() {
                self.pause().await;
            }
        }
    }

    /// Sends one ListOffsets request to each leader, without retries. Returns the first error.
    pub(crate) async fn list_offsets_once(
        &mut self,
        places: &[Place],
        timestamp: i64,
        isolation: Isolation,
        found: &mut BTreeMap<Place, Option<i64>>,
    ) -> Result<(), ClientError> {
        let mut outcome = Ok(());
        for (leader, places) in self.leaders(places).await? {
            let offsets = self.run(partitions::offsets(leader, &places, timestamp, isolation)).await;
            outcome = outcome.and(offsets.and_then(|offsets| {
                for (place, offset) in offsets {
                    found.insert(place, offset?);
                }
                Ok(())
            }));
        }
        outcome
    }

    /// Groups partitions by their leaders.
    pub(crate) async fn leaders(
        &mut self,
        places: &[Place],
    ) -> Result<BTreeMap<i32, Vec<Place>>, ClientError> {
        let names: BTreeSet<&String> = places.iter().map(|(topic, _)| topic).collect();
        let names: Vec<String> = names.into_iter().cloned().collect();
        let answer = self.metadata(Some(&names)).await?;
        let leader_of = |(name, partition): &Place| {
            let topic = answer.topics.iter().find(|topic| topic.name.as_deref() == Some(name.as_str()))?;
            let partition = topic.partitions.iter().find(|it| it.partition_index == *partition)?;
            Some(partition.leader_id)
        };
        let mut leaders: BTreeMap<i32, Vec<Place>> = BTreeMap::new();
        for place in places {
            let code = match leader_of(place) {
                Some(leader) if leader >= 0 => {
                    leaders.entry(leader).or_default().push(place.clone());
                    continue;
                }
                Some(_) => ErrorCode::LeaderNotAvailable,
                None => ErrorCode::UnknownTopicOrPartition,
            };
            return Err(ClientError::Refused {
                broker: "of the cluster".to_owned(),
                api: api::METADATA.name,
                subject: format!("partition {}-{}", place.0, place.1),
                code: code.code(),
                message: None,
            });
        }
        Ok(leaders)
    }

    /// Resolves a position to an offset in each partition.
    pub(crate) async fn resolve(
        &mut self,
        places: &[Place],
        position: Position,
        isolation: Isolation,
    ) -> Result<BTreeMap<Place, i64>, ClientError> {
        let starts = self.list_offsets(places, EARLIEST, isolation).await?;
        let ends = self.list_offsets(places, LATEST, isolation).await?;
        let found = match position.timestamp(self.world.wall_ms()) {
            EARLIEST | LATEST => BTreeMap::new(),
            timestamp => self.list_offsets(places, timestamp, isolation).await?,
        };
        let offset = |place: &Place| {
            let of = |offsets: &BTreeMap<Place, Option<i64>>| offsets.get(place).copied().flatten();
            position.offset(of(&starts).unwrap_or(0), of(&ends).unwrap_or(0), of(&found))
        };
        Ok(places.iter().map(|place| (place.clone(), offset(place))).collect())
    }
}

/// Whether the error says that a partition has no leader yet, or has a new leader.
pub(crate) fn is_leader_moving(code: i16) -> bool {
    matches!(
        ErrorCode::from_code(code),
        Some(
            ErrorCode::LeaderNotAvailable
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::FencedLeaderEpoch
                | ErrorCode::UnknownLeaderEpoch
                | ErrorCode::OffsetNotAvailable
                | ErrorCode::KafkaStorageError
        )
    )
}
