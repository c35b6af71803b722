//! Limits that several folders share, and compile-time checks of the relations between them.

/// Block size for direct I/O. The position, length and memory address of every file access are multiples of it. It is
/// the physical block size of today's devices, even of those that report a smaller one.
pub const BLOCK_BYTES: usize = 4096;

/// Default of `socket.request.max.bytes`. A longer frame closes the connection before any buffer is allocated.
pub const FRAME_BYTES_MAX: usize = 100 * 1024 * 1024;

/// Frames up to this size are copied out of the shared receive buffer. A request that waits must not keep a slice of a
/// larger frame, because the slice would pin the buffer.
pub const COPIED_FRAME_BYTES_MAX: usize = 1024;

/// Longest string, in bytes: the most that the length field of the oldest encoding can express.
pub const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// Maximum number of tagged fields in one structure. The schemas have fewer than 10; the limit leaves room for later
/// versions.
pub const TAGGED_FIELDS_MAX: usize = 1024;

/// Memory that one request may take once decoded, without its records and other byte strings. Elements of a few bytes on
/// the wire become structures, calls and entries of the response: without this limit a frame of 100 MiB would take
/// gigabytes, and a shard many seconds. The limit grows with the cluster's topics, partitions and groups.
pub const DECODED_BYTES_MAX: usize = 10 * 1024 * 1024;

/// What an array element of a client's request counts towards `DECODED_BYTES_MAX`, unless its API needs less. It covers
/// the element's memory from decoding until the response is sent.
pub const REQUEST_ELEMENT_BYTES: usize = 256;

/// What a group counts in a request that names it, without its ID. No API that names many groups counts more.
pub const REQUEST_GROUP_BYTES: usize = 128;

/// A request that takes no more than this once decoded doesn't wait behind large requests.
pub const SMALL_REQUEST_BYTES_MAX: usize = 64 * 1024;

/// A response up to this size doesn't wait behind large responses.
pub const SMALL_RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// Maximum size of a topic setting's value.
pub const CONFIG_VALUE_BYTES_MAX: usize = 4096;

/// Maximum size of one broker's response when another broker forwards an operator's query, such as for group lag.
pub const INQUIRY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Default of `metadata.max.entries`, which limits users, delegation tokens, entities with quotas, and groups with
/// settings, each separately. Every shard keeps them in memory, at about 700 bytes each plus their texts.
pub const METADATA_ENTRIES_DEFAULT: usize = 10_000;

/// The limit on ACLs is `metadata.max.entries` times this number.
pub const ACLS_PER_METADATA_ENTRY: usize = 5;

/// One user may request this fraction (1/5) of the delegation tokens, so that no user can take them all.
pub const DELEGATION_TOKEN_SHARES: usize = 5;

/// Maximum size of the texts in one ACL: its resource, its principal and its host.
pub const ACL_BYTES_MAX: usize = 4096;

/// Maximum number of filters in one DeleteAcls request. Each filter may have to be compared with all ACLs.
pub const ACL_FILTERS_MAX: usize = 1000;

/// Maximum size of the user names in one delegation token.
pub const DELEGATION_TOKEN_BYTES_MAX: usize = 4096;

/// Maximum length of a user's name, and of a password's salt. RFC 4616 asks servers to accept names of this length.
pub const USER_BYTES_MAX: usize = 255;

/// Maximum number of client IDs whose quota use one shard measures. The same limit applies to users and to addresses.
/// Each entry takes up to 1 KiB.
pub const MEASURED_CLIENTS_MAX: usize = 10_000;

/// User names and client IDs are truncated to this many bytes when their quota use is measured.
pub const MEASURED_NAME_BYTES_MAX: usize = 255;

/// Maximum number of metadata records that one request may create (Kafka: 10,000;
/// `QuorumController.MAX_RECORDS_PER_USER_OP`).
pub const RECORDS_PER_PROPOSAL_MAX: usize = 10_000;

/// Maximum number of partitions whose leadership moves back to the preferred replica at a time. Each move makes clients
/// look for the new leader.
pub const LEADERS_MOVED_AT_ONCE_MAX: usize = 100;

