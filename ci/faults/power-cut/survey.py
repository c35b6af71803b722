"""Reads what a cluster has after a power cut, as a client sees it."""

import collections
import contextlib
import time

from confluent_kafka import (Consumer, ConsumerGroupTopicPartitions, KafkaError, KafkaException, Producer,
                             TopicPartition)
from confluent_kafka.admin import AdminClient, ConfigResource, ResourceType

from cluster import wait_for

SECONDS_MAX = 60
TRANSACTIONAL_ID = "writer"

Record = collections.namedtuple("Record", "key value")
# `records` has a Record for each offset that a consumer gets.
Log = collections.namedtuple("Log", "start end records")


def client_settings(cluster):
    """The clients retry soon, because otherwise their pauses would take most of the time."""
    return {"bootstrap.servers": cluster.bootstrap, "log_level": 0, "retry.backoff.ms": 10, "retry.backoff.max.ms": 100,
            "reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 200, "metadata.recovery.strategy": "none"}


def send(producer, topic, value, partition=0, key=None):
    """Writes one record, and returns its offset."""
    answers = []
    producer.produce(topic, value, key, partition, on_delivery=lambda *answer: answers.append(answer))
    producer.flush(SECONDS_MAX)
    error, message = answers[0] if answers else (KafkaError(KafkaError._TIMED_OUT), None)
    if error:
        raise KafkaException(error)
    return message.offset()


def topics_of(admin):
    """The partitions of each topic, or None if no broker answers."""
    with contextlib.suppress(KafkaException):
        return {name: topic.partitions for name, topic in admin.list_topics(timeout=2).topics.items()}


def wait_until_whole(cluster, admin):
    """Returns the topics when all brokers are registered and all replicas are in sync."""
    def whole():
        for node in cluster.nodes:
            assert node.is_alive(), f"broker {node.number} has ended"
        with contextlib.suppress(KafkaException):
            found = admin.list_topics(timeout=2)
            partitions = [it for topic in found.topics.values() for it in topic.partitions.values()]
            is_in_sync = all(it.leader > 0 and len(it.isrs) == len(it.replicas) for it in partitions)
            return len(found.brokers) == len(cluster.nodes) and is_in_sync and found

    return wait_for("all replicas are in sync", whole, SECONDS_MAX).topics


class Survey:
    """`logs` has the Log of each (topic, partition)."""

    def __init__(self, cluster):
        self.settings = client_settings(cluster)
        self.admin = AdminClient(self.settings)
        self.topics = {name: it for name, it in wait_until_whole(cluster, self.admin).items() if name[:2] != "__"}
        self.producer = Producer({**self.settings, "enable.idempotence": True, "linger.ms": 0})
        # This ends the transaction that the cut has left open, which would hide the records after it.
        self.transactional = Producer({**self.settings, "transactional.id": TRANSACTIONAL_ID})
        # Without a connection, the producer would try again only after half a second.
        self.transactional.list_topics(timeout=SECONDS_MAX)
        self.transactional.init_transactions(SECONDS_MAX)
        reading = {"group.id": "survey", "enable.auto.commit": False, "isolation.level": "read_committed",
                   "enable.partition.eof": True, "auto.offset.reset": "error", "check.crcs": True,
                   "fetch.wait.max.ms": 10, "fetch.queue.backoff.ms": 10}
        with contextlib.closing(Consumer({**self.settings, **reading})) as consumer:
            places = [(name, partition) for name, topic in self.topics.items() for partition in topic.partitions]
            edges = lambda place: consumer.get_watermark_offsets(TopicPartition(*place), SECONDS_MAX)
            self.logs = {place: Log(*edges(place), {}) for place in places}
            self.read(consumer)

    def read(self, consumer):
        consumer.assign([TopicPartition(*place, log.start) for place, log in self.logs.items()])
        unread, until = set(self.logs), time.monotonic() + SECONDS_MAX
        while unread:
            assert time.monotonic() < until, f"{sorted(unread)} can't be read to the end"
            for message in consumer.consume(1000, 0.02):
                place, error = (message.topic(), message.partition()), message.error()
                if error:
                    assert error.code() == KafkaError._PARTITION_EOF, f"{place} can't be read: {error}"
                    unread.discard(place)
                    continue
                records = self.logs[place].records
                assert message.offset() > next(reversed(records), -1), f"the offsets of {place} go back"
                records[message.offset()] = Record(message.key(), message.value())

    def committed_offset(self, group, topic):
        asked = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0)])
        return self.admin.list_consumer_group_offsets([asked])[group].result(SECONDS_MAX).topic_partitions[0].offset

    def setting(self, topic, key):
        resource = ConfigResource(ResourceType.TOPIC, topic)
        return self.admin.describe_configs([resource])[resource].result(SECONDS_MAX)[key].value
