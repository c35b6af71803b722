"""Lets workers of all clients work while brokers and workers fail, and then judges what they have done."""
import collections
import concurrent.futures
import contextlib
import dataclasses
import itertools
import math
import random
import threading
import time

from cluster import Cluster, wait_for
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from jobs import Worker, configure_group, create_topic, jobs_of, program, ringlog

PARTITIONS, KEYS, LOCK_S, SLOWEST_MS = 3, 90, 8, 1000
CLIENTS = ["java", "librdkafka", "franz-go"]
# Order by key is only at risk if several members read each partition.
TEAMS = {"plain": CLIENTS, "ordered": [*CLIENTS, "librdkafka", "franz-go", "franz-go"]}
SETTINGS = {"min.insync.replicas": 2, "group.share.min.record.lock.duration.ms": 1000}
PLAIN = {"share.record.lock.duration.ms": LOCK_S * 1000, "share.delivery.count.limit": 10}
ORDERED = {**PLAIN, "share.order": "key", "share.delay": "header", "share.retry.backoff.ms": 100,
           "errors.deadletterqueue.topic.name": "letters"}


@dataclasses.dataclass
class Record:
    key: str
    outcome: str
    sent: float
    due: float
    produced: float = math.inf
    place: tuple = None
    leader_epoch: int = None


def produce(bootstrap, rng, stop):
    """Sends about 50 records a second until `stop` is set, and returns them."""
    producers = [Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "compression.type": codec,
                           "log_level": 0}) for codec in ("none", "gzip", "lz4")]
    records = []

    def note(record):
        def callback(error, message):
            if not error:
                record.produced, record.place = time.time(), (message.partition(), message.offset())
        return callback

    while not stop.wait(0.15):
        producer = rng.choice(producers)
        for _ in range(rng.randint(1, 15)):
            millis = rng.randint(300, SLOWEST_MS) if rng.random() < 0.03 else rng.randint(0, 5)
            due_ms = int(time.time() * 1000) + rng.randint(0, 2000) if rng.random() < 0.05 else 0
            (outcome,) = rng.choices(["accept", "release", "reject"], [92, 5, 3])
            record = Record(f"key-{rng.randrange(KEYS)}", outcome, time.time(), due_ms / 1000)
            # librdkafka sends a batch uncompressed unless it shrinks, so the value has padding.
            producer.produce("jobs", f"{millis} {outcome} {len(records)} {'.' * 100}", record.key, on_delivery=note(record),
                             headers={"deliver-at": str(due_ms)} if due_ms else {})
            records.append(record)
        for producer in producers:
            producer.poll(0)
    assert not any([producer.flush(120) for producer in producers]), "records are still unanswered"
    return records


def read(bootstrap, topic, partitions):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "enable.auto.commit": False,
                         "enable.partition.eof": True, "log_level": 0})
    with contextlib.closing(consumer):
        consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(partitions)])
        messages, ended = [], set()
        while len(ended) < partitions:
            message = consumer.poll(60)
            assert message is not None, f"{topic} can't be read"
            if not message.error():
                messages.append(message)
            elif message.error().name() == "_PARTITION_EOF":
                ended.add(message.partition())
        return messages


