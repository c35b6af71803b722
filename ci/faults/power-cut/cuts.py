"""Records brokers under load on disks that log every write and flush, and then cuts the power at many moments.

The load has small records, bursts with short and long retention, compaction, DeleteRecords, topics that are made again,
transactions, offsets and settings. Meanwhile brokers are killed, stopped, and started with another number of shards. In
a cluster, replicas also move and leaders are deposed. With several disks, all replicas move between them all the time.

The image of a cut has all that was flushed by then. Later writes are kept, dropped or torn. `ringlog log verify` must
accept each image, and brokers must start on it, keep their promises, take new records, and report no damage or loss.
Some images get another number of shards, and some a second cut during the recovery.

The test knows none of the broker's file formats: the moments come from the log of the disks and the times of
acknowledgements. A loop device turns a write with FUA into a flush of the whole disk, which can hide a missing flush.

With KEEP=1 a failure keeps the recording, the brokers' logs and the first bad image. --replay cuts the recording again.
"""

import argparse
import collections
import contextlib
import dataclasses
import os
import pickle
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient

import blocks
from cluster import RINGLOG, Cluster, reserve_ports, wait_for
from survey import Survey, client_settings, send, topics_of, wait_until_whole
from workloads import LOST, Note, broken_promises, under_load, value_of, workloads_for

# Files are small and housekeeping is frequent, so that a few seconds have all kinds of writes.
SETTINGS = {
    "memory.bytes": 96 << 20, "auto.create.topics.enable": "false", "broker.session.timeout.ms": 2500,
    "min.insync.replicas": 1, "offsets.topic.num.partitions": 3, "transaction.state.log.num.partitions": 3,
    "log.segment.bytes": 1 << 20, "offsets.topic.segment.bytes": 1 << 20, "log.cleaner.backoff.ms": 700,
    "transaction.state.log.segment.bytes": 1 << 20, "log.retention.check.interval.ms": 700,
}
# Without these a single broker runs as it does for its users, and doesn't wait for its old session after a crash.
OF_CLUSTERS = ("cluster.id", "process.roles", "peer.listen", "coordinator.voters")
# After a cut, retention and compaction must not remove records while they are read.
AT_REST = {"log.retention.check.interval.ms": 600_000, "log.cleaner.backoff.ms": 600_000}
# The kinds of notes that say that something was acknowledged.
PROMISES = {"written", "trimmed", "set", "created", "deleted", "committed", "stored", "moved", "drained"}
# The images take these moments in turn, so that a small sample has all of them.
MOMENTS = ["acknowledgement", "busy flush", "stop or start", "any write"] * 3 + ["first start"]
ALARM = re.compile(r" ERROR |panicked| WARN .*(damage|\blost\b|outdated log)")
# These warnings are true after a power cut. They concern writes that were never acknowledged, or no writes at all.
NO_ALARM = re.compile(r" WARN .*(the last write was interrupted|a file of the metadata log is written again"
                      r"|may have lost records; a follower with a longer log|lost the leader)")
BAD_IMAGES_MAX = 20

now = time.monotonic_ns


@dataclasses.dataclass
class Recording:
    """What happened while the disks were logged. All times are those of the monotonic clock."""

    options: argparse.Namespace
    notes: list = dataclasses.field(default_factory=list)
    # When the brokers were started, when the load began, and when it was told to end.
    started: int = 0
    loaded: int = 0
    ended: int = 0
    # The begin and the end of each restart and each change of leaders.
    upsets: list = dataclasses.field(default_factory=list)
    # (time, broker, shards) of each restart.
    restarts: list = dataclasses.field(default_factory=list)

    def shards_at(self, moment):
        shards = {number: 1 for number in range(1, self.options.brokers + 1)}
        return shards | {number: count for when, number, count in self.restarts if when <= moment}


