//! The request to erase deleted records at once, and how far it has come.

use ringlog_base::TopicId;
use std::cell::RefCell;
use std::collections::VecDeque;

/// The most deleted topics that are remembered until their logs are removed.
const DELETED_TOPICS_MAX: usize = 1024;

/// How far a shard has come with a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EraseProgress {
    pub request: u64,
    pub is_done: bool,
    /// The size of the journal's files that still have to be erased.
    pub bytes_left: u64,
    /// The places where deleted records may remain when the request is done, for the operator.
    pub kept: Vec<String>,
}

#[derive(Default)]
pub(crate) struct Erasure {
    /// The request that the shard works on, or has finished.
    progress: RefCell<Option<EraseProgress>>,
    deleted_topics: RefCell<VecDeque<TopicId>>,
}

impl Erasure {
    pub(crate) fn is_running(&self) -> bool {
        self.progress.borrow().as_ref().is_some_and(|it| !it.is_done)
    }

    pub(crate) fn request(&self) -> Option<u64> {
        self.progress.borrow().as_ref().map(|it| it.request)
    }

    pub(crate) fn note_deleted(&self, topic: TopicId) {
        let mut topics = self.deleted_topics.borrow_mut();
        topics.push_front(topic);
        topics.truncate(DELETED_TOPICS_MAX);
    }

    pub(crate) fn progress(&self) -> Option<EraseProgress> {
        self.progress.borrow().clone()
    }

    pub(crate) fn set_progress(&self, progress: Option<EraseProgress>) {
        self.progress.replace(progress);
    }

    pub(crate) fn is_deleted(&self, topic: TopicId) -> bool {
        self.deleted_topics.borrow().contains(&topic)
    }
}
