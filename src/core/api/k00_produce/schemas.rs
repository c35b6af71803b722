//! Checks the records of a batch against what their topic demands (`value.schema.validation`), in the pass that
//! validates the batch.
//!
//! A confined process compiles a schema's shape and checks JSON. A check that needs it and may not wait is interrupted,
//! which moves it to the lane for jobs that wait.

use crate::Context;
use ringlog_base::job::Interrupt;
use ringlog_base::limits::RECORD_ERRORS_MAX;
use ringlog_base::{SortedMap, TopicId};
use ringlog_cluster::{ClusterState, Demand, Topic};
use ringlog_payload::{Framed, Misfit, PayloadChecker, RecordPart, SchemaId, Shape};
use ringlog_registry::{Guid, Registry, SchemaKey};
use ringlog_wire::Str;
use ringlog_wire::batch::RecordView;
use ringlog_wire::generated::produce_response::BatchIndexAndErrorMessage;
use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering::Relaxed};

/// A check remembers what this many IDs mean.
const KNOWN_MAX: usize = 32;

/// A check may be interrupted after this many bytes of payloads. Looking up an ID counts as `LOOKUP_BYTES`.
const STEP_BYTES: usize = 32 * 1024;
const LOOKUP_BYTES: usize = 1024;

/// JSON payloads go to the confined process when they take this much memory.
const JSON_BYTES_MAX: usize = 1024 * 1024;

/// Messages have the names of fields, which may be of any length.
const MESSAGE_BYTES_MAX: usize = 512;

/// After a shard has caught up in vain, topics that only count don't wait for the controller for this long. Otherwise
/// counting would slow down the producers whose records it counts.
const COUNTING_PAUSE_MS: u64 = 1000;

/// A topic's demands on keys and on values, in one state of the metadata.
pub(super) struct Demands {
    parts: [Option<Demand>; 2],
    /// For a part of which only IDs are checked, the ID that has passed last. It spares small batches the lookup.
    accepted: [AtomicI32; 2],
}

impl Demands {
    pub(super) fn check_payloads(&self) -> bool {
        self.parts.iter().flatten().any(Demand::checks_payloads)
    }
}

/// What a shard keeps for validation between requests.
pub struct SchemaAccess {
    pub(super) checker: Arc<dyn PayloadChecker>,
    /// When the shard has last caught up in vain.
    pub(super) missed_ms: Cell<i64>,
    /// The demands that requests have needed since the metadata has changed, and its `ClusterState::applied`.
    demands: RefCell<(SortedMap<TopicId, Arc<Demands>>, u64)>,
}

impl SchemaAccess {
    pub fn new(checker: Arc<dyn PayloadChecker>) -> Self {
        SchemaAccess { checker, missed_ms: Cell::new(0), demands: RefCell::default() }
    }

    pub(super) fn demands(&self, cluster: &ClusterState, topic: &Topic) -> Option<Arc<Demands>> {
        if !topic.has_demands() {
            return None;
        }
        let (known, applied) = &mut *self.demands.borrow_mut();
        if std::mem::replace(applied, cluster.applied()) != cluster.applied() {
            known.clear();
        }
        let new = || Arc::new(Demands { parts: topic.demands(), accepted: Default::default() });
        Some(known.entry(topic.id).or_insert_with(new).clone())
    }
}

/// Whether the registry may lack an ID that was registered before the request arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    Unknown,
    /// Unknown, but catching up has just been in vain for another request.
    Recent,
    Current,
    /// Unknown, and there is no active controller to ask.
    CutOff,
}

#[derive(Clone, Copy)]
pub(super) struct Schemas<'a> {
    pub(super) registry: &'a Registry,
    pub(super) checker: &'a dyn PayloadChecker,
    pub(super) freshness: Freshness,
    /// Whether this thread may wait for the confined process.
    pub(super) may_wait: bool,
}

impl<'a> Schemas<'a> {
    pub(super) fn of(context: &Context<'a>) -> Self {
        let freshness = if context.is_stale {
            Freshness::CutOff
        } else if context.now_ms.abs_diff(context.schemas.missed_ms.get()) < COUNTING_PAUSE_MS {
            Freshness::Recent
        } else {
            Freshness::Unknown
        };
        Schemas {
            registry: context.cluster.registry(),
            checker: &*context.schemas.checker,
            freshness,
            may_wait: false,
        }
    }
}

/// What validation has against a batch.
pub(super) enum Objection {
    Invalid(Faults),
    /// Why the records can't be checked for now.
    Undecided(String),
    /// The batch must be checked again when the broker has caught up.
    Behind,
}

/// The invalid records of a batch.
#[derive(Default)]
pub(super) struct Faults {
    pub(super) count: usize,
    pub(super) example: Str,
    /// The first records for which the batch is refused, in order. It is empty if the topic only counts.
    pub(super) refused: Vec<BatchIndexAndErrorMessage>,
}

/// A part of the records, with the demand on it.
type Part<'a> = (RecordPart, &'a Demand);

/// What an ID means for a part.
enum Meaning {
    Accepted,
    Shaped(SchemaKey, Arc<Shape>),
    /// The end of a sentence that begins with "The value".
    Invalid(String),
}

