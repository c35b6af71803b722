"""Runs the cases that show what a broker sustains, after it has put off all the work that it can."""
import concurrent.futures
import contextlib
import os
import shutil
import statistics
import sys
import time

from lib import cases, machine, start
from lib.client import Client, figures, run_client, timing
from lib.peers import Kafka, listens
from lib.real import MIB, megabytes, running, separate, wait_for

TOPIC = "steady"
# Room on the volume for what a broker allocates in advance or keeps in reserve.
SPARE_BYTES = 9_000_000_000
# On the machine's own disk, each half of a run ends after this many bytes at the latest.
HALF_BYTES_MAX = 11_000_000_000
READ_SECONDS = 4
DELETE_MAX = 300
# How many times as long the second topic keeps its records.
LONGER = 10


@contextlib.contextmanager
def on_volume(peers, options, case):
    """Yields brokers like `peers` that share an empty volume, for cases of the kind of `case`. None is started."""
    folder = peers[0].work.with_name(f"volume-{case.kind}")
    folder.mkdir()
    with machine.volume(folder, machine.VOLUME_BYTES_S * options.steady_seconds + SPARE_BYTES) as volume:
        moved = [peer.beside("volume", folder) for peer in peers]
        for peer in moved:
            peer.volume, peer.prefix = volume, volume.prefix
            if case.kind == "expiry":
                peer.settings = peer.settings | {"log.retention.check.interval.ms": cases.DELETION_MS}
        yield moved


@contextlib.contextmanager
def emptied(peer, case, topics):
    """Yields a running broker that has only these topics, which are empty. `topics` has the settings of each. Ringlog
    is new in each run. Kafka would take minutes to get warm again, so it stays, and its topics are deleted."""
    with contextlib.ExitStack() as stack:
        own = peer
        if not isinstance(peer, Kafka):
            own = stack.enter_context(separate(peer, case))
            own.settings, own.shards = own.settings | case.settings, case.shards
            stack.enter_context(running(own))
        with contextlib.closing(own.client()) as client:
            for topic, settings in topics.items():
                client.create([topic], case.partitions, settings)
            # Kafka creates the files of a partition some time after it has answered.
            start.everywhere(client, topics, case.partitions, time.monotonic())
        flush(own)
        yield own
        if own is peer:
            with contextlib.closing(own.client()) as client:
                client.delete(topics)
            wait_for("Kafka to delete its files", lambda: not any(own.work.glob(f"data/log/{TOPIC}-*")), DELETE_MAX)
    flush(peer)


def flush(peer):
    machine.run("sync", "--file-system", peer.work)


def written(peer, phase):
    """The figures of a load on the volume."""
    return figures(phase) | {"written_per_byte": phase["broker"]["disk_bytes"] / max(phase["acked"]["bytes"], 1),
                             "unsorted_MB": megabytes(peer.unsorted_bytes())}


def go_cold(peer, case):
    """Removes a broker's records from memory. A broker with a cache of its own is killed for that. Returns how many
    milliseconds it then takes until every partition accepts a record."""
    if peer.caches_itself:
        peer.kill()
        # The kernel closes the sockets of an io_uring some time after their process has ended.
        wait_for("the port to close", lambda: not listens(peer.host, peer.port), DELETE_MAX)
    flush(peer)
    for folder, _, names in os.walk(peer.work / "data"):
        for path in filter(os.path.isfile, (os.path.join(folder, name) for name in names)):
            with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    if not peer.caches_itself:
        return None
    began = time.monotonic()
    peer.start()
    start.acknowledged(peer, TOPIC, began)
    with contextlib.closing(peer.client()) as client:
        return start.everywhere(client, [TOPIC], case.partitions, began) * 1000


