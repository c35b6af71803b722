//! What the child process can be asked.

use crate::encoder::MessageType;
use ringlog_languages::{Question, Source};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Serialize, Deserialize)]
pub enum Task {
    /// The reply's bytes are the JSON of the `Answer`.
    Language(Question),
    /// Parses the job's schema for `Decode`. The reply has a note if that fails.
    PrepareDecoding,
    /// Turns the payload into JSON. `indexes` are Protobuf's message indexes, if a header has them.
    Decode { indexes: Vec<u8> },
    /// Turns JSON into a payload. For Protobuf, the message indexes may precede it.
    Encode { message: Option<MessageType>, with_indexes: bool },
    /// The reply's bytes are the JSON of the schema's `Shape`.
    Shape,
    /// The payload has JSON texts, each after its length. The reply lists the position and `Misfit` of those that don't fit.
    CheckJson,
}

/// A schema in the form in which it is sent. A process gets it only once, and keeps what it has made of it.
#[derive(Debug)]
pub struct PackedSource {
    pub(crate) number: u64,
    pub(crate) json: Vec<u8>,
}

impl PackedSource {
    #[must_use]
    pub fn new(source: &Source) -> Arc<Self> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let json = serde_json::to_vec(source).expect("texts have a form in JSON");
        Arc::new(PackedSource { number: COUNT.fetch_add(1, Ordering::Relaxed), json })
    }
}

/// A task with its input. It depends on no earlier job, so the process can be replaced between any two.
#[derive(Debug)]
pub struct Job {
    pub(crate) task: Vec<u8>,
    pub(crate) source: Option<Arc<PackedSource>>,
    pub(crate) payload: Vec<u8>,
}

impl Job {
    #[must_use]
    pub fn new(task: &Task, source: Option<Arc<PackedSource>>, payload: Vec<u8>) -> Self {
        Job { task: serde_json::to_vec(task).expect("tasks have a form in JSON"), source, payload }
    }

    /// The memory that it holds, apart from its schema.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.task.len() + self.payload.len()
    }
}

/// A task's result. Either part may be empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reply {
    pub bytes: Vec<u8>,
    /// A sentence that says why there are no bytes, or what they lack.
    pub note: Option<String>,
}
