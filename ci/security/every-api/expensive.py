"""The most expensive valid requests that we know for each API, given the state that `run` has set up.

Each function yields a label, a version and the fields of a request, and gets the state as its argument. `run` adds
requests that fill each array of the API's schema. A test in src/core/api/steps checks that no API is missing here.
The requests are large, but well formed and within Apache Kafka's default limits.
"""

import gzip
import random

import client
from messages import CHEAP, GROUP_BYTES, INT8_BYTES, LONG, NTH, NUMBER, RUN_BYTES, Many, most

EXPENSIVE = {}

# The topic WIDE has 1,000 partitions. There are 1,000 more topics with one partition, and 2,000 groups.
WIDE, TOPIC, GROUP = "wide", f"topic-{NUMBER}", f"group-{NUMBER}"
PARTITIONS = TOPICS = 1000
ALL_TOPICS = [WIDE, *(f"topic-{nth:05}" for nth in range(TOPICS))]
GROUPS, TRANSACTIONS, ACLS = 2000, 200, 20_000
# Compiling it takes long, and it is within the limits of the regular expression library.
PATTERN = r"\w{200}"
ANY_ACL = {"ResourceTypeFilter": 1, "ResourceNameFilter": None, "PatternTypeFilter": 1, "PrincipalFilter": None,
           "HostFilter": None, "Operation": 1, "PermissionType": 1}
WORDS = ",".join(f"{nth}:1" for nth in range(4500))


def expensive(api):
    return lambda function: EXPENSIVE.setdefault(api, function)


def partitions(element=NTH, count=None):
    """All partitions of WIDE, again and again."""
    return Many(count or most(0), element, PARTITIONS)


def acl(name, principal):
    return {"ResourceType": 2, "ResourceName": name, "ResourcePatternType": 4, "Principal": principal, "Host": "*",
            "Operation": 3, "PermissionType": 3}


def commit(count, metadata=""):
    return [{"Name": WIDE, "Partitions": partitions({"PartitionIndex": NTH, "CommittedMetadata": metadata}, count)}]


def join(group, protocols):
    return {"GroupId": group, "SessionTimeoutMs": 600_000, "RebalanceTimeoutMs": 600_000, "ProtocolType": "consumer",
            "Protocols": protocols}


def subscribe(group, **more):
    return {"GroupId": group, "MemberId": "member", "RebalanceTimeoutMs": 60_000, "TopicPartitions": [], **more}


@expensive("Produce")
def _(state):
    def produce(count, batch):
        data = Many(count, {"Index": NTH, "Records": batch}, PARTITIONS)
        return {"Acks": 1, "TimeoutMs": 30_000, "TopicData": [{"Name": WIDE, "PartitionData": data}]}

    yield "tiny batches", 12, produce(most(0), client.batch())
    yield "90 MB of tiny records", 12, produce(900, client.batch([client.record(nth) for nth in range(10_000)]))
    zeros = gzip.compress(client.record(0, value=bytes(8 << 20)))
    yield "batches that decompress to 8 MiB", 12, produce(40, client.batch(payload=zeros, attributes=1))


@expensive("Fetch")
def _(state):
    led = {index for (topic, index), (leader, _) in state.leaders().items() if (topic, leader) == (WIDE, state.node.number)}
    # The requests for DeleteRecords move the start of all these partitions.
    earliest = [{"Name": WIDE, "Partitions": [{"PartitionIndex": min(led), "CurrentLeaderEpoch": -1, "Timestamp": -2}]}]
    start = state.call("ListOffsets", 9, ReplicaId=-1, Topics=earliest)["Topics"][0]["Partitions"][0]["Offset"]
    topics = [{"Topic": WIDE, "Partitions": partitions({"Partition": NTH, "FetchOffset": start, "PartitionMaxBytes": 1 << 20})}]
    fetch = {"MaxBytes": 100 << 20, "Topics": topics, "SessionEpoch": -1, "IsolationLevel": 1}
    # The size of the response depends on what the partitions hold, so it can't show that the request was served.
    served = [it for topic in state.call("Fetch", 12, **fetch)["Responses"] for it in topic["Partitions"]]
    assert led <= {it["PartitionIndex"] for it in served if not it["ErrorCode"]}
    yield "everything", 12, fetch
    yield "waits", 12, {**fetch, "MinBytes": 1 << 30, "MaxWaitMs": 100, "RackId": LONG}
    topics = Many(most(11, 2), {"Topic": TOPIC, "Partitions": [{"PartitionMaxBytes": 1}]}, TOPICS)
    yield "a session", 12, {"MaxBytes": 1, "MinBytes": 1, "MaxWaitMs": 100, "Topics": topics, "SessionEpoch": 0}


