"""The parts of the load. Each writes to a topic of its own, and notes what it asks for and what is acknowledged.

After a cut, `check` gets the notes up to the time of the cut, and yields the promises that are broken. What was
acknowledged must have happened. What was only asked for may have happened.
"""

import collections
import contextlib
import multiprocessing
import random
import subprocess
import threading
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType

from cluster import RINGLOG
from survey import SECONDS_MAX, TRANSACTIONAL_ID, client_settings, send

NOISE = random.Random(0).randbytes(2 << 20)
# The words with which a broken promise begins.
LOST, WRONG, BACK = "lost:", "wrong:", "back after its deletion:"

Note = collections.namedtuple("Note", "time topic kind facts")


def value_of(topic, number, size):
    """A value that names its origin. Its sectors differ, so that a stale or misplaced one is noticed."""
    start = number * 7919 % (1 << 20)
    return b"%s %d %d " % (topic.encode(), number, size) + NOISE[start : start + size]


def number_of(topic, value):
    """The number of a value, or None if the load can't have written the value to this topic."""
    with contextlib.suppress(ValueError):
        number, size = map(int, value.split(b" ", 3)[1:3])
        return number if value == value_of(topic, number, size) else None


class Workload:
    partitions, configs = 1, {}

    def __init__(self, topic):
        self.topic, self.number = topic, 0

    def begin(self, load):
        self.load, self.chance = load, random.Random(f"{load.seed} {self.topic}")
        self.producer = Producer({**load.settings, "enable.idempotence": True, "linger.ms": 0})

    def note(self, kind, *facts):
        self.load.notes.append(Note(time.monotonic_ns(), self.topic, kind, facts))

    def next_value(self, size):
        """Some values are much larger than `size`, because a broker may store large batches in another way."""
        self.number += 1
        is_larger = size < 10_000 and self.chance.random() < 0.05
        return value_of(self.topic, self.number, self.chance.choice((40_000, 110_000)) if is_larger else size)

    def create(self):
        topic = NewTopic(self.topic, self.partitions, self.load.brokers, config=self.configs)
        self.load.admin.create_topics([topic])[self.topic].result(SECONDS_MAX)

    def numbers(self, survey, partition=0):
        """The number of the value at each offset."""
        records = survey.logs[self.topic, partition].records
        return {offset: number_of(self.topic, it.value) for offset, it in records.items() if it.value is not None}

    def check(self, notes, survey):
        return []


class Stream(Workload):
    """Small and medium records, several at a time."""

    partitions = 3

    def produce(self, size):
        value = self.next_value(size)
        number = self.number

        def delivered(error, message):
            if not error:
                self.note("written", message.partition(), message.offset(), number, len(value))

        self.note("writing", len(value))
        self.producer.produce(self.topic, value, partition=number % self.partitions, on_delivery=delivered)

    def pause(self, seconds):
        """Notes each acknowledgement as soon as it comes. A late note would excuse the loss of its record."""
        until = time.monotonic() + seconds
        while (left := until - time.monotonic()) > 0:
            self.producer.poll(left)

    def step(self):
        for _ in range(self.chance.randint(1, 10)):
            self.produce(self.chance.choice((10, 500, 3000)))
        self.pause(self.chance.choice((0.005, 0.08)))

    def check(self, notes, survey):
        for partition in range(self.partitions):
            log, numbers = survey.logs[self.topic, partition], self.numbers(survey, partition)
            written = {offset: number for at, offset, number, _ in notes["written"] if at == partition}
            if lost := [it for it in written if it >= log.start and numbers.get(it) != written[it]]:
                yield f"{LOST} {len(lost)} records of partition {partition}, at offsets {lost[0]} to {lost[-1]}"
            in_order = [number for number in numbers.values() if number]
            if steps := [(before, after) for before, after in zip(in_order, in_order[1:]) if before >= after]:
                yield f"{WRONG} partition {partition} has duplicates or records out of order: {steps[:5]}"
            if len(numbers) != log.end - log.start:
                yield f"{WRONG} partition {partition} has {len(numbers)} records from offset {log.start} to {log.end}"
            yield from self.check_start(notes, log.start)
            if (offset := send(survey.producer, self.topic, b"new", partition)) != log.end:
                yield f"{WRONG} partition {partition} ends at {log.end}, but a new record gets offset {offset}"

    def check_start(self, notes, start):
        if start:
            yield f"{LOST} the records below offset {start}, which nobody has deleted"


