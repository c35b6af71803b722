"""Moves Flink with exactly-once, Kafka Connect and a share group from Apache Kafka, as docs/guide/from-kafka.md tells them to.

Each stops at the source with records left to read, and goes on at Ringlog. No record may be repeated or missed,
except that a share group goes on at the start offsets that Kafka reports.
The case `registry` moves a schema registry together with Connect. It runs only if it is named, and needs `karapace`.
"""

import argparse
import contextlib
import functools
import json
import subprocess
import time
import urllib.error
import urllib.request

from cluster import RINGLOG, ROOT, Broker, reserve_ports, wait_for
from common import Client, create_topics, positions, read_topic, ringlog, wait_until_copied, write_numbers
from registries import karapace_variables

import languages

STEP, CHECKPOINT_S = 1000, 1


def numbers(steps):
    return list(range(steps * STEP))


def write(bootstrap, topic, step):
    write_numbers(bootstrap, topic, numbers(step + 1)[-STEP:])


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
    kafka.kill()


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


def rest(port, path, method="GET", body=None):
    """Returns the JSON of the response, also of an error. The result is empty while the server doesn't answer."""
    request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", body and json.dumps(body).encode(),
                                     {"Content-Type": "application/json"}, method=method)
    with contextlib.suppress(OSError, ValueError):
        try:
            return json.load(urllib.request.urlopen(request, timeout=60))
        except urllib.error.HTTPError as error:
            return json.load(error)
    return {}


def connect(stack, kafka, copy, other_topics=0):
    folder, port, kinds = copy.folder, reserve_ports(), ["config", "offset", "status"]

    def start(broker, nth):
        lines = [f"bootstrap.servers={broker.address}", "group.id=connect", f"listeners=http://127.0.0.1:{port + nth}",
                 "exactly.once.source.support=enabled", "consumer.isolation.level=read_committed", "offset.flush.interval.ms=500",
                 *(f"{it}.converter=org.apache.kafka.connect.storage.StringConverter" for it in ["key", "value"]),
                 *(f"{it}.storage.topic=connect-{it}\n{it}.storage.replication.factor=1" for it in kinds)]
        path = folder / f"worker-{nth}"
        path.write_text("\n".join(lines))
        words = [*languages.java(None, "connectors"), "org.apache.kafka.connect.cli.ConnectDistributed", path]
        return Client(stack, words, path.with_suffix(".log"))

    def is_created(name, settings):
        body = {"connector.class": f"FileStream{name.title()}", "file": str(folder / name), **settings}
        return "name" in rest(port, f"connectors/{name}/config", "PUT", body)

    def start_both(broker):
        workers = [start(broker, nth) for nth in range(2)]
        wait_for("both workers have joined", lambda: all(rest(port + nth, "health").get("status") == "healthy"
                                                         for nth in range(2)), 240, 1)
        return workers

    def each_has_a_task():
        tasks = [task for name in ("source", "sink") for task in rest(port, f"connectors/{name}/status").get("tasks", ())]
        return len({task["worker_id"] for task in tasks if task["state"] == "RUNNING"}) == 2

    def has_offsets_at_the_ends():
        source, sink = ([it["offset"] for it in rest(port, f"connectors/{name}/offsets").get("offsets", ())]
                        for name in ("source", "sink"))
        return source == [{"position": (folder / "source").stat().st_size}] and \
            sum(it["kafka_offset"] for it in sink) >= len(arrived())

    def feed(step):
        with open(folder / "source", "a") as file:
            file.writelines(f"{number}\n" for number in numbers(step + 1)[-STEP:])

    def arrived():
        return sorted(map(int, (folder / "sink").read_text().split()))

    create_topics(kafka.address, {"lines": (3, {})})
    (folder / "sink").touch()
    feed(0)
    workers = start_both(kafka)
    wait_for("the source is created", lambda: is_created("source", {"topic": "lines"}), 120, 0.5)
    wait_for("the sink is created", lambda: is_created("sink", {"topics": "lines"}), 120, 0.5)
    expect(workers[0], "Connect copies at the source", arrived, 1)
    wait_for("each worker has a task", each_has_a_task, 120, 0.5)
    wait_for("the connectors have committed", has_offsets_at_the_ends, 120, 0.5)
    for worker in workers:
        worker.stop()
    # Both connectors have work left.
    write(kafka.address, "lines", 1)
    feed(2)
    move(kafka, copy, topics=4 + other_topics)
    workers = start_both(copy)
    wait_for("each worker has a task again", each_has_a_task, 120, 0.5)
    feed(3)
    expect(workers[0], "Connect goes on with its connectors", arrived, 4)
    wait_for("the connectors commit here", has_offsets_at_the_ends, 120, 0.5)
    assert stored(copy.address, "lines") == arrived() == numbers(4)