@expensive("ListOffsets")
def _(state):
    topics = Many(most(4, 2), {"Name": WIDE, "Partitions": [{"PartitionIndex": NTH, "Timestamp": 1}]}, PARTITIONS)
    yield "timestamps", 9, {"ReplicaId": -1, "Topics": topics}


@expensive("Metadata")
def _(state):
    yield "all topics", 12, {"Topics": None, "IncludeTopicAuthorizedOperations": True}
    yield "one topic again and again", 12, {"Topics": Many(most(4), {"Name": WIDE})}
    unknown = {"Topics": Many(most(11), {"Name": TOPIC}), "AllowAutoTopicCreation": False}
    yield "operations", 12, {**unknown, "IncludeTopicAuthorizedOperations": True}


@expensive("OffsetCommit")
def _(state):
    yield "offsets", 8, {"GroupId": state.group("commits"), "Topics": commit(most(0))}
    yield "metadata", 8, {"GroupId": state.offsets, "Topics": commit(most(4000), "m" * 4000)}
    yield "a long group ID", 8, {"GroupId": state.group("g" * 32_000), "Topics": commit(most(32_000))}


@expensive("OffsetFetch")
def _(state):
    yield "a large group again and again", 8, {"Groups": Many(most(each=GROUP_BYTES), {"GroupId": state.offsets, "Topics": None})}
    yield "all groups", 8, {"Groups": Many(most(11, each=GROUP_BYTES), {"GroupId": GROUP, "Topics": None}, GROUPS)}
    topics = [{"Name": WIDE, "PartitionIndexes": partitions(count=most(0, each=CHEAP))}]
    yield "partitions again and again", 7, {"GroupId": state.offsets, "Topics": topics}
    indexes = list(range(most(0, each=CHEAP)))
    random.Random(0).shuffle(indexes)
    group = {"GroupId": state.offsets, "Topics": [{"Name": WIDE, "PartitionIndexes": indexes}]}
    yield "different partitions in no order", 7, group
    yield "the same in a list of groups", 8, {"Groups": [group]}
    topics = Many(most(11 + CHEAP, each=GROUP_BYTES), {"Name": TOPIC, "PartitionIndexes": [0]})
    yield "topics", 8, {"Groups": [{**group, "Topics": topics}]}


@expensive("FindCoordinator")
def _(state):
    yield "groups", 6, {"CoordinatorKeys": Many(most(711, each=CHEAP), GROUP + "g" * 700)}
    yield "the longest error for each key", 6, {"KeyType": 9, "CoordinatorKeys": Many(most(0, each=CHEAP), "")}


@expensive("JoinGroup")
def _(state):
    yield "protocols", 3, join(state.group("protocols"), Many(100, {"Name": LONG, "Metadata": bytes(100_000)}))
    subscription = b"\0\0" + (400_000).to_bytes(4) + bytes(800_000) + b"\xff" * 4
    yield "a long subscription", 3, join(state.group("subscription"), [{"Name": "range", "Metadata": subscription}])


@expensive("Heartbeat")
def _(state):
    yield "long names", 4, {"GroupId": LONG, "MemberId": LONG, "GroupInstanceId": LONG}


@expensive("LeaveGroup")
def _(state):
    yield "unknown members", 5, {"GroupId": state.classic, "Members": Many(most(6), {"MemberId": f"m{NUMBER}"})}


@expensive("SyncGroup")
def _(state):
    group = state.group("sync")
    joined = state.call("JoinGroup", 3, **join(group, [{"Name": "range"}]))
    assignments = Many(most(64), {"MemberId": joined["MemberId"], "Assignment": bytes(2000)})
    yield "assignments", 3, {"GroupId": group, "GenerationId": joined["GenerationId"], "MemberId": joined["MemberId"],
                             "Assignments": assignments}