class Bursts(Stream):
    """Large records at about 4 MB/s for three seconds, and then a few small ones for as long."""

    partitions = 1

    def __init__(self, topic, retention_bytes=None):
        super().__init__(topic)
        self.retention_bytes = retention_bytes
        self.configs = {"segment.bytes": str(1 << 30), "retention.ms": "-1"}
        if retention_bytes:
            self.configs = {"segment.bytes": str(1 << 20), "retention.bytes": str(retention_bytes)}

    def step(self):
        for _ in range(10):
            for _ in range(self.chance.randint(2, 6)):
                self.produce(self.chance.choice((20_000, 140_000, 140_000, 300_000, 900_000)))
            self.pause(0.3)
        for _ in range(10):
            self.produce(500)
            self.pause(0.3)

    def check_start(self, notes, start):
        if not self.retention_bytes:
            yield from super().check_start(notes, start)
            return
        # Retention also counts records that the cut has taken, and the headers of batches.
        sent = sum(size + 100 for size, in notes["writing"])
        deleted = sum(size for _, offset, _, size in notes["written"] if offset < start)
        if start and sent - deleted < self.retention_bytes:
            yield f"{LOST} the log starts at {start}, which leaves only {sent - deleted} bytes"


class Trimmed(Stream):
    """DeleteRecords, up to the end of the log or a little before it."""

    partitions = 1

    def step(self):
        for _ in range(self.chance.randint(3, 20)):
            value = self.next_value(4000)
            offset = send(self.producer, self.topic, value)
            self.note("written", 0, offset, self.number, len(value))
            time.sleep(0.03)
        start = TopicPartition(self.topic, 0, max(0, offset + 1 - self.chance.choice((0, 3, 15))))
        self.note("trimming", start.offset)
        # librdkafka would keep sending DeleteRecords to the leader that it knew before a restart.
        self.load.admin.list_topics(self.topic, SECONDS_MAX)
        (answer,) = self.load.admin.delete_records([start]).values()
        answer.result(SECONDS_MAX)
        self.note("trimmed", start.offset)

    def check_start(self, notes, start):
        (least,), (most,) = max(notes["trimmed"], default=(0,)), max(notes["trimming"], default=(0,))
        if start < least:
            yield f"{BACK} offsets {start} to {least - 1}"
        if start > most:
            yield f"{LOST} offsets {most} to {start - 1}, which nobody has deleted"


class Compacted(Workload):
    """A few keys get new values and tombstones, and compaction removes both."""

    configs = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "100",
               "segment.ms": "1000"}

    def step(self):
        key, value = b"%d" % self.chance.randrange(40), self.next_value(self.chance.choice((2000, 30_000)))
        value = value if self.chance.random() < 0.7 else None
        facts = key, self.number, value is not None
        self.note("setting", *facts)
        send(self.producer, self.topic, value, key=key)
        self.note("set", *facts)
        time.sleep(0.02)

    def check(self, notes, survey):
        records = survey.logs[self.topic, 0].records.values()
        found = {it.key: it.value and number_of(self.topic, it.value) for it in records}
        for key, last, has_value in {facts[0]: facts for facts in notes["set"]}.values():
            since = [facts for facts in notes["setting"] if facts[0] == key and facts[1] >= last]
            if found.get(key) not in {number if is_value else None for _, number, is_value in since}:
                yield f"{LOST if has_value else BACK} key {key} has value {found.get(key)} after change {last}"


class Remade(Workload):
    """A topic is deleted and created again under its name. The number of its records is that of its generation."""

    def __init__(self, topic, records_max):
        super().__init__(topic)
        self.records_max = records_max

    def step(self):
        self.note("deleting", self.number)
        try:
            self.load.admin.delete_topics([self.topic])[self.topic].result(SECONDS_MAX)
            self.note("deleted", self.number)
        except KafkaException as refusal:
            if refusal.args[0].code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
                raise
        self.number += 1
        self.note("creating", self.number)
        self.create()
        self.note("created", self.number)
        # A producer that knows the old topic would wait long before it looks for the new one.
        producer = Producer({**self.load.settings, "linger.ms": 0})
        for _ in range(self.chance.randint(1, self.records_max)):
            value = value_of(self.topic, self.number, self.chance.choice((700, 700, 700, 40_000)))
            self.note("written", self.number, send(producer, self.topic, value))
            time.sleep(0.05)

    def check(self, notes, survey):
        last = lambda kind: max(notes[kind], default=(-1,))[0]
        exists = self.topic in survey.topics
        numbers = self.numbers(survey) if exists else {}
        generations = set(numbers.values()) - {None}
        if len(generations) > 1 or any(it < last("created") or it <= last("deleted") for it in generations):
            yield f"{BACK} records of the generations {generations}"
        if exists and last("deleted") >= max(last("creating"), 0):
            yield f"{BACK} the topic"
        if last("created") > last("deleting"):
            offsets = [offset for generation, offset in notes["written"] if generation == last("created")]
            if not exists or any(numbers.get(offset) != last("created") for offset in offsets):
                yield f"{LOST} generation {last('created')} of the topic, or some of its records"


