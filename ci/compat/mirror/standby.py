"""Two clusters of Ringlog take turns as the primary and the standby.

rounds  Workers of a share group and a Kafka Streams application with exactly-once run under load. In each round, the primary
        is killed, the standby takes over, the mirror is reversed, and the clients return by a promotion and another reversal.
        The standby must keep each record that it had copied. Each job must be done, and each number must be counted in the
        output and in the changelog. A switch may repeat only the work since the clusters were last seen to be equal, and a
        promotion must not repeat any count.
bytes   A reversal of --bytes, of which a hundredth differs, may send at most three times the difference.
"""

import argparse
import collections
import contextlib
import itertools
import os
import random
import re
import shutil
import signal
import sys
import threading
import time
import urllib.request

from cluster import Cluster, wait_for
from common import QUIET, Client, create_topics, positions, read_topic, ringlog, wait_until_copied
from confluent_kafka import AcknowledgeType, KafkaException, Producer, ShareConsumer

import languages

INPUTS, OUTPUTS = ["jobs", "numbers"], ["counts", "tally-seen-changelog"]
TOPICS = [*INPUTS, *OUTPUTS, "tally-seen-repartition"]
# Partitions are copied independently, so any of them can be behind at a failover. A pause makes that lag certain.
BEHIND = {"nothing": [], "inputs": INPUTS, "outputs": OUTPUTS}


def work(bootstrap, brake):
    """Prints `read NUMBER` for each job until SIGTERM. While the file `brake` exists, jobs pile up."""
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    consumer = ShareConsumer({"bootstrap.servers": bootstrap, "group.id": "workers", "max.poll.records": 10,
                              "share.acknowledgement.mode": "explicit", **QUIET})
    consumer.subscribe(["jobs"])
    while not stop.is_set():
        try:
            for job in (it for it in consumer.poll(0.5) if not it.error()):
                time.sleep(0.1 * os.path.exists(brake))
                print("read", int(job.value()), flush=True)
                consumer.acknowledge(job, AcknowledgeType.ACCEPT)
            consumer.commit_sync()
        except KafkaException as error:
            print(error, flush=True)
            assert not error.args[0].fatal()
    consumer.close()


def mirror(cluster, command, *words):
    return ringlog(cluster.bootstrap, "mirror", command, "old", *words).stdout


def kill(cluster):
    for node in cluster.nodes:
        node.kill()


def reverse(old, new, topics):
    print(mirror(old, "reverse", "--source", new.bootstrap, "--yes"), flush=True)
    wait_until_copied(old.bootstrap, topics)


def values(cluster, topic):
    return {int(it[1]) for it in read_topic(cluster.bootstrap, topic).values()}


def counts(cluster, topic):
    """How often each number was processed. A repetition shows as a higher count, or as the same count once more."""
    found = collections.Counter()
    for key, value, *_ in read_topic(cluster.bootstrap, topic, "read_committed").values():
        found[int(key)] = max(found[int(key)] + 1, int(value))
    return found


def eventually(faults):
    """Waits until `faults` returns only empty sets. Its keys say what is wrong with the members of each set."""
    with contextlib.suppress(AssertionError):
        return wait_for("no fault is left", lambda: not any(faults().values()), 120, 2)
    demand(faults())


def demand(faults):
    told = [f"{len(found)} {what}, such as {sorted(found)[:5]}" for what, found in faults.items() if found]
    assert not told, "\n".join(told)