@expensive("DescribeGroups")
def _(state):
    yield "a large group again and again", 5, {"Groups": Many(most(each=CHEAP), state.classic)}
    yield "all groups", 5, {"Groups": Many(most(11, each=CHEAP), GROUP, GROUPS), "IncludeAuthorizedOperations": True}


@expensive("ListGroups")
def _(state):
    yield "all groups", 5, {}


@expensive("SaslHandshake")
def _(state):
    yield "a long name", 1, {"Mechanism": LONG}


@expensive("ApiVersions")
def _(state):
    yield "long names", 4, {"ClientSoftwareName": "n" * 32_000, "ClientSoftwareVersion": "1" * 32_000}


@expensive("CreateTopics")
def _(state):
    def create(count, partitions, **more):
        topic = {"Name": f"new-{NUMBER}", "NumPartitions": partitions, "ReplicationFactor": -1, **more}
        return {"Topics": Many(count, topic), "timeoutMs": 60_000, "validateOnly": True}

    yield "topics", 7, create(5000, 1)
    yield "partitions", 7, create(1, 9999)
    yield "settings", 7, create(250, 1, Configs=[{"Name": "leader.replication.throttled.replicas", "Value": WORDS}])
    yield "for real", 7, {**create(300, 2), "validateOnly": False}


@expensive("DeleteTopics")
def _(state):
    yield "the new topics", 5, {"TopicNames": Many(most(9), f"new-{NUMBER}"), "TimeoutMs": 60_000}


@expensive("DeleteRecords")
def _(state):
    topics = [{"Name": WIDE, "Partitions": partitions({"PartitionIndex": NTH, "Offset": 1})}]
    yield "partitions", 2, {"Topics": topics, "TimeoutMs": 60_000}


@expensive("InitProducerId")
def _(state):
    yield "a long ID", 4, {"TransactionalId": state.transaction("t" * 32_000), "TransactionTimeoutMs": 60_000}


@expensive("OffsetForLeaderEpoch")
def _(state):
    yield "partitions", 4, {"Topics": [{"Topic": WIDE, "Partitions": partitions({"Partition": NTH})}]}


@expensive("AddPartitionsToTxn")
def _(state):
    producer = {f"V3AndBelow{name}": value for name, value in state.producer.items()}
    yield "partitions", 3, {**producer, "V3AndBelowTopics": [{"Name": WIDE, "Partitions": partitions()}]}
    transaction = {**state.producer, "VerifyOnly": True, "Topics": [{"Name": WIDE, "Partitions": [0]}]}
    yield "transactions", 5, {"Transactions": Many(most(32, 3), transaction)}


@expensive("AddOffsetsToTxn")
def _(state):
    yield "a long group ID", 3, {**state.producer, "GroupId": LONG}


@expensive("EndTxn")
def _(state):
    producer = state.new_producer("ends")
    old_names = {f"V3AndBelow{name}": value for name, value in producer.items()}
    topics = [{"Name": WIDE, "Partitions": partitions(count=PARTITIONS)},
              *({"Name": f"topic-{nth:05}", "Partitions": [0]} for nth in range(TOPICS))]
    state.call("AddPartitionsToTxn", 3, **old_names, V3AndBelowTopics=topics)
    yield "all partitions", 3, {**producer, "Committed": True}


@expensive("WriteTxnMarkers")
def _(state):
    yield "markers", 1, {"Markers": [{"ProducerId": 1 << 40, "Topics": [{"Name": WIDE, "PartitionIndexes": partitions()}]}]}


@expensive("TxnOffsetCommit")
def _(state):
    group = state.group("transactional")
    state.call("AddOffsetsToTxn", 3, **state.producer, GroupId=group)
    yield "offsets", 3, {**state.producer, "GroupId": group, "Topics": commit(most(0))}


@expensive("DescribeAcls")
def _(state):
    yield "all ACLs", 3, ANY_ACL


@expensive("CreateAcls")
def _(state):
    yield "new ACLs", 3, {"Creations": Many(10_000, acl(f"new-{NUMBER}", "User:new"))}


