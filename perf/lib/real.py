"""Runs the cases that short benchmarks leave out: retention, a volume with limits, neighbours, and backlogs."""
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
SETTLE_MAX, IDLE_MAX, SORT_MAX = 10, 120, 300
VOLUME_MAX = 14_000_000_000
# A cache that holds little of a backlog.
SMALL_MEMORY = 256 * MIB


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

    wait_for(f"{peer.side} to sort its journal", lambda: not peer.unsorted_bytes(), SORT_MAX)
    os.sync()
    wait_for("a quiet disk", is_still, SETTLE_MAX)


def is_machine_idle():
    """Whether less than a tenth of one processor's time is used. An idle io_uring may count as iowait."""
    def busy_ticks():
        with open("/proc/stat") as lines:
            user, nice, system, _idle, _iowait, *others = map(int, lines.readline().split()[1:8])
        return user + nice + system + sum(others)

    before = busy_ticks()
    time.sleep(2)
    return busy_ticks() - before < 0.2 * os.sysconf("SC_CLK_TCK")


def delete(peer, *topics):
    with contextlib.closing(peer.client()) as client:
        client.delete(topics)


def fill(peer, options, words, size, at):
    run_client(peer, options, words, at.with_name(f"fill-{peer.side}"),
               ["--bytes", int(size), "--duration", "600s", "--warmup", "0s", "--stamps", "none"])


def retained_topic(case):
    return f"retained-{case.partitions}" if case.kind == "retained" else None


def prepare(case, peers):
    """Deletes the topics that earlier cases have kept, unless this case uses them too."""
    stale = [peer for peer in peers if peer.kept not in (None, retained_topic(case))]
    for peer in stale:
        delete(peer, peer.kept)
        peer.kept = None
    if stale:
        time.sleep(1.5 * cases.DELETION_MS / 1000)
        settle(stale[0])
        # Apache Kafka goes on deleting thousands of partitions for a minute, on the core and the disk that all share.
        wait_for("idle brokers", is_machine_idle, IDLE_MAX)


def retained(case, peer, options, at):
    """Full load on a topic that is as large as its retention allows, so that as much is deleted as is written."""
    topic, share = retained_topic(case), options.gigabytes * 1e9 / options.brokers / case.partitions
    # No broker takes segments below 1 MiB.
    segment, retention = max(MIB, int(share / 3)), max(MIB, int(share * 2 / 3))
    words = (f" --topic {topic} --replication {options.brokers} "
             f"--topic-config segment.bytes={segment},retention.bytes={retention}")

    def offsets():
        with contextlib.closing(peer.client()) as client:
            return [client.sum_of_offsets(topic, case.partitions, time) for time in (client.EARLIEST, client.LATEST)]

    if peer.kept != topic:
        peer.kept = topic
        fill(peer, options, cases.batched(128, case.partitions) + words, (segment + retention) * case.partitions, at)
        settle(peer)
    before = offsets()
    phase = run_client(peer, options, case.words + words, at, timing(peer, options.seconds, options.warmup))
    deleted, written = (now - earlier for now, earlier in zip(offsets(), before))
    found = figures(phase) | {"deleted_share": deleted / max(written, 1),
                              "unsorted_MB": megabytes(peer.unsorted_bytes())}
    if phase["received"]["records"]:
        found["read_share"] = phase["received"]["records"] / max(phase["acked"]["records"], 1)
    settle(peer)
    return found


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
    with separate(peer, case) as own, machine.volume(own.work, size) as (device, own.prefix):
        own.shards = case.shards
        spare = sorted(os.sched_getaffinity(0) - {options.broker_core, options.load_core})
        own.core = ",".join(map(str, [options.broker_core, *spare][:case.shards]))
        with running(own):
            phase = run_client(own, options, f"{case.words} --topic volume --disk {device}", at,
                               timing(own, options.seconds, options.warmup))
            disk = phase["broker"]
            return figures(phase) | {"written_per_byte": disk["disk_bytes"] / max(phase["acked"]["bytes"], 1),
                                     "writes_s": disk["disk_writes"] / phase["seconds"],
                                     "unsorted_MB": megabytes(own.unsorted_bytes())}


def read_once(peer, options, topic, seconds, at):
    """Returns MB/s."""
    words = f"{cases.READ} --topic {topic} --until end"
    return figures(run_client(peer, options, words, at, timing(peer, seconds, 0)))["MB_s"]


def disturbed(case, peer, options, at):
    """A light producer: alone, while a backlog is read from the disk, and while the backlog is deleted."""
    fill(peer, options, f"{cases.batched(128, 16)} --topic old", options.gigabytes * 1e9, at)
    settle(peer)
    drop_caches(peer)
    words, warmup = f"{case.words} --topic light", max(options.warmup, 1)
    # The reader's load generator is on the same core, and must not delay this one.
    first = ("chrt", "--fifo", "1")
    light = lambda name: Client(peer, options, words, f"{at}{name}", timing(peer, options.seconds, warmup), first)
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


def backlog(case, peer, options, at):
    """Reads a backlog from the disk as soon as it is written, and again when the broker has sorted it."""
    with separate(peer, case) as own:
        own.settings = own.settings | {"memory.bytes": SMALL_MEMORY}
        with running(own):
            fill(own, options, f"{case.words} --topic backlog", options.gigabytes * 1e9, at)
            found = {"unsorted_MB": megabytes(own.unsorted_bytes())}
            for name in ("unsorted", "sorted"):
                machine.run("sh", "-c", "echo 1 > /proc/sys/vm/drop_caches")
                found[f"{name}_MB_s"] = read_once(own, options, "backlog", options.seconds, f"{at}-{name}")
                settle(own)
    return found | {"unsorted_of_sorted": found["unsorted_MB_s"] / found["sorted_MB_s"]}


RUN = {"retained": retained, "volume": volume, "disturbed": disturbed, "backlog": backlog}
