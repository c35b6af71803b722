#!/usr/bin/env python3
"""A worker of a share group. Start as many as you like, however few partitions the topic has.

usage: worker.py HOST:PORT TOPIC GROUP          (pip install 'confluent-kafka>=2.16')

Each record is a job. Here its value is a number of milliseconds to sleep. A job may be done twice after a crash.
"""
import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer


def work(record):
    time.sleep(int(record.value() or b"") / 1000)
    print("worked", record.partition(), record.offset(), flush=True)


def outcome(record):
    try:
        work(record)
        return AcknowledgeType.ACCEPT
    except ValueError:
        # No further attempt can succeed. The record becomes a dead letter.
        return AcknowledgeType.REJECT
    except OSError:
        # Another attempt may succeed, here or in another worker.
        return AcknowledgeType.RELEASE


def main(broker, topic, group):
    settings = {
        "bootstrap.servers": broker,
        "group.id": group,
        "share.acknowledgement.mode": "explicit",
        # Further jobs would wait for the first, while their locks run and other workers are idle. Raise it for quick jobs.
        "max.poll.records": 1,
    }
    with ShareConsumer(settings) as consumer:
        consumer.subscribe([topic])
        while True:
            try:
                for record in consumer.poll(1.0):
                    if record.error() is None:
                        consumer.acknowledge(record, outcome(record))
                for partition, error in consumer.commit_sync().items():
                    if error:
                        print("jobs of", partition, "may come again:", error, file=sys.stderr)
            except KafkaException as error:
                if error.args[0].fatal():
                    raise
                print(error, file=sys.stderr)


if __name__ == "__main__":
    main(*sys.argv[1:])