class Transactions(Workload):
    """Each transaction writes its number to two partitions, and as the offset of a group."""

    partitions = 2
    # After a restart of a broker, librdkafka may wait until its timeout. A new producer goes on at once.
    SECONDS = 3

    def begin(self, load):
        super().begin(load)
        self.producer, self.consumer = None, Consumer({**load.settings, "group.id": self.topic})

    def step(self):
        # A producer whose transaction has failed isn't used again.
        producer, self.producer = self.producer, None
        if producer is None:
            own = {"transactional.id": TRANSACTIONAL_ID, "linger.ms": 0, "message.timeout.ms": self.SECONDS * 1000}
            producer = Producer({**self.load.settings, **own})
            producer.init_transactions(self.SECONDS)
        producer.begin_transaction()
        value = self.next_value(700)
        for partition in range(self.partitions):
            send(producer, self.topic, value, partition)
        offsets = [TopicPartition(self.topic, 0, self.number)]
        producer.send_offsets_to_transaction(offsets, self.consumer.consumer_group_metadata(), self.SECONDS)
        if self.chance.random() < 0.8:
            self.note("committing", self.number)
            producer.commit_transaction(self.SECONDS)
            self.note("committed", self.number)
        else:
            producer.abort_transaction(self.SECONDS)
        self.producer = producer
        time.sleep(0.03)

    def check(self, notes, survey):
        first, second = (set(self.numbers(survey, partition).values()) - {None} for partition in (0, 1))
        if lost := {number for number, in notes["committed"]} - (first & second):
            yield f"{LOST} {len(lost)} transactions, from {min(lost)} on"
        if first != second:
            yield f"{WRONG} only one partition has the transactions {sorted(first ^ second)[:5]}"
        if uncommitted := first - {number for number, in notes["committing"]}:
            yield f"{WRONG} the transactions {sorted(uncommitted)[:5]} can be read, but were never committed"
        if (offset := max(survey.committed_offset(self.topic, self.topic), 0)) != max(first, default=0):
            yield f"{WRONG} the group has offset {offset} after transaction {max(first, default=0)}"
        survey.transactional.begin_transaction()
        send(survey.transactional, self.topic, b"new")
        survey.transactional.commit_transaction(SECONDS_MAX)


class Counter(Workload):
    """A number that the cluster keeps outside the topic, and that only rises."""

    def step(self):
        self.number += 1
        self.note("storing", self.number)
        self.store()
        self.note("stored", self.number)

    def check(self, notes, survey):
        if notes["stored"]:
            (least,), (most,), found = notes["stored"][-1], notes["storing"][-1], self.stored(survey)
            if not least <= found <= most:
                yield f"{LOST if found < least else WRONG} the number is {found}, and not from {least} to {most}"


class Offsets(Counter):
    def begin(self, load):
        super().begin(load)
        self.consumer = Consumer({**load.settings, "group.id": self.topic, "enable.auto.commit": False})

    def store(self):
        time.sleep(0.01)
        # The metadata fills segments of __consumer_offsets, so that they are compacted.
        offset = TopicPartition(self.topic, 0, self.number, "x" * 3000)
        (answer,) = self.consumer.commit(offsets=[offset], asynchronous=False)
        if answer.error:
            raise KafkaException(answer.error)

    def stored(self, survey):
        return survey.committed_offset(self.topic, self.topic)


class Settings(Counter):
    KEY = "max.message.bytes"

    def store(self):
        time.sleep(0.2)
        entry = ConfigEntry(self.KEY, str(self.number), incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ResourceType.TOPIC, self.topic, incremental_configs=[entry])
        self.load.admin.incremental_alter_configs([resource])[resource].result(SECONDS_MAX)

    def stored(self, survey):
        return int(survey.setting(self.topic, self.KEY))


