//! Writes the records that the share group consumes. No batch is sent twice, and after any error a transactional writer
//! begins a new epoch, which aborts its transaction.

use super::caller::{Caller, Target};
use super::{Stage, TOPIC};
use crate::client::{END_TXN_V2, INIT_PRODUCER_ID, PRODUCE, init_request};
use crate::producer::request;
use crate::world::wall_ms;
use ringlog_base::SortedMap;
use ringlog_wire::batch::{BatchBuilder, Codec, TRANSACTIONAL};
use ringlog_wire::generated::{
    EndTxnRequest, EndTxnResponse, InitProducerIdResponse, ProduceRequest, ProduceResponse,
};

/// A writer sends at most so many records in a round, so that the members can finish them.
const RECORDS_MAX: u64 = 2500;

/// Only the first writer uses transactions.
const TRANSACTIONAL_ID: &str = "writer";

/// A producer ID and its epoch.
type Identity = (i64, i16);

struct Writer {
    caller: Caller,
    records: u64,
    has_committed: bool,
}

/// Writes until the faults are over. A writer with transactions also goes on until it has committed one.
pub(super) async fn write(caller: Caller, number: u64) {
    let queue = caller.queue.clone();
    let mut writer = Writer { caller, records: 0, has_committed: false };
    let (is_transactional, mut identity) = (queue.plan.has_transactions && number == 0, None);
    while queue.stage.get() == Stage::Faults && writer.records < RECORDS_MAX
        || is_transactional && !writer.has_committed
    {
        let went_well = if is_transactional {
            identity = match identity {
                Some(identity) => writer.transact(identity).await,
                None => writer.begin_epoch().await,
            };
            identity.is_some()
        } else {
            writer.send_alone().await.is_some()
        };
        if !went_well {
            writer.caller.back_off().await;
        }
        queue.pause(3).await;
    }
    while is_transactional && writer.begin_epoch().await.is_none() {
        writer.caller.back_off().await;
    }
}

/// Tries to write one batch.
pub(super) async fn write_batch(caller: Caller) {
    Writer { caller, records: 0, has_committed: false }.send_alone().await;
}

impl Writer {
    async fn send_alone(&mut self) -> Option<i32> {
        let queue = self.caller.queue.clone();
        let number = queue.history.borrow_mut().begin_write();
        queue.history.borrow_mut().allow(number);
        self.send(queue.random_partition(), number, None).await
    }

    async fn begin_epoch(&mut self) -> Option<Identity> {
        let request = init_request(Some(TRANSACTIONAL_ID.into()), 60_000);
        let to = Target::TxnCoordinator(TRANSACTIONAL_ID);
        let answer: InitProducerIdResponse = self.caller.call(to, INIT_PRODUCER_ID, &request).await?;
        (answer.error_code == 0).then_some((answer.producer_id, answer.producer_epoch))
    }

    /// Returns the identity for the next transaction.
    async fn transact(&mut self, identity: Identity) -> Option<Identity> {
        let queue = self.caller.queue.clone();
        let (number, mut sequences) = (queue.history.borrow_mut().begin_write(), SortedMap::new());
        for _ in 0..1 + queue.exec.below(4) {
            let partition = queue.random_partition();
            let sequence = sequences.entry(partition).or_insert(0);
            *sequence += self.send(partition, number, Some((identity, *sequence))).await?;
            queue.pause(1).await;
        }
        let committed = queue.exec.chance(60);
        if committed {
            queue.history.borrow_mut().allow(number);
        }
        let ((producer_id, producer_epoch), id) = (identity, TRANSACTIONAL_ID);
        let request = EndTxnRequest { transactional_id: id.into(), producer_id, producer_epoch, committed };
        let answer: EndTxnResponse =
            self.caller.call(Target::TxnCoordinator(id), END_TXN_V2, &request).await?;
        self.has_committed |= committed && answer.error_code == 0;
        (answer.error_code == 0).then_some((answer.producer_id, answer.producer_epoch))
    }

    /// Sends a batch whose values begin with the number of their write. Returns the number of its records.
    async fn send(
        &mut self,
        partition: i32,
        number: u64,
        transaction: Option<(Identity, i32)>,
    ) -> Option<i32> {
        let queue = self.caller.queue.clone();
        let (exec, plan, now_ms) = (&queue.exec, queue.plan, wall_ms(&queue.exec));
        let mut batch = BatchBuilder::new(if exec.chance(20) { Codec::Lz4 } else { Codec::None }, now_ms);
        if let Some(((id, epoch), sequence)) = transaction {
            batch = batch.producer(id, epoch, sequence).attributes(TRANSACTIONAL);
        }
        let is_long = plan.has_long_batches && exec.chance(20);
        let count = 1 + exec.below(if is_long { 700 } else { 4 });
        for _ in 0..count {
            let key = (plan.is_compacted || exec.chance(90)).then(|| exec.below(plan.keys).to_be_bytes());
            let mut value = number.to_be_bytes().to_vec();
            value.resize(8 + exec.below(if !is_long && exec.chance(5) { 9000 } else { 40 }) as usize, 7);
            let due = exec.chance(20).then(|| (now_ms + exec.below(plan.pace_us / 10) as i64).to_string());
            let headers: Vec<_> = due.iter().map(|due| (&b"deliver-at"[..], Some(due.as_bytes()))).collect();
            batch = batch.record_with_nullable_headers(
                now_ms,
                key.as_ref().map(|it| &it[..]),
                Some(&value),
                &headers,
            );
        }
        self.records += count;
        let transactional_id = transaction.map(|_| TRANSACTIONAL_ID.into());
        let request = ProduceRequest { transactional_id, ..request((0, partition), &batch.build(), -1) };
        let answer: ProduceResponse =
            self.caller.call(Target::Leader(TOPIC, partition), PRODUCE, &request).await?;
        let answer = answer.responses[0].partition_responses.iter().find(|it| it.error_code == 0)?;
        queue.history.borrow_mut().note_end(partition, answer.base_offset + count as i64);
        Some(count as i32)
    }
}
