"""Intended differences from Apache Kafka, each with its reason. docs/guide/protocol.md describes those that users may
notice."""
import re

ELR = "the cluster-wide min.insync.replicas is an ordinary setting here"
FEATURES = "a feature is advertised once it is implemented"
WHOLE = "batches are returned whole; Apache Kafka cuts the last one off at the limit"
LENIENT = "an invalid number in a fetch is replaced by the nearest valid one"
DAMAGED = "the error says that the producer's data is damaged, not that the broker failed"
DELTAS = "records without consecutive offsets are rejected with every codec"
TWICE = "a partition that a request names twice gets two results"
SOON = "Apache Kafka 4.4 assigns partitions shortly after a member joins"
STATES = "a share group needs no second epoch for the states of its partitions"
LATER = "not supported yet"
NAMES = "a broker describes its own settings, and those of Apache Kafka that it supports"
FENCED = "the partition leader rejects a fenced producer before it asks the transaction coordinator"
WORDS = "all problems are reported, not only the first"
EPOCHS = "the epochs of a share group rise at other times"
OLD_EPOCH = "a member of a share group with an older epoch is told its assignment again"
NO_GROUP = "no share group has an empty ID"
EXACT = "a fetch gets at most MaxRecords records; Apache Kafka completes the batch"
NAMED = "a partition that a share request names is always in the response"
NEGATIVE = "a negative start offset other than -1 counts as 0"
BROKERS = "only Apache Kafka's brokers use the coordinators of share state"
SHUTDOWN = "a request to shut down doesn't reach the members that join later"
BACKUP = "a compacted topic can be tiered, for its backup"

# Place (stars match anything, brackets only themselves), reason.
KNOWN = [
    ("*Configs[min.insync.replicas]*", ELR),
    ("alter_broker_configs/*min.insync.replicas/Error*", ELR),
    ("alter_broker_configs/*/Configs#", ELR),
    ("describe_other_configs/all brokers/Configs#", ELR),
    ("api_versions/*Features*", FEATURES),
    ("consumer_group/b joins/MemberEpoch", SOON),
    ("consumer_group/describe v*/Members*/Assignment/*", SOON),
    ("consumer_group/describe v*/Members*/MemberEpoch", SOON),
    ("types_describe/*share/ShareGroupDescribe v1/*Epoch", STATES),
    ("fetch_limits/*/Records", WHOLE),
    ("fetch_limits/negative*", LENIENT),
    ("*/isolation 2/*", LENIENT),
    ("*/isolation 7/*", LENIENT),
    ("fetch_limits/a partition twice/*", TWICE),
    ("produce_targets/a * twice/*", TWICE),
    ("produce_targets/__share_group_state/ErrorCode", "the state of share groups is in another topic here"),
    ("fetch_session_deleted_topic/by *id/*", "a deleted topic is error 100 wherever a request has its ID"),
    ("fetch_followers/v17*/NodeEndpoints*", "KIP-951 sends the leader's address with its ID"),
    ("produce_malformed/codec */ErrorCode", DAMAGED),
    ("produce_compressed/*/ErrorCode", DAMAGED),
    ("produce_malformed/offset deltas*", DELTAS),
    ("metadata/*no id, no name/*", "a topic without name and ID is unknown"),
    ("metadata_creates/v* first/*", "the topic is complete when the first response is sent"),
    ("describe_topic_partitions/unknown/*", "an empty name is invalid"),
    ("create_topics/collide with each other/*", "names in one request must not collide, either"),
    ("create_topics/two bad configs/*", WORDS),
    ("describe_other_configs/*client metrics/*", LATER),
    ("describe_broker_configs/*[node.id]*", "the node ID has a default"),
    ("describe_broker_configs/broker.id/*", "the node ID has a default"),
    ("describe_broker_configs/unclean.leader.election.enable/ReadOnly", NAMES),
    ("alter_broker_configs/*num.io.threads*", NAMES),
    ("alter_broker_configs/*no.such.key*", NAMES),
    ("alter_broker_configs/*listeners*", NAMES),
    ("quorum/*/LeaderEpoch", "the quorum differs, and so do its terms"),
    ("quorum/*/Listeners*", "voters have the addresses that other voters use"),
    ("quorum/*/ReplicaDirectoryId", "the metadata has no directory of its own"),
    ("reassign/nothing/ErrorMessage", "clients treat a missing text like an empty one"),
    ("reassign/twice/*/Partitions[1]/Error*", "two targets for one partition are an invalid request"),
    ("txn_*/LogStartOffset", FENCED),
    ("txn_tools/mark with an old epoch/*", "a fenced epoch isn't a failure of the broker"),
    ("alter_topic_configs/operation 9/*", "an invalid request isn't a failure of the broker"),
    ("share_membership/an old epoch/*", OLD_EPOCH),
    ("share_sessions/v* fetch, GroupId ''/AcquisitionLockTimeoutMs", NO_GROUP),
    ("share_partitions/v* after an unknown topic/Responses*", "a partition that doesn't exist joins no session"),
    ("share_partitions/v* named again, without records/Responses*", NAMED),
    ("share_partitions/v* acknowledge no batch/Responses*", NAMED),
    ("share_dead_letters/copy false/*/__dlq.errors.timestamp", "a replay has to recognize a record that isn't copied"),
    ("share_isolation/*/AcquiredRecords", "markers and aborted records are never acquired"),
    ("share_describe_offsets/v* no partitions/*", "an empty list of partitions isn't a failure of the broker"),
]

