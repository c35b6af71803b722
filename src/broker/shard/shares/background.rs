//! The work of a share partition for which no request waits: scans for keys and delays, dead letters, and the search for
//! holders that have left. Jobs decode the batches.

use super::hosted::Hosted;
use super::site::Site;
use bytes::Bytes;
use ringlog_base::digest::DigestKey;
use ringlog_base::memory::WorkMemory;
use ringlog_base::{Offset, PartitionIndex, TopicPartition};
use ringlog_cluster::{Author, ClusterState};
use ringlog_conf::TopicConf;
use ringlog_conf::share::{LETTER_COPY_KEY, LETTER_TOPIC_KEY, takes_letters};
use ringlog_io::resize_work_memory;
use ringlog_metrics::shares::LetterProblem;
use ringlog_security::Principal;
use ringlog_security::acl::{AclOperation, Authorizer, ResourceType};
use ringlog_share::call::{ShareReply, ShareRequest, StateOp};
use ringlog_share::{DeadLetterJob, LetterFormat, Refusal, ScanJob, SharePartition};
use ringlog_wire::batch::window_bytes;
use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

/// The bytes that the search for dead records reads at a time.
const READ_BYTES: usize = 256 << 10;

/// The pause after a scan or a dead letter has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Keys must have the same digests in all scans. Keys that collide only wait for each other, so this needn't be a secret.
const KEY_DIGEST: DigestKey = DigestKey::new([0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344]);

/// Reads the batches that have records for members, each in one piece. Also returns the offset after the read, and
/// the memory for decoding the batches.
async fn read_records(
    hosted: &Hosted,
    from: Offset,
    bytes: usize,
) -> Result<(Vec<Bytes>, Offset, WorkMemory), Refusal> {
    let (read, mut memory) = hosted.read_for_work(from, bytes).await?;
    let headers = read.batches.headers.iter().zip(&read.spans).filter(|(_, span)| span.has_records);
    let batches: Vec<_> = headers.map(|(header, _)| read.batches.whole(header)).collect();
    let bytes = batches.iter().map(|batch| 2 * batch.len() + window_bytes(batch)).max();
    resize_work_memory(hosted.site().node.world(), &mut memory, bytes.unwrap_or(0)).await;
    Ok((batches, read.next, memory))
}

/// What the tasks report to operators.
pub(super) struct Problems {
    pub(super) invalid_headers: u64,
    pub(super) scan: Option<String>,
    pub(super) letter: Option<LetterProblem>,
}

/// Runs at most one task of each kind.
pub(super) struct Background {
    site: Rc<Site>,
    is_scanning: Cell<bool>,
    is_sending_letters: Cell<bool>,
    is_checking_holders: Cell<bool>,
    invalid_headers: Cell<u64>,
    /// Why keys and headers can't be read.
    scan_problem: RefCell<Option<String>>,
    letter_problem: RefCell<Option<LetterProblem>>,
}

impl Background {
    pub(super) fn new(site: Rc<Site>) -> Rc<Self> {
        let (is_scanning, is_sending_letters, invalid_headers, scan_problem, letter_problem) =
            Default::default();
        Rc::new(Background {
            site,
            is_scanning,
            is_sending_letters,
            is_checking_holders: Cell::new(false),
            invalid_headers,
            scan_problem,
            letter_problem,
        })
    }

    pub(super) fn start_due(self: &Rc<Self>, hosted: &Rc<Hosted>, machine: &SharePartition) {
        if machine.next_scan().is_some() && !self.is_scanning.replace(true) {
            self.site.node.world().spawn(self.clone().scan_task(hosted.clone()));
        }
        if machine.has_dead_records() && !self.is_sending_letters.replace(true) {
            self.site.node.world().spawn(self.clone().dead_letter_task(hosted.clone()));
        }
    }

    /// Asks the group's coordinator whether the holders of keys are still members, and ends the locks of the others.
    pub(super) fn check_holders(self: &Rc<Self>, hosted: &Rc<Hosted>) {
        let asked_ms = self.site.node.now().mono_ms;
        let holders = hosted.look(|it| it.key_holders(asked_ms)).unwrap_or_default();
        if holders.is_empty() || self.is_checking_holders.replace(true) {
            return;
        }
        let (this, hosted) = (self.clone(), hosted.clone());
        self.site.node.world().spawn(async move {
            if let Some(call) = this.site.to_group(StateOp::FindMembers(holders.clone()))
                && let ShareReply::Members(found) = this.site.call(call.partition, call.op).await
            {
                _ = hosted
                    .step(|it, _| it.release_departed(asked_ms, &holders.into_iter().zip(found).collect()));
            }
            this.is_checking_holders.set(false);
        });
    }

