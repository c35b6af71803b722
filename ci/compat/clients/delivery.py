"""Runs the programs of docs/examples against a broker. Consumers and broker are killed again and again, then the
processed records are counted. The at-least-once example must not leave out a record, and the at-most-once example must
not repeat one."""

import argparse
import collections
import random
import subprocess
import sys
import threading
import time

from cluster import ROOT, Broker

EXAMPLES = ROOT / "docs/examples"
PARTITIONS = 4
LIMIT_S = 180


class Worker:
    """The process of an example, and the records that it has processed."""

    def __init__(self, example, address, topic, worked):
        command = [sys.executable, str(EXAMPLES / f"{example}.py"), address, topic, f"g-{topic}"]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        self.worked = worked
        self.thread = threading.Thread(target=self._listen, daemon=True)
        self.thread.start()

    def _listen(self):
        for line in self.process.stdout:
            word, *rest = line.split() or [""]
            # The last line of a killed process may be cut off.
            if word == "worked" and line.endswith("\n"):
                self.worked[int(rest[2])] += 1

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.thread.join()


def produce(address, topic, records):
    from confluent_kafka import Producer
    from confluent_kafka.admin import AdminClient, NewTopic

    admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
    for made in admin.create_topics([NewTopic(topic, PARTITIONS, 1)]).values():
        made.result(30)
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True, "log_level": 0})
    for number in range(records):
        producer.produce(topic, str(number), partition=number % PARTITIONS)
        producer.poll(0)
    assert producer.flush(60) == 0, "the records could not be produced"


def committed(address, topic):
    """The number of records in the topic that are committed."""
    from confluent_kafka import Consumer, TopicPartition

    consumer = Consumer({"bootstrap.servers": address, "group.id": f"g-{topic}", "log_level": 0})
    asked = [TopicPartition(topic, nth) for nth in range(PARTITIONS)]
    offsets = [max(part.offset, 0) for part in consumer.committed(asked, timeout=30)]
    consumer.close()
    return sum(offsets)


def through(example, records, kills):
    topic, worked, random_ = example, collections.Counter(), random.Random(example)
    with Broker() as broker:
        produce(broker.address, topic, records)
        for nth in range(kills):
            worker = Worker(example, broker.address, topic, worked)
            before, deadline = worked.total(), time.monotonic() + LIMIT_S
            wanted = before + random_.randrange(1, records // (2 * kills))
            while worked.total() < wanted and time.monotonic() < deadline:
                time.sleep(0.002)
            worker.kill()
            assert worked.total() > before, f"{example}: consumer {nth} did no work"
            if nth % 3 == 2:
                broker.kill()
                broker.start()
        worker = Worker(example, broker.address, topic, worked)
        deadline = time.monotonic() + LIMIT_S
        while committed(broker.address, topic) < records:
            assert time.monotonic() < deadline, f"{example}: the remaining records weren't read"
            time.sleep(0.5)
        # The records that were committed last may still be in progress.
        quiet = -1
        while quiet != worked.total():
            quiet = worked.total()
            time.sleep(1)
        worker.kill()
    missing = records - len(worked)
    twice = worked.total() - len(worked)
    return missing, twice


def main():
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--records", type=int, default=20_000)
    arguments.add_argument("--kills", type=int, default=6)
    chosen = arguments.parse_args()
    for example in ["at_least_once", "at_most_once"]:
        missing, twice = through(example, chosen.records, chosen.kills)
        print(f"{example}: {chosen.records} records, {missing} left out, {twice} repeated", flush=True)
        wrong = missing if example == "at_least_once" else twice
        assert wrong == 0, f"{example} broke its promise"


if __name__ == "__main__":
    main()
