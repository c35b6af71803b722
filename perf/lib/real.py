"""Runs the cases that short benchmarks leave out: single records on a volume with limits, and neighbours."""
import contextlib
import os
import shutil
import time

from lib import cases, machine
from lib.client import Client, figures, run_client, timing
from lib.peers import drop_caches

MIB = 1 << 20
# A broker has settled when the free space changes by less than this in a pause.
SETTLED_BYTES, PAUSE = 16 * MIB, 0.25
SETTLE_MAX, SORT_MAX, SORT_PAUSE = 10, 300, 5
VOLUME_MAX = 14_000_000_000


def wait_for(what, is_done, seconds):
    """Returns whether the condition became true in time."""
    until = time.monotonic() + seconds
    while not is_done():
        if time.monotonic() > until:
            print(f"  note: still waiting for {what} after {seconds} s", flush=True)
            return False
        time.sleep(PAUSE / 5)
    return True


def settle(peer):
    """Waits until the broker has done the work that it has put off, which would otherwise disturb the next run."""
    def is_still():
        before = shutil.disk_usage(peer.work).free
        time.sleep(PAUSE)
        return abs(shutil.disk_usage(peer.work).free - before) < SETTLED_BYTES

    def has_sorted():
        """Batches whose copy doesn't pay stay in the journal."""
        before = peer.unsorted_bytes()
        time.sleep(SORT_PAUSE if before else 0)
        return peer.unsorted_bytes() == before

    wait_for(f"{peer.side} to sort its journal", has_sorted, SORT_MAX)
    os.sync()
    wait_for("a quiet disk", is_still, SETTLE_MAX)


def delete(peer, *topics):
    with contextlib.closing(peer.client()) as client:
        client.delete(topics)


def fill(peer, options, words, size, at):
    run_client(peer, options, words, at.with_name(f"fill-{peer.side}"),
               ["--bytes", int(size), "--duration", "600s", "--warmup", "0s", "--stamps", "none"])


def megabytes(size):
    return None if size is None else size / 1e6


@contextlib.contextmanager
def separate(peer, case):
    """Another broker like `peer`, with an empty folder. The broker isn't started."""
    own = peer.beside(case.name)
    try:
        yield own
    finally:
        shutil.rmtree(own.work)


@contextlib.contextmanager
def running(peer):
    try:
        peer.start()
        yield
    finally:
        # Nothing of the data is kept, and a clean stop could take long on a slow volume.
        if peer.process:
            peer.kill()


def volume(case, peer, options, at):
    """A load on a new broker that has a volume with limits."""
    size = min(VOLUME_MAX, int(machine.VOLUME_BYTES_S * (options.seconds + options.warmup) * 1.25) + 5_000_000_000)
    with separate(peer, case) as own, machine.volume(own.work, size) as disk, disk.limited():
        own.prefix, own.shards = disk.prefix, case.shards
        spare = sorted(os.sched_getaffinity(0) - {options.broker_core, options.load_core})
        own.core = ",".join(map(str, [options.broker_core, *spare][:case.shards]))
        with running(own):
            phase = run_client(own, options, f"{case.words} --topic volume --disk {disk.device}", at,
                               timing(options.seconds, options.warmup))
            return figures(phase) | {"writes_s": phase["broker"]["disk_writes"] / phase["seconds"]}


def read_once(peer, options, topic, seconds, at):
    """Returns MB/s."""
    words = f"{cases.READ} --topic {topic} --until end"
    return figures(run_client(peer, options, words, at, timing(seconds, 0)))["MB_s"]


def disturbed(case, peer, options, at):
    """A light producer: alone, while a backlog is read from the disk, and while the backlog is deleted."""
    fill(peer, options, f"{cases.batched(128, 16)} --topic old", options.gigabytes * 1e9, at)
    settle(peer)
    drop_caches(peer)
    words, warmup = f"{case.words} --topic light", max(options.warmup, 1)
    # The reader's load generator is on the same core, and must not delay this one.
    first = ("chrt", "--fifo", "1")
    light = lambda name: Client(peer, options, words, f"{at}{name}", timing(options.seconds, warmup), first)
    with light("") as client:
        found = figures(client.result())
    with light("-reading") as client:
        time.sleep(warmup)
        found["reader_MB_s"] = read_once(peer, options, "old", options.seconds, f"{at}-reader")
        reading = figures(client.result(interrupt=True))
    with light("-deleting") as client:
        time.sleep(warmup + PAUSE)
        delete(peer, "old")
        deleting = figures(client.result())
    delete(peer, "light")
    settle(peer)
    for name, beside in (("reading", reading), ("deleting", deleting)):
        if "p99_us" in beside:
            found |= {f"{name}_p99_us": beside["p99_us"], f"{name}_times": beside["p99_us"] / found["p99_us"]}
    return found | {"void": any(each["void"] for each in (found, reading, deleting))}


RUN = {"volume": volume, "disturbed": disturbed}
