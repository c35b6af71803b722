//! Consumer group coordinators: group membership, partition assignments and committed offsets.
//!
//! A coordinator is a pure state machine over one partition of `__consumer_offsets`. It steps on requests, on the clock
//! and on the notice that records are durable, and returns records to append and responses. Its whole state is in those
//! records. They have Apache Kafka's formats, so Kafka's tools can read them, and replaying them restores the
//! coordinator.
//!
//! Invariant: a response is sent only after every record appended before it is durable. A committed offset or an
//! assignment that a client has seen therefore survives a crash, and no client sees state that a crash could undo.

mod bit_table;
pub mod call;
mod classic;
mod consumer;
mod coordinator;
mod group_offsets;
mod job;
pub mod lag;
mod losses;
mod migration;
mod offsets;
mod packed_offsets;
mod partition;
pub mod pattern;
mod pending;
pub mod rebalance_history;
mod reconcile;
mod record;
mod rewind;
mod settings;
mod streams;
mod timers;

pub use consumer::Topics;
pub use coordinator::{
    Activity, CommittedOffset, GroupCoordinator, GroupEffects, GroupEvent, GroupView, Listing, TopicChange,
};
pub use job::GroupJob;
pub use losses::Losses;
pub use partition::{OFFSETS_TOPIC, partition_of};
pub use record::{GroupRecord, is_offset_key};
pub use rewind::{Adjustment, Restored, Rewind};
pub use ringlog_streams::Lookup;
pub use settings::{
    Copies, CopyStage, GroupSettings, Leaders, LetterTopics, MigrationPolicy, Now, OwnSettings,
    StreamsSettingsTable, TopicAccess,
};
pub use streams::{StreamsHeartbeat, StreamsHeartbeatReply};