class Faults:
    """Each fault is over when its method returns."""

    KINDS = ["kill_broker", "stop_broker", "elect", "maintenance", "move", "kill_worker"]

    def __init__(self, cluster, rng, workers, hire):
        self.cluster, self.rng, self.workers, self.hire = cluster, rng, workers, hire

    def command(self, *words):
        ringlog(self.cluster.bootstrap, "cluster", *words)

    def pick(self):
        """Returns a partition, its leader, and the two other brokers."""
        self.cluster.in_sync("jobs")
        index = self.rng.randrange(PARTITIONS)
        leader = wait_for("the partition has a leader", lambda: next(
            (it.leader for it in self.cluster.metadata("jobs").partitions[index:index + 1] if it.leader > 0), None))
        return f"jobs:{index}", leader, self.rng.sample(sorted({1, 2, 3} - {leader}), 2)

    def restart(self, end):
        node = self.cluster.node(self.pick()[1])
        self.command("safe-to-stop", node.number)
        end(node)
        time.sleep(self.rng.uniform(0.5, 3))
        node.start()

    def kill_broker(self):
        self.restart(lambda node: node.kill())

    def stop_broker(self):
        self.restart(lambda node: node.stop())

    def elect(self):
        partition, leader, others = self.pick()
        self.command("move", partition, "--to", f"{others[0]},{others[1]},{leader}")
        self.command("elect", "--topic", partition)

    def maintenance(self):
        leader = self.pick()[1]
        self.command("maintenance", "on", leader)
        self.command("maintenance", "off", leader)

    def move(self):
        """Takes the partition away from its leader, which then has to copy it anew."""
        partition, _, others = self.pick()
        ringlog(self.cluster.bootstrap, "topic", "alter", "jobs", "--replicas", 2)
        self.command("move", partition, "--to", f"{others[0]},{others[1]}")
        ringlog(self.cluster.bootstrap, "topic", "alter", "jobs", "--replicas", 3)

    def kill_worker(self):
        for group in TEAMS:
            worker = self.rng.choice([it for it in self.workers if it.group == group and it.killed == math.inf])
            worker.kill()
            self.hire(worker.client, group)

    def run(self, seconds):
        """Goes on beyond `seconds` until each kind has happened, and returns how often."""
        counts, until = collections.Counter(), time.monotonic() + seconds
        for kind in (kind for _ in itertools.count() for kind in self.rng.sample(self.KINDS, len(self.KINDS))):
            if time.monotonic() > until and len(counts) == len(self.KINDS):
                return counts
            with open(self.cluster.folder / "faults.log", "a") as log:
                print(f"{time.time():.3f} {kind}", file=log)
            getattr(self, kind)()
            counts[kind] += 1
            time.sleep(self.rng.uniform(0.5, 2))


def leader_changes(log):
    """The times between which each partition has begun a leader epoch. `log` is in the order of the offsets."""
    records = sorted(log.items())
    return [(place[0], before.sent, after.produced) for (place, before), (other, after) in zip(records, records[1:])
            if place[0] == other[0] and before.leader_epoch != after.leader_epoch]


def judge(group, log, jobs, letters):
    """Yields the kind and the evidence of each broken promise."""
    is_ordered, changes = group == "ordered", leader_changes(log)
    attempts, by_key = collections.defaultdict(list), collections.defaultdict(list)
    for job in jobs:
        attempts[job.place].append(job)
        by_key[log[job.place].key].append(job)

    # Clients fetch in the background, so a worker doesn't know when its lock began. This is the earliest possible time.
    available, freed = {}, collections.defaultdict(float)
    for place, record in sorted(log.items()):
        available[place] = max(record.sent, record.due, freed[record.key]) if is_ordered else record.sent
        freed[record.key] = min((job.end for job in attempts[place]), default=available[place])

    def may_have_run_out(job, at):
        return available[job.place] + LOCK_S <= at

    def may_be_from_former_leader(job, at):
        return any(index == job.place[0] and begin < at and end > log[job.place].sent for index, begin, end in changes)

    for place, record in log.items():
        outcomes = {job.outcome for job in attempts[place]}
        if not outcomes & {"accept", "reject"} and place not in letters:
            yield "lost", record
        if is_ordered and record.outcome == "reject" and place not in letters:
            yield "no letter", record
        for done in (job for job in attempts[place] if (job.outcome, job.answer) == ("accept", "ok")):
            if place in letters:
                yield "a letter for an accepted record", done
            for job in (job for job in attempts[place] if job.start > done.answered):
                # The worker may have got the record before the other one did.
                is_excused = not is_ordered and may_be_from_former_leader(job, done.answered)
                if not is_excused and not may_have_run_out(job, done.start):
                    yield "done again", (done, job)
    if not is_ordered:
        return
    yield from (("early", job) for job in jobs if job.start < log[job.place].due)
    # No fault here cuts a live worker off from a live leader, so only the end of a lock is an excuse.
    for first, second in (pair for same in by_key.values() for pair in itertools.combinations(same, 2)):
        if may_have_run_out(second, first.start) and second.place <= first.place:
            continue
        if second.place < first.place:
            yield "out of order", (first, second)
        elif second.start < first.end and not may_have_run_out(first, second.start):
            yield "one key in two workers", (first, second)