class Bench:
    """The folders and ports of a run. Images are in memory, so that their flushes don't slow down other scripts."""

    def __init__(self, options, folder, memory):
        self.options, self.folder, self.memory = options, folder, memory
        self.port, self.recorder = reserve_ports(), blocks.build_recorder(memory)
        # The names of each broker's disks, and of all disks.
        self.disks_of = {number: [f"{number}{it}" for it in "abcd"[: options.disks]] for number in range(1, options.brokers + 1)}
        self.disks = [disk for disks in self.disks_of.values() for disk in disks]

    def image(self, disk):
        return self.memory / f"image-{disk}"

    def dirs(self, node):
        return [self.memory / f"node-{disk}" for disk in self.disks_of[node.number]]

    @contextlib.contextmanager
    def cluster(self, shards, settings, logs=None):
        """Mounts the images, and yields a cluster that isn't started. `logs` is a folder for the logs of the disks."""
        options = self.options
        own = {"journal.bytes": options.journal_bytes, **({"io.backend": options.backend} if options.backend else {})}
        own |= {"durability": "replicated"} if options.control else {}
        cluster = Cluster(options.brokers, settings=SETTINGS | own | settings, folder=self.memory, port=self.port)
        with contextlib.ExitStack() as stack:
            for node in cluster.nodes:
                node.settings["shards"], node.prefix = shards[node.number], ["setpriv", "--pdeathsig", "KILL"]
                for key in OF_CLUSTERS if options.brokers == 1 else []:
                    del node.settings[key]
                node.data = self.dirs(node)[0]
                if options.disks > 1:
                    node.settings["log.dirs"] = ",".join(map(str, self.dirs(node)))
                for disk, place in zip(self.disks_of[node.number], self.dirs(node)):
                    stack.enter_context(blocks.recorded(self.recorder, self.image(disk), logs / f"disk-{disk}.log", place)
                                        if logs else blocks.mounted(self.image(disk), place))
            yield stack.enter_context(cluster)

    def take_logs(self):
        """Returns what the brokers have logged since the last call."""
        lines = []
        for path in sorted(self.memory.glob("node-*.log")):
            lines += [f"{path.stem}: {line}" for line in path.read_text(errors="replace").splitlines()]
            path.unlink()
        return lines


def start(nodes):
    def listens(node):
        assert node.is_alive(), f"broker {node.number} has ended while it started"
        with socket.socket() as probe:
            return probe.connect_ex((node.host, node.port)) == 0

    for node in nodes:
        node.start()
    wait_for("the brokers listen", lambda: all(map(listens, nodes)), pause=0.01)


def depose(cluster):
    """The leader of `hasty` takes records that the others never get, and is replaced."""
    admin = AdminClient(client_settings(cluster))
    leader_in = lambda topics: topics["hasty"][0].leader if topics else -1
    leader = cluster.node(wait_for("hasty has a leader", lambda: max(leader_in(topics_of(admin)), 0)))
    others = [node for node in cluster.nodes if node is not leader]
    for node in others:
        node.signal(signal.SIGSTOP)
    time.sleep(0.4)
    leader.signal(signal.SIGSTOP)
    for node in others:
        node.signal(signal.SIGCONT)
    witness = AdminClient({**client_settings(cluster), "bootstrap.servers": others[0].address})
    wait_for("hasty has another leader", lambda: leader_in(topics_of(witness)) not in (-1, leader.number))
    leader.signal(signal.SIGCONT)


def upset(cluster, how, recording, chance):
    """Cuts in these times meet stops, truncations, and recoveries from files that aren't flushed yet."""
    begin = now()
    if how == "depose":
        depose(cluster)
    else:
        node = chance.choice(cluster.nodes)
        getattr(node, how)()
        # The first restart keeps the number of shards, and the others change between 1 and 5, of which only some own partitions.
        if recording.restarts:
            node.settings["shards"] = 6 - node.settings["shards"]
        recording.restarts.append((now(), node.number, node.settings["shards"]))
        start([node])
    wait_until_whole(cluster, AdminClient(client_settings(cluster)))
    recording.upsets.append((begin, now()))


