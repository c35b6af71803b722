//! Metrics of a shard's clients, logs and replicas.

use super::counter::{Counter, Gauge};
use super::table::{Metric, metric, table};
use std::time::Duration;

/// A duration in microseconds, which is exported in seconds.
type Micros = Counter<6>;
/// A time in milliseconds, which is exported in seconds.
type Millis = Gauge<3>;
/// A gauge of a duration in microseconds, which is exported in seconds.
type GaugeMicros = Gauge<6>;
/// A ratio in millionths.
type Millionths = Gauge<6>;

table! {
    /// Metrics of one shard. Counters start at 0 when the process starts.
    ShardMetrics, ShardSnapshot;
    Counter connections_closed_total = "Connections closed, by either side.";
    Counter frames_oversize_total = "Connections closed because the length of a request was out of bounds.";
    Counter frames_malformed_total = "Connections closed because a request was malformed.";
    Counter requests_refused_total = "Unsupported requests and failed produces with acks=0. Each closes its connection.";
    Counter connections_slow_total = "Connections closed because the client was idle or too slow.";
    Counter connections_unauthenticated_total = "Connections closed because the client wasn't authenticated.";
    Counter connections_starved_total = "Connections closed because the broker ran out of receive memory.";
    Counter connections_unread_total = "Connections closed because the client didn't read its responses.";
    Counter connections_over_quota_total = "Connections closed because of a quota, such as that for new connections.";
    Counter requests_throttled_total = "Requests after which a client was throttled because of its quota.";
    Counter connections_tls_failed_total = "Connections closed because TLS or the client's certificate failed.";
    Counter requests_total = "Requests of any API.";
    Counter produce_requests_total = "Produce requests.";
    Counter produced_bytes_total = "Record bytes accepted from producers.";
    Counter produced_bytes_copied_total = "Record bytes that the broker copied in memory while appending them.";
    Counter fetched_bytes_total = "Record bytes sent to consumers.";
    Counter replicated_bytes_total = "Record bytes sent to followers.";
    Counter copied_bytes_total = "Record bytes that followers here fetched from leaders.";
    Counter mirrored_bytes_total = "Record bytes that leaders here copied from the sources of mirrors.";
    Gauge mirror_lag_records = "Offsets that the mirrored partitions led here lack, by the sources' last answers.";
    Millis mirror_lag_seconds = "The longest time that a mirrored partition led here is behind its source.";
    Gauge mirror_subjects_left_out = "Topics, groups and ACLs that the mirrors supervised here select but don't copy, unless that is accepted.";
    Gauge mirror_subjects_unknown = "Topics, groups and sources for which the mirrors supervised here don't know what the copy lacks.";
    Gauge mirror_partitions_stopped = "Mirrored partitions led here whose source has changed its history.";
    Gauge mirror_partitions_failing = "Other mirrored partitions led here that can't fetch from their source now.";
    Gauge remote_log_bytes = "Record bytes that the partitions led here have in the object store.";
    Gauge remote_local_bytes = "Record bytes that the replicas of tiered partitions have on this disk.";
    Gauge remote_upload_backlog_bytes = "Estimated bytes of the tiered partitions led here that aren't uploaded yet.";
    Millis remote_upload_lag_seconds = "Upper bound for the age of the oldest record led here that isn't uploaded yet.";
    Millis remote_restorable_age_seconds = "Age of the newest state of all tiered topics that a restore would find.";
    Counter remote_uploaded_bytes_total = "Bytes written to the object store.";
    Counter remote_downloaded_bytes_total = "Bytes read from the object store.";
    Counter remote_puts_total = "Requests that write an object.";
    Counter remote_gets_total = "Requests that read from an object.";
    Counter remote_lists_total = "Requests for a page of a listing of objects.";
    Counter remote_deletes_total = "Requests that delete an object.";
    Counter remote_errors_total = "Requests to the object store that have failed, and reads of damaged objects.";
    Counter isr_proposals_total = "Changes of in-sync replicas proposed by leaders on this shard.";
    Counter isr_shrinks_total = "In-sync replicas lost by partitions led by this shard.";
    Counter isr_expands_total = "In-sync replicas gained by partitions led by this shard.";
    Counter unclean_elections_total = "Elections of leaders that may lack acknowledged records.";
    Counter incomplete_logs_total = "Logs that were found to lack committed records that another replica has.";
    Counter acknowledged_truncations_total = "Truncations in which a former leader removed records that it had acknowledged with acks=1.";
    Counter incomplete_handovers_total = "Times that the active controller replaced a running leader before its followers were known to have caught up.";
    Gauge partitions_led = "Partitions led by this shard.";
    Gauge partitions_under_replicated = "Partitions led by this shard with a replica that isn't in sync.";
    Gauge partitions_under_min_isr = "Partitions led by this shard with too few in-sync replicas for acks=all.";
    Gauge partitions_leaderless = "Partitions without a leader that have a replica on this shard.";
    Gauge partitions_refusing_appends = "Partitions that refuse appends: the disk is full, or no file can be opened.";
    Gauge follower_lag_max = "Largest follower lag, in records, over the partitions led by this shard.";
    Counter flushes_total = "Flushes to the device. One flush covers several partitions.";
    Counter flushed_partitions_total = "Partitions flushed. A partition counts once for each flush.";
    Micros flush_seconds_total = "Total time spent on flushes, writes included.";
    Gauge journal_unsorted_bytes = "Size of the records that are stored only in the journal. They may stay there for life.";
    Gauge journal_dead_bytes = "Space in the journal's files that holds deleted or copied records, and isn't freed yet.";
    Gauge journal_spare_bytes = "Space that the journal has allocated ahead, or keeps for reuse.";
    Counter journal_sorted_bytes_total = "Bytes that were copied from the journal to segment files.";
    Counter journals_damaged_total = "Journals that were damaged, stale or missing when the broker started.";
    GaugeMicros disk_flush_seconds = "Time that the disk has lately needed for a small durable write; 0 if unknown.";
    Gauge disk_write_bytes_per_second = "Speed of the disk's latest large durable writes; 0 if unknown.";
    Gauge disk_commits_per_second_max = "Commits that the disk's limit on operations allows; 0 if it has shown none.";
    Counter compactions_total = "Log compactions completed.";
    Micros compaction_seconds_total = "Total time spent on log compaction, pauses included.";
    Counter compaction_read_bytes_total = "Bytes read by log compaction.";
    Counter compaction_written_bytes_total = "Bytes written by log compaction.";
    Millis compaction_last_timestamp_seconds = "End of the last log compaction, since 1970; 0 before the first.";
    Millionths compaction_dirty_ratio = "Highest dirty ratio of any compacted log, from 0 to 1.";
    Gauge compaction_uncompactable = "Logs that are no longer compacted because a batch can't be decoded.";
    Counter damage_found_total = "Times that a file of a log was found damaged or missing.";
    Gauge logs_damaged = "Logs that wait for a repair.";
    Gauge logs_missing_files = "Logs that wait for a missing file, because no other replica has its records.";
    Counter repaired_segments_total = "Damaged segments that were written anew.";
    Counter repair_copied_bytes_total = "Record bytes that repairs fetched from other replicas.";
    Gauge offsets_lost = "Offsets whose records were damaged and on no other replica. A lost end of unknown length counts as 1. It survives restarts.";
    Counter scrubbed_bytes_total = "Bytes that the scrubber has read and verified.";
    Millis scrub_last_timestamp_seconds = "End of the scrubber's last pass, since 1970; 0 before the first.";
    Gauge coordinator_acting = "1 on the active controller, 0 on all other nodes.";
    Gauge coordinator_term = "Raft term of the metadata quorum.";
    Gauge metadata_committed_index = "Index of the last committed entry of the metadata log on this node.";
    Counter coordinator_elections_total = "Times that this node became the active controller.";
}

