"""Copies three brokers of Apache Kafka to three of Ringlog while brokers on both sides are killed, and promotes the copy.

The source has idempotent and transactional producers in all codecs, aborted transactions, compaction and DeleteRecords.
In the end librdkafka must find the same records at the same offsets, in both isolation levels. KAFKA_JARS names a folder
with the jars of another release of Apache Kafka.
"""

import argparse
import contextlib
import itertools
import random
import threading
import time

from cluster import Cluster, wait_for
from common import QUIET, create_topics, read_topic, ringlog, status, wait_until_copied
from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "2000", "min.cleanable.dirty.ratio": "0.01"}
TOPICS = {"events": (4, {}), "trimmed": (2, {}), "table": (2, COMPACTED),
          "stamped": (1, {"message.timestamp.type": "LogAppendTime", "compression.type": "zstd"})}
KAFKA = {"log.cleaner.backoff.ms": 1000, "log.cleaner.dedupe.buffer.size": 8 << 20, "min.insync.replicas": 2,
         "transaction.state.log.min.isr": 2, "broker.session.timeout.ms": 6000, "broker.heartbeat.interval.ms": 1000}


def write_some(producer):
    for _ in range(random.randint(1, 20)):
        value = None if random.random() < 0.05 else str(random.random()) * random.randint(1, 20)
        producer.produce(random.choice(list(TOPICS)), value, str(random.randrange(200)), headers={"h": "v"})
    producer.poll(0)
    time.sleep(0.05)


def produce(bootstrap, codec, is_transactional, stop):
    settings = {"bootstrap.servers": bootstrap, "compression.type": codec, "enable.idempotence": True, **QUIET}
    producer = None
    while not stop.is_set() or not producer:
        try:
            if not producer:
                producer = Producer({**settings, **({"transactional.id": codec} if is_transactional else {})})
                if is_transactional:
                    producer.init_transactions(60)
            if not is_transactional:
                write_some(producer)
                continue
            producer.begin_transaction()
            write_some(producer)
            producer.flush(60)
            (producer.commit_transaction if random.random() < 0.7 else producer.abort_transaction)(60)
        except (KafkaException, SystemError):
            # The next producer with this ID ends the transaction.
            producer = None
    assert producer.flush(120) == 0


def trim(source, copy):
    """Deletes records that were copied, up to an offset that may lie inside a batch."""
    ends = [it for it in status(copy.bootstrap, "--partitions").get("partitions", ()) if it["topic"] == "trimmed"]
    wanted = [TopicPartition("trimmed", it["partition"], (it["copied_end"] or 0) // 2) for it in ends]
    admin = AdminClient({"bootstrap.servers": source.bootstrap, **QUIET})
    for result in (admin.delete_records(wanted, request_timeout=10) if wanted else {}).values():
        with contextlib.suppress(KafkaException):
            result.result()


def compare(source, copy):
    for topic, isolation in itertools.product(TOPICS, ["read_uncommitted", "read_committed"]):
        there, here = (read_topic(it.bootstrap, topic, isolation) for it in (source, copy))
        if topic == "table":
            # Each side compacts by itself.
            assert all(here[place] == there[place] for place in here.keys() & there.keys()), "table: records differ"
            latest = [{record[0]: place for place, record in sorted(it.items())} for it in (here, there)]
            assert isolation == "read_uncommitted" or latest[0] == latest[1], "table: the latest records differ"
        else:
            assert here == there, f"{topic}: {len(here)} and {len(there)}, {sorted(here.keys() ^ there.keys())[:5]}"
        print(f"== {topic}, {isolation}: {len(here)} records here and {len(there)} at the source agree", flush=True)
        assert len(there) > 100


def check_refusal(source, copy):
    producer = Producer({"bootstrap.servers": source.bootstrap, "transactional.id": "forgotten", **QUIET})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("events", "open")
    producer.flush(60)
    refused = ringlog(copy.bootstrap, "mirror", "promote", "old", "--timeout", "5s", check=False)
    assert refused.returncode == 1 and "the producer forgotten" in refused.stdout, refused
    producer.abort_transaction(60)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=6)
    options, stop = parser.parse_args(), threading.Event()
    with Cluster(settings=KAFKA, is_kafka=True) as source, Cluster(settings={"shards": 2}) as copy:
        for node in source.nodes:
            node.start()
        copy.start()
        wait_for("Kafka has started", lambda: len(source.metadata().brokers) == 3, 180)
        create_topics(source.bootstrap, TOPICS, 3)
        writers = [threading.Thread(target=produce, args=(source.bootstrap, *kind, stop), daemon=True)
                   for kind in itertools.product(CODECS, [False, True])]
        for writer in writers:
            writer.start()
        time.sleep(8)
        ringlog(copy.bootstrap, "mirror", "create", "old", "--source", source.bootstrap)
        for cluster in itertools.islice(itertools.cycle([source, copy]), options.kills):
            time.sleep(3)
            trim(source, copy)
            node = random.choice(cluster.nodes)
            print(f"-- {'Kafka' if node.is_kafka else 'Ringlog'} {node.number} is killed", flush=True)
            node.kill()
            time.sleep(random.uniform(0, 8))
            node.start()
            wait_for("the broker is back", lambda: len(cluster.metadata().brokers) == 3, 120)
        for cluster, topic in itertools.product([source, copy], TOPICS):
            cluster.in_sync(topic)
        stop.set()
        for writer in writers:
            writer.join()
        wait_until_copied(copy.bootstrap, len(TOPICS))
        check_refusal(source, copy)
        print(ringlog(copy.bootstrap, "mirror", "promote", "old").stdout)
        compare(source, copy)
        print(ringlog(copy.bootstrap, "mirror", "verify", "old").stdout)


main()