class Moved(Stream):
    """The topic has two and three replicas in turn, so that brokers delete logs and copy them again."""

    partitions, replicas = 2, 3

    def step(self):
        for _ in range(10):
            self.produce(3000)
            self.pause(0.1)
        self.replicas = 5 - self.replicas
        if self.load.command("topic", "alter", self.topic, "--replicas", self.replicas, "--yes"):
            self.note("moved")


class Hasty(Workload):
    """With acks=1 nothing is promised, but a leader that is deposed has records to truncate."""

    def begin(self, load):
        super().begin(load)
        self.producer = Producer({**load.settings, "acks": 1, "linger.ms": 0})

    def step(self):
        self.note("written", send(self.producer, self.topic, self.next_value(900)))
        time.sleep(0.03)

    def check(self, notes, survey):
        # All replicas are equal once they have acknowledged this record.
        send(survey.producer, self.topic, b"new")
        return []


class Drained(Workload):
    """Empties the disks of each broker in turn, so that the other workloads' replicas keep moving between them."""

    def step(self):
        number = self.chance.choice(list(self.load.dirs))
        folder = self.chance.choice(self.load.dirs[number])
        if self.load.command("disk", "balance", number, "--drain", folder):
            self.note("drained")
        while not self.load.command("disk", "uncordon", number, folder):
            time.sleep(0.1)


def workloads_for(brokers, disks):
    everywhere = [Stream("stream"), Bursts("lasting"), Bursts("brief", retention_bytes=2 << 20), Trimmed("trimmed"),
                  Compacted("compacted"), Remade("remade-often", 6), Remade("remade-seldom", 50),
                  Transactions("transactions"), Offsets("offsets"), Settings("settings")]
    return everywhere + [Moved("moved"), Hasty("hasty")] * (brokers > 1) + [Drained("drained")] * (disks > 1)


class Load:
    """All workloads at once, each in a thread. `dirs` has the log directories of each broker."""

    def __init__(self, settings, dirs, seed):
        self.settings, self.dirs, self.brokers, self.seed = settings, dirs, len(dirs), seed
        self.admin, self.notes = AdminClient(settings), []

    def command(self, *words):
        """Runs a command of `ringlog`, and returns whether it has succeeded."""
        words = [*map(str, words), "--bootstrap", self.settings["bootstrap.servers"]]
        return subprocess.run(["setpriv", "--pdeathsig", "KILL", RINGLOG, *words], capture_output=True).returncode == 0

    def start(self):
        workloads = workloads_for(self.brokers, len(self.dirs[1]))
        for workload in workloads:
            workload.begin(self)
            workload.create()
            workload.note("ready")
        for workload in workloads:
            threading.Thread(target=self.repeat, args=[workload], daemon=True).start()

    def repeat(self, workload):
        while True:
            try:
                workload.step()
            except KafkaException:
                # Requests fail while brokers restart, and then nothing is promised.
                time.sleep(0.1)


def serve_load(pipe, *arguments):
    load = Load(*arguments)
    load.start()
    pipe.send("started")
    pipe.recv()
    pipe.send(list(load.notes))
    # The clients would take long to close, so this process waits until it is killed.
    pipe.recv()


@contextlib.contextmanager
def under_load(cluster, dirs, seed, notes):
    """Runs the load during a `with` block, and then adds its notes to `notes`.

    The load has a process of its own, because nothing else can interrupt a client that waits for a broker."""
    context = multiprocessing.get_context("spawn")
    pipe, far_end = context.Pipe()
    process = context.Process(target=serve_load, args=(far_end, client_settings(cluster), dirs, seed))
    process.start()
    far_end.close()
    try:
        pipe.recv()
        yield
        pipe.send("end")
        notes += pipe.recv()
    finally:
        process.kill()
        process.join()


def broken_promises(notes, survey, brokers, disks):
    by_topic = collections.defaultdict(lambda: collections.defaultdict(list))
    for note in notes:
        by_topic[note.topic][note.kind].append(note.facts)
    for (topic, partition), log in survey.logs.items():
        if wrong := [at for at, it in log.records.items() if it.value is not None and not number_of(topic, it.value)]:
            yield f"{WRONG} partition {partition} has bytes that nobody wrote to it, at offset {wrong[0]} ({topic})"
    for workload in (it for it in workloads_for(brokers, disks) if by_topic[it.topic]["ready"]):
        if workload.topic in survey.topics or isinstance(workload, Remade):
            yield from (f"{it} ({workload.topic})" for it in workload.check(by_topic[workload.topic], survey))
        else:
            yield f"{LOST} the topic ({workload.topic})"
