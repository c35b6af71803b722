"""Tiered topics: their settings, and the offsets and records of a log that is partly in the object store."""
from calls import case
from client import batch, record
from cluster import wait_for
from stores import kafka_settings

TOPIC, SET, DELETE = 2, 0, 1
ON, OFF = "remote.storage.enable=true", "remote.storage.enable=false"
PAUSED, DELETING = "remote.log.copy.disable=true", "remote.log.delete.on.disable=true"
T0 = 1_600_000_000_000
COMBINATIONS = [
    *(f"retention.{unit}={total} local.retention.{unit}={local}" for unit in ("ms", "bytes")
      for total, local in [(9, -3), (9, -2), (9, -1), (9, 0), (9, 9), (9, 10), (-1, -1), (-1, 9), (0, 1)]),
    *(f"{PAUSED} retention.{unit}={total} local.retention.{unit}={local}" for unit in ("ms", "bytes")
      for total, local in [(9, -2), (9, 8), (9, 9), (-1, -1), (-1, 9)]),
    *(f"cleanup.policy={policy}" for policy in ("", "delete", "compact", "compact,delete")),
    "cleanup.policy=compact local.retention.ms=9", "local.retention.ms=604800001", "local.retention.ms=x",
    DELETING, f"{PAUSED} {DELETING}", "remote.log.copy.disable=1", "remote.log.storage.system.enable=true",
    "remote.copy.lag.ms=0 remote.copy.lag.bytes=-1", "remote.copy.lag.ms=9", "remote.copy.lag.bytes=9",
]  # fmt: skip


def broker_settings(folder):
    """Returns the settings of Ringlog, and those of Apache Kafka."""
    both = {"log.retention.check.interval.ms": 1000}
    return both | {"remote.upload.interval.ms": 1000}, both | kafka_settings(folder)


def pairs(words):
    return dict(word.split("=") for word in words.split())


def listed(words):
    return [{"Name": key, "Value": value} for key, value in pairs(words).items()]


def alter(b, topic, words, **more):
    """Returns the error code. A key without a value is deleted."""
    parts = [word.partition("=") for word in words.split()]
    changes = [(key, SET, value) if is_set else (key, DELETE, None) for key, is_set, value in parts]
    return b.alter(TOPIC, topic, *changes, **more)["ErrorCode"]


@case
def tiering_settings(b):
    plain, tiered = b.topic("untiered"), b.topic("tiered", **pairs(ON))
    for words in COMBINATIONS:
        for label, switch in (("create", ON), ("create untiered", OFF)):
            new = {"Name": "new", "NumPartitions": 1, "ReplicationFactor": 1, "Configs": listed(f"{switch} {words}")}
            answer = b.call("CreateTopics", 7, Topics=[new], timeoutMs=15000, validateOnly=True)
            yield f"{label}, {words}", answer["Topics"][0]["ErrorCode"]
        yield f"enable, {words}", alter(b, plain, f"{ON} {words}", validate_only=True)
        yield f"alter, {words}", alter(b, tiered, words, validate_only=True)
    yield f"alter, {OFF}", alter(b, tiered, OFF, validate_only=True)
    for words, is_trial in [("", True), (DELETING, True), ("", False), (ON, False)]:
        resource = {"ResourceType": TOPIC, "ResourceName": tiered, "Configs": listed(words)}
        answer = b.call("AlterConfigs", 2, Resources=[resource], ValidateOnly=is_trial)
        yield f"replace all by [{words}], validate only {is_trial}", answer["Responses"][0]["ErrorCode"]
    for nth, words in enumerate([
        OFF, "remote.storage.enable", f"{OFF} {PAUSED}", "local.retention.ms=9", "retention.ms=8", PAUSED,
        f"{PAUSED} local.retention.ms", "local.retention.bytes=9", "remote.log.copy.disable", "cleanup.policy=compact",
        "remote.storage.enable=TRUE", OFF, DELETING, f"{OFF} remote.log.delete.on.disable", "remote.storage.enable", ON,
        f"{OFF} cleanup.policy=compact", f"{ON} cleanup.policy=delete",
    ]):  # fmt: skip
        yield f"step {nth}, {words}", alter(b, tiered, words)


@case
def tiering_describe(b):
    words = f"{ON} {PAUSED} {DELETING} local.retention.ms=604800000 local.retention.bytes=-1"
    for stem, own in (("defaults", ON), ("own", words)):
        keys = [*pairs(words), "remote.copy.lag.ms", "remote.copy.lag.bytes"]
        yield stem, b.configs(TOPIC, b.topic(f"tiered-{stem}", **pairs(own)), keys)
    keys = ["remote.log.storage.system.enable", "log.local.retention.ms", "log.local.retention.bytes"]
    described = {it["Name"]: it["Value"] for it in b.configs(4, "1", keys)["Configs"]}
    for key in keys:
        yield key, described.get(key)


@case
def tiering_offsets(b):
    def produce(*times):
        for time in times:
            b.produce(t, batch([record(n, timestamp=n) for n in range(3)], time=T0 + time, max_time=T0 + time + 2))

    def change(words):
        assert alter(b, t, words) == 0
        has = lambda: {it["Name"]: it["Value"] for it in b.configs(TOPIC, t)["Configs"]}
        wait_for(words, lambda: pairs(words).items() <= has().items())

    def delete(before):
        topics = [{"Name": t, "Partitions": [{"PartitionIndex": 0, "Offset": before}]}]
        return f"delete below {before}", b.call("DeleteRecords", 2, Topics=topics, TimeoutMs=15000)

    def look(state):
        for time in (-1, -2, -3, -4, -5, -6, 0, 11, 21, 41, 43, 51, 99):
            asked = [{"Name": t, "Partitions": [{"PartitionIndex": 0, "Timestamp": time if time < 0 else T0 + time}]}]
            found = b.call("ListOffsets", 11, ReplicaId=-1, Topics=asked, TimeoutMs=10000)["Topics"][0]["Partitions"][0]
            # The field Timestamp isn't compared.
            yield f"{state}/time {time}", found | {"Time": found.pop("Timestamp")}
        # One batch at a time, because the two brokers divide the store's records differently.
        for offset in (0, 3, 4, 8, 9, 12, 13):
            wait = 10000 if offset < b.end_offset(t) else 0
            yield f"{state}/fetch {offset}", b.fetch([(t, 0, offset, {"PartitionMaxBytes": 1})], max_wait=wait)

    t = b.topic("cold", **pairs(f"{ON} {PAUSED} retention.ms=-1"))
    yield from look("empty")
    produce(10, 40, 20)
    # Apache Kafka answers with error 9 until it has loaded the partition's remote metadata.
    wait_for("a search by time works", lambda: b.end_offset(t, timestamp=T0) == 0)
    yield from look("local")
    change("remote.log.copy.disable=false local.retention.ms=1")
    wait_for("the records have left the disk", lambda: b.end_offset(t, timestamp=-4) == 9, 120, 0.2)
    yield from look("remote")
    change(f"{PAUSED} local.retention.ms=-2")
    produce(50)
    yield from look("both")
    yield from map(delete, (13, 4, 2))
    yield from look("trimmed")
    change(f"{OFF} {DELETING}")
    wait_for("the log starts on the disk", lambda: b.end_offset(t, timestamp=-2) == 9)
    yield from look("off")

    t = b.topic("emptied", **pairs(f"{ON} retention.ms=-1 local.retention.ms=1"))
    produce(10)
    wait_for("the records have left the disk", lambda: b.end_offset(t, timestamp=-4) == 3, 120, 0.2)
    yield delete(-1)
    yield from look("emptied")
