//! Collects the messages that a part of a shard sends while it handles a message.

use super::message::{ShardMessage, TaskAnswer};
use ringlog_base::{Origin, ShardId};

/// Messages with their receivers.
pub type Messages = Vec<(ShardId, ShardMessage)>;

/// Messages for parts of this shard and of other shards, in the order in which they were added.
pub struct Outbox {
    this: ShardId,
    messages: Messages,
}

impl Outbox {
    /// An outbox that collects messages in an empty buffer.
    pub fn new(this: ShardId, buffer: Messages) -> Self {
        Outbox { this, messages: buffer }
    }

    /// The shard that sends.
    pub fn shard(&self) -> ShardId {
        self.this
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Adds a message for a part of this shard.
    pub fn send_local(&mut self, message: impl Into<ShardMessage>) {
        self.messages.push((self.this, message.into()));
    }

    /// Adds a message for a part of any shard, including this shard.
    pub fn send(&mut self, to: ShardId, message: impl Into<ShardMessage>) {
        self.messages.push((to, message.into()));
    }

    /// Answers a waiting task (`NodeContext::ask`).
    pub fn answer(&mut self, from: Origin, answer: impl Into<TaskAnswer>) {
        self.send(from.shard, ShardMessage::Answer { task: from.set, answer: answer.into() });
    }

    pub fn drain(&mut self) -> std::vec::Drain<'_, (ShardId, ShardMessage)> {
        self.messages.drain(..)
    }

    pub fn into_messages(self) -> Messages {
        self.messages
    }
}