    pub(super) fn problems(&self) -> Problems {
        let (scan, letter) = (self.scan_problem.borrow().clone(), self.letter_problem.borrow().clone());
        Problems { invalid_headers: self.invalid_headers.get(), scan, letter }
    }

    /// Scans records until enough are known.
    async fn scan_task(self: Rc<Self>, hosted: Rc<Hosted>) {
        while let Ok(Some((from, bytes))) = hosted.step(|machine, _| machine.next_scan()) {
            let outcome = self.scan(&hosted, from, bytes).await;
            let what = "a share group can't read the keys and headers of records";
            self.note(&hosted, outcome, &self.scan_problem, what).await;
        }
        self.is_scanning.set(false);
    }

    async fn scan(&self, hosted: &Rc<Hosted>, from: Offset, bytes: usize) -> Result<(), String> {
        let (batches, next, memory) =
            read_records(hosted, from, bytes).await.map_err(|(error, _)| error.to_string())?;
        let job = ScanJob::new(from, next, batches, KEY_DIGEST);
        let job: ScanJob = self.site.node.run_job(Box::new(job), |_| true).await.into_job();
        drop(memory);
        let scanned = job.finish().map_err(|error| format!("a batch from offset {from} on: {error}"))?;
        while hosted.step(|machine, now| machine.classify(now, &scanned)) == Ok(true) {
            self.site.node.world().yield_now().await;
        }
        if scanned.invalid_headers > 0 && hosted.look(|it| it.settings().has_delays) == Some(true) {
            self.invalid_headers.update(|count| count + scanned.invalid_headers);
            self.site.warn(
                "deliver-at",
                "a header deliver-at isn't a time in ms; its record waits for an operator",
                &from,
            );
        }
        Ok(())
    }

    /// Writes dead letters until no record waits for one.
    async fn dead_letter_task(self: Rc<Self>, hosted: Rc<Hosted>) {
        while hosted.step(|machine, _| machine.has_dead_records()) == Ok(true)
            && !self.site.node.is_draining()
        {
            let outcome = self.send_letters(&hosted).await;
            let what = "a share group can't write dead letters; the records wait";
            self.note(&hosted, outcome, &self.letter_problem, what).await;
        }
        self.is_sending_letters.set(self.site.node.is_draining());
        self.letter_problem.take();
    }

    async fn send_letters(&self, hosted: &Rc<Hosted>) -> Result<(), LetterProblem> {
        let Some((dead, version)) = hosted.look(|machine| (machine.dead_records(), machine.version())) else {
            return Ok(());
        };
        // A record that has a letter must not be delivered again by the next leader.
        if hosted.durable(version, self.site.node.world().mono() + RETRY_PAUSE, |_| false).await.is_err() {
            return Ok(());
        }
        let Ok((start, settings)) = hosted.step(|machine, _| (machine.start(), machine.settings().clone()))
        else {
            return Ok(());
        };
        let Some(name) = settings.dead_letter_topic else { return Ok(()) };
        let (target, conf) = self.letter_partition(&name)?;
        let from = dead[0].offsets.start.max(start);
        let read = read_records(hosted, from, READ_BYTES).await;
        let (batches, next, memory) = read.map_err(|(error, _)| LetterProblem::Other {
            why: format!("the records can't be read: {error}"),
        })?;
        // A delivered record can be invisible: the group has changed to `read_committed`, or the leader is new.
        if next <= from {
            self.site.node.world().sleep(RETRY_PAUSE).await;
            return Ok(());
        }
        let topic =
            self.site.node.view().read().topic_by_id(self.site.key.topic).map(|topic| topic.name.clone());
        let format = LetterFormat {
            group: self.site.group.clone(),
            topic: topic.unwrap_or_default(),
            partition: self.site.key.partition.0,
            copies_record: settings.copies_record,
            is_compacted: conf.cleanup_compact,
            bytes_max: conf.max_message_bytes.min(conf.segment_bytes),
            now_ms: self.site.node.agreed_now().wall_ms,
        };
        let job = DeadLetterJob::new(format, dead.clone(), batches, from..next);
        let letters =
            self.site.node.run_job(Box::new(job), |_| true).await.into_job::<DeadLetterJob>().finish();
        drop(memory);
        let (batch, count, upto) = letters
            .map_err(|error| LetterProblem::Other { why: format!("a batch can't be decoded: {error}") })?;
        if count > 0
            && let ShareReply::Failed(error) = self.site.call(target, ShareRequest::Append(batch)).await
        {
            return Err(LetterProblem::Refused { topic: name, error: error.to_string() });
        }
        _ = hosted.step(|machine, _| machine.end_dead_letters(&dead, upto, count));
        Ok(())
    }

