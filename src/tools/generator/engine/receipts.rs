//! Counts, times and checks the records that a consumer has received.

use super::context::ThreadContext;
use crate::job::Check;
use crate::shape::read_key;
use crate::verify::RecordStamp;
use bytes::Bytes;
use ringlog_wire::batch::{BatchMeta, iter_batches, visit_records};

/// The batches of one partition in a response.
pub(super) struct Receipt {
    pub(super) part: usize,
    /// The offset that was asked for. The first batch may begin earlier.
    pub(super) from: i64,
    pub(super) upto: i64,
    pub(super) batches: Bytes,
}

pub(super) fn count_receipts(ctx: &ThreadContext, receipts: &[Receipt], sent_at: u64, received_at: u64) {
    let mut check = RecordCheck { ctx, part: 0, received_at, records: 0, bytes: 0, consecutive: None };
    for Receipt { part, from, batches, .. } in receipts {
        check.part = *part as u32;
        for (at, meta) in iter_batches(batches).filter(|(_, meta)| !meta.is_control()) {
            check.check_batch(*from, &meta, &batches[at..at + meta.bytes]);
        }
        check.flush_to_ledger();
    }
    if check.records == 0 {
        return;
    }
    ctx.last_receipt.set(received_at);
    let mut measures = ctx.measures.borrow_mut();
    measures.counts.received.add(check.records, check.bytes);
    if !ctx.load.produces() {
        measures.service.saturating_record(received_at.saturating_sub(sent_at));
    }
}

struct RecordCheck<'a> {
    ctx: &'a ThreadContext,
    part: u32,
    received_at: u64,
    records: u64,
    /// The size of the values, or of the whole batches if the records aren't decoded.
    bytes: u64,
    /// Producer, first number and count of the latest records with consecutive numbers. The ledger gets them as one range.
    consecutive: Option<(u32, u64, u64)>,
}

impl RecordCheck<'_> {
    fn check_batch(&mut self, from: i64, meta: &BatchMeta, batch: &[u8]) {
        let check = self.ctx.load.check;
        let is_damaged = check != Check::None && !meta.crc_fits(batch);
        if is_damaged {
            self.add_corrupt("batch", meta.base_offset, "has a wrong CRC");
        }
        if is_damaged || check != Check::Records {
            self.records += i64::from(meta.count).min(meta.last_offset() + 1 - from).max(0).unsigned_abs();
            self.bytes += meta.bytes as u64;
            return;
        }
        let visited = visit_records(batch, |record| {
            if record.offset >= from {
                self.check_record(record.offset, record.key, record.value.unwrap_or_default());
            }
        });
        if visited.is_err() {
            self.add_corrupt("batch", meta.base_offset, "can't be read");
        }
    }

    fn check_record(&mut self, offset: i64, key: Option<&[u8]>, value: &[u8]) {
        let (ctx, plan) = (self.ctx, &self.ctx.plan);
        self.records += 1;
        self.bytes += value.len() as u64;
        if let Some(key) =
            key.filter(|_| plan.track_receipts && plan.target.cleanup.compacts).and_then(read_key)
        {
            ctx.ledger.borrow_mut().receive_key(self.part, key, offset);
        }
        let Some(stamp) = RecordStamp::read(value).filter(|stamp| stamp.run == plan.run) else {
            return ctx.ledger.borrow_mut().count_foreign();
        };
        if !RecordStamp::has_valid_checksum(value) {
            return self.add_corrupt("record", offset, "is damaged");
        }
        if stamp.due_ns >= ctx.epoch_ns(ctx.start.get()) {
            let (received_ns, mut measures) = (ctx.epoch_ns(self.received_at), ctx.measures.borrow_mut());
            measures.e2e.saturating_record(received_ns.saturating_sub(stamp.due_ns));
            measures.counts.early_ns = measures.counts.early_ns.max(stamp.due_ns.saturating_sub(received_ns));
        }
        match &mut self.consecutive {
            Some((producer, first, count))
                if *producer == stamp.producer && *first + *count == stamp.sequence =>
            {
                *count += 1
            }
            _ => {
                self.flush_to_ledger();
                self.consecutive = Some((stamp.producer, stamp.sequence, 1));
            }
        }
    }

    fn add_corrupt(&self, what: &str, offset: i64, how: &str) {
        let part = self.part;
        self.ctx
            .ledger
            .borrow_mut()
            .add_corrupt(format!("partition {part}: the {what} at offset {offset} {how}"));
    }

    fn flush_to_ledger(&mut self) {
        let plan = &self.ctx.plan;
        // Each machine of a run verifies the records of its own producers.
        let is_own = |(producer, ..): &(u32, u64, u64)| plan.track_receipts && plan.machine.has(*producer);
        if let Some((producer, first, count)) = self.consecutive.take().filter(is_own) {
            self.ctx.ledger.borrow_mut().receive(self.part, producer, first, count);
        }
    }
}