/// The state of the replicas on a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// Partitions that this shard leads.
    pub led: usize,
    /// Led partitions that have a replica out of sync.
    pub under_replicated: usize,
    /// Led partitions that have too few in-sync replicas.
    pub under_min_isr: usize,
    /// Partitions without a leader.
    pub leaderless: usize,
    /// Partitions that refuse appends for lack of space or file descriptors.
    pub refusing_appends: usize,
    /// Number of records by which the slowest follower is behind.
    pub lag_max: usize,
}

/// Why the broker closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectReason {
    /// A frame's length is out of bounds.
    InvalidFrameLength,
    /// A request can't be decoded.
    Malformed,
    /// A request can't be answered: its API or version isn't served, or it was a Produce with acks=0 that failed.
    Unanswerable,
    /// The client is idle or sends too slowly.
    IdleOrSlow,
    /// The client can't be authenticated, or sends requests without being authenticated.
    Unauthenticated,
    /// There is no memory left for the client's requests.
    NoReceiveMemory,
    /// The client doesn't read its responses.
    UnreadResponses,
    /// The client's address exceeds its quota of new connections, or a request can't wait for another quota.
    OverQuota,
    /// The TLS handshake failed, or no rule gives the client's certificate a user name.
    FailedTls,
}

impl DisconnectReason {
    /// The kind of log line for this reason. Each kind has its own rate limit, so that a flood of one kind doesn't hide
    /// the other kinds.
    #[must_use]
    pub fn log_kind(self) -> &'static str {
        match self {
            DisconnectReason::InvalidFrameLength => "disconnect: frame length",
            DisconnectReason::Malformed => "disconnect: malformed",
            DisconnectReason::Unanswerable => "disconnect: unanswerable",
            DisconnectReason::IdleOrSlow => "disconnect: slow",
            DisconnectReason::Unauthenticated => "disconnect: unauthenticated",
            DisconnectReason::NoReceiveMemory => "disconnect: memory",
            DisconnectReason::UnreadResponses => "disconnect: unread responses",
            DisconnectReason::OverQuota => "disconnect: quota",
            DisconnectReason::FailedTls => "disconnect: TLS",
        }
    }
}

