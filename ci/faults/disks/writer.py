"""Writes numbered records with librdkafka until its input is closed. Arguments: BOOTSTRAP PARTITIONS.

Each partition of the topic `apart` has a producer of its own. One producer writes to all partitions of `together`, so its
requests mix the disks. A line for each record says when it was handed to the producer, and when it was acknowledged.
"""
import functools
import itertools
import select
import sys
import time

from confluent_kafka import Producer

SERVERS, PARTITIONS = sys.argv[1], int(sys.argv[2])
SETTINGS = {"bootstrap.servers": SERVERS, "acks": "all", "enable.idempotence": True}


def report(began, error, record):
    times = f"{began} {time.monotonic()}"
    print(f"failed {error}" if error else f"{record.topic()} {record.partition()} {record.key().decode()} {times}")


shared = Producer(SETTINGS)
producers = {(topic, index): shared if topic == "together" else Producer(SETTINGS)
             for topic in ("apart", "together") for index in range(PARTITIONS)}
for number in itertools.count():
    for (topic, index), producer in producers.items():
        producer.produce(topic, bytes(1000), str(number), index, on_delivery=functools.partial(report, time.monotonic()))
        producer.poll(0)
    sys.stdout.flush()
    if select.select([sys.stdin], [], [], 0.04)[0]:
        break
deadline = time.monotonic() + 60
sys.exit(any(producer.flush(max(0, deadline - time.monotonic())) for producer in producers.values()))
