//! The work of a share partition for which no request waits: scans for keys and delays, and dead letters. Jobs
//! decode the batches.

use super::hosted::Hosted;
use bytes::Bytes;
use ringlog_base::digest::DigestKey;
use ringlog_base::memory::WorkMemory;
use ringlog_base::{Offset, PartitionIndex, TopicPartition};
use ringlog_conf::TopicConf;
use ringlog_io::resize_work_memory;
use ringlog_metrics::shares::LetterProblem;
use ringlog_share::Refusal;
use ringlog_share::call::{ShareReply, ShareRequest};
use ringlog_share::{DeadLetterJob, LetterFormat, ScanJob};
use ringlog_wire::batch::window_bytes;
use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

/// The bytes that the search for dead records reads at a time.
const READ_BYTES: usize = 256 << 10;

/// The pause after a scan or a dead letter has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Keys must have the same digests in all scans. Keys that collide only wait for each other, so this needn't be a secret.
const KEY_DIGEST: DigestKey = DigestKey::new([0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344]);

impl Hosted {
    /// Reads the batches that have records for members, each in one piece. Also returns the offset after the read, and
    /// the memory for decoding the batches.
    async fn read_records(
        &self,
        from: Offset,
        bytes: usize,
    ) -> Result<(Vec<Bytes>, Offset, WorkMemory), Refusal> {
        let (read, mut memory) = self.read_for_work(from, bytes).await?;
        let headers = read.batches.headers.iter().zip(&read.spans).filter(|(_, span)| span.has_records);
        let batches: Vec<_> = headers.map(|(header, _)| read.batches.whole(header)).collect();
        let bytes = batches.iter().map(|batch| 2 * batch.len() + window_bytes(batch)).max();
        resize_work_memory(self.node.world(), &mut memory, bytes.unwrap_or(0)).await;
        Ok((batches, read.next, memory))
    }

    /// Scans records until enough are known.
    pub(super) async fn scan_task(self: Rc<Self>) {
        while let Ok(Some((from, bytes))) = self.step(|machine, _| machine.next_scan()) {
            let outcome = self.scan(from, bytes).await;
            self.note(
                outcome,
                &self.notes.scan_problem,
                "a share group can't read the keys and headers of records",
            )
            .await;
        }
        self.is_scanning.set(false);
    }

    async fn scan(self: &Rc<Self>, from: Offset, bytes: usize) -> Result<(), String> {
        let (batches, next, memory) =
            self.read_records(from, bytes).await.map_err(|(error, _)| error.to_string())?;
        let job = ScanJob::new(from, next, batches, KEY_DIGEST);
        let job: ScanJob = self.node.run_job(Box::new(job), |_| true).await.into_job();
        drop(memory);
        let scanned = job.finish().map_err(|error| format!("a batch from offset {from} on: {error}"))?;
        while self.step(|machine, now| machine.classify(now, &scanned)) == Ok(true) {
            self.node.world().yield_now().await;
        }
        if scanned.invalid_headers > 0 && self.look(|it| it.settings().has_delays) == Some(true) {
            self.notes.invalid_headers.update(|count| count + scanned.invalid_headers);
            self.warn(
                "deliver-at",
                "a header deliver-at isn't a time in ms; its record isn't held back",
                &from,
            );
        }
        Ok(())
    }

    /// Writes dead letters until no record waits for one.
    pub(super) async fn dead_letter_task(self: Rc<Self>) {
        while self.step(|machine, _| machine.has_dead_records()) == Ok(true) && !self.node.is_draining() {
            let outcome = self.send_letters().await;
            self.note(
                outcome,
                &self.notes.letter_problem,
                "a share group can't write dead letters; the records wait",
            )
            .await;
        }
        self.is_sending_letters.set(self.node.is_draining());
        self.notes.letter_problem.take();
    }

