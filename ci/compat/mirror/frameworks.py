"""Moves Flink with exactly-once, Kafka Connect and a share group from Apache Kafka, as docs/from-kafka.md tells them to.

Each stops at the source with records left to read, and goes on at Ringlog. No record may be repeated or missed.
"""

import argparse
import contextlib
import functools
import json
import subprocess
import time
import urllib.request

from cluster import ROOT, Broker, reserve_ports, wait_for
from common import QUIET, Client, create_topics, read_topic, ringlog, wait_until_copied
from confluent_kafka import Producer

import languages

STEP, CHECKPOINT_S = 1000, 1


def numbers(steps):
    return list(range(steps * STEP))


def write(bootstrap, topic, step):
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, **QUIET})
    for number in numbers(step + 1)[-STEP:]:
        producer.produce(topic, str(number), partition=number % 3)
    assert producer.flush(60) == 0


def stored(bootstrap, topic):
    return sorted(int(it[1]) for it in read_topic(bootstrap, topic, "read_committed").values())


def expect(client, what, read, steps):
    """Waits until `read` returns as many numbers as the steps have. They must be the right ones."""
    with contextlib.suppress(AssertionError):
        wait_for(what, lambda: len(read()) >= steps * STEP or client.process.poll() is not None, 180, 0.5)
    found = read()
    assert found == numbers(steps), f"{what}: {len(found)} of {steps * STEP} numbers; {client.last_words()}"


def move(kafka, copy, topics):
    ringlog(copy.address, "mirror", "create", "old", "--source", kafka.address)
    wait_until_copied(copy.address, topics)
    ringlog(copy.address, "mirror", "promote", "old")


def flink(stack, kafka, copy, is_busy):
    """The savepoint of a busy job has a transaction, which the sink would commit again at the new cluster."""
    folder, java = copy.folder / "flink", languages.java(None, "flink-job")
    subprocess.run(["javac", "-proc:none", "-cp", java[-1], "-d", folder,
                    ROOT / "ci/compat/clients/java/flink-job/FlinkCopy.java"], check=True)

    def start(broker, options, *savepoint):
        words = [*java[:-2], "-Xmx768m", f"-Djava.io.tmpdir={folder}", *options, "-cp", f"{folder}:{java[-1]}", "FlinkCopy"]
        return Client(stack, [*words, broker.address, folder, "EXACTLY_ONCE", "INCREMENTING", *savepoint], folder / "log")

    create_topics(kafka.address, {"input": (3, {}), "output": (3, {})})
    write(kafka.address, "input", 0)
    job = start(kafka, [])
    expect(job, "Flink copies at the source", lambda: stored(kafka.address, "output"), 1)
    write(kafka.address, "input", 1)
    if not is_busy:
        expect(job, "Flink reads to the end", lambda: stored(kafka.address, "output"), 2)
        time.sleep(2 * CHECKPOINT_S)
    (folder / "stop").touch()
    assert job.process.wait(120) == 0, job.last_words()
    write(kafka.address, "input", 2)
    move(kafka, copy, topics=2)
    write(copy.address, "input", 3)
    job = start(copy, ["-Dsink=moved"] * is_busy, next(folder.glob("savepoints/*")))
    expect(job, "Flink goes on", lambda: stored(copy.address, "output"), 4)


def connect(stack, kafka, copy):
    folder, port, kinds = copy.folder, reserve_ports(), ["config", "offset", "status"]

    def start(broker):
        lines = [f"bootstrap.servers={broker.address}", "group.id=connect", f"listeners=http://127.0.0.1:{port}",
                 "exactly.once.source.support=enabled", "consumer.isolation.level=read_committed", "offset.flush.interval.ms=500",
                 *(f"{it}.converter=org.apache.kafka.connect.storage.StringConverter" for it in ["key", "value"]),
                 *(f"{it}.storage.topic=connect-{it}\n{it}.storage.replication.factor=1" for it in kinds)]
        (folder / "worker").write_text("\n".join(lines))
        words = [*languages.java(None, "connectors"), "org.apache.kafka.connect.cli.ConnectDistributed", folder / "worker"]
        return Client(stack, words, folder / "worker.log")

    def is_created(name, settings):
        body = json.dumps({"connector.class": f"FileStream{name.title()}", "file": str(folder / name), **settings})
        request = urllib.request.Request(f"http://127.0.0.1:{port}/connectors/{name}/config", body.encode(),
                                         {"Content-Type": "application/json"}, method="PUT")
        with contextlib.suppress(OSError):
            return urllib.request.urlopen(request, timeout=60)

    def feed(step):
        with open(folder / "source", "a") as file:
            file.writelines(f"{number}\n" for number in numbers(step + 1)[-STEP:])

    def arrived():
        return sorted(map(int, (folder / "sink").read_text().split()))

    create_topics(kafka.address, {"lines": (3, {})})
    (folder / "sink").touch()
    feed(0)
    worker = start(kafka)
    wait_for("the source is created", lambda: is_created("source", {"topic": "lines"}), 120, 0.5)
    wait_for("the sink is created", lambda: is_created("sink", {"topics": "lines"}), 120, 0.5)
    expect(worker, "Connect copies at the source", arrived, 1)
    worker.stop()
    feed(1)
    move(kafka, copy, topics=4)
    expect(start(copy), "Connect goes on with its connectors", arrived, 2)
    assert stored(copy.address, "lines") == numbers(2)


def queue(stack, kafka, copy):
    def work(broker, count):
        done = ringlog(broker.address, "consume", "jobs", "--share", "workers", "-n", count)
        return sorted(map(int, done.stdout.split()))

    create_topics(kafka.address, {"jobs": (3, {})})
    ringlog(kafka.address, "group", "reset", "workers", "--share", "--topic", "jobs", "--to", "earliest")
    write(kafka.address, "jobs", 0)
    done = work(kafka, STEP)
    move(kafka, copy, topics=1)
    write(copy.address, "jobs", 1)
    assert done + work(copy, STEP) == numbers(2)


def main():
    cases = {"flink-idle": functools.partial(flink, is_busy=False), "flink-busy": functools.partial(flink, is_busy=True),
             "connect": connect, "queue": queue}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", default=list(cases), help=", ".join(cases))
    for name in parser.parse_args().cases:
        with Broker(is_kafka=True) as kafka, Broker() as copy, contextlib.ExitStack() as stack:
            cases[name](stack, kafka, copy)
        print(f"== {name}: no record repeated or missed", flush=True)


main()