@expensive("DeleteAcls")
def _(state):
    yield "filters that select nothing", 3, {"Filters": Many(200, {**ANY_ACL, "HostFilter": "nowhere"})}
    yield "the new ACLs", 3, {"Filters": [{**ANY_ACL, "PrincipalFilter": "User:new"}]}


@expensive("DescribeConfigs")
def _(state):
    def describe(resources):
        return {"Resources": resources, "IncludeSynonyms": True, "IncludeDocumentation": True}

    yield "topics", 4, describe(Many(TOPICS, {"ResourceType": 2, "ResourceName": TOPIC}))
    yield "groups", 4, describe(Many(most(11), {"ResourceType": 32, "ResourceName": GROUP}))
    broker = {"ResourceType": 4, "ResourceName": "0" * 5 + str(state.node.number)}
    yield "keys", 4, describe([{**broker, "ConfigurationKeys": Many(most(9, each=CHEAP), f"log.{NUMBER}")}])


@expensive("AlterConfigs")
def _(state):
    topic = {"ResourceType": 2, "ResourceName": TOPIC, "Configs": [{"Name": "retention.ms", "Value": "86400000"}]}
    yield "all topics", 2, {"Resources": Many(TOPICS, topic)}
    yield "all topics again and again", 2, {"Resources": Many(most(32, 2), topic, TOPICS)}


@expensive("AlterReplicaLogDirs")
def _(state):
    # The requests name a directory that the broker has, so that no check ends their work early.
    path = state.call("DescribeLogDirs", 4, Topics=[])["Results"][0]["LogDir"]
    topic = {"Name": WIDE, "Partitions": partitions(count=most(0))}
    yield "partitions again and again", 2, {"Dirs": [{"Path": path, "Topics": [topic]}]}
    yield "unknown topics", 2, {"Dirs": [{"Path": path, "Topics": Many(most(elements=2), {"Name": NUMBER, "Partitions": [0]})}]}


@expensive("DescribeLogDirs")
def _(state):
    yield "all partitions", 4, {"Topics": None}
    yield "partitions again and again", 4, {"Topics": [{"Topic": WIDE, "Partitions": partitions(count=most(0, each=CHEAP))}]}


@expensive("SaslAuthenticate")
def _(state):
    yield "50 MB", 2, {"AuthBytes": bytes(50 << 20)}


@expensive("CreatePartitions")
def _(state):
    yield "large topics", 3, {"Topics": Many(TOPICS, {"Name": TOPIC, "Count": 10_000, "Assignments": None}),
                              "ValidateOnly": True}


@expensive("CreateDelegationToken")
def _(state):
    yield "renewers", 3, {"Renewers": Many(most(10), {"PrincipalType": "User", "PrincipalName": f"u{NUMBER}"})}


@expensive("RenewDelegationToken")
def _(state):
    yield "50 MB", 2, {"Hmac": bytes(50 << 20)}


@expensive("ExpireDelegationToken")
def _(state):
    yield "50 MB", 2, {"Hmac": bytes(50 << 20)}


@expensive("DescribeDelegationToken")
def _(state):
    yield "owners", 3, {"Owners": Many(most(10), {"PrincipalType": "User", "PrincipalName": f"u{NUMBER}"})}


@expensive("DeleteGroups")
def _(state):
    yield "groups with offsets", 2, {"GroupsNames": [state.group("commits"), state.group("g" * 32_000)]}


@expensive("ElectLeaders")
def _(state):
    yield "all partitions", 2, {"TopicPartitions": None, "ElectionType": 1}
    yield "partitions", 2, {"TopicPartitions": [{"Topic": WIDE, "Partitions": partitions()}], "ElectionType": 1}