class Applications:
    """The clients, and what they had done when they last came to rest."""

    def __init__(self, stack, folder, protocol):
        self.stack, self.folder, self.protocol, self.brake = stack, folder, protocol, folder / "brake"
        self.cluster, self.clients, self.numbers = None, [], itertools.count()
        self.acked, self.settled = {topic: set() for topic in INPUTS}, collections.defaultdict(dict)
        stack.push(self.explain)

    def explain(self, failure, *_):
        for client in self.clients if failure else ():
            print(f"-- {client.path.name}: {client.last_words()}", file=sys.stderr)

    def start(self, cluster):
        worker = [sys.executable, __file__, "work", cluster.bootstrap, self.brake]
        tally = [*languages.java("Tally", "streams"), cluster.bootstrap, self.folder / "state", self.protocol]
        # A killed process leaves its copy of RocksDB's library behind.
        tally.insert(1, f"-Djava.io.tmpdir={self.folder}")
        self.brake.unlink(missing_ok=True)
        self.cluster, commands = cluster, {"tally": tally, "worker-1": worker, "worker-2": worker}
        self.clients = [Client(self.stack, command, self.folder / name) for name, command in commands.items()]

    @contextlib.contextmanager
    def load(self):
        """Writes 100 numbers a second to both inputs."""
        def note(error, record):
            if not error:
                self.acked[record.topic()].add(int(record.value()))

        def feed():
            producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "enable.idempotence": True, **QUIET})
            while not stop.wait(0.1):
                for number, topic in itertools.product(itertools.islice(self.numbers, 10), INPUTS):
                    producer.produce(topic, str(number), partition=number % 3, on_delivery=note)
                producer.poll(0)
            producer.flush(60 * self.cluster.node(1).is_alive())
            producer.purge()

        stop, thread = threading.Event(), threading.Thread(target=feed)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def jobs_done(self):
        return collections.Counter(number for worker in self.clients[1:] for number in worker.numbers("read"))

    def results(self):
        return {"jobs": self.jobs_done(), **{topic: counts(self.cluster, topic) for topic in OUTPUTS}}

    def run(self, count):
        """Waits until Kafka Streams has counted some more new numbers."""
        goal = next(self.numbers) + count
        wait_for("Kafka Streams counts", lambda: max(counts(self.cluster, "counts"), default=0) > goal, 180, 2)

    def settle(self, is_exact):
        """Waits until all work is done, and judges it. Returns how much new work was repeated."""
        with self.load():
            self.run(100)
        inputs = {topic: values(self.cluster, topic) for topic in INPUTS}
        demand({f"acknowledged {topic} are lost": self.acked[topic] - inputs[topic] for topic in INPUTS})
        ends = {("jobs", partition): offset + 1 for partition, offset in read_topic(self.cluster.bootstrap, "jobs")}
        eventually(lambda: {"queues aren't finished": ends.items() - positions(self.cluster.bootstrap, "workers").items()})
        eventually(lambda: {f"are skipped in {name}": inputs.get(name, inputs["numbers"]) - found.keys()
                            for name, found in self.results().items()})
        before, self.settled, repeated = self.settled, self.results(), {}
        for name, found in self.settled.items():
            twice = {number for number in found.keys() - before[name].keys() if found[number] > 1}
            demand({f"old results have changed in {name}": before[name].items() - found.items(),
                    f"are repeated in {name}": is_exact and name in OUTPUTS and twice})
            repeated[name] = len(twice)
        return repeated


def expect_equal(primary, standby):
    def differing(group):
        return positions(primary.bootstrap, group).items() ^ positions(standby.bootstrap, group).items()

    wait_until_copied(standby.bootstrap, len(TOPICS))
    eventually(lambda: {f"positions of {group} differ": differing(group) for group in ("workers", "tally")})
    mirror(standby, "verify")
    for what in itertools.product(INPUTS + OUTPUTS, ["read_uncommitted", "read_committed"]):
        assert read_topic(primary.bootstrap, *what) == read_topic(standby.bootstrap, *what), f"the clusters differ in {what}"


def fail_over(applications, primary, standby, behind):
    # Fast workers get beyond the end of a copy that is behind. Slow workers leave jobs waiting.
    if "jobs" not in behind:
        applications.brake.touch()
    with applications.load():
        applications.run(300)
        for topic in behind:
            mirror(standby, "pause", "--topic", topic)
        applications.run(1000)
        kill(primary)
    for client in applications.clients:
        client.kill()
    copied = {topic: read_topic(standby.bootstrap, topic) for topic in INPUTS + OUTPUTS}
    jobs, done = values(standby, "jobs"), applications.jobs_done().keys()
    assert done - jobs if "jobs" in behind else jobs - done, "the failover must come in the middle of the work"
    for topic in INPUTS:
        applications.acked[topic] = values(standby, topic)
    print(mirror(standby, "failover", "--yes"), flush=True)
    # The stores may have results that the copy of the changelog lacks.
    shutil.rmtree(applications.folder / "state")
    applications.start(standby)
    repeated = applications.settle(is_exact=False)
    for topic, records in copied.items():
        kept = read_topic(standby.bootstrap, topic)
        demand({f"copied records of {topic} are lost": [at for at, it in records.items() if kept.get(at) != it]})
    print(f"== failover with {len(jobs - done)} waiting jobs: nothing skipped; repeated: {repeated}", flush=True)