def record(bench):
    options, recording = bench.options, Recording(bench.options)
    chance = random.Random(options.seed)
    for disk in bench.disks:
        blocks.make_file_system(bench.image(disk), options.file_system)
        blocks.copy(bench.image(disk), bench.folder / f"disk-{disk}.empty")
    upsets = [] if options.control else ["kill", "stop", "kill"] + ["depose"] * (options.brokers > 1)
    with bench.cluster(recording.shards_at(0), {}, bench.folder) as cluster:
        recording.started = now()
        start(cluster.nodes)
        wait_until_whole(cluster, AdminClient(client_settings(cluster)))
        with under_load(cluster, {node.number: bench.dirs(node) for node in cluster.nodes}, options.seed, recording.notes):
            recording.loaded = now()
            for how in upsets:
                time.sleep(options.seconds / (len(upsets) + 1))
                upset(cluster, how, recording, chance)
            time.sleep(options.seconds / (len(upsets) + 1))
            recording.ended = now()
    (bench.folder / "recording").write_bytes(pickle.dumps(recording))
    return recording


def describe(bench, recording):
    """Prints what the load has done. A workload that has done nothing would pass every check."""
    promises = [note for note in recording.notes if note.kind in PROMISES]
    promised, kinds = (collections.Counter(getattr(note, key) for note in promises) for key in ("topic", "kind"))
    events = [event for disk in bench.disks for event in blocks.events_of(bench.folder / f"disk-{disk}.log")]
    writes = [event.length for event in events if event.kind == blocks.WRITE]
    flushes = sum(event.kind == blocks.FLUSH for event in events)
    print(f"recorded {len(writes)} writes of {sum(writes) >> 20} MiB and {flushes} flushes, seed {bench.options.seed}")
    for title, counts in (("acknowledged, by topic:", promised), ("acknowledged, by kind:", kinds)):
        print(title, ", ".join(f"{name} {count}" for name, count in sorted(counts.items())), flush=True)
    idle = [it.topic for it in workloads_for(bench.options.brokers, bench.options.disks) if not promised[it.topic]]
    impossible = {kind for kind, count in (("moved", bench.options.brokers), ("drained", bench.options.disks)) if count == 1}
    idle += sorted(PROMISES - set(kinds) - impossible)
    assert not idle or bench.options.control, f"nothing was acknowledged for {idle}"