def registry(stack, kafka, copy):
    port = reserve_ports()

    def start(broker):
        variables = [f"{name}={value}" for name, value in karapace_variables(broker.address, port).items()]
        server = Client(stack, ["env", *variables, "karapace"], copy.folder / "registry.log")

        def takes_writes():
            assert server.process.poll() is None, server.last_words()
            return "compatibility" in rest(port, "config", "PUT", {"compatibility": "BACKWARD"})
        wait_for("the registry takes writes", takes_writes, 120, 0.5)
        return server

    def register(subject, fields, kind="long"):
        schema = {"type": "record", "name": subject, "fields": [{"name": it, "type": ["null", kind], "default": None} for it in fields]}
        return rest(port, f"subjects/{subject}/versions", "POST", {"schema": json.dumps(schema)})

    def contents():
        paths = ["subjects", "subjects?deleted=true", "config/orders", *(f"schemas/ids/{it}" for it in (1, 2, 4)),
                 *(f"subjects/{it}/versions" for it in ("orders", "erased", "retired"))]
        return {path: rest(port, path) for path in paths}

    server = start(kafka)
    # A deleted subject has the highest ID, which must not be given out again.
    for number, schema in enumerate([("orders", "a"), ("orders", "ab"), ("erased", "a"), ("retired", "a")], 1):
        assert register(*schema) == {"id": number}
    for subject in ("retired", "erased", "erased?permanent=true"):
        assert rest(port, f"subjects/{subject}", "DELETE") == [1]
    assert rest(port, "config/orders", "PUT", {"compatibility": "FULL"}) == {"compatibility": "FULL"}
    before = contents()
    assert before["subjects"] == ["orders"] and all("schema" in before[f"schemas/ids/{it}"] for it in (1, 2, 4)), before
    server.stop()
    connect(stack, kafka, copy, other_topics=1)
    start(copy)
    assert contents() == before, f"{contents()} instead of {before}"
    assert register("orders", "ab") == {"id": 2}
    assert register("orders", "ab", "string").get("error_code") == 409
    assert register("orders", "abc") == {"id": 5}


def queue(stack, kafka, copy):
    def work(broker, count):
        words = [RINGLOG, "consume", "jobs", "--share", "workers", "-n", str(count), "--bootstrap", broker.address]
        return sorted(map(int, subprocess.check_output(words, timeout=120).split()))

    create_topics(kafka.address, {"jobs": (3, {})})
    ringlog(kafka.address, "group", "reset", "workers", "--share", "--topic", "jobs", "--to", "earliest")
    ringlog(kafka.address, "config", "alter", "--group", "workers", "--set", "share.record.lock.duration.ms=45000")
    for step in range(2):
        write(kafka.address, "jobs", step)
        assert work(kafka, STEP) == numbers(step + 1)[-STEP:]
    write(kafka.address, "jobs", 2)
    # Apache Kafka reports the start offset from before the last acknowledgement, so the last jobs are delivered again.
    starts, jobs = positions(kafka.address, "workers"), read_topic(kafka.address, "jobs")
    left = sorted(int(it[1]) for (partition, offset), it in jobs.items() if offset >= starts["jobs", partition])
    assert STEP <= len(left) <= 2 * STEP, starts
    move(kafka, copy, topics=1)
    settings = json.loads(ringlog(copy.address, "config", "describe", "--group", "workers", "--json").stdout)["settings"]
    assert {"name": "share.record.lock.duration.ms", "value": "45000", "source": "group"} in settings, settings
    write(copy.address, "jobs", 3)
    assert work(copy, len(left) + STEP) == left + numbers(4)[-STEP:]


def main():
    cases = {"flink-idle": functools.partial(flink, is_busy=False), "flink-busy": functools.partial(flink, is_busy=True),
             "connect": connect, "queue": queue, "registry": registry}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", default=[it for it in cases if it != "registry"], help=", ".join(cases))
    for name in parser.parse_args().cases:
        with Broker(is_kafka=True) as kafka, Broker() as copy, contextlib.ExitStack() as stack:
            cases[name](stack, kafka, copy)
        print(f"== {name}: goes on at the right records", flush=True)


main()
