//! Metrics of a shard's runtime: connections, data received and sent, and memory.

use super::counter::{Counter, Gauge};
use super::table::{Metric, metric, table};

/// A duration in microseconds, which is exported in seconds.
type Micros = Gauge<6>;

table! {
    /// Metrics of one shard's runtime. Counters start at 0 when the process starts.
    RuntimeMetrics, RuntimeSnapshot;
    Counter connections_accepted_total = "Connections accepted.";
    Counter shard_messages_total = "Messages sent to other shards.";
    Counter connections_refused_total = "Connections refused because too many were open.";
    Counter connections_over_limit_total = "Connections closed because their address had too many open.";
    Counter connections_delayed_total = "Connections that had to wait for a limit of the broker or a listener.";
    Counter accept_failures_total = "Connections that couldn't be accepted, for lack of file descriptors or memory.";
    Counter connections_timed_out_total = "Connections closed because the client was idle or slow.";
    Counter frames_received_total = "Protocol frames received.";
    Counter received_bytes_total = "Bytes of protocol frames received.";
    Counter received_bytes_copied_total = "Bytes of frames that were copied once more before the broker saw them: \
        beginnings read before the frame's size was known. Frames up to 1 KiB aren't counted.";
    Counter ring_receives_total = "Small messages that were received without a system call. Needs Linux 6.1.";
    Counter sent_bytes_total = "Bytes sent.";
    Counter sent_shared_bytes_total = "Bytes sent from the log's own memory, without a copy into the response.";
    Counter sent_spliced_bytes_total = "Bytes sent by splice, copied neither by the broker nor by the kernel.";
    Counter renewed_bytes_total = "Bytes of cache memory replaced after they had been sent by splice.";
    Counter stalls_total = "Turns of the shard's event loop that took longer than 10 ms.";
    Counter ticks_total = "Times that the shard ran its periodic work, such as checking timeouts.";
    Micros longest_turn_seconds = "CPU time of the longest turn of the shard's event loop in the last one to two \
        minutes. New requests and heartbeats wait for the end of a turn.";
    Gauge connections_open = "Open connections.";
    Gauge receive_bytes = "Receive memory in use by incomplete and unprocessed requests, in bytes.";
    Gauge peer_receive_bytes = "Receive memory in use by messages of other nodes, in bytes.";
    Gauge unsent_bytes = "Bytes of responses that wait to be sent.";
    Gauge lent_bytes = "Cache memory in use by responses that are being sent, in bytes.";
    Gauge file_memory_bytes = "Memory in use for data that is written to files or was read from them, in bytes.";
}