def has_lag(cluster, group):
    rows = ringlog(cluster.bootstrap, "group", "describe", group)["offsets"]
    return len(rows) < PARTITIONS or any(row["lag"] != 0 for row in rows)


def history(options):
    print(f"history: --seed {options.seed}", flush=True)
    [program(client) for client in CLIENTS]
    with Cluster(settings=SETTINGS) as cluster, contextlib.ExitStack() as stack:
        bootstrap, workers, stop = cluster.start().bootstrap, [], threading.Event()
        create_topic(bootstrap, "jobs", PARTITIONS)
        create_topic(bootstrap, "letters", 1, "--set", "errors.deadletterqueue.group.enable=true")
        configure_group(bootstrap, "plain", PLAIN)
        configure_group(bootstrap, "ordered", ORDERED)

        def hire(client, group):
            # All jobs of a poll must fit into the lock time.
            workers.append(Worker(stack, cluster, client, "jobs", group, records_max=10))

        [hire(client, group) for group, team in TEAMS.items() for client in team]
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor())
        stack.callback(stop.set)
        producing = pool.submit(produce, bootstrap, random.Random(options.seed), stop)
        wait_for("each client works in both groups", lambda: len(
            {(it.client, it.group) for it in workers if it.jobs()}) == len(CLIENTS) * len(TEAMS), 120, 0.5)
        faults = Faults(cluster, random.Random(options.seed), workers, hire).run(options.seconds)
        # The leader epochs of the last records show the last change of a leader.
        cluster.in_sync("jobs")
        time.sleep(2)
        stop.set()
        records, began = producing.result(), time.monotonic()
        wait_for("the lag is 0", lambda: not any(has_lag(cluster, group) for group in TEAMS), 240, 1)
        print(f"  faults: {dict(faults)}; no lag {time.monotonic() - began:.0f} s after the last record")
        assert all(node.is_alive() for node in cluster.nodes), "a broker has ended"

        log = {}
        for message in read(bootstrap, "jobs", PARTITIONS):
            record = log[message.partition(), message.offset()] = records[int(message.value().split()[2])]
            record.leader_epoch = message.leader_epoch()
        assert all(log.get(it.place) is it for it in records if it.place), "the log lacks a record that was produced"
        headers = [dict(message.headers()) for message in read(bootstrap, "letters", 1)]
        letters = {(int(it["__dlq.errors.partition"]), int(it["__dlq.errors.offset"])) for it in headers}
        changes = len(leader_changes(log))
        print(f"  {len(log)} records, {changes} new leader epochs, {len(headers)} letters for {len(letters)} records")
        assert letters and changes and any(it.due for it in log.values()), "the run has shown too little"

        problems = collections.defaultdict(list)
        for group in TEAMS:
            jobs = jobs_of(worker for worker in workers if worker.group == group)
            confirmed = collections.Counter(job.worker.rpartition("-")[0] for job in jobs if job.answer == "ok")
            print(f"  {group}: {len(jobs)} jobs, confirmed: {dict(confirmed)}")
            assert confirmed.keys() == set(CLIENTS) and any(job.outcome == "release" for job in jobs)
            for kind, evidence in judge(group, log, jobs, letters if group == "ordered" else set()):
                problems[f"{group}: {kind}"].append(evidence)
        for kind, found in problems.items():
            print(f"  {kind}, {len(found)} times:", *found[:3], sep="\n    ")
        assert not problems, ", ".join(problems)
