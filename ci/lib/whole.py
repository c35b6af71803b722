"""A client for a whole cluster. It finds the leader of each partition, and reads records, offsets and topics."""

import subprocess
import time

import calls
import schema
from cluster import KAFKA, ROOT

JAR = ROOT / "target/clients/java/broker/kafka-clients-4.4.0.jar"
# Errors that a client retries: there is no leader or coordinator yet, or it has moved.
PASSING = {3, 5, 6, 7, 14, 15, 16, 19, 20, 56, 78}


class Whole(calls.Broker):
    """Sends each request to the leader of its partition."""

    def __init__(self, cluster):
        subprocess.run([KAFKA, "jars", "broker"], check=True)
        super().__init__(cluster.bootstrap.split(",")[0], schema.load(JAR), "")
        self.cluster, self.others = cluster, {}

    def name(self, stem):
        return stem

    def at(self, number):
        node = self.cluster.node(number)
        return self.others.setdefault(number, calls.Broker(node.address, self.schemas, ""))

    def leader(self, topic, partition):
        for node in self.cluster.brokers:
            try:
                answer = self.at(node.number).call("Metadata", 12, Topics=[{"Name": topic}])
            except OSError:
                continue
            if answer == calls.CLOSED:
                continue
            for found in answer["Topics"][0]["Partitions"]:
                if found["PartitionIndex"] == partition and found["LeaderId"] > 0:
                    return self.at(found["LeaderId"])
        return None

    def partitions(self):
        """Returns the number of brokers and the state of all partitions, or (0, []) if no broker responds yet."""
        try:
            answer = self.anyone().call("Metadata", 12, Topics=None)
        except OSError:
            self.forget()
            return 0, []
        if answer == calls.CLOSED:
            return 0, []
        return len(answer["Brokers"]), [it for topic in answer["Topics"] for it in topic["Partitions"]]

    def is_whole(self):
        """Whether all brokers are registered and every replica is in sync."""
        brokers, found = self.partitions()
        whole = all(it["LeaderId"] > 0 and len(it["IsrNodes"]) == len(it["ReplicaNodes"]) for it in found)
        return brokers == len(self.cluster.brokers) and whole

    def create(self, name, partitions, replicas, **configs):
        answer = self.settled(lambda: self.anyone().create(name, partitions, replicas, **configs))
        # 36: an earlier attempt has created it, but didn't hear of that in time.
        assert answer["ErrorCode"] in (0, 36), answer

    def forget(self):
        """Drops all connections, because a broker was restarted."""
        self.others.clear()
        self.connection = None

    def settled(self, ask, seconds=60):
        """Repeats a request until its response has no error that a client retries."""
        until = time.monotonic() + seconds
        while True:
            try:
                answer = ask()
            except OSError as error:
                answer = error
            if answer not in (None, calls.CLOSED) and not isinstance(answer, OSError):
                code = answer.get("ErrorCode", 0)
                if code not in PASSING:
                    return answer
            if time.monotonic() > until:
                raise AssertionError(f"no answer after {seconds} s: {answer}")
            if isinstance(answer, OSError):
                self.connection = None
            time.sleep(0.02)

    def append(self, topic, partition, data):
        def ask():
            leader = self.leader(topic, partition)
            return leader and leader.produce(topic, data, partition=partition)

        answer = self.settled(ask)
        assert not answer["ErrorCode"], answer
        return answer["BaseOffset"]

    def contents(self, topic, partition, node=None):
        """Returns all bytes of a partition as a client receives them from the leader or from the replica on a node, and
        its aborted transactions."""
        position, found = 0, b""
        while True:
            def ask():
                leader = self.at(node) if node else self.leader(topic, partition)
                if leader is None:
                    return None
                wants = leader.fetch_request([(topic, partition, position)], max_wait=0, min_bytes=0)
                answer = leader.call("Fetch", 12, **wants)
                return answer if answer == calls.CLOSED else answer["Responses"][0]["Partitions"][0]

            answer = self.settled(ask)
            assert not answer["ErrorCode"], f"{topic}-{partition} at {position}: {answer}"
            records = answer["Records"] or b""
            found += records
            position = after(records) or position
            if position >= answer["HighWatermark"]:
                aborted = answer["AbortedTransactions"] or []
                return found, [(entry["ProducerId"], entry["FirstOffset"]) for entry in aborted]

    def offsets(self, group, topic, partitions):
        topics = [{"Name": topic, "PartitionIndexes": partitions}]
        answer = self.settled(lambda: self.coordinator(group).call("OffsetFetch", 7, GroupId=group, Topics=topics))
        return [(found["PartitionIndex"], found["CommittedOffset"]) for found in answer["Topics"][0]["Partitions"]]

    def commit(self, group, topic, partitions, offset):
        partitions = [{"PartitionIndex": index, "CommittedOffset": offset} for index in partitions]
        topics = [{"Name": topic, "Partitions": partitions}]
        fields = {"GroupId": group, "GenerationIdOrMemberEpoch": -1, "Topics": topics}

        def ask():
            answer = self.coordinator(group).call("OffsetCommit", 7, **fields)
            return answer if answer == calls.CLOSED else answer["Topics"][0]["Partitions"][0]

        assert not self.settled(ask)["ErrorCode"]

    def coordinator(self, key):
        answer = self.settled(lambda: self.anyone().call("FindCoordinator", 3, Key=key, KeyType=0))
        return self.at(answer["NodeId"])

    def anyone(self):
        alive = [node.number for node in self.cluster.brokers if node.is_alive()]
        return self.at(alive[0])

    def topics(self):
        answer = self.settled(lambda: self.anyone().call("Metadata", 12, Topics=None))
        return sorted((topic["Name"], topic["TopicId"]) for topic in answer["Topics"] if not topic["IsInternal"])


def after(records):
    """The offset after the last batch."""
    at, offset = 0, None
    while at < len(records):
        offset = int.from_bytes(records[at : at + 8], "big") + int.from_bytes(records[at + 23 : at + 27], "big") + 1
        at += 12 + int.from_bytes(records[at + 8 : at + 12], "big")
    return offset