impl ShardMetrics {
    /// Counts a connection that either side has closed.
    pub fn count_closed_connection(&self) {
        self.connections_closed_total.add(1);
    }

    /// Counts a connection that the broker closes for this reason.
    pub fn count_disconnect(&self, reason: DisconnectReason) {
        let counter = match reason {
            DisconnectReason::InvalidFrameLength => &self.frames_oversize_total,
            DisconnectReason::Malformed => &self.frames_malformed_total,
            DisconnectReason::Unanswerable => &self.requests_refused_total,
            DisconnectReason::IdleOrSlow => &self.connections_slow_total,
            DisconnectReason::Unauthenticated => &self.connections_unauthenticated_total,
            DisconnectReason::NoReceiveMemory => &self.connections_starved_total,
            DisconnectReason::UnreadResponses => &self.connections_unread_total,
            DisconnectReason::OverQuota => &self.connections_over_quota_total,
            DisconnectReason::FailedTls => &self.connections_tls_failed_total,
        };
        counter.add(1);
    }

    /// Counts a request after which its client is throttled.
    pub fn count_throttled_request(&self) {
        self.requests_throttled_total.add(1);
    }

    pub fn count_request(&self, api_key: i16) {
        self.requests_total.add(1);
        self.produce_requests_total.add(u64::from(api_key == 0));
    }

    /// Counts an appended batch of `bytes` bytes, of which `copied` had to be copied in memory.
    pub fn count_append(&self, bytes: usize, copied: usize) {
        self.produced_bytes_total.add(bytes as u64);
        self.produced_bytes_copied_total.add(copied as u64);
    }

    /// Counts the bytes in the response to a consumer's fetch.
    pub fn count_fetched_bytes(&self, bytes: usize) {
        self.fetched_bytes_total.add(bytes as u64);
    }

    /// Counts the bytes in the response to a follower's fetch.
    pub fn count_replicated_bytes(&self, bytes: usize) {
        self.replicated_bytes_total.add(bytes as u64);
    }

    /// Counts the bytes that a follower on this shard has fetched from a leader.
    pub fn count_copied_bytes(&self, bytes: usize) {
        self.copied_bytes_total.add(bytes as u64);
    }

    /// Counts the ISR changes that leaders on this shard have proposed.
    pub fn count_isr_proposals(&self, count: usize) {
        self.isr_proposals_total.add(count as u64);
    }

    /// Counts how often the ISRs of the partitions that this shard leads have shrunk and expanded.
    pub fn count_isr_changes(&self, shrunk: u64, expanded: u64) {
        self.isr_shrinks_total.add(shrunk);
        self.isr_expands_total.add(expanded);
    }

