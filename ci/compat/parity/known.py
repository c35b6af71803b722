"""Intended differences from Apache Kafka, each with its reason. docs/PROTOCOL.md describes those that users may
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
]


def reason(place, here, there):
    """Returns why a difference is intended, or None."""
    if place.endswith("ErrorMessage") and there == "None" and here not in ("None", "nothing"):
        return "a message where Apache Kafka sends none"
    for pattern, why in KNOWN:
        if re.fullmatch(pattern_of(pattern), place):
            return why
    return None


def pattern_of(place):
    """The regular expression for a place: stars match anything, everything else only itself."""
    return ".*".join(re.escape(part) for part in place.split("*"))
