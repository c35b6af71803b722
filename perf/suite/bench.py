"""What a case works with: a stand, clients for it, and a stopwatch."""

import contextlib
import dataclasses
import itertools
import pathlib
import resource
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from cluster import wait_for
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from lib import wire

from suite import tools
from suite.report import BESIDE_FLUSHING, BESIDE_KAFKA, Sample
from suite.stand import HOST, INTERNAL_TOPICS, Settings, Site, Stand
from suite.tools import PATIENCE, Command, expect, outcomes

NEVER = (1 << 63) - 1
NUMBERS = itertools.count()


@dataclasses.dataclass(frozen=True)
class Case:
    """`run` takes a bench and the size of the input, times one or more rows, and checks their results.

    `start` gives the kind of stand. Kafka takes no part in the cases for `Site.open`."""

    name: str
    run: Callable[["Bench", int], None]
    size: int
    unit: str = "records"
    start: Callable[[Site, str], contextlib.AbstractContextManager[Stand]] = Site.secured


def client_seconds() -> float:
    used = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    return sum(it.ru_utime + it.ru_stime for it in used)


def until(what: str, holds: Callable[[], object]) -> None:
    wait_for(what, holds, PATIENCE, 0.01)


class Bench:
    """Lasts for one run of a case. `neighbours` are all stands on the brokers' core, including this one."""

    def __init__(self, site: Site, stand: Stand, neighbours: Sequence[Stand]) -> None:
        self.site, self.stand, self.neighbours = site, stand, neighbours
        self.address = stand.address()
        self.admin = AdminClient(self.client_settings())
        self.connection = wire.Kafka(HOST, stand.nodes[0].port, PATIENCE)
        self.topics: list[str] = []
        self.samples: list[Sample] = []

    def close(self) -> None:
        self.delete_topics()
        self.connection.close()

    # Timing

    def await_quiet(self, seconds_max: float = 2) -> None:
        """Keeps the work that a broker has put off out of the next row."""
        end, used = time.monotonic() + seconds_max, -1.0
        while (now := sum(it.cpu_seconds() for it in self.neighbours)) - used > 0.005 and time.monotonic() < end:
            used = now
            time.sleep(0.025)

    @contextlib.contextmanager
    def timed(self, row: str, beside: str = BESIDE_KAFKA, is_tool: bool = False) -> Iterator[Sample]:
        """The clients' processor time counts only in rows that aren't compared with Kafka."""
        def cpu_seconds() -> float:
            clients = 0 if beside in (BESIDE_KAFKA, BESIDE_FLUSHING) else client_seconds()
            return self.stand.cpu_seconds() + clients

        self.await_quiet()
        sample = Sample(row, beside, self.stand.side, is_tool)
        compiled, used, began = self.stand.compiler_seconds(), cpu_seconds(), time.perf_counter()
        yield sample
        # A case may have set a more exact time.
        sample.seconds = sample.seconds or time.perf_counter() - began
        sample.cpu_seconds = cpu_seconds() - used - (self.stand.compiler_seconds() - compiled)
        self.samples.append(sample)

    @contextlib.contextmanager
    def timed_flushes(self, row: str, *topics: str) -> Iterator[Sample]:
        """For a client that waits for one flush at a time. Kafka then flushes these topics and its internal ones."""
        existing = self.admin.list_topics(timeout=PATIENCE).topics if self.stand.is_kafka else {}
        flushed = [name for name in (*topics, *INTERNAL_TOPICS) if name in existing]
        self.alter(flushed, {"flush.messages": 1})
        try:
            with self.timed(row, BESIDE_FLUSHING) as sample:
                yield sample
        finally:
            self.alter(flushed, {"flush.messages": NEVER})

    def race(self, row: str, tool: str, ours: Callable[[], object], theirs: Callable[[], object]) -> tuple[object, object]:
        """Times a part of Ringlog, and another tool that does the same work with the same broker."""
        with self.timed(row, tool):
            our_result = ours()
        with self.timed(row, tool, is_tool=True):
            return our_result, theirs()

    # Topics

    def name(self, kind: str) -> str:
        return f"{kind}-{next(NUMBERS)}"

    def create(self, count: int, partitions: int = 1, settings: Settings | None = None) -> list[str]:
        """Returns when the first broker leads all partitions."""
        names = [self.name("topic") for _ in range(count)]
        self.connection.create(names, [[1]] * partitions if len(self.stand.nodes) > 1 else partitions, settings)
        self.topics += names
        waiting = names.copy()

        def all_are_led() -> bool:
            while waiting and len(tools.offsets(self.connection, waiting[-1], partitions)) == partitions:
                waiting.pop()
            return not waiting

        until("the new partitions have a leader", all_are_led)
        return names

    def topic(self, partitions: int = 1, settings: Settings | None = None) -> str:
        return self.create(1, partitions, settings)[0]

    def alter(self, topics: Sequence[str], settings: Settings) -> None:
        entries = [ConfigEntry(key, str(value), incremental_operation=AlterConfigOpType.SET) for key, value in settings.items()]
        for topic in topics:
            outcomes(self.admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=entries)]))

    def close_segment(self, topic: str) -> None:
        """Adds a record in a new segment, because Kafka neither compacts nor uploads the active one."""
        self.alter([topic], {"segment.ms": 50})
        time.sleep(0.1)
        tools.pipe(["echo", "last:record"], tools.kcat(self.address, "-P", "-t", topic, "-K", ":"))
        self.alter([topic], {"segment.ms": 86_400_000})

    def delete_topics(self) -> None:
        if self.topics:
            self.connection.delete(self.topics)
        self.topics = []

    def expect_records(self, topic: str, count: int, partitions: int = 1) -> None:
        expect(f"records in {topic}", sum(tools.offsets(self.connection, topic, partitions)), count)

    # Clients

    def client_settings(self, more: Settings | None = None) -> dict[str, Any]:
        return {"bootstrap.servers": self.address, "log_level": 0, **(more or {})}

    def producer(self, topic: str, settings: Settings | None = None) -> Producer:
        """A producer that has connected, and knows the topic."""
        producer = Producer(self.client_settings({"queue.buffering.max.messages": 0, **(settings or {})}))
        producer.list_topics(topic, PATIENCE)
        return producer

    def input(self, count: int, form: str = "values") -> pathlib.Path:
        return tools.input_file(self.site.work, count, form)

    def write(self, topic: str, source: pathlib.Path, *words: object, settings: Settings | None = None) -> None:
        keys = ["-K", "\t"] if source.suffix == ".keyed" else []
        tools.pipe(tools.kcat(self.address, "-P", "-t", topic, *keys, *words, settings=settings), source=source)

    def read(self, topic: str, count: int, *words: object, settings: Settings | None = None) -> None:
        found = tools.count_lines(tools.reader(self.address, topic, *words, settings=settings))
        expect(f"records read from {topic}", found, count)

    def ringlog(self, *words: object) -> Command:
        return [self.site.program, *words, "--bootstrap", self.address]

    def load(self, *words: object) -> str:
        return tools.pipe([self.site.program.with_name("ringlog-load"), *words, "--bootstrap", self.address])

    def fill(self, topic: str, count: int) -> None:
        """Writes records of 1 KiB, faster than kcat can."""
        self.load("produce", "--topic", topic, "--records", count, "--size=1KiB", "--batch=128KiB", "--warmup=0s",
                  "--duration=1h", "--allow-saturated")