    /// Counts partitions that got a leader which may lack acknowledged records.
    pub fn count_unclean_elections(&self, count: u64) {
        self.unclean_elections_total.add(count);
    }

    pub fn set_replica_counts(&self, counts: ReplicaCounts) {
        self.partitions_led.set(counts.led);
        self.partitions_under_replicated.set(counts.under_replicated);
        self.partitions_under_min_isr.set(counts.under_min_isr);
        self.partitions_leaderless.set(counts.leaderless);
        self.partitions_refusing_appends.set(counts.refusing_appends);
        self.follower_lag_max.set(counts.lag_max);
    }

    /// Counts a group commit of `partitions` partitions.
    pub fn count_flush(&self, partitions: usize, took: Duration) {
        self.flushes_total.add(1);
        self.flushed_partitions_total.add(partitions as u64);
        self.flush_seconds_total.add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    }

    /// Publishes the disk speed that the shard has measured. `None` means that there is no measurement yet.
    pub fn set_disk_speed(
        &self,
        flush: Option<Duration>,
        bytes_per_second: Option<u64>,
        commits_max: Option<u64>,
    ) {
        self.disk_commits_per_second_max.set(usize::try_from(commits_max.unwrap_or(0)).unwrap_or(usize::MAX));
        self.disk_flush_seconds
            .set(usize::try_from(flush.unwrap_or_default().as_micros()).unwrap_or(usize::MAX));
        self.disk_write_bytes_per_second
            .set(usize::try_from(bytes_per_second.unwrap_or(0)).unwrap_or(usize::MAX));
    }

    /// Publishes the highest dirty ratio of any log, in millionths, and the number of logs that can't be compacted.
    pub fn set_compaction_state(&self, dirty_millionths: u32, uncompactable: usize) {
        self.compaction_dirty_ratio.set(dirty_millionths as usize);
        self.compaction_uncompactable.set(uncompactable);
    }

    pub fn count_damage(&self) {
        self.damage_found_total.add(1);
    }

    /// Counts a repaired segment, and the bytes that were copied from other replicas for it.
    pub fn count_repair(&self, copied_bytes: u64) {
        self.repaired_segments_total.add(1);
        self.repair_copied_bytes_total.add(copied_bytes);
    }

    pub fn set_damage_state(&self, damaged_logs: usize, lost_offsets: usize) {
        self.logs_damaged.set(damaged_logs);
        self.offsets_lost.set(lost_offsets);
    }

    pub fn count_scrubbed_bytes(&self, bytes: usize) {
        self.scrubbed_bytes_total.add(bytes as u64);
    }

    /// Counts a complete pass of the scrubber over all logs. `now_ms` is the wall clock.
    pub fn count_scrub_pass(&self, now_ms: i64) {
        self.scrub_last_timestamp_seconds.set(usize::try_from(now_ms).unwrap_or(0));
    }

    /// Counts the bytes that compaction has read and written.
    pub fn count_compaction_bytes(&self, read: usize, written: usize) {
        self.compaction_read_bytes_total.add(read as u64);
        self.compaction_written_bytes_total.add(written as u64);
    }

    /// Publishes the state of the metadata quorum: the Raft term, and whether this node is the active controller.
    pub fn set_quorum_state(&self, term: u64, acting: bool) {
        self.coordinator_elections_total.add(u64::from(acting && self.coordinator_acting.get() == 0));
        self.coordinator_acting.set(usize::from(acting));
        self.coordinator_term.set(usize::try_from(term).unwrap_or(usize::MAX));
    }

    #[must_use]
    pub fn is_active_controller(&self) -> bool {
        self.coordinator_acting.get() > 0
    }

    /// Publishes the commit index of the metadata log.
    pub fn set_committed_index(&self, index: u64) {
        self.metadata_committed_index.set(usize::try_from(index).unwrap_or(usize::MAX));
    }

    /// Counts a finished round of compaction and its duration. `now_ms` is the wall clock.
    pub fn count_compaction(&self, took: Duration, now_ms: i64) {
        self.compactions_total.add(1);
        self.compaction_seconds_total.add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
        self.compaction_last_timestamp_seconds.set(usize::try_from(now_ms).unwrap_or(0));
    }
}
