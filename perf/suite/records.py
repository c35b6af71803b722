"""Cases that write, read, look up and compact records."""

import random
import time
from functools import partial

from suite import tools
from suite.bench import Bench, Case, until
from suite.stand import TLS, Settings
from suite.tools import PATIENCE, expect

CODECS = ("gzip", "snappy", "lz4", "zstd")
HEADERS = tuple(f"-Hheader{number}={number}" for number in range(50))
HUGE_BYTES = 5_000_000


def round_trip(bench: Bench, count: int, label: str, words: tuple[str, ...] = (), settings: Settings | None = None) -> None:
    topic, source = bench.topic(), bench.input(count)
    with bench.timed(f"produce, {label}"):
        bench.write(topic, source, *words, settings=settings)
    with bench.timed(f"consume, {label}"):
        bench.read(topic, count, settings=settings)


def encrypted(bench: Bench, count: int) -> None:
    round_trip(bench, count, "TLS", settings={"bootstrap.servers": bench.stand.address(TLS), "security.protocol": "SSL",
                                              "ssl.ca.location": bench.site.authority.certificate})


def recompressed(bench: Bench, count: int, codec: str) -> None:
    topic, source = bench.topic(settings={"compression.type": codec}), bench.input(count)
    with bench.timed(f"produce, the broker compresses with {codec}"):
        bench.write(topic, source)
    bench.expect_records(topic, count)
    assert bench.connection.retained_bytes([topic], 1) < source.stat().st_size * 0.7, "the records aren't compressed"


def huge(bench: Bench, count: int) -> None:
    topic, limit = bench.topic(settings={"max.message.bytes": 2 * HUGE_BYTES}), {"message.max.bytes": 2 * HUGE_BYTES}
    producer, value = bench.producer(topic, limit), random.randbytes(HUGE_BYTES)
    with bench.timed("produce, records of 5 MB"):
        for _ in range(count):
            producer.produce(topic, value)
        producer.flush(PATIENCE)
    with bench.timed("consume, records of 5 MB"):
        bench.read(topic, count, "-f", r"%S\n", settings=limit)


def idempotent(bench: Bench, count: int) -> None:
    """With idempotence and one partition, librdkafka waits for the response to each of these batches."""
    topic, source = bench.topic(), bench.input(count)
    with bench.timed_flushes("produce, idempotent, batches of 100", topic):
        bench.write(topic, source, settings={"enable.idempotence": "true", "batch.num.messages": 100})
    bench.expect_records(topic, count)


def by_time(bench: Bench, count: int, codec: str, batch: int) -> None:
    """Each record is a millisecond later than the one before. One in 400 is looked up."""
    topic, start_ms = bench.topic(), int(time.time() * 1000) - count
    producer = bench.producer(topic, {"compression.type": codec, "batch.num.messages": batch, "linger.ms": 1000})
    for number, (_, value) in enumerate(tools.events(count)):
        producer.produce(topic, value, timestamp=start_ms + number)
    producer.flush(PATIENCE)
    wanted = random.Random(0).sample(range(count), max(count // 400, 1))
    with bench.timed(f"offsets by time, {codec}, batches of {batch:,}"):
        for offset in wanted:
            expect("offset", tools.offsets(bench.connection, topic, time=start_ms + offset), [offset])


def compacted(bench: Bench, count: int, codec: str) -> None:
    """The log has one closed segment, so it shrinks in one step."""
    topic = bench.topic()
    bench.write(topic, bench.input(count, "keyed"), "-z", codec, settings={"batch.num.messages": 500})
    bench.close_segment(topic)
    size = partial(bench.connection.retained_bytes, [topic], 1)
    before = size()
    with bench.timed(f"compaction, {codec}"):
        bench.alter([topic], {"cleanup.policy": "compact"})
        until("the log has shrunk", lambda: size() < before / 2)
    bench.read(topic, tools.key_count(count) + 1)


def transactions(bench: Bench, count: int, partitions: int) -> None:
    topic = bench.topic(partitions)
    producer = bench.producer(topic, {"transactional.id": bench.name("writer"), "linger.ms": 0, "retry.backoff.ms": 1})
    producer.init_transactions(PATIENCE)
    with bench.timed_flushes(f"transactions, {tools.counted(partitions, 'partition')}", topic):
        for _, value in tools.events(count):
            producer.begin_transaction()
            for partition in range(partitions):
                producer.produce(topic, value, partition=partition)
            producer.commit_transaction(PATIENCE)
    await_markers(bench, topic, 2 * count * partitions, partitions)
    bench.read(topic, count * partitions)


def aborted(bench: Bench, count: int) -> None:
    topic, records = bench.topic(), tools.events(500)
    producer = bench.producer(topic, {"transactional.id": bench.name("writer"), "retry.backoff.ms": 1})
    producer.init_transactions(PATIENCE)
    for number in range(count):
        producer.begin_transaction()
        for _, value in records:
            producer.produce(topic, value)
        producer.flush(PATIENCE)
        (producer.abort_transaction if number % 2 else producer.commit_transaction)(PATIENCE)
    await_markers(bench, topic, count * (len(records) + 1))
    with bench.timed("consume, every other transaction aborted"):
        bench.read(topic, (count + 1) // 2 * len(records), settings={"isolation.level": "read_committed"})


def await_markers(bench: Bench, topic: str, offsets: int, partitions: int = 1) -> None:
    """A coordinator may confirm the end of a transaction before it has written the markers."""
    until("all transactions have ended", lambda: sum(tools.offsets(bench.connection, topic, partitions)) >= offsets)


CASES = [
    Case("records-none", partial(round_trip, label="uncompressed"), 200_000),
    *(Case(f"records-{it}", partial(round_trip, label=it, words=("-z", it)), 200_000) for it in CODECS),
    Case("records-small-batches", partial(round_trip, label="zstd, batches of 10", words=("-z", "zstd"),
                                          settings={"batch.num.messages": 10}), 50_000),
    Case("records-tls", encrypted, 200_000),
    Case("records-headers", partial(round_trip, label="50 headers", words=HEADERS), 50_000),
    Case("records-huge", huge, 20),
    Case("records-idempotent", idempotent, 50_000),
    *(Case(f"recompress-{it}", partial(recompressed, codec=it), 150_000) for it in CODECS),
    Case("by-time-none", partial(by_time, codec="none", batch=100), 200_000),
    Case("by-time-zstd", partial(by_time, codec="zstd", batch=2000), 200_000),
    *(Case(f"compaction-{it}", partial(compacted, codec=it), 200_000) for it in ("none", "zstd")),
    *(Case(f"transactions-{it}", partial(transactions, partitions=it), 100, "transactions") for it in (1, 20)),
    Case("transactions-aborted", aborted, 200, "transactions"),
]
