"""Cases in which brokers copy records: from another cluster, to an object store, and to another broker."""

import contextlib
from functools import partial

from lib import wire

from suite import tools
from suite.bench import Bench, Case, until
from suite.stand import CLIENT_CORE, HOST, Site
from suite.tools import EARLIEST_LOCAL, LATEST_TIERED, PATIENCE, pipe


def mirror(bench: Bench, count: int, partitions: int = 16) -> None:
    """The source is another Ringlog, on the clients' core."""
    other = bench.site.single("1", bench.stand.nodes[0].port + 10, {}, CLIENT_CORE)
    with other as stand, contextlib.closing(Bench(bench.site, stand, [])) as source:
        topic, piped, name = source.topic(partitions), bench.topic(partitions), bench.name("mirror")
        source.write(topic, bench.input(count, "keyed"), "-z", "lz4")

        def copy() -> None:
            pipe(bench.ringlog("mirror", "create", name, "--source", source.address))
            until("the copy is complete", lambda: sum(tools.offsets(bench.connection, topic, partitions)) == count)

        writer = tools.kcat(bench.address, "-P", "-t", piped, "-K", "\t", "-z", "lz4")
        bench.race(f"mirror, first copy of {partitions} partitions", "two kcats", copy,
                   lambda: pipe(tools.reader(source.address, topic, "-K", "\t"), writer))
        bench.read(topic, count)
        bench.expect_records(piped, count, partitions)
        pipe(bench.ringlog("mirror", "delete", name, "--delete-topics"))


def tiering(bench: Bench, count: int) -> None:
    topic = bench.topic(settings={"file.delete.delay.ms": 0})
    bench.fill(topic, count)
    bench.close_segment(topic)

    def has_reached(time: int, offset: int) -> bool:
        return sum(tools.offsets(bench.connection, topic, time=time)) >= offset

    with bench.timed("tiering, upload to a folder"):
        bench.alter([topic], {"remote.storage.enable": "true"})
        until("the records are in the store", lambda: has_reached(LATEST_TIERED, count - 1))
    bench.alter([topic], {"local.retention.ms": 1})
    until("the records have left the disk", lambda: has_reached(EARLIEST_LOCAL, count))
    with bench.timed("tiering, read from the folder"):
        bench.read(topic, count + 1, "-f", r"%o\n")


def move(bench: Bench, count: int, partitions: int) -> None:
    """The same command moves the partitions of both kinds of brokers. It ends when the old replicas are dropped."""
    topic = bench.topic(partitions)
    bench.fill(topic, count)
    words = ["move", f"{topic}:0", "--to", 2] if partitions == 1 else ["drain", 1]
    target = wire.Kafka(HOST, bench.stand.nodes[1].port, PATIENCE)
    with contextlib.closing(target), bench.timed(f"move {tools.counted(partitions, 'partition')} to another broker"):
        pipe(bench.ringlog("cluster", *words))
        until("the other broker has all records", lambda: sum(tools.offsets(target, topic, partitions)) == count)


CASES = [
    Case("mirror", mirror, 200_000, start=Site.open),
    Case("move-1", partial(move, partitions=1), 100_000, "KiB", start=Site.pair),
    Case("move-20", partial(move, partitions=20), 50_000, "KiB", start=Site.pair),
    Case("tiering", tiering, 150_000, "KiB", start=Site.pair),
]