/// A JSON payload that isn't checked yet.
struct Document<'a> {
    index: i32,
    part: Part<'a>,
    id: SchemaId,
    bytes: Vec<u8>,
}

/// The check of one batch.
pub(super) struct RecordCheck<'a> {
    parts: [Option<Part<'a>>; 2],
    accepted: &'a [AtomicI32; 2],
    schemas: Schemas<'a>,
    interrupt: Option<Interrupt<'a>>,
    known: Vec<(RecordPart, SchemaId, Meaning)>,
    /// The work since `interrupt` was last called, in bytes.
    work: usize,
    documents: SortedMap<SchemaKey, Vec<Document<'a>>>,
    document_bytes: usize,
    /// The first failure of the confined process.
    failure: Option<String>,
    findings: Findings,
}

#[derive(Default)]
struct Findings {
    /// A bit for each invalid record, because the faults of its key and its value may be found at different times.
    invalid: Vec<u64>,
    example: Option<String>,
    refused: SortedMap<i32, String>,
    /// Why the check has ended early.
    obstacle: Option<Objection>,
}

impl<'a> RecordCheck<'a> {
    pub(super) fn new(demands: &'a Demands, schemas: Schemas<'a>, interrupt: Option<Interrupt<'a>>) -> Self {
        let [key, value] = &demands.parts;
        RecordCheck {
            parts: [
                key.as_ref().map(|it| (RecordPart::Key, it)),
                value.as_ref().map(|it| (RecordPart::Value, it)),
            ],
            accepted: &demands.accepted,
            schemas,
            interrupt,
            known: Vec::new(),
            work: 0,
            documents: SortedMap::new(),
            document_bytes: 0,
            failure: None,
            findings: Findings::default(),
        }
    }

    /// Checks the next record. Returns false if the check is interrupted.
    #[inline]
    pub(super) fn inspect(&mut self, record: &RecordView<'_>) -> bool {
        let [key, value] = self.parts;
        key.zip(record.key).is_none_or(|(part, bytes)| self.inspect_part(record, part, bytes))
            && value.zip(record.value).is_none_or(|(part, bytes)| self.inspect_part(record, part, bytes))
    }

    #[inline]
    fn inspect_part(&mut self, record: &RecordView<'_>, part: Part<'a>, bytes: &[u8]) -> bool {
        let framed = Framed::find(part.0, bytes, record.headers);
        let accepted = SchemaId::Number(self.accepted[part.0 as usize].load(Relaxed));
        if record.cut.is_none() && framed.as_ref().is_some_and(|it| it.id == accepted) {
            return true;
        }
        // The offsets of a client's batch count from 0.
        let index = record.offset as i32;
        match framed {
            // Only the thread for long jobs has the topic's own limits.
            _ if record.cut.is_some() && self.interrupt.is_some() => return false,
            _ if record.cut.is_some() => {
                self.findings.add(
                    index,
                    part,
                    &"can't be checked, because the record exceeds max.message.bytes when decompressed",
                );
            }
            Some(framed) => return self.examine(index, part, &framed),
            None => self.findings.add(
                index,
                part,
                &"has no schema ID, neither in its first five bytes nor in a header",
            ),
        }
        true
    }

    fn examine(&mut self, index: i32, part: Part<'a>, framed: &Framed<'_>) -> bool {
        if self.findings.obstacle.is_some() {
            return true;
        }
        if self.work >= STEP_BYTES {
            self.work = 0;
            if self.interrupt.is_some_and(|interrupt| interrupt()) {
                return false;
            }
        }
        let id = framed.id;
        let known = self.known.iter().position(|it| it.0 == part.0 && it.1 == id);
        let Some(at) = known.or_else(|| self.learn(part, id)) else { return false };
        let checked = match &self.known[at].2 {
            Meaning::Accepted => return true,
            Meaning::Invalid(why) => {
                self.findings.add(index, part, why);
                return true;
            }
            Meaning::Shaped(key, shape) => match &**shape {
                Shape::Avro(shape) => shape.check(&framed.payload),
                Shape::Protobuf(shape) => shape.check(&framed.indexes, &framed.payload),
                Shape::Json if !self.schemas.may_wait => return false,
                Shape::Json => {
                    let document = Document { index, part, id, bytes: framed.payload.to_vec() };
                    self.document_bytes += size_of::<Document<'_>>() + document.bytes.len();
                    self.documents.entry(key.clone()).or_default().push(document);
                    Ok(())
                }
                Shape::Unusable(why) => {
                    self.findings.add(
                        index,
                        part,
                        &format_args!("can't be checked against the schema {id}: {why}"),
                    );
                    Ok(())
                }
            },
        };
        if let Err(misfit) = checked {
            self.work += LOOKUP_BYTES;
            self.findings.add_misfit(index, part, id, &misfit);
        }
        self.work += framed.size() + size_of::<u64>();
        if self.document_bytes >= JSON_BYTES_MAX {
            self.check_documents();
        }
        true
    }