@expensive("IncrementalAlterConfigs")
def _(state):
    def alter(count, kind, name, key, operation, value):
        configs = [{"Name": key, "ConfigOperation": operation, "Value": value}]
        return {"Resources": Many(count, {"ResourceType": kind, "ResourceName": name, "Configs": configs})}

    lists = alter(250, 2, TOPIC, "leader.replication.throttled.replicas", 2, WORDS)
    yield "long lists", 1, {**lists, "ValidateOnly": True}
    deleted = [{"Name": f"setting-{nth}", "ConfigOperation": 1, "Value": None} for nth in range(64)]
    yield "all settings of all topics", 1, {"Resources": Many(TOPICS, {"ResourceType": 2, "ResourceName": TOPIC, "Configs": deleted})}
    yield "groups", 1, alter(GROUPS, 32, GROUP, "consumer.session.timeout.ms", 0, "50000")
    yield "a default of all topics", 1, alter(1, 4, "", "log.retention.ms", 0, "86400000")


@expensive("AlterPartitionReassignments")
def _(state):
    yield "cancellations", 1, {"Topics": [{"Name": WIDE, "Partitions": partitions({"PartitionIndex": NTH})}]}
    replicas = [{"PartitionIndex": 0, "Replicas": Many(most(0, each=CHEAP), NTH)}]
    yield "replicas", 1, {"Topics": [{"Name": WIDE, "Partitions": replicas}]}


@expensive("ListPartitionReassignments")
def _(state):
    yield "a topic again and again", 0, {"Topics": Many(most(4 + CHEAP), {"Name": WIDE, "PartitionIndexes": [0]})}


@expensive("OffsetDelete")
def _(state):
    group = state.group("deletes")
    state.call("OffsetCommit", 8, GroupId=group, Topics=commit(PARTITIONS))
    yield "partitions", 0, {"GroupId": group, "Topics": [{"Name": WIDE, "Partitions": partitions({"PartitionIndex": NTH})}]}


def quotas(remove):
    entity, ops = {"EntityType": "user", "EntityName": f"u{NUMBER}"}, {"Key": "producer_byte_rate", "Value": 1e6}
    return {"Entries": Many(10_000, {"Entity": [entity], "Ops": [{**ops, "Remove": remove}]})}


@expensive("DescribeClientQuotas")
def _(state):
    state.send("AlterClientQuotas", 1, **quotas(False))
    yield "all quotas", 1, {}


@expensive("AlterClientQuotas")
def _(state):
    yield "remove all quotas", 1, quotas(True)


def users(count):
    user = {"Name": f"u{NUMBER}", "Mechanism": 2, "Iterations": 4096, "Salt": b"salt", "SaltedPassword": bytes(64)}
    return {"Upsertions": Many(count, user)}


@expensive("DescribeUserScramCredentials")
def _(state):
    state.send("AlterUserScramCredentials", 0, **users(9000))
    yield "all users", 0, {"Users": None}


@expensive("AlterUserScramCredentials")
def _(state):
    yield "users", 0, users(most(6))


@expensive("DescribeQuorum")
def _(state):
    yield "the log again and again", 2, {"Topics": [{"TopicName": "__cluster_metadata", "Partitions": Many(most(0), {})}]}


@expensive("UpdateFeatures")
def _(state):
    yield "no change", 1, {"FeatureUpdates": Many(most(13), {"Feature": "group.version", "MaxVersionLevel": 1})}


@expensive("AlterMirror")
def _(state):
    yield "many topics", 0, {"Name": "none", "Action": 4, "Topics": Many(most(len(WIDE)), WIDE)}
    rules = {"Topics": "(a{100}){1000}", "CopiesAcls": -1, "BytesPerSecond": -1, "ReplicationFactor": -1}
    yield "a large pattern", 0, {"Name": "none", "Action": 1, "Source": {"Bootstrap": ["127.0.0.1:1"]}, "Rules": rules}


@expensive("DescribeMirrors")
def _(state):
    yield "all", 0, {"Name": None, "IncludePartitions": True}


@expensive("DescribeTopicStorage")
def _(state):
    yield "all", 0, {"Name": None}


@expensive("ReadAuditLog")
def _(state):
    yield "first page", 0, {"Cursor": "", "SinceMs": 0}


@expensive("AlterStorage")
def _(state):
    yield "unknown tokens", 0, {"GivesUp": True, "Ids": list(range(16_384))}


@expensive("FetchSchemas")
def _(state):
    yield "first page", 0, {"Subject": None, "From": 0, "Digest": 1}