def go_back(applications, first, second):
    with applications.load():
        reverse(first.start(), second, len(TOPICS))
    applications.settle(is_exact=True)
    expect_equal(second, first)
    applications.brake.touch()
    with applications.load():
        applications.run(300)
        for client in applications.clients:
            client.stop()
    mirror(first, "promote")
    applications.start(first)
    with applications.load():
        reverse(second, first, len(TOPICS))
    repeated = applications.settle(is_exact=True)
    expect_equal(first, second)
    print(f"== return: nothing lost or skipped; repeated: {repeated}", flush=True)


def rounds(options, first, second):
    create_topics(first.bootstrap, dict.fromkeys([*INPUTS, "counts"], (3, {})), len(first.nodes))
    # The group keeps `share.auto.offset.reset=latest`, so that a lost position skips jobs.
    ringlog(first.bootstrap, "group", "reset", "workers", "--share", "--topic", "jobs", "--to", "earliest")
    mirror(second, "create", "--source", first.bootstrap)
    with contextlib.ExitStack() as stack:
        applications = Applications(stack, first.folder, options.protocol)
        applications.start(first)
        applications.settle(is_exact=True)
        expect_equal(first, second)
        for behind in options.behind:
            print(f"-- a round with {behind} behind", flush=True)
            fail_over(applications, first, second, BEHIND[behind])
            go_back(applications, first, second)


def fill(cluster, size):
    errors, value = [], random.randbytes(100_000)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, **QUIET,
                         "on_delivery": lambda error, _: errors.append(error)})
    for number in range(size // len(value)):
        producer.produce("bulk", value, str(number), partition=number % 16)
        if number % 500 == 499:
            producer.flush()
    assert producer.flush() == 0 and not any(errors)


def sent_bytes(cluster):
    """All that a single broker has sent since its start, also to commands."""
    page = urllib.request.urlopen(f"http://{cluster.node(1).settings['admin.listen']}/metrics", timeout=60).read().decode()
    return sum(map(int, re.findall(r"^ringlog_sent_bytes_total\S* (\d+)$", page, re.M)))


def reversal(options, first, second):
    differing = options.bytes // 100
    create_topics(first.bootstrap, {"bulk": (16, {})})
    fill(first, options.bytes - differing)
    mirror(second, "create", "--source", first.bootstrap)
    wait_until_copied(second.bootstrap, 1, 900)
    # Both clusters get other records at the same offsets, so their end offsets don't show the difference.
    kill(second)
    fill(first, differing)
    kill(first)
    mirror(second.start(), "failover", "--yes")
    fill(second, differing)
    before = sent_bytes(second)
    reverse(first.start(), second, 1)
    sent = sent_bytes(first) + sent_bytes(second) - before
    told = f"a reversal of {options.bytes / 1e6:.0f} MB, of which {differing / 1e6:g} MB differ, sent {sent / 1e6:.1f} MB"
    assert differing <= sent <= 3 * differing, told
    mirror(first, "verify")
    print("==", told, flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("case", choices=["rounds", "bytes"])
    parser.add_argument("--behind", nargs="+", choices=BEHIND, default=list(BEHIND), help="what lags in each round")
    parser.add_argument("--brokers", type=int, default=3, help="of each cluster in the rounds")
    parser.add_argument("--protocol", default="classic", choices=["classic", "streams"], help="that of Kafka Streams")
    parser.add_argument("--bytes", type=lambda it: int(float(it)), default=5 * 10**9, help="a multiple of 1e7")
    options = parser.parse_args()
    case, brokers = (rounds, options.brokers) if options.case == "rounds" else (reversal, 1)
    with Cluster(brokers) as first, Cluster(brokers, settings={"cluster.id": "B" * 21 + "A"}) as second:
        case(options, first.start(), second.start())


if sys.argv[1:2] == ["work"]:
    work(*sys.argv[2:])
else:
    main()