def choose_cuts(bench, recording):
    """Returns the time and the kind of each cut, in the order of time."""
    options, logs = bench.options, [bench.folder / f"disk-{disk}.log" for disk in bench.disks]
    chance, is_loaded = random.Random(options.seed), lambda when: recording.loaded < when < recording.ended
    writes = [event.time for log in logs for event in blocks.events_of(log) if event.kind != blocks.FLUSH]
    flushes = sorted((pending, when) for log in logs for when, pending in blocks.flushes_of(log) if is_loaded(when))
    times = {
        "acknowledgement": [note.time for note in recording.notes if note.kind in PROMISES and is_loaded(note.time)],
        # Just before the tenth of the flushes for which the most writes wait.
        "busy flush": [when - 1 for _, when in flushes[-len(flushes) // 10 :]],
        "stop or start": [when for when in writes if any(begin < when < end for begin, end in recording.upsets)],
        "any write": [when for when in writes if is_loaded(when)],
        "first start": [when for when in writes if recording.started < when < recording.loaded],
    }
    kinds = ["acknowledgement"] if options.control else MOMENTS
    return sorted((chance.choice(times[kind]), kind) for kind in (kinds * options.images)[: options.images])


def cut_again(bench, shards, notes, chance):
    """Starts the brokers on the images, and cuts during the recovery or among the first new records.

    Returns the notes of the new records that were acknowledged before the cut."""
    for disk in bench.disks:
        blocks.copy(bench.image(disk), bench.memory / f"before-{disk}")
    new, has_topic = [], any(note.topic == "stream" for note in notes)
    with bench.cluster(shards, AT_REST, bench.memory) as cluster:
        begin = now()
        start(cluster.nodes)
        wait_until_whole(cluster, AdminClient(client_settings(cluster)))
        recovered = now()
        producer = Producer({**client_settings(cluster), "enable.idempotence": True, "linger.ms": 0})
        for number in range(1_000_000, 1_000_006) if has_topic else []:
            value = value_of("stream", number, chance.choice((10, 3000, 110_000)))
            offset = send(producer, "stream", value)
            new.append(Note(now(), "stream", "written", (0, offset, number, len(value))))
    player_of = lambda disk: blocks.Player(bench.memory / f"disk-{disk}.log", bench.memory / f"before-{disk}")
    players = {disk: player_of(disk) for disk in bench.disks}
    events = [event for player in players.values() for event in player.events if event.kind != blocks.FLUSH]
    in_recovery = [event.time for event in events if begin < event.time < recovered]
    moment = chance.choice([note.time for note in new] if new and chance.random() < 0.3 else in_recovery)
    for disk, player in players.items():
        player.cut(moment, bench.image(disk), chance.choice(blocks.FATES), chance)
    return [note for note in new if note.time <= moment]


def read_files(bench, node, *words):
    environment = {**os.environ, "RINGLOG_LOG_DIRS": ",".join(map(str, bench.dirs(node)))}
    return subprocess.run([RINGLOG, "log", *words], env=environment, capture_output=True, text=True, errors="replace", timeout=120)


def examine(bench, shards, notes, counts):
    """Starts the brokers on the images, and yields what is wrong."""
    with bench.cluster(shards, AT_REST) as cluster:
        # A broker that was cut in its first start may have no files yet, which the command rightly refuses.
        for node in cluster.nodes if notes else []:
            if (done := read_files(bench, node, "verify")).returncode:
                yield f"log verify of broker {node.number}: {(done.stdout + done.stderr)[-600:]}"
            stages = {it.suffix for folder in bench.dirs(node) for it in folder.glob("log/moves/*")}
            counts.update(f"brokers with a move at the stage {stage}" for stage in stages)
        start(cluster.nodes)
        survey = Survey(cluster)
        yield from broken_promises(notes, survey, len(cluster.nodes), bench.options.disks)
        count_findings(survey, counts)
        for node in cluster.nodes:
            assert node.is_alive(), f"broker {node.number} has ended"
            node.kill()
        if any(note.topic == "hasty" for note in notes):
            dumps = [read_files(bench, node, "dump", "hasty", "-p", "0", "--show", "offset").stdout for node in cluster.nodes]
            if len(set(dumps)) > 1 or not dumps[0]:
                yield f"the replicas of hasty differ: their dumps have {[len(dump) for dump in dumps]} characters"


def count_findings(survey, counts):
    brief, compacted = survey.logs.get(("brief", 0)), survey.logs.get(("compacted", 0))
    counts["records read"] += sum(len(log.records) for log in survey.logs.values())
    counts["images after retention"] += bool(brief and brief.start)
    counts["images after compaction"] += bool(compacted and len(compacted.records) < compacted.end)


def problems_of_image(bench, recording, moment, nth, counts):
    chance, notes = random.Random(f"{bench.options.seed} {nth}"), [it for it in recording.notes if it.time <= moment]
    shards, problems = recording.shards_at(moment), []
    if nth % 3 == 1:
        shards = {number: 6 - count for number, count in shards.items()}
        counts["images with other shards"] += 1
    try:
        if nth % 4 == 3 and not bench.options.control:
            notes += cut_again(bench, shards, notes, chance)
            counts["images cut again"] += 1
        if os.environ.get("KEEP"):
            for disk in bench.disks:
                blocks.copy(bench.image(disk), bench.memory / f"untouched-{disk}")
        problems.extend(examine(bench, shards, notes, counts))
    except (AssertionError, KafkaException, subprocess.SubprocessError) as failure:
        problems.append(f"{type(failure).__name__}: {failure}")
    return problems


def report(bench, name, problems):
    """Adds the brokers' alarms to the problems, prints them, and returns them."""
    lines = bench.take_logs()
    problems = problems + [f"alarm: {line}" for line in lines if ALARM.search(line) and not NO_ALARM.search(line)]
    if problems:
        print(f"{name}:", *(problem[:400] for problem in problems[: 1 if bench.options.control else 8]), sep="\n    ",
              flush=True)
        (bench.folder / f"{name.split(',')[0].replace(' ', '-')}.txt").write_text("\n".join(problems + lines) + "\n")
    return problems


def cut_all(bench, recording, only):
    """Returns the problems of each bad image."""
    options, players, counts, bad = bench.options, {}, collections.Counter(), []
    for disk in bench.disks:
        flushed = bench.memory / f"flushed-{disk}"
        blocks.copy(bench.folder / f"disk-{disk}.empty", flushed)
        players[disk] = blocks.Player(bench.folder / f"disk-{disk}.log", flushed)
    for nth, (moment, kind) in enumerate(choose_cuts(bench, recording)):
        if only not in (None, nth) or len(bad) == BAD_IMAGES_MAX:
            continue
        chance = random.Random(f"{options.seed} {nth} writes")
        fate = "none" if options.control else chance.choice(blocks.FATES)
        lacks = [player.cut(moment, bench.image(disk), fate, chance) for disk, player in players.items()]
        counts.update({"images": 1, f"at {kind}": 1, "images that lack writes": int(any(lacks))})
        name = f"image {nth}, at {kind} after {(moment - recording.started) / 1e9:.3f} s, unflushed writes: {fate}"
        if problems := report(bench, name, problems_of_image(bench, recording, moment, nth, counts)):
            for untouched in bench.memory.glob("untouched-*") if not bad else []:
                blocks.copy(untouched, bench.folder / f"image-{nth}-of-disk-{untouched.name.split('-')[1]}")
            bad.append(problems)
    print(*(f"{count:8} {what}" for what, count in sorted(counts.items())), f"{len(bad):8} bad images", sep="\n")
    if counts["images"] >= len(MOMENTS) and not bad:
        assert all(counts.values()), f"there were no {[what for what, count in counts.items() if not count]}"
    return bad


def has_passed(bench, recording, only):
    alarms = []
    if recording is None:
        recording = record(bench)
        alarms = report(bench, "the recording", [])
    describe(bench, recording)
    bad = cut_all(bench, recording, only)
    if not bench.options.control:
        return not bad and not alarms
    losses = sum(any(problem.startswith(LOST) for problem in problems) for problems in bad)
    print(f"the control has lost acknowledged writes in {losses} images, and must lose some")
    return losses > 0


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--images", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=12, help="of load, without the restarts")
    parser.add_argument("--brokers", type=int, choices=(1, 3), default=1)
    parser.add_argument("--disks", type=int, choices=(1, 2, 3, 4), default=1, help="of each broker")
    parser.add_argument("--file-system", choices=blocks.MKFS, default="ext4")
    parser.add_argument("--backend", choices=("io_uring", "epoll"), help="io.backend")
    parser.add_argument("--journal-bytes", type=int, default=4 << 20, help="journal.bytes; small files are reused soon")
    parser.add_argument("--control", action="store_true", help="durability=replicated; passes if records are lost")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--replay", type=Path, metavar="FOLDER", help="a kept recording, which has its own options")
    parser.add_argument("--only", type=int, metavar="IMAGE", help="with --replay")
    return parser.parse_args()


def main():
    options, began, is_passed = parse_options(), time.monotonic(), False
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    recording = pickle.loads((options.replay / "recording").read_bytes()) if options.replay else None
    folder = options.replay or Path(tempfile.mkdtemp(prefix="ringlog-power-cut."))
    memory = folder / "memory"
    memory.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", memory], check=True)
    try:
        bench = Bench(recording.options if recording else options, folder, memory)
        is_passed = has_passed(bench, recording, options.only)
    finally:
        subprocess.run(["umount", "--lazy", memory], check=True)
        if options.replay or (os.environ.get("KEEP") and not is_passed):
            print(f"kept: {folder}; to cut one image again: ci/faults/power-cut/run --replay {folder} --only IMAGE")
        else:
            shutil.rmtree(folder)
    print(f"{'passed' if is_passed else 'FAILED'} after {time.monotonic() - began:.0f} s")
    sys.exit(0 if is_passed else 1)


if __name__ == "__main__":
    main()