@expensive("DescribeCluster")
def _(state):
    yield "operations", 2, {"IncludeClusterAuthorizedOperations": True, "IncludeFencedBrokers": True}


@expensive("DescribeProducers")
def _(state):
    yield "partitions", 0, {"Topics": [{"Name": WIDE, "PartitionIndexes": partitions()}]}


@expensive("UnregisterBroker")
def _(state):
    yield "an unknown broker", 0, {"BrokerId": 99}


@expensive("DescribeTransactions")
def _(state):
    yield "a large transaction again and again", 0, {"TransactionalIds": Many(most(each=CHEAP), state.producer["TransactionalId"])}


@expensive("ListTransactions")
def _(state):
    yield "a pattern", 2, {"TransactionalIdPattern": PATTERN}
    yield "states", 2, {"StateFilters": Many(most(4), "Dead")}


@expensive("ConsumerGroupHeartbeat")
def _(state):
    yield "all topics", 1, subscribe(state.group("names"), SubscribedTopicNames=Many(most(11), TOPIC))
    yield "a pattern", 1, subscribe(state.group("pattern"), SubscribedTopicRegex=PATTERN)


@expensive("ConsumerGroupDescribe")
def _(state):
    yield "a large group again and again", 1, {"GroupIds": Many(most(each=CHEAP), state.consumer)}


def join_streams(group, subtopologies, member="member", **more):
    return {"GroupId": group, "MemberId": member, "RebalanceTimeoutMs": 60_000, "ActiveTasks": [], "StandbyTasks": [],
            "WarmupTasks": [], "ProcessId": member, "UserEndpoint": {"Host": "host"}, "EndpointInformationEpoch": -1,
            "Topology": {"Subtopologies": subtopologies}, **more}


ALL_SUBTOPOLOGIES = Many(TOPICS, {"SubtopologyId": NUMBER, "SourceTopics": [TOPIC]})


@expensive("StreamsGroupHeartbeat")
def _(state):
    yield "all topics", 1, join_streams(state.group("tasks"), ALL_SUBTOPOLOGIES)
    wide = [{"SubtopologyId": "0", "SourceTopics": [WIDE], "StateChangelogTopics": [{"Name": WIDE}]}]
    offsets = Many(most(1) - 10, {"SubtopologyId": "0", "Partition": NTH, "Offset": 1})
    yield "many offsets", 1, join_streams(state.group("offsets-of-tasks"), wide, TaskOffsets=offsets)
    group = state.group("offsets-of-tasks")
    yield "a second member", 1, join_streams(group, wide, "second", TaskEndOffsets=offsets)
    epoch = state.call("StreamsGroupHeartbeat", 1, **join_streams(group, wide))["MemberEpoch"]
    member = {**join_streams(group, wide), "MemberEpoch": epoch, "Topology": None}
    tasks = Many(most(1, 2) - 10, {"SubtopologyId": "0", "Partitions": [NTH]}, PARTITIONS)
    yield "tasks again and again", 1, {**member, "StandbyTasks": tasks}
    yield "many tags", 1, {**member, "ClientTags": Many(1000, {"Key": NUMBER})}
    assert state.call("StreamsGroupHeartbeat", 1, **member, ClientTags=Many(1001, {"Key": NUMBER}))["ErrorCode"] == 42
    joins = Many(most(0, 2) - 10, {"SourceTopics": [0]})
    yield "many joins", 1, join_streams(state.group("joins"), [{**wide[0], "CopartitionGroups": joins}])
    logs = Many(most(600, 101), {"Name": "log-" + NUMBER, "TopicConfigs": Many(100, {"Key": NUMBER})})
    yield "many settings", 1, join_streams(state.group("settings"), [{**wide[0], "StateChangelogTopics": logs}])
    # These groups must leave room in the pool for the groups of later requests.
    for stem, name in (("offsets-of-tasks", "second"), ("joins", "member"), ("settings", "member")):
        left = state.call("StreamsGroupHeartbeat", 1, GroupId=state.group(stem), MemberId=name, MemberEpoch=-1, Topology=None)
        assert left["ErrorCode"] == 0, f"{stem} was refused: {left}"
    state.send("DeleteGroups", 2, GroupsNames=[state.group("joins"), state.group("settings")])
    missing = Many(10_000, {"SubtopologyId": NUMBER, "SourceTopics": ["missing-" + NUMBER]})
    yield "the largest topology", 1, join_streams(state.group("topology"), missing)
    # No cluster has this many brokers, so the topics are never created.
    logs = Many(9_999, {"Name": "log-" + NUMBER, "ReplicationFactor": 99})
    yield "many internal topics", 1, join_streams(state.group("logs"), [{**wide[0], "StateChangelogTopics": logs}])


