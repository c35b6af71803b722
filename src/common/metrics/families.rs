//! Metrics that aren't declared with `table!`, because their labels are only known at runtime.

use super::table::MetricKind;

/// A metric's description.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetricFamily {
    /// The name without `ringlog_`. A counter's name ends in `_total`.
    pub name: &'static str,
    pub kind: MetricKind,
    /// Help text for operators, as a sentence.
    pub help: &'static str,
}

impl MetricFamily {
    /// The name in a scrape. The conventional metrics of a process and those of kafka_exporter keep their names.
    #[must_use]
    pub fn full_name(&self) -> String {
        let is_borrowed = self.name.starts_with("process_") || self.name.starts_with("kafka_");
        if is_borrowed { self.name.to_owned() } else { format!("ringlog_{}", self.name) }
    }
}

macro_rules! families {
    ($($kind:ident $family:ident = $name:literal, $help:literal;)*) => {
        $(
            #[doc = $help]
            pub const $family: MetricFamily = MetricFamily { name: $name, kind: MetricKind::$kind, help: $help };
        )*

        /// All metrics of this file.
        #[cfg(test)]
        pub(super) const FAMILIES: &[MetricFamily] = &[$($family,)*];
    };
}

families! {
    Gauge BUILD_INFO = "build_info", "The version of the broker, as a label. The value is 1.";
    Counter API_REQUESTS = "api_requests_total", "Requests, by API.";
    Counter API_ERRORS = "api_errors_total",
        "Errors in responses, by API and error. A response can have one for each partition.";
    Counter CLIENT_RECEIVED = "client_received_bytes_total", "Bytes of requests, by client ID.";
    Counter CLIENT_SENT = "client_sent_bytes_total", "Bytes of responses, by client ID.";
    Counter TOPIC_PRODUCED = "topic_produced_bytes_total", "Record bytes accepted from producers, by topic.";
    Counter TOPIC_RECORDS = "topic_produced_records_total", "Records accepted from producers, by topic.";
    Counter TOPIC_INVALID = "topic_invalid_records_total", "Records that have failed schema validation, refused or not, by topic.";
    Counter TOPIC_FETCHED = "topic_fetched_bytes_total", "Record bytes sent to consumers, by topic.";
    Gauge TOPIC_SIZE = "topic_size_bytes", "Size of the topic's replicas on this broker.";
    Gauge GROUP_LAG_RECORDS = "group_lag_records", "Records that wait for a group, without markers, aborted and deleted records.";
    Gauge GROUP_LAG_SECONDS = "group_lag_seconds", "Age of the first record that waits for a group, by its timestamp.";
    Gauge GROUP_LAG_ESTIMATED = "group_lag_estimated",
        "1 for a partition whose lag is an estimate, by what is estimated: the records or their age.";
    Gauge GROUP_LAG_UNKNOWN = "group_lag_unknown", "1 for a partition that a group's lag leaves out, by reason.";
    Gauge GROUP_DRAIN_SECONDS = "group_drain_seconds", "Time until the group has caught up, at this pace; 0 if it keeps up.";
    Gauge SHARE_LAG = "share_lag_records",
        "Records that a share group hasn't finished, and that the log still has.";
    Gauge SHARE_LAG_ESTIMATED = "share_lag_estimated", "1 if that number of records is an estimate.";
    Gauge SHARE_OLDEST = "share_oldest_seconds",
        "Age of the oldest unfinished record, by its timestamp.";
    Gauge SHARE_RETENTION = "share_retention_used_ratio",
        "How much of retention.ms or retention.bytes the oldest unfinished record has used up.";
    Gauge SHARE_PAUSED = "share_paused",
        "1 if the group is paused.";
    Gauge SHARE_LOCKS = "share_locked_records",
        "Records that members hold.";
    Gauge SHARE_DELAYED = "share_delayed_records",
        "Records that wait for their time, as far as they were read.";
    Gauge SHARE_BLOCKED = "share_blocked_records",
        "Records that wait for an earlier record of their key, as far as they were read.";
    Gauge SHARE_DEAD = "share_dead_records",
        "Records that wait for their dead letters.";
    Counter SHARE_DELIVERIES = "share_deliveries_total",
        "Records handed to members, including redeliveries.";
    Counter SHARE_REDELIVERIES = "share_redeliveries_total",
        "Deliveries after a record's first.";
    Counter SHARE_ACCEPTED = "share_accepted_total",
        "Records that members have accepted.";
    Counter SHARE_TIMEOUTS = "share_lock_timeouts_total",
        "Records whose lock has run out.";
    Counter SHARE_DEAD_LETTERS = "share_dead_letters_total",
        "Dead letters written.";
    Counter SHARE_GIVEN_UP = "share_given_up_total",
        "Records that were rejected or out of deliveries, and got no dead letter.";
    Counter SHARE_EXPIRED = "share_expired_total",
        "Unfinished offsets that retention or DeleteRecords has removed.";
    Gauge SHARE_PARKED = "share_parked_records",
        "Records that have used up their deliveries, and wait for an operator.";
    Counter SHARE_INVALID_HEADERS = "share_invalid_headers_total",
        "Records whose header deliver-at isn't a time.";
    Gauge LOG_DIR_UP = "log_dir_up", "1 if a log directory is online; 0 if it hangs, has failed or is missing.";
    Gauge LOG_DIR_SIZE = "log_dir_size_bytes", "Size of the file system with a log directory.";
    Gauge LOG_DIR_FREE = "log_dir_free_bytes", "Free space of the file system with a log directory.";
    Gauge LOG_DIR_REPLICAS = "log_dir_replicas", "Replicas in a log directory.";
    Gauge LOG_DIR_BUSY = "log_dir_busy_ratio", "Share of the time in which the busiest shard had a commit in progress in a log directory.";
    Gauge LOG_DIR_WRITTEN = "log_dir_written_bytes_per_second", "Recent rate of the commits in a log directory.";
    Gauge LOG_DIR_READ = "log_dir_read_bytes_per_second", "Recent rate of the reads from a log directory.";
    Gauge LOG_DIR_MOVES = "log_dir_incoming_moves", "Replicas that are moving to a log directory from another one, or wait for that.";
    Counter LOG_DIR_MOVED = "log_dir_moved_bytes_total", "Bytes that were copied to a log directory from other ones.";
    Gauge FINDINGS = "findings", "Problems of this node and of its clients and groups, by kind and level.";
    Gauge CERTIFICATE_END = "certificate_end_timestamp_seconds",
        "End of the certificate that a listener uses, since 1970.";
    Gauge OLDEST_TRANSACTION = "oldest_transaction_seconds",
        "Age of the oldest open transaction that this broker coordinates; 0 if none is open.";
    Gauge SCHEMA_VERSIONS = "schema_versions", "Versions in the schema registry, with the soft-deleted ones.";
    Gauge SCHEMA_MEMORY = "schema_memory_bytes", "Memory that the schema registry takes on each node.";
    Gauge SCHEMA_MEMORY_LIMIT = "schema_memory_limit_bytes", "The limit of that memory: an eighth of the smallest memory.bytes of all brokers.";
    Gauge MEMORY_USED = "memory_used_bytes", "Memory in use, by pool.";
    Gauge MEMORY_LIMIT = "memory_limit_bytes", "The part of memory.bytes that a pool may use now: its floor, and what it can borrow.";
    Counter MEMORY_REFUSALS = "memory_refusals_total",
        "Times that a pool had no room for a group, a transaction or a producer, by pool.";
    Counter MEMORY_EVICTIONS = "memory_evictions_total",
        "Idle transactional IDs that were removed before their expiration to make room, by pool.";
    Histogram REQUEST_SECONDS = "request_seconds",
        "Time that requests spend in each stage, sampled from one request in eight.";
    Gauge KAFKA_BROKERS = "kafka_brokers", "Brokers that may lead partitions.";
    Gauge KAFKA_BROKER_INFO = "kafka_broker_info", "The ID and the first advertised address of each of those brokers. The value is 1.";
    Gauge KAFKA_PARTITIONS = "kafka_topic_partitions", "Partitions of a topic.";
    Gauge KAFKA_END = "kafka_topic_partition_current_offset", "High watermark of a partition.";
    Gauge KAFKA_START = "kafka_topic_partition_oldest_offset", "Log start offset of a partition.";
    Gauge KAFKA_LEADER = "kafka_topic_partition_leader", "ID of a partition's leader; -1 if it has none.";
    Gauge KAFKA_PREFERRED = "kafka_topic_partition_leader_is_preferred", "1 if a partition's first replica leads it.";
    Gauge KAFKA_REPLICAS = "kafka_topic_partition_replicas", "Replicas of a partition.";
    Gauge KAFKA_IN_SYNC = "kafka_topic_partition_in_sync_replica", "In-sync replicas of a partition.";
    Gauge KAFKA_UNDER_REPLICATED = "kafka_topic_partition_under_replicated_partition",
        "1 if a replica isn't in sync. A replica that a move is adding doesn't count.";
    Gauge KAFKA_COMMITTED = "kafka_consumergroup_current_offset", "Committed offset of a group; -1 without a commit.";
    Gauge KAFKA_COMMITTED_SUM = "kafka_consumergroup_current_offset_sum", "Sum of a group's committed offsets in a topic.";
    Gauge KAFKA_LAG = "kafka_consumergroup_lag", "Records that wait for a group in a partition; -1 if that is unknown.";
    Gauge KAFKA_LAG_SUM = "kafka_consumergroup_lag_sum",
        "Records that wait for a group in a topic, as far as known. It is left out instead of a 0 that isn't certain.";
    Gauge KAFKA_MEMBERS = "kafka_consumergroup_members", "Members of a consumer group.";
    Counter PROCESS_CPU = "process_cpu_seconds_total", "Processor time used by the process.";
    Gauge PROCESS_START = "process_start_time_seconds", "Start of the process, since 1970.";
    Gauge PROCESS_RESIDENT = "process_resident_memory_bytes", "Resident memory of the process.";
    Gauge PROCESS_VIRTUAL = "process_virtual_memory_bytes", "Virtual memory of the process.";
    Gauge PROCESS_FDS = "process_open_fds", "Open file descriptors of the process.";
    Gauge PROCESS_FDS_MAX = "process_max_fds", "File descriptors that the process may open.";
}