# Differences that are intended only with certain values: place, Ringlog's value, Apache Kafka's value, reason. The
# values are regular expressions.
KNOWN_VALUES = [
    ("streams_*/HeartbeatIntervalMs", "200", "5000", "heartbeats are sooner while tasks move, and after topics were created"),
    ("streams_*/EndpointInformationEpoch", r"\d+", r"\d+", "a client only compares this epoch with its last one"),
    ("streams_rebalance/*/ActivePartitions[0]/Partitions[*]", "[0-3]", "[0-3]", "two assignors needn't choose the same tasks"),
    ("streams_rebalance/a newcomer/#", "0", "1", SHUTDOWN),
    ("streams_rebalance/a newcomer/[0]/StatusCode", "nothing", "4", SHUTDOWN),
    ("streams_invalid/a repartition topic without records/ErrorMessage", ".* unfilled.*", ".*", "the topic is named"),
    ("share_*/CurrentLeader/Leader*", "-1", "0", "clients take 0 for a broker (row 136)"),
    ("share_membership/*Epoch", r"[1-9]\d*", r"[1-9]\d*", EPOCHS),
    ("share_membership/a later epoch/ErrorMessage", ".* greater member epoch .*", ".* greater member epoch .*", EPOCHS),
    ("share_sessions/v* GroupId ''/ErrorCode", "42", "0|122", NO_GROUP),
    ("share_describe_offsets/no name, */Groups[0]/ErrorCode", "24", "0|-1", NO_GROUP),
    ("share_describe_offsets/no name, named/*/ErrorMessage", ".* 1 to 255 bytes.", ".* unexpected error .*", NO_GROUP),
    ("share_*_offsets/no name/ErrorMessage", ".* 1 to 255 bytes.", "The group id is invalid.", "the limit is named"),
    ("share_malformed_*/v* of another member*Message", ".* Another member .*", ".* not the owner .*", "other words"),
    ("share_fetch_limits/batch_optimized/*/AcquiredRecords", "15-16 delivery 1", "15-19 delivery 1", EXACT),
    ("share_fetch_limits/batch_optimized/*/Records", "15:v0 16:v1", "15:v0 16:v1 .*", EXACT),
    ("share_fetch_limits/unknown mode/ErrorCode", "42", "-1", "an invalid request isn't a failure of the broker"),
    ("share_describe_offsets/after an acknowledgement/StartOffset", "2", "0", "the leader supplies the current offset"),
    ("share_alter_offsets/at 100/Lag", "0", "-94", "a start offset beyond the log's end leaves no lag"),
    ("share_alter_offsets/at -5/StartOffset", "0", "-5", NEGATIVE),
    ("share_alter_offsets/at -5/Lag", "6", "11", NEGATIVE),
    ("share_state_apis/*ShareGroupState*", "False", "True", BROKERS),
    ("share_state_apis/FindCoordinator v6/", "42", "0", BROKERS),
    ("tiering_settings/create, cleanup.policy=compact*", "0", "40", BACKUP),
    ("tiering_settings/enable, cleanup.policy=compact*", "0", "40", BACKUP),
    ("tiering_settings/*, remote.copy.lag.*=9/", "40", "0", "uploads can't be put off, because they are the backup"),
    ("tiering_describe/remote.log.storage.system.enable/", "None", "true", NAMES),
    ("tiering_offsets/remote/time -3/*", "5|0|1600000000042", "-1", "the largest timestamp may be in the store"),
    ("tiering_offsets/emptied/time -5/*", "-1", "2|0", "a store without records has no last offset"),
]


def reason(place, here, there):
    """Returns why a difference is intended, or None."""
    if place.endswith("ErrorMessage") and there == "None" and here not in ("None", "nothing"):
        return "a message where Apache Kafka sends none"
    for pattern, why in KNOWN:
        if re.fullmatch(pattern_of(pattern), place):
            return why
    for pattern, ours, theirs, why in KNOWN_VALUES:
        if all(map(re.fullmatch, (pattern_of(pattern), ours, theirs), (place, here, there))):
            return why
    return None


def pattern_of(place):
    """The regular expression for a place: stars match anything, everything else only itself."""
    return ".*".join(re.escape(part) for part in place.split("*"))