@expensive("StreamsGroupDescribe")
def _(state):
    group = state.group("described")
    assert state.call("StreamsGroupHeartbeat", 1, **join_streams(group, ALL_SUBTOPOLOGIES))["ErrorCode"] == 0
    yield "a large group again and again", 1, {"GroupIds": Many(most(each=CHEAP), group)}


@expensive("ListConfigResources")
def _(state):
    yield "all resources", 1, {}


@expensive("DescribeTopicPartitions")
def _(state):
    yield "all topics", 0, {"Cursor": None}


def join_share(group, names):
    return {"GroupId": group, "MemberId": "member", "SubscribedTopicNames": names}


def share_session(state, stem):
    """The fields that name a new session of the large share group, and a request that opens it with all of WIDE."""
    session = {"GroupId": state.share, "MemberId": stem}
    topics = [{"TopicId": state.wide_id, "Partitions": partitions({"PartitionIndex": NTH})}]
    return session, {**session, "Topics": topics, "MaxBytes": 100 << 20, "MaxRecords": 1 << 30, "BatchSize": 1}


def acknowledgements(state, count, batches):
    partition = {"PartitionIndex": NTH, "AcknowledgementBatches": batches}
    return [{"TopicId": state.wide_id, "Partitions": partitions(partition, count)}]


@expensive("ShareGroupHeartbeat")
def _(state):
    yield "all topics and the longest group ID", 1, join_share(state.group("s" * 252), ALL_TOPICS)
    yield "a longer group ID", 1, join_share(state.group("s" * 32_000), [WIDE])
    yield "unknown topics", 1, join_share(state.group("unknown"), Many(4096, "u" * 200 + NUMBER))


@expensive("ShareGroupDescribe")
def _(state):
    yield "a large group again and again", 1, {"GroupIds": Many(most(each=CHEAP), state.share)}


def load_share_states(state, session, everything):
    """A fetch that has to wait for states answers with the records of one partition. This one loads them all."""
    state.send("ShareFetch", 2, **{**everything, "MinBytes": 1 << 30, "MaxWaitMs": 2000})
    state.send("ShareFetch", 2, **{**session, "ShareSessionEpoch": -1})


@expensive("ShareFetch")
def _(state):
    data = partitions({"Index": NTH, "Records": client.batch([client.record(nth) for nth in range(100)])}, PARTITIONS)
    state.send("Produce", 12, Acks=-1, TimeoutMs=30_000, TopicData=[{"Name": WIDE, "PartitionData": data}])
    session, everything = share_session(state, "fetches")
    load_share_states(state, session, everything)
    yield "everything", 2, {**everything, "MaxWaitMs": 10_000}
    yield "waits", 2, {**everything, "ShareSessionEpoch": 1, "MinBytes": 1 << 30, "MaxWaitMs": 100}
    yield "releases everything", 2, {**session, "ShareSessionEpoch": -1}
    yield "a group that doesn't exist", 2, {**everything, "GroupId": "nothing", "MaxWaitMs": 100}
    unknown = [{"TopicId": state.wide_id, "Partitions": Many(most(0), {"PartitionIndex": NTH})}]
    yield "unknown partitions", 2, {**everything, "MemberId": "unknown", "Topics": unknown, "MaxRecords": 0}


@expensive("ShareAcknowledge")
def _(state):
    session, everything = share_session(state, "acknowledges")
    load_share_states(state, session, everything)
    state.send("ShareFetch", 2, **everything, MaxWaitMs=1000)
    scattered = [{"FirstOffset": 2 * nth, "LastOffset": 2 * nth, "AcknowledgeTypes": [1 + nth % 3]} for nth in range(19)]
    topics = acknowledgements(state, PARTITIONS, scattered)
    yield "scattered offsets", 2, {**session, "ShareSessionEpoch": 1, "Topics": topics}
    topics = acknowledgements(state, PARTITIONS, [{"LastOffset": 1 << 62, "AcknowledgeTypes": [0]}])
    yield "all offsets, and the session ends", 2, {**session, "ShareSessionEpoch": -1, "Topics": topics}
    yield from acknowledge_one_batch(state)