    /// The partition that gets this partition's letters, and the settings of its topic.
    fn letter_partition(&self, name: &str) -> Result<(TopicPartition, TopicConf), LetterProblem> {
        let view = self.site.node.view().read();
        let topic = view.topic(name).ok_or_else(|| LetterProblem::NoTopic { topic: name.to_owned() })?;
        if !takes_letters(&topic.configs) {
            return Err(LetterProblem::NotEnabled { topic: name.to_owned() });
        }
        if topic.id == self.site.key.topic {
            return Err(LetterProblem::Other {
                why: format!("the group would get its own dead letters, because it consumes {name}"),
            });
        }
        self.check_author(&view, name)?;
        let conf = TopicConf::check(&topic.configs, &self.site.node.settings(&view))
            .map_err(|problems| LetterProblem::Other { why: problems.join("; ") })?;
        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let partition =
            TopicPartition { topic: topic.id, partition: PartitionIndex(self.site.key.partition.0 % count) };
        Ok((partition, conf))
    }

    /// Checks that the user who configured the dead letters may read the source topic and write to the target.
    fn check_author(&self, view: &ClusterState, target: &str) -> Result<(), LetterProblem> {
        let author = view.author_of_letters(&self.site.group);
        let Some((Author { user, host }, settings)) = author.zip(self.site.node.conf().authorizer.as_ref())
        else {
            return Ok(());
        };
        let source = view.topic_by_id(self.site.key.topic).map_or("", |it| &it.name);
        // A mirror doesn't know who made the setting at its source. So the letters must not reveal a record to anybody
        // who can't read it already.
        if user.as_str() == Author::OF_MIRROR {
            let copies = view.group_configs().get(&self.site.group).and_then(|it| it.get(LETTER_COPY_KEY));
            let reader = copies
                .filter(|it| it.eq_ignore_ascii_case("true"))
                .and_then(|_| view.acls().gains_by_copy(settings, source, target));
            return reader.map_or(Ok(()), |reader| Err(LetterProblem::Other {
                why: format!("a mirror has configured them, and {reader} may read {target} but not {source}; to allow that, set {LETTER_TOPIC_KEY} again"),
            }));
        }
        let authorizer =
            Authorizer { settings, acls: view.acls(), principal: &Principal::from_text(user.clone()), host };
        for (operation, verb, topic) in
            [(AclOperation::Read, "read", source), (AclOperation::Write, "write", target)]
        {
            if !authorizer.allows(operation, ResourceType::Topic, topic) {
                let why = format!(
                    "{user} has configured them, and may not {verb} {topic}; grant that, or have another user set \
                     {LETTER_TOPIC_KEY}"
                );
                return Err(LetterProblem::Other { why });
            }
        }
        Ok(())
    }

    /// Keeps the reason of a failure for operators, and pauses. A success ends the problem.
    async fn note<P: Display>(
        &self,
        hosted: &Hosted,
        outcome: Result<(), P>,
        problem: &RefCell<Option<P>>,
        what: &str,
    ) {
        let Err(reason) = outcome else {
            problem.take();
            return self.site.node.world().yield_now().await;
        };
        if problem.borrow().is_none() && hosted.error().is_none() {
            self.site.warn("share problem", what, &reason);
        }
        problem.replace(Some(reason));
        self.site.node.world().sleep(RETRY_PAUSE).await;
    }
}

impl Site {
    /// Logs a problem that also has a condition. `diagnosis/evidence.rs` lists this module, so doctor reports the problem once.
    pub(super) fn warn(&self, kind: &'static str, what: &str, detail: &dyn Display) {
        if let Some(suppressed) = self.node.may_log(kind) {
            let (group, partition) = (self.group.as_str(), self.node.name_of(self.key));
            tracing::warn!(?group, %partition, %detail, suppressed, "{what}");
        }
    }
}
