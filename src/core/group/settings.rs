//! Settings of group coordinators.

use super::call::ClientIdentity;
pub use ringlog_base::Now;
use ringlog_base::expiry::ExpiryClock;
use ringlog_base::memory::Pool;
use ringlog_base::{NodeId, SortedMap, TopicId, TopicPartition};
use ringlog_conf::streams::StreamsSettings;
use ringlog_wire::Str;
use std::rc::Rc;
use std::sync::Arc;

/// `group.consumer.migration.policy`: in which direction a group that has members may change its protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum MigrationPolicy {
    Disabled,
    /// Groups may change from the classic to the consumer protocol.
    Upgrade,
    /// Groups may change from the consumer to the classic protocol.
    Downgrade,
    #[default]
    Bidirectional,
}

impl MigrationPolicy {
    /// The policy with this name in the configuration.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "disabled" => MigrationPolicy::Disabled,
            "upgrade" => MigrationPolicy::Upgrade,
            "downgrade" => MigrationPolicy::Downgrade,
            "bidirectional" => MigrationPolicy::Bidirectional,
            _ => return None,
        })
    }

    pub(super) fn upgrades(self) -> bool {
        matches!(self, MigrationPolicy::Upgrade | MigrationPolicy::Bidirectional)
    }

    pub(super) fn downgrades(self) -> bool {
        matches!(self, MigrationPolicy::Downgrade | MigrationPolicy::Bidirectional)
    }
}

/// Settings that one group overrides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnSettings {
    /// `consumer.session.timeout.ms`.
    pub session_ms: Option<u64>,
    /// `consumer.heartbeat.interval.ms`.
    pub heartbeat_ms: Option<i32>,
    /// `share.paused`.
    pub is_paused: bool,
}

/// The settings of all streams groups.
#[derive(Clone, Debug, Default)]
pub struct StreamsSettingsTable {
    pub default: StreamsSettings,
    /// The groups that have settings of their own.
    pub by_group: SortedMap<Str, StreamsSettings>,
}

impl StreamsSettingsTable {
    pub(super) fn of(&self, group: &str) -> &StreamsSettings {
        self.by_group.get(group).unwrap_or(&self.default)
    }
}

/// Decides which topics a client's regular expression may match. When permissions change, the caller must send the
/// coordinator a new `TopicChange::Updated`.
pub trait TopicAccess {
    fn may_describe(&self, client: &ClientIdentity, topic: &str) -> bool;
}

/// Looks up the present leader of a partition, for the assignments of share groups.
#[derive(Clone)]
pub struct Leaders(pub Rc<dyn Fn(TopicPartition) -> NodeId>);

/// How far a topic that a mirror copies is on its way to this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyStage {
    Following,
    /// The copy has ended, and a promotion takes the last positions of groups.
    Closing,
    FailingOver,
}

/// Looks up what mirrors do with a topic.
#[derive(Clone)]
pub struct Copies {
    /// `None` if the topic is promoted, or was never mirrored.
    pub stage: Rc<dyn Fn(TopicId) -> Option<CopyStage>>,
    /// Whether the topic is a copy that a reversal has made, and isn't promoted yet.
    pub is_reversed: Rc<dyn Fn(TopicId) -> bool>,
}

impl Copies {
    pub(super) fn contains(&self, topic: TopicId) -> bool {
        (self.stage)(topic).is_some()
    }
}

/// Looks up whether a topic takes dead letters.
#[derive(Clone)]
pub struct LetterTopics(pub Rc<dyn Fn(&str) -> bool>);

/// Settings of a coordinator. A change takes effect with the next event.
#[derive(Clone)]
pub struct GroupSettings {
    /// `group.initial.rebalance.delay.ms`: how long the first rebalance of an empty group waits for more members.
    pub initial_rebalance_delay_ms: u64,
    /// `group.min.session.timeout.ms`.
    pub session_timeout_min_ms: i32,
    /// `group.max.session.timeout.ms`.
    pub session_timeout_max_ms: i32,
    /// `group.max.size`: the most members that a classic group may have.
    pub members_max: usize,
    /// `group.consumer.session.timeout.ms`.
    pub consumer_session_ms: u64,
    /// `group.consumer.heartbeat.interval.ms`.
    pub consumer_heartbeat_ms: i32,
    /// Overrides by group ID.
    pub group_overrides: Arc<SortedMap<Str, OwnSettings>>,
    pub streams: Arc<StreamsSettingsTable>,
    /// `group.consumer.max.size`.
    pub consumer_members_max: usize,
    /// `group.consumer.migration.policy`.
    pub migration: MigrationPolicy,
    /// `offset.metadata.max.bytes`: the longest metadata text of a committed offset, in UTF-16 units.
    pub offset_metadata_max: usize,
    /// `offsets.retention.minutes`, converted to milliseconds.
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`.
    pub retention_check_ms: u64,
    /// The time by which offsets and groups expire.
    pub clock: Arc<ExpiryClock>,
    /// The largest record that the partition accepts.
    pub record_bytes_max: usize,
    /// The memory pool that all group coordinators of the broker share. Changing it doesn't affect a running
    /// coordinator.
    pub memory: Arc<Pool>,
    /// Checks topic permissions; `None` if every client may see every topic.
    pub topic_access: Option<Rc<dyn TopicAccess>>,
    pub leaders: Leaders,
    pub copies: Copies,
    pub letter_topics: LetterTopics,
    pub losses: crate::Losses,
}

impl GroupSettings {
    /// Whether a group's offsets in a topic say which dead letters were replayed. These offsets never expire, because the
    /// next replay would run the old letters again.
    pub(super) fn is_replay_position(&self, group: &str, topic: &str) -> bool {
        group.ends_with(ringlog_base::shared_names::REPLAY_SUFFIX) && (self.letter_topics.0)(topic)
    }

    /// The session timeout of a group's members (consumer protocol).
    pub(super) fn session_ms(&self, group: &str) -> u64 {
        self.group_overrides.get(group).and_then(|own| own.session_ms).unwrap_or(self.consumer_session_ms)
    }

    /// The heartbeat interval of a group's members (consumer protocol).
    pub(super) fn heartbeat_ms(&self, group: &str) -> i32 {
        self.group_overrides.get(group).and_then(|own| own.heartbeat_ms).unwrap_or(self.consumer_heartbeat_ms)
    }
}

impl Default for GroupSettings {
    /// Apache Kafka's defaults.
    fn default() -> Self {
        GroupSettings {
            topic_access: None,
            leaders: Leaders(Rc::new(|_| NodeId(0))),
            copies: Copies { stage: Rc::new(|_| None), is_reversed: Rc::new(|_| false) },
            letter_topics: LetterTopics(Rc::new(|_| false)),
            losses: crate::Losses::default(),
            initial_rebalance_delay_ms: 3000,
            session_timeout_min_ms: 6000,
            session_timeout_max_ms: 1_800_000,
            members_max: usize::MAX,
            consumer_session_ms: 45_000,
            consumer_heartbeat_ms: 5000,
            group_overrides: Arc::default(),
            streams: Arc::default(),
            consumer_members_max: usize::MAX,
            migration: MigrationPolicy::Bidirectional,
            offset_metadata_max: 4096,
            offsets_retention_ms: 7 * 24 * 3_600_000,
            clock: Arc::default(),
            retention_check_ms: 600_000,
            record_bytes_max: 1_000_000,
            memory: Pool::unlimited(),
        }
    }
}