    async fn send_letters(self: &Rc<Self>) -> Result<(), LetterProblem> {
        let Some((dead, version)) = self.look(|machine| (machine.dead_records(), machine.version())) else {
            return Ok(());
        };
        // A record that has a letter must not be delivered again by the next leader.
        if self.durable(version, self.node.world().mono() + RETRY_PAUSE, |_| false).await.is_err() {
            return Ok(());
        }
        let Ok((start, settings)) = self.step(|machine, _| (machine.start(), machine.settings().clone()))
        else {
            return Ok(());
        };
        let Some(name) = settings.dead_letter_topic else { return Ok(()) };
        let (target, conf) = self.letter_partition(&name)?;
        let from = dead[0].offsets.start.max(start);
        let read = self.read_records(from, READ_BYTES).await;
        let (batches, next, memory) = read.map_err(|(error, _)| LetterProblem::Other {
            why: format!("the records can't be read: {error}"),
        })?;
        // A delivered record can be invisible: the group has changed to `read_committed`, or the leader is new.
        if next <= from {
            self.node.world().sleep(RETRY_PAUSE).await;
            return Ok(());
        }
        let topic = self.node.view().read().topic_by_id(self.key.topic).map(|topic| topic.name.clone());
        let format = LetterFormat {
            group: self.group.clone(),
            topic: topic.unwrap_or_default(),
            partition: self.key.partition.0,
            copies_record: settings.copies_record,
            is_compacted: conf.cleanup_compact,
            bytes_max: conf.max_message_bytes.min(conf.segment_bytes),
            now_ms: self.node.world().wall_ms(),
        };
        let job = DeadLetterJob::new(format, dead.clone(), batches, from..next);
        let letters = self.node.run_job(Box::new(job), |_| true).await.into_job::<DeadLetterJob>().finish();
        drop(memory);
        let (batch, count, upto) = letters
            .map_err(|error| LetterProblem::Other { why: format!("a batch can't be decoded: {error}") })?;
        if count > 0
            && let ShareReply::Failed(error) = self.call(target, ShareRequest::Append(batch)).await
        {
            return Err(LetterProblem::Refused { topic: name, error: error.to_string() });
        }
        _ = self.step(|machine, _| machine.end_dead_letters(&dead, upto, count));
        Ok(())
    }

    /// The partition that gets this partition's letters, and the settings of its topic.
    fn letter_partition(&self, name: &str) -> Result<(TopicPartition, TopicConf), LetterProblem> {
        let view = self.node.view().read();
        let topic = view.topic(name).ok_or_else(|| LetterProblem::NoTopic { topic: name.to_owned() })?;
        let is_enabled = topic.configs.get("errors.deadletterqueue.group.enable");
        if !is_enabled.is_some_and(|value| value.trim().eq_ignore_ascii_case("true")) {
            return Err(LetterProblem::NotEnabled { topic: name.to_owned() });
        }
        if topic.id == self.key.topic {
            return Err(LetterProblem::Other {
                why: format!("the group would get its own dead letters, because it consumes {name}"),
            });
        }
        let conf = TopicConf::check(&topic.configs, &self.node.settings(&view))
            .map_err(|problems| LetterProblem::Other { why: problems.join("; ") })?;
        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let partition =
            TopicPartition { topic: topic.id, partition: PartitionIndex(self.key.partition.0 % count) };
        Ok((partition, conf))
    }

    /// Keeps the reason of a failure for operators, and pauses. A success ends the problem.
    async fn note<P: Display>(&self, outcome: Result<(), P>, problem: &RefCell<Option<P>>, what: &str) {
        let Err(reason) = outcome else {
            problem.take();
            return self.node.world().yield_now().await;
        };
        if problem.borrow().is_none() && self.error().is_none() {
            self.warn("share problem", what, &reason);
        }
        problem.replace(Some(reason));
        self.node.world().sleep(RETRY_PAUSE).await;
    }

    pub(super) fn warn(&self, kind: &'static str, what: &str, detail: &dyn Display) {
        if let Some(suppressed) = self.node.may_log(kind) {
            let (group, partition) = (self.group.as_str(), self.node.name_of(self.key));
            tracing::warn!(?group, %partition, %detail, suppressed, "{what}");
        }
    }
}
