"""A share group and its members, as cases_shares.py uses them."""
import gzip
import io
import struct

import calls
from calls import CLOSED
from cases_group_types import GROUP_CONFIGS, Subject
from cases_groups import ready
from client import batch, record
from cluster import wait_for
from schema import take_varint

# A fetch that expects records returns as soon as they are there. One that expects none has to wait for its whole time.
PATIENT, BRIEF = 10000, 50


def decoded(data):
    """Yields the records of a response, without the markers of transactions."""

    def number():
        zigzag = take_varint(source)
        return zigzag >> 1 ^ -(zigzag & 1)

    def text():
        length = number()
        return None if length < 0 else source.read(length).decode()

    while data:
        base, length, attributes, count = struct.unpack_from(">qi9xh34xi", data)
        payload, data = data[61 : 12 + length], data[12 + length :]
        source = io.BytesIO(gzip.decompress(payload) if attributes & 7 else payload)
        for _ in range(0 if attributes & 0x20 else count):
            *_, delta = number(), source.read(1), number(), number()
            fields = {"Offset": base + delta, "Key": text(), "Value": text()}
            yield {**fields, "Headers": {text(): text() for _ in range(number())}}


def tidied(answer):
    """Sorts the partitions of a response, and keeps only the acquired records. Clients skip the others (row 135)."""
    for topic in answer["Responses"] if answer != CLOSED else ():
        topic["Partitions"].sort(key=lambda partition: partition["PartitionIndex"])
        for partition in (one for one in topic["Partitions"] if "Records" in one):
            ranges = [tuple(one.values()) for one in partition["AcquiredRecords"]]
            partition["AcquiredRecords"] = ", ".join("{}-{} delivery {}".format(*one) for one in ranges)
            partition["Records"] = " ".join(
                f"{one['Offset']}:{one['Value']}" for one in decoded(partition["Records"])
                if any(first <= one["Offset"] <= last for first, last, _ in ranges)
            )
    return answer


class Queue(Subject):
    """A share group with a topic of its own, which it reads from the start. `batches` are numbers of records."""

    def __init__(self, b, stem, *batches, partitions=1, **settings):
        ready(b)
        super().__init__(b, stem, b.topic(stem, partitions))
        self.topic_id = b.topic_id(self.topic)
        # Without an interval between assignments, the cases don't have to wait for it.
        self.set(**{"share_auto_offset_reset": "earliest", "share_assignment_interval_ms": 0, **settings})
        for count in batches:
            self.add(count)

    def set(self, **settings):
        """Waits for the change, because Apache Kafka's broker learns of it after the response."""
        wanted = {key.replace("_", "."): str(value) for key, value in settings.items()}
        answer = self.b.alter(GROUP_CONFIGS, self.id, *((key, 0, value) for key, value in wanted.items()))
        assert not answer["ErrorCode"], answer
        described = lambda: self.b.configs(GROUP_CONFIGS, self.id, list(wanted))["Configs"]
        wait_for("the settings apply", lambda: {one["Name"]: one["Value"] for one in described()} == wanted)

    def add(self, count, partition=0, **fields):
        records = [record(nth, b"k", b"v%d" % nth) for nth in range(count)]
        assert not self.b.produce(self.topic, batch(records, **fields), partition=partition)["ErrorCode"]

    def worker(self, version=2):
        """A member that has joined. Only then does Apache Kafka have a state for the partitions."""
        self.share()
        return Worker(self, "m", version)

    def heartbeat(self, member, epoch, topics=None, **more):
        fields = {"GroupId": self.id, "MemberId": member, "MemberEpoch": epoch, "SubscribedTopicNames": topics}
        answer = self.settled("ShareGroupHeartbeat", 1, **{**fields, **more})
        for topic in (answer["Assignment"] or {}).get("TopicPartitions", ()):
            topic["Partitions"].sort()
        return answer

    def described(self, *groups, **more):
        answer = self.b.call("ShareGroupDescribe", 1, GroupIds=list(groups or [self.id]), **more)
        for group in answer["Groups"]:
            group["Members"].sort(key=lambda member: member["MemberId"])
        return answer

    def offsets(self, *topics, version=1, group=None):
        """Describes (topic, partitions), or else all partitions of the group."""
        topics = [{"TopicName": name, "Partitions": indexes} for name, indexes in topics] or None
        asked = {"GroupId": self.id if group is None else group, "Topics": topics}
        answer = self.b.call("DescribeShareGroupOffsets", version, Groups=[asked])
        for topic in answer["Groups"][0]["Topics"]:
            topic["Partitions"].sort(key=lambda partition: partition["PartitionIndex"])
        return answer

    def position(self):
        return self.offsets((self.topic, [0]))["Groups"][0]["Topics"][0]["Partitions"][0]

    def lag(self):
        """The number of unfinished records. Unlike the start offset, it is current in Apache Kafka too."""
        return self.position()["Lag"]

    def alter(self, offsets, topic=None, **more):
        partitions = [{"PartitionIndex": index, "StartOffset": offset} for index, offset in offsets.items()]
        topics = [{"TopicName": self.topic if topic is None else topic, "Partitions": partitions}]
        return tidied(self.b.call("AlterShareGroupOffsets", 0, **{"GroupId": self.id, "Topics": topics, **more}))

    def delete(self, *topics, **more):
        topics = [{"TopicName": name} for name in topics]
        return self.b.call("DeleteShareGroupOffsets", 0, **{"GroupId": self.id, "Topics": topics, **more})


class Worker:
    """A share session on a connection of its own. Acknowledgements are (first offset, last offset, types...)."""

    def __init__(self, queue, member, version=2):
        self.queue, self.member, self.version, self.epoch = queue, member, version, 0
        self.b = calls.Broker(queue.b.address, queue.b.schemas, queue.b.run)

    def call(self, api, acks, epoch=None, partitions=(0,), topic=None, **more):
        batches = [{"FirstOffset": ack[0], "LastOffset": ack[1], "AcknowledgeTypes": ack[2:]} for ack in acks]
        partitions = [{"PartitionIndex": index, "AcknowledgementBatches": batches} for index in partitions]
        topics = [{"TopicId": topic or self.queue.topic_id, "Partitions": partitions}] if partitions else []
        epoch = self.epoch if epoch is None else epoch
        fields = {"GroupId": self.queue.id, "MemberId": self.member, "ShareSessionEpoch": epoch, "Topics": topics}
        answer = self.b.call(api, self.version, **{**fields, **more})
        if answer != CLOSED and not answer["ErrorCode"]:
            self.epoch = epoch + 1
        return tidied(answer)

    def fetch(self, *acks, wait=PATIENT, **more):
        limits = {"MaxWaitMs": wait, "MinBytes": 1, "MaxBytes": 1 << 20, "MaxRecords": 500, "BatchSize": 500}
        return self.call("ShareFetch", acks, **{**limits, **more})

    def acknowledge(self, *acks, **more):
        return self.call("ShareAcknowledge", acks, **more)

    def disconnect(self):
        """Returns when the broker has dropped the session: a wrong epoch is then error 122 instead of 123."""
        self.b.connection.close()
        self.b.connection = None
        wait_for("the session ends", lambda: self.acknowledge(epoch=999)["ErrorCode"] == 122)
        self.epoch = 0
