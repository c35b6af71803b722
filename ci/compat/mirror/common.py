"""What the tests of mirrors share. Records are written and read with librdkafka, never with Ringlog's commands."""

import contextlib
import json
import re
import shlex
import subprocess
import sys
import time

from cluster import RINGLOG, ROOT, wait_for
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import languages

QUIET = {"log_level": 0}


def ringlog(bootstrap, *words, check=True):
    done = subprocess.run([RINGLOG, *map(str, words), "--bootstrap", bootstrap], capture_output=True, text=True,
                          stdin=subprocess.DEVNULL)
    assert done.returncode == 0 or not check, f"ringlog {' '.join(map(str, words))}:\n{done.stdout}{done.stderr}"
    return done


def status(bootstrap, *words):
    return json.loads(ringlog(bootstrap, "mirror", "status", "old", "--json", *words, check=False).stdout or "{}")


def positions(bootstrap, group):
    """The committed offsets of a group, or the start offsets of a share group."""
    found = json.loads(ringlog(bootstrap, "group", "describe", group, "--json", check=False).stdout or "{}")
    return {(it["topic"], it["partition"]): it.get("committed", it.get("start_offset")) for it in found.get("offsets", ())}


def wait_until_copied(bootstrap, topics, seconds=120):
    def has_all():
        found = status(bootstrap)
        listed = found.get("topics", ())
        has_ended = all((it["state"], it["copy"]) == ("promoted", "complete") for it in listed)
        return len(listed) == topics and found["lag"] == (None if has_ended else 0)
    try:
        wait_for("the copy has caught up", has_all, seconds, 0.2)
    except AssertionError:
        print(ringlog(bootstrap, "mirror", "status", "old", "--partitions", check=False).stdout, file=sys.stderr)
        raise


def follow(section, source, copy, topics):
    """Runs the commands of a section of docs/guide/from-kafka.md."""
    text = re.search(rf"^## {section}\..*?(?=^## |\Z)", (ROOT / "docs/guide/from-kafka.md").read_text(), re.M | re.S)[0]
    lines = [line.strip() for block in re.findall(r"```sh\n(.*?)```", text, re.S) for line in block.strip().splitlines()]
    assert lines, f"section {section} has no commands"
    for line in lines:
        print("$", line, flush=True)
        words = shlex.split(line.replace("kafka:9092", source).replace("ringlog:9092", copy), comments=True)
        if words[1:3] == ["mirror", "status"]:
            wait_until_copied(copy, topics)
        subprocess.run([RINGLOG, *words[1:]], check=True, stdin=subprocess.DEVNULL)


def create_topics(bootstrap, topics, replicas=1, client=None):
    """`topics` has the number of partitions and the settings by name."""
    admin = AdminClient({"bootstrap.servers": bootstrap, **QUIET, **(client or {})})
    wanted = [NewTopic(name, count, replicas, config=settings) for name, (count, settings) in topics.items()]
    for result in admin.create_topics(wanted, request_timeout=120, operation_timeout=100).values():
        result.result()


def write_numbers(bootstrap, topic, numbers):
    """Writes to three partitions in turn."""
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, **QUIET})
    for number in numbers:
        producer.produce(topic, str(number), partition=number % 3)
    assert producer.flush(60) == 0


def read_topic(bootstrap, topic, isolation="read_uncommitted"):
    """All that a consumer can see of each record, by partition and offset."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "judge", "enable.auto.commit": False, **QUIET,
                         "isolation.level": isolation, "enable.partition.eof": True, "check.crcs": True,
                         "fetch.wait.max.ms": 10, "fetch.queue.backoff.ms": 10})
    unread, records = set(consumer.list_topics(topic, 30).topics[topic].partitions), {}
    assert unread, f"{bootstrap} has no topic {topic}"
    consumer.assign([TopicPartition(topic, partition, -2) for partition in unread])
    until = time.monotonic() + 120
    while unread:
        assert time.monotonic() < until, f"{topic} can't be read to its end at {bootstrap}"
        for it in consumer.consume(5000, 0.05):
            if not it.error():
                records[it.partition(), it.offset()] = (it.key(), it.value(), it.timestamp(), it.headers(), it.leader_epoch())
            elif it.error().code() == KafkaError._PARTITION_EOF:
                unread.discard(it.partition())
            else:
                raise KafkaException(it.error())
    consumer.close()
    return records


def member_command(client):
    """The command of a group member, without ADDRESS TOPIC GROUP. Java's client is the one of the broker's release."""
    if client.startswith("java"):
        return [*languages.java("Member", "broker"), "consumer" if client.endswith("848") else "classic"]
    if client in languages.COMMANDS:
        return languages.COMMANDS[client]()
    return [sys.executable, str(ROOT / "ci/compat/clients/member.py"), client]


class Client:
    """A client in a process of its own, whose output goes to a file."""

    def __init__(self, stack, command, path):
        self.path = path
        with open(path, "ab") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=output, stdin=subprocess.DEVNULL)
        stack.callback(self.kill)

    def numbers(self, word):
        """The last words of the complete lines that begin with a word."""
        lines = self.path.read_text(errors="replace").split("\n")[:-1]
        return [int(line.split()[-1]) for line in lines if line.startswith(f"{word} ")]

    def last_words(self):
        lines = self.path.read_text(errors="replace").splitlines()
        return " / ".join([line for line in lines if not line.startswith(("read ", "acked ", "\tat "))][-3:])

    def stop(self):
        self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(60)
        self.kill()

    def kill(self):
        self.process.kill()
        self.process.wait()