/// Maximum number of topics that one Metadata request may auto-create. Further topics are created when the client
/// retries.
pub const AUTO_CREATED_PER_REQUEST_MAX: usize = 1000;

/// Maximum number of voters in the metadata quorum. More voters would slow down commits for little extra safety.
pub const VOTERS_MAX: usize = 7;

/// How long a node that is to become a voter has to catch up with the metadata log, in milliseconds. The client waits
/// for the result, by default for 30 seconds.
pub const VOTER_CATCH_UP_MS: i32 = 10_000;

/// Approximate limit on the metadata log entries in one response to a node that replicates the metadata log, in bytes.
pub const METADATA_FETCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum number of shards in one process.
pub const SHARDS_MAX: u16 = 256;

/// The most shards that own partitions, unless the operator asks for more.
pub const OWNERS_DEFAULT_MAX: u16 = 16;

/// The number of requests that each client connection may have in progress. Beyond it, the shard stops reading from the
/// connection, unless the requests are small and few connections have so many.
pub const PIPELINE_MAX: usize = 64;

/// Maximum number of small requests in progress on one client connection.
pub const DEEP_PIPELINE_MAX: usize = 256;

/// Maximum number of in-flight calls on one connection to another node. Further calls are rejected.
pub const PEER_CALLS_MAX: usize = 256;

/// Maximum number of requests in progress on one connection from another node. At the limit, the shard stops reading
/// from the connection.
pub const PEER_PIPELINE_MAX: usize = 64;

/// Maximum number of client connections on one shard.
pub const CONNECTIONS_PER_SHARD_MAX: usize = 32 * 1024;

/// Maximum number of messages in a shard's outbox for one other shard. While the outbox is full, the sender holds back
/// further messages and reads no new requests.
pub const MESH_OUTBOX_MAX: usize = 64 * 1024;

/// Maximum number of partitions of a new topic.
pub const PARTITIONS_PER_TOPIC_MAX: i32 = 100_000;

/// Maximum length of a topic name (Kafka's limit).
pub const TOPIC_NAME_MAX: usize = 249;

/// Batches that a partition remembers per producer to detect duplicates (Kafka: 5).
pub const PRODUCER_BATCHES_KEPT: usize = 5;

/// Size of the record batch header, version 2.
pub const BATCH_HEADER_BYTES: usize = 61;

/// The size to which any topic lets a batch decompress, which equals the largest frame. A megabyte of zstd data may
/// decompress to gigabytes. `max.message.bytes` may raise the limit (`compress::DecompressLimits`).
pub const DECOMPRESSED_BYTES_MAX: usize = FRAME_BYTES_MAX;

/// Decompressed bytes of a batch that are processed in one step, before the task yields to other tasks.
pub const DECOMPRESS_STEP_BYTES: usize = 64 * 1024;

/// Maximum number of invalid records that the response to a rejected batch lists. A few examples are enough for a
/// client.
pub const RECORD_ERRORS_MAX: usize = 1000;

/// The memory that any topic allows for decompressing one batch. It limits the window: the earlier output to which
/// compressed data refers. RFC 8878 asks zstd decoders to support 8 MiB. `max.message.bytes` may raise the limit.
pub const DECOMPRESS_MEMORY_MAX: usize = 8 * 1024 * 1024;

/// The base-2 logarithm of the largest window that zstd data may declare. Kafka's clients use this window at their
/// highest compression levels, and other decoders accept no larger window.
pub const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// Timestamp lookups that a shard performs at the same time. Each holds a batch, and the window of its decoder.
pub const LOOKUPS_AT_ONCE_MAX: usize = 2;

/// Smallest unit that a disk writes atomically, in bytes.
pub const SECTOR_BYTES: usize = 512;

/// Size of the header block of a segment, before the first batch.
pub const SEGMENT_HEADER_BYTES: usize = BLOCK_BYTES;

/// Largest chunk of the tail cache, and largest single write to a file.
pub const CHUNK_BYTES_MAX: usize = 1024 * 1024;

/// Largest single read from a file. Reads above the device's `max_sectors` were seen to hang.
pub const READ_BYTES_MAX: usize = 512 * 1024;

