//! Writes records and offsets through a `Caller`, which repeats each request until it succeeds.

use crate::cluster::caller::{Caller, To};
use crate::producer::request_for;
use crate::world::wall_ms;
use bytes::Bytes;
use ringlog_admin::{Place, api, groups, partitions, transactions};
use ringlog_base::{Offset, SortedMap};
use ringlog_wire::batch::{BatchBuilder, Codec, TRANSACTIONAL};
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::{
    EndTxnRequest, EndTxnResponse, OffsetCommitRequest, OffsetCommitResponse, ProduceResponse,
};

/// No transaction of a run times out.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;

/// The number of different keys.
const KEYS: u64 = 12;

pub(super) struct Producer {
    transactional_id: Option<&'static str>,
    pub(super) id: i64,
    epoch: i16,
    sequences: SortedMap<Place, i32>,
    /// The bytes that are added to each value. Batches with them aren't compressed.
    pub(super) padding: usize,
}

impl Producer {
    pub(super) async fn start(caller: &mut Caller, transactional_id: Option<&'static str>) -> Self {
        let operation = transactions::start_producer(transactional_id, TRANSACTION_TIMEOUT_MS);
        let (id, epoch) = caller.run(&transactional_id.map_or(To::Any, To::Transaction), &operation).await;
        Producer { transactional_id, id, epoch, sequences: SortedMap::new(), padding: 0 }
    }

    /// The next batch for a partition. It has two to four records.
    pub(super) fn batch(&mut self, caller: &Caller, place: &Place) -> Bytes {
        let (exec, sequence) = (&caller.cluster.exec, self.sequences.entry(place.clone()).or_default());
        let codec = [Codec::None, Codec::Lz4, Codec::Snappy][usize::try_from(exec.below(3)).expect("small")];
        let codec = if self.padding > 0 { Codec::None } else { codec };
        let mut batch = BatchBuilder::new(codec, wall_ms(exec)).producer(self.id, self.epoch, *sequence);
        batch = batch.attributes(if self.transactional_id.is_some() { TRANSACTIONAL } else { 0 });
        for _ in 0..2 + exec.below(3) {
            let value =
                exec.below(u64::MAX).to_string().repeat(1 + usize::try_from(exec.below(20)).expect("small"));
            let value = value + &" ".repeat(self.padding);
            let value = Some(value.as_bytes()).filter(|_| !exec.chance(10));
            batch = batch.record(wall_ms(exec), Some(exec.below(KEYS).to_string().as_bytes()), value);
            *sequence += 1;
        }
        batch.build()
    }

    /// Sends a batch once. Returns the error code and the offset.
    pub(super) async fn send(
        &self,
        caller: &mut Caller,
        place: &Place,
        batch: &Bytes,
    ) -> Option<(i16, Offset)> {
        let request = request_for(&place.0, place.1, batch, self.transactional_id.map(Into::into));
        let connection = caller.connection(&To::Leader(place.clone())).await?;
        let response: ProduceResponse = connection.call(api::PRODUCE, &request).await.ok()?;
        let result = &response.responses[0].partition_responses[0];
        Some((result.error_code, result.base_offset))
    }

    /// Sends a batch until it is acknowledged, and returns its offset.
    pub(super) async fn deliver(&self, caller: &mut Caller, place: &Place, batch: &Bytes) -> Offset {
        let send = async |caller: &mut Caller| {
            self.send(caller, place, batch).await.filter(|(error, _)| *error == 0)
        };
        caller.until("a batch is acknowledged", send).await.1
    }

    pub(super) async fn write(&mut self, caller: &mut Caller, place: &Place) -> Offset {
        let batch = self.batch(caller, place);
        self.deliver(caller, place, &batch).await
    }

    pub(super) async fn end_transaction(&mut self, caller: &mut Caller, committed: bool) {
        let id = self.transactional_id.expect("the producer has transactions");
        let request = EndTxnRequest {
            transactional_id: id.into(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed,
        };
        let end = async |caller: &mut Caller| {
            let connection = caller.connection(&To::Transaction(id)).await?;
            connection
                .call::<EndTxnResponse>(api::END_TXN, &request)
                .await
                .ok()
                .filter(|it| it.error_code == 0)
        };
        let response = caller.until("a transaction ends", end).await;
        (self.id, self.epoch) = (response.producer_id, response.producer_epoch);
        self.sequences.clear();
    }
}

/// Commits an offset whose metadata names it.
pub(super) async fn commit(caller: &mut Caller, group: &'static str, place: &Place, offset: Offset) {
    let partitions = vec![OffsetCommitRequestPartition {
        partition_index: place.1,
        committed_offset: offset,
        committed_metadata: Some(format!("at {offset}").into()),
        ..Default::default()
    }];
    let topics =
        vec![OffsetCommitRequestTopic { name: place.0.as_str().into(), partitions, ..Default::default() }];
    let request = OffsetCommitRequest {
        group_id: group.into(),
        generation_id_or_member_epoch: -1,
        topics,
        ..Default::default()
    };
    let send = async |caller: &mut Caller| {
        let response: OffsetCommitResponse =
            caller.connection(&To::Group(group)).await?.call(api::OFFSET_COMMIT, &request).await.ok()?;
        (response.topics[0].partitions[0].error_code == 0).then_some(())
    };
    caller.until("an offset is committed", send).await;
}

/// A group's offsets with their metadata.
pub(super) async fn committed(
    caller: &mut Caller,
    group: &'static str,
) -> SortedMap<Place, (Offset, String)> {
    let mut all = SortedMap::new();
    for topic in caller.run(&To::Group(group), &groups::offset_records(group, false)).await {
        for it in &topic.partitions {
            let metadata = it.metadata.as_deref().unwrap_or_default().to_owned();
            all.insert((topic.name.to_string(), it.partition_index), (it.committed_offset, metadata));
        }
    }
    all
}

pub(super) async fn delete_records(caller: &mut Caller, place: &Place, before: Offset) {
    let operation = partitions::delete_records(-1, &[(place.clone(), before)], 5000);
    let delete =
        async |caller: &mut Caller| caller.attempt(&To::Leader(place.clone()), &operation).await?.pop()?.ok();
    caller.until("records are deleted", delete).await;
}