def acknowledge_one_batch(state):
    """A member takes all locks of a large batch. Each record gets another type than its neighbours."""
    name, count = "many-records", most(0, each=INT8_BYTES + RUN_BYTES)
    settings = [{"Name": "max.message.bytes", "Value": "4000000"}]
    topic = {"Name": name, "NumPartitions": -1, "ReplicationFactor": -1, "Configs": settings,
             "Assignments": [{"BrokerIds": [state.node.number]}]}
    topic_id = state.call("CreateTopics", 7, Topics=[topic], timeoutMs=60_000)["Topics"][0]["TopicId"]
    data = [{"Records": client.batch([client.record(nth) for nth in range(count)])}]
    state.send("Produce", 12, Acks=-1, TimeoutMs=30_000, TopicData=[{"Name": name, "PartitionData": data}])
    state.call("ShareGroupHeartbeat", 1, **{**join_share(state.share, [name]), "MemberId": "large-batch"})
    session = {"GroupId": state.share, "MemberId": "large-batch"}
    fetch = {"MaxBytes": 100 << 20, "MaxRecords": count, "BatchSize": 1, "MaxWaitMs": 10_000}
    fetched = state.call("ShareFetch", 2, **session, **fetch, Topics=[{"TopicId": topic_id, "Partitions": [{}]}])
    held = fetched["Responses"][0]["Partitions"][0]["AcquiredRecords"][-1]["LastOffset"] + 1
    assert held == 2000, f"{held} records are acquired, and not as many as there are locks"
    for epoch, (what, records) in enumerate([("of a batch", count), ("that is held", held)], 1):
        batches = [{"LastOffset": records - 1, "AcknowledgeTypes": [1 + nth % 2 for nth in range(records)]}]
        topics = [{"TopicId": topic_id, "Partitions": [{"AcknowledgementBatches": batches}]}]
        yield f"every other record {what}", 2, {**session, "ShareSessionEpoch": epoch, "Topics": topics}
    state.send("ShareFetch", 2, **session, ShareSessionEpoch=-1)
    state.send("DeleteTopics", 5, TopicNames=[name], TimeoutMs=60_000)


@expensive("DescribeShareGroupOffsets")
def _(state):
    yield "a large group again and again", 1, {"Groups": Many(most(each=GROUP_BYTES), {"GroupId": state.share, "Topics": None})}
    yield "nothing of it, again and again", 1, {"Groups": Many(most(each=GROUP_BYTES), {"GroupId": state.share, "Topics": []})}
    topics = Many(most(11 + GROUP_BYTES), {"TopicName": TOPIC, "Partitions": [0]}, TOPICS)
    yield "topics again and again", 1, {"Groups": [{"GroupId": state.share, "Topics": topics}]}


@expensive("AlterShareGroupOffsets")
def _(state):
    topics = [{"TopicName": WIDE, "Partitions": partitions({"PartitionIndex": NTH})}]
    yield "partitions", 0, {"GroupId": state.group("altered"), "Topics": topics}


@expensive("DeleteShareGroupOffsets")
def _(state):
    group = state.group("altered")
    state.send("AlterShareGroupOffsets", 0, GroupId=group, Topics=Many(TOPICS, {"TopicName": TOPIC, "Partitions": [{}]}))
    yield "topics", 0, {"GroupId": group, "Topics": Many(most(11), {"TopicName": TOPIC}, TOPICS)}


@expensive("AddRaftVoter")
def _(state):
    yield "a voter", 0, {"ClusterId": None, "VoterId": 1, "Listeners": [{"Name": LONG, "Host": LONG, "Port": 1}]}


@expensive("RemoveRaftVoter")
def _(state):
    yield "an unknown voter", 0, {"ClusterId": None, "VoterId": 99}
