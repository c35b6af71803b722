"""Checks the bounds of a mirror of Apache Kafka.

memory      A backlog of ten times memory.bytes, in large batches and many partitions, is copied to three brokers, of which
            one stands still for a while. The resident memory of each must stay below memory.bytes + 128 MiB.
throttle    A broker with two shards copies no more than its throttle allows.
retention   The source's retention deletes segments all the time. The copy never stops, and its start follows.
"""

import argparse
import pathlib
import random
import re
import signal
import time

from cluster import Broker, Cluster, wait_for
from common import QUIET, create_topics, read_topic, ringlog, status, wait_until_copied
from confluent_kafka import Producer

MEMORY_MIB, MARGIN_MIB = 128, 128


def fill(kafka, topic, partitions, size, count):
    create_topics(kafka.address, {topic: (partitions, {})})
    producer, value = Producer({"bootstrap.servers": kafka.address, **QUIET}), random.randbytes(size)
    for number in range(count):
        producer.produce(topic, value, partition=number % partitions)
        if number % 100 == 99:
            producer.flush()
    producer.flush()


def create(kafka, bootstrap, topic, *words):
    ringlog(bootstrap, "mirror", "create", "old", "--source", kafka.address, "--topics", topic, *words)


def copied(bootstrap):
    return sum(it["copied_end"] or 0 for it in status(bootstrap, "--partitions").get("partitions", ()))


def memory(kafka):
    size = 900_000
    fill(kafka, "large", 300, size, 10 * (MEMORY_MIB << 20) // size)
    with Cluster(settings={"memory.bytes": MEMORY_MIB << 20, "shards": 2}) as copy:
        create(kafka, copy.start().bootstrap, "large", "--replicas", 3)
        wait_for("the copy has begun", lambda: copied(copy.bootstrap))
        copy.node(3).signal(signal.SIGSTOP)
        time.sleep(10)
        copy.node(3).signal(signal.SIGCONT)
        wait_until_copied(copy.bootstrap, 1, 600)
        copy.in_sync("large")
        reports = [pathlib.Path(f"/proc/{node.process.pid}/status").read_text() for node in copy.nodes]
        peak = max(int(re.search(r"VmHWM:\s*(\d+)", it)[1]) >> 10 for it in reports)
        print(f"== at most {peak} MiB resident, with memory.bytes of {MEMORY_MIB} MiB", flush=True)
        assert peak < MEMORY_MIB + MARGIN_MIB


def throttle(kafka):
    size, count, rate = 10_000, 10_000, 5_000_000
    fill(kafka, "slow", 16, size, count)
    with Broker({"shards": 2}) as copy:
        began = time.monotonic()
        create(kafka, copy.address, "slow", "--throttle", rate)
        wait_for("all is copied", lambda: copied(copy.address) == count, 120, 0.2)
        share = size * count / (time.monotonic() - began) / rate
        print(f"== {share:.2f} of the throttle", flush=True)
        assert share < 1.1


def retention(kafka):
    create_topics(kafka.address, {"brief": (4, {"retention.ms": "5000", "segment.ms": "1000"})})
    producer, value = Producer({"bootstrap.servers": kafka.address, **QUIET}), random.randbytes(1000)

    def write_for(seconds):
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            for _ in range(100):
                producer.produce("brief", value, key=random.randbytes(4))
            # Records that queue for a slow Kafka have expired when they arrive, and it deletes them before any fetch.
            producer.flush()
            time.sleep(0.2)

    with Broker() as copy:
        write_for(8)
        create(kafka, copy.address, "brief")
        write_for(20)
        ringlog(kafka.address, "topic", "alter", "brief", "--set", "retention.ms=86400000")
        write_for(2)
        wait_for("the copy has the same records", lambda: read_topic(copy.address, "brief") == read_topic(kafka.address, "brief"))
        ringlog(copy.address, "mirror", "promote", "old")
        offsets = [offset for _, offset in read_topic(copy.address, "brief")]
        print(f"== the copy has the source's offsets {min(offsets)} to {max(offsets)}", flush=True)
        assert min(offsets) > max(offsets) / 2


def main():
    cases = {"memory": memory, "throttle": throttle, "retention": retention}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", default=list(cases))
    names = parser.parse_args().cases
    with Broker({"log.retention.check.interval.ms": 500, "log.initial.task.delay.ms": 0}, is_kafka=True) as kafka:
        for name in names:
            cases[name](kafka)


main()