def read(peer, options, partitions, consumers):
    """Reads the first partitions from their beginning, and returns MB/s. ringlog-load can only read whole topics."""
    def consume(nth):
        os.sched_setaffinity(0, {options.load_core})
        offsets, total = dict.fromkeys(range(nth, partitions, consumers), 0), 0
        with contextlib.closing(peer.client()) as client:
            while offsets and time.monotonic() - began < READ_SECONDS:
                total += client.fetch(TOPIC, offsets)
        return total

    began = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(consumers) as threads:
        return sum(threads.map(consume, range(consumers))) / (time.monotonic() - began) / 1e6


def steady(case, peer, options, at):
    """Full load on the volume while nothing expires. Then what was written is read from the volume."""
    half = options.steady_seconds // 2
    with emptied(peer, case, {TOPIC: {}}) as own, own.volume.limited():
        phase = run_client(own, options, f"{case.words} --topic {TOPIC} --disk {own.volume.device}", at,
                           timing(half, half))
        found = written(own, phase)
        if "--consumers" in case.words:
            found["read_share"] = phase["received"]["records"] / max(phase["acked"]["records"], 1)
        for name, partitions, consumers in (("all", case.partitions, 4), ("sixteenth", case.partitions // 16, 1),
                                            ("one", 1, 1)):
            # Only the first start follows a crash under full load.
            found.setdefault("serves_ms", go_cold(own, case))
            found[f"{name}_MB_s"] = read(own, options, partitions, consumers)
    return found


def lifetimes(case, options):
    """The settings of the two topics. At the volume's full speed, both kinds of retention keep the same records."""
    partition_bytes_s = machine.VOLUME_BYTES_S / 2 / case.partitions
    short = options.steady_seconds / LONGER
    # Retention deletes whole segments, so they must be smaller than what it keeps. No broker takes less than 1 MiB.
    segment = max(MIB, int(partition_bytes_s * short / 2))
    unit = {"retention.ms": 1000, "retention.bytes": partition_bytes_s}[case.retention]
    return {f"{TOPIC}-{nth}": {case.retention: int(seconds * unit), "segment.bytes": segment}
            for nth, seconds in enumerate((short, short * LONGER))}


def expiry(case, peer, options, at):
    """Full load on two topics with different retention, measured after both have begun to expire."""
    topics, patience = lifetimes(case, options), 10 * options.steady_seconds
    words = f"{case.words} --topic {TOPIC} --topics 2 --disk {peer.volume.device}"
    with emptied(peer, case, topics) as own, own.volume.limited(), contextlib.closing(own.client()) as client:
        expires = lambda topic: client.sum_of_start_offsets(topic, case.partitions) > 0
        with Client(own, options, words, at.with_name(f"fill-{own.side}"), timing(patience, 0)):
            if not wait_for("both topics to expire", lambda: all(map(expires, topics)), patience):
                sys.exit(f"{case.name}: {own.side} deletes nothing")
        used, retained = [], []
        # The warm-up fills the queues again, which have drained since the first load generator ended.
        with Client(own, options, words, at, timing(options.steady_seconds // 2, 2)) as load:
            while load.process.poll() is None:
                used.append(shutil.disk_usage(own.work).used)
                retained.append(client.retained_bytes(topics, case.partitions))
                time.sleep(0.3)
            found = written(own, load.result())
    return found | {"used_MB": statistics.mean(used) / 1e6, "used_max_MB": max(used) / 1e6,
                    "retained_MB": statistics.mean(retained) / 1e6, "used_per_retained": sum(used) / sum(retained)}


def disk(case, peer, options, at):
    """Full load on the machine's own disk while nothing expires. The load generator can't end its warm-up after a
    number of bytes, so it runs once for each half."""
    words, half = f"{case.words} --topic {TOPIC} --bytes {HALF_BYTES_MAX}", options.steady_seconds // 2
    with emptied(peer, case, {TOPIC: {}}) as own:
        run_client(own, options, words, at.with_name(f"fill-{own.side}"), timing(half, 0))
        phase = run_client(own, options, words, at, timing(half, 1))
        return figures(phase) | {"unsorted_MB": megabytes(own.unsorted_bytes())}


RUN = {"steady": steady, "expiry": expiry, "disk": disk}