/// Maximum number of concurrent reads of one segment for one reader. This is enough to keep a device busy.
pub const READS_AT_ONCE_MAX: usize = 4;

/// Maximum number of fetch sessions (KIP-227) on one shard (`max.incremental.fetch.session.cache.slots`).
pub const FETCH_SESSIONS_PER_SHARD_MAX: usize = 1000;

/// Maximum number of different regular expressions in the subscriptions of one group. Each is matched with all topics.
pub const GROUP_REGEXES_MAX: usize = 64;

/// The memory that the members of any group and their metadata may take. One response may have all of it.
pub const GROUP_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The same where the group's log accepts records of `record_bytes_max`. A group whose record fits must not be refused,
/// as long as its responses can be encoded in one step.
#[must_use]
pub fn group_bytes_max(record_bytes_max: usize) -> usize {
    record_bytes_max.saturating_mul(2).clamp(GROUP_BYTES_MAX, 3 * GROUP_BYTES_MAX)
}

/// The most members of a group, and also of member IDs given out for joining. `group.max.size` may lower the limit.
#[must_use]
pub fn group_members_max(record_bytes_max: usize) -> usize {
    group_bytes_max(record_bytes_max) / GROUP_MEMBER_OVERHEAD_BYTES
}

/// Memory that a group member takes in addition to its strings.
pub const GROUP_MEMBER_OVERHEAD_BYTES: usize = 1024;

/// Maximum number of rebalances in a group's history.
pub const REBALANCES_KEPT_MAX: usize = 16;

/// Maximum number of causes that the history lists for one rebalance.
pub const REBALANCE_CAUSES_MAX: usize = 8;

/// Maximum number of moved partitions that the history lists for one rebalance.
pub const REBALANCE_MOVES_MAX: usize = 32;

/// Maximum number of samples of a partition's log end offset over time. The samples take 1 KiB.
pub const END_OFFSET_SAMPLES_MAX: usize = 64;

/// Maximum number of partitions whose consumer lag is reported in the metrics.
pub const LAG_SERIES_MAX: usize = 10_000;

/// Maximum number of groups whose rebalance history one coordinator keeps.
pub const REBALANCE_HISTORIES_MAX: usize = 4096;

/// Maximum number of requests that wait for one transaction to end. Clients have to retry further requests.
pub const WAITING_PER_TRANSACTION_MAX: usize = 64;

/// How many times a transaction marker for an unknown partition is retried before the partition counts as deleted.
pub const MARKER_RETRIES_OF_UNKNOWN_MAX: u32 = 20;

/// Maximum number of one producer's batches that may wait in a partition for verification by the transaction
/// coordinator.
pub const UNVERIFIED_BATCHES_PER_PRODUCER_MAX: usize = DEEP_PIPELINE_MAX;

/// The most memory that the child process that parses schemas and records can allocate.
pub const PARSER_BYTES_MAX: usize = 128 << 20;

/// The memory of the compiled schemas against which a broker checks payloads, unless a single one takes more.
pub const SHAPES_BYTES_MAX: usize = 16 << 20;

const _: () = assert!(BLOCK_BYTES.is_power_of_two());
const _: () = assert!(CHUNK_BYTES_MAX.is_multiple_of(BLOCK_BYTES));
const _: () = assert!(SEGMENT_HEADER_BYTES.is_multiple_of(BLOCK_BYTES));
const _: () = assert!(BATCH_HEADER_BYTES < BLOCK_BYTES);
const _: () = assert!(FRAME_BYTES_MAX < i32::MAX as usize);
const _: () =
    assert!(DECOMPRESS_MEMORY_MAX.is_power_of_two() && DECOMPRESS_MEMORY_MAX <= DECOMPRESSED_BYTES_MAX);
const _: () = assert!(STRING_BYTES_MAX <= i16::MAX as usize);
const _: () = assert!(TOPIC_NAME_MAX <= STRING_BYTES_MAX);
const _: () = assert!(CONFIG_VALUE_BYTES_MAX <= STRING_BYTES_MAX);