    /// Finds out what an ID means, and returns its place in `known`. `None` if that would block.
    fn learn(&mut self, (part, demand): Part<'a>, id: SchemaId) -> Option<usize> {
        let Schemas { registry, checker, .. } = self.schemas;
        let accepts = |key: &SchemaKey| demand.accepts(registry, key);
        let key = match id {
            SchemaId::Number(number) => Some(demand.key(number)).filter(accepts),
            SchemaId::Guid(guid) => {
                registry.keys_of(Guid(guid.to_be_bytes())).find(|it| accepts(it)).cloned()
            }
        };
        let meaning = match key {
            Some(key) if !demand.checks_payloads() => {
                self.accepted[part as usize].store(key.id, Relaxed);
                Meaning::Accepted
            }
            Some(key) if !self.schemas.may_wait => {
                checker.cached_shape(registry, &key).map(|it| Meaning::Shaped(key, it))?
            }
            Some(key) => match self.ask(|| checker.shape(registry, &key)) {
                Ok(shape) => Meaning::Shaped(key, shape),
                Err(why) => Meaning::Invalid(self.findings.fail(demand, id, &why)),
            },
            None => Meaning::Invalid(self.miss(demand, id)),
        };
        if self.known.len() == KNOWN_MAX {
            self.known.clear();
        }
        self.known.push((part, id, meaning));
        self.work += LOOKUP_BYTES;
        Some(self.known.len() - 1)
    }

    /// Asks the confined process, unless it has failed on this batch before. Each failure may take seconds.
    fn ask<T>(&mut self, ask: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        self.failure.clone().map_or_else(ask, Err).inspect_err(|why| self.failure = Some(why.clone()))
    }

    /// Notes an ID that the subjects lack here. Another broker may just have added it to them.
    fn miss(&mut self, demand: &Demand, id: SchemaId) -> String {
        match self.schemas.freshness {
            Freshness::Current => {}
            Freshness::Recent if !demand.refuses() => {}
            Freshness::Unknown | Freshness::Recent => self.findings.obstacle = Some(Objection::Behind),
            Freshness::CutOff => {
                return self.findings.fail(
                    demand,
                    id,
                    "This broker doesn't know it, and can't ask the active controller.",
                );
            }
        }
        format!("has the schema ID {id}, which isn't a version of {demand}")
    }

    fn check_documents(&mut self) {
        self.document_bytes = 0;
        for (key, documents) in std::mem::take(&mut self.documents) {
            if self.findings.obstacle.is_some() {
                return;
            }
            let payloads = Vec::from_iter(documents.iter().map(|it| &it.bytes[..]));
            let Schemas { registry, checker, .. } = self.schemas;
            match self.ask(|| checker.check_json(registry, &key, &payloads)) {
                Ok(misfits) => {
                    for (it, misfit) in
                        misfits.iter().filter_map(|(at, misfit)| Some((documents.get(*at)?, misfit)))
                    {
                        self.findings.add_misfit(it.index, it.part, it.id, misfit);
                    }
                }
                Err(why) => documents.iter().for_each(|it| {
                    let why = self.findings.fail(it.part.1, it.id, &why);
                    self.findings.add(it.index, it.part, &why);
                }),
            }
        }
    }

    pub(super) fn end(mut self) -> Option<Box<Objection>> {
        self.check_documents();
        let Findings { invalid, example, refused, obstacle } = self.findings;
        let faults = example.map(|example| {
            let entry = |(batch_index, message): (i32, String)| BatchIndexAndErrorMessage {
                batch_index,
                batch_index_error_message: Some(message.into()),
            };
            let count = invalid.iter().map(|bits| bits.count_ones() as usize).sum();
            Faults { count, example: example.into(), refused: refused.into_iter().map(entry).collect() }
        });
        obstacle.or(faults.map(Objection::Invalid)).map(Box::new)
    }
}

impl Findings {
    fn add(&mut self, index: i32, (part, demand): Part<'_>, why: &dyn Display) {
        let word = index.unsigned_abs() as usize / 64;
        self.invalid.resize(self.invalid.len().max(word + 1), 0);
        self.invalid[word] |= 1 << (index % 64);
        let message = || {
            let message = format!("The {} {why}", part.name());
            message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned()
        };
        self.example.get_or_insert_with(message);
        if demand.refuses() && self.refused.len() < RECORD_ERRORS_MAX {
            self.refused.entry(index).or_insert_with(message);
        }
    }

    fn add_misfit(&mut self, index: i32, part: Part<'_>, id: SchemaId, Misfit { field, cause }: &Misfit) {
        let at = if field.is_empty() { "" } else { " at " };
        self.add(index, part, &format_args!("doesn't fit the schema {id}{at}{field}: {cause}"));
    }

    /// Notes that records can't be checked for now. A topic that only counts takes them, and counts them as invalid.
    fn fail(&mut self, demand: &Demand, id: SchemaId, why: &str) -> String {
        let why = format!("can't be checked against the schema {id} for now. {why}");
        if demand.refuses() {
            self.obstacle = Some(Objection::Undecided(format!("The batch {why}")));
        }
        why
    }
}
