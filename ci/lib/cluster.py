#!/usr/bin/env python3
"""Starts brokers and clusters of real processes, for all scripts of ci/. A node can be killed, stopped and restarted.

Python scripts use the classes Broker and Cluster. Shell scripts use lib.sh, which runs this file:

    cluster.py broker FOLDER PORT [KEY=VALUE...]     becomes a single broker
    cluster.py cluster FOLDER PORT [KEY=VALUE...]    runs three brokers until SIGTERM
    cluster.py ports                                 prints the first port of a block, and holds the block
    cluster.py serves PORT                           succeeds if a broker has finished starting there

RINGLOG names the program to test. With BROKER=kafka, a single broker is Apache Kafka's, which validates the script.
"""

import contextlib
import os
import random
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RINGLOG = os.path.abspath(os.environ.get("RINGLOG", ROOT / "target/release/ringlog"))
RINGLOG_LOAD = str(Path(RINGLOG).with_name("ringlog-load"))
KAFKA = str(ROOT / "ci/tools/kafka")
IS_KAFKA = {"ringlog": False, "kafka": True}[os.environ.get("BROKER", "ringlog")]
CLUSTER_ID = "AAAAAAAAAAAAAAAAAAAAAA"
# The first ports of the blocks. The gaps keep free what programs derive from a port: `ringlog cluster` adds 552 and
# 1000, and ci/tools/kafka adds 10000. All these ports are below the range that the kernel gives to clients.
BLOCKS = [first + step for first in range(10000, 20000, 2000) for step in range(0, 500, 100)]
BLOCK_PORTS = 99
_claims = []


def reserve_ports():
    """Returns the first of 99 free ports, which no other script gets before this process ends."""
    for first in random.sample(BLOCKS, len(BLOCKS)):
        with contextlib.suppress(OSError):
            claim = socket.create_server(("127.0.0.1", first + BLOCK_PORTS))
            for port in range(first, first + BLOCK_PORTS):
                socket.create_server(("127.0.0.1", port)).close()
            _claims.append(claim)
            return first
    sys.exit("no block of ports is free")


def wait_for(what, holds, seconds=60, pause=0.05):
    """Polls until `holds` returns a true value, and returns that value."""
    until = time.monotonic() + seconds
    while True:
        found = holds()
        if found:
            return found
        if time.monotonic() > until:
            raise AssertionError(f"{what}: not true after {seconds} s")
        time.sleep(pause)


def serves(port, host="127.0.0.1"):
    """Whether the broker has finished starting. A successful connect proves too little, because the port is bound
    before the admin pages are served. So the probe half-closes its connection, and waits for the broker to react."""
    with contextlib.suppress(OSError), socket.create_connection((host, port), timeout=5) as probe:
        probe.shutdown(socket.SHUT_WR)
        return probe.recv(100) is not None


class Node:
    """The configuration of a node and its current process."""

    def __init__(self, number, host, port, folder, settings, prefix=(), is_kafka=False):
        self.number, self.host, self.port, self.folder = number, host, port, folder
        self.settings, self.prefix, self.process = settings, list(prefix), None
        self.data, self.log = folder / f"node-{number}", folder / f"node-{number}.log"
        self.binary, self.is_kafka = RINGLOG, is_kafka

    @property
    def serves_clients(self):
        return self.port is not None

    @property
    def address(self):
        return f"{self.host}:{self.port}"

    def command(self):
        pairs = [f"{key}={value}" for key, value in self.settings.items()]
        if self.is_kafka:
            conf = self.data.with_suffix(".properties")
            conf.write_text("".join(f"{pair}\n" for pair in pairs))
            return [*self.prefix, "env", f"KAFKA_CONF={conf}", KAFKA, str(self.data), str(self.port)]
        if not os.access(self.binary, os.X_OK):
            sys.exit(f"{self.binary} is missing: run `cargo build --release --all-features`, or set RINGLOG")
        sets = [word for pair in pairs for word in ("--set", pair)]
        return [*self.prefix, self.binary, "start", "--data-dir", str(self.data), *sets]

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.command(), stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def signal(self, number):
        if self.process:
            self.process.send_signal(number)

    def kill(self):
        """Sends SIGKILL."""
        self.signal(signal.SIGKILL)
        self.process.wait()
        self.process = None

    def stop(self, seconds=30):
        """Sends SIGTERM and expects a clean exit in time."""
        self.signal(signal.SIGTERM)
        if self.is_kafka:
            # Without a majority of controllers, Apache Kafka's broker never ends.
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(15)
            self.kill()
            return
        status = self.process.wait(seconds)
        self.process = None
        assert status == 0, f"node {self.number} ended with status {status} after SIGTERM"

    def is_alive(self):
        return self.process is not None and self.process.poll() is None

    def last_words(self, lines=15):
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return "\n".join(text.splitlines()[-lines:])


def _leave(nodes, scratch, has_failed):
    """Ends a `with` block: kills the nodes, shows their logs after a failure, and removes the scratch folder."""
    for node in nodes:
        if has_failed:
            print(f"-- node {node.number}, {'alive' if node.is_alive() else 'dead'}:", node.last_words(), sep="\n",
                  file=sys.stderr)
        if node.is_alive():
            node.kill()
    if scratch and has_failed and os.environ.get("KEEP"):
        print(f"kept: {scratch}", file=sys.stderr)
    elif scratch:
        shutil.rmtree(scratch)


def _scratch():
    return Path(tempfile.mkdtemp(prefix="ringlog-ci."))


class Broker(Node):
    """A single broker with the default settings. It runs inside a `with` block."""

    def __init__(self, settings=None, port=None, folder=None, is_kafka=IS_KAFKA):
        port, settings = port or reserve_ports(), settings or {}
        if not is_kafka:
            listen = {} if "listeners" in settings else {"listen": f"127.0.0.1:{port}"}
            settings = {**listen, "admin.listen": "", **settings}
        self.scratch = None if folder else _scratch()
        super().__init__(1, "127.0.0.1", port, Path(folder or self.scratch), settings, is_kafka=is_kafka)

    def start(self):
        """Returns when the broker serves connections."""
        def has_started():
            assert self.is_alive(), f"the broker ended while starting:\n{self.last_words()}"
            return serves(self.port, self.host)
        super().start()
        wait_for("the broker has started", has_started, 120)

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            _leave([self], self.scratch, True)
            raise
        return self

    def __exit__(self, kind, *_):
        _leave([self], self.scratch, kind is not None)


def documented_memory(settings, replicas=0):
    """The bytes that docs/guide/memory.md says a broker's control group needs."""
    return settings["memory.bytes"] * 5 // 4 + ((256 + 96 * settings["shards"]) << 20) + (16 << 10) * replicas


@contextlib.contextmanager
def control_group(broker, limit):
    """Lets the broker start in a new control group inside of this process's own. Needs root and cgroup v1."""
    own = re.search(r":memory:/(.*)", Path("/proc/self/cgroup").read_text())[1]
    group = Path("/sys/fs/cgroup/memory", own, f"ringlog-ci.{os.getpid()}")
    group.mkdir()
    try:
        (group / "memory.limit_in_bytes").write_text(str(limit))
        (group / "memory.swappiness").write_text("0")
        broker.prefix = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', group / "cgroup.procs"]
        yield
    finally:
        peak = int((group / "memory.max_usage_in_bytes").read_text())
        kills = re.search(r"oom_kill (\d+)", (group / "memory.oom_control").read_text())[1]
        group.rmdir()
        print(f"control group: at most {peak >> 20} of {limit >> 20} MiB, and {kills} processes were killed")
    assert kills == "0"


class Machine:
    """The environment of the nodes: network links, disks and clocks that can be made to fail."""

    def __init__(self, lines=None, disks=None, clocks=None):
        self.lines, self.disks, self.clocks = lines, disks, clocks

    def place(self, number):
        """Returns a node's host, and the command prefix that runs a program there."""
        host, prefix = self.lines.place(number) if self.lines else ("127.0.0.1", ())
        return host, (*prefix, *(self.clocks.prefix(number) if self.clocks else ()))

    def take_down(self):
        for part in (self.disks, self.lines):
            if part:
                part.take_down()


class Cluster:
    """A number of brokers, and optionally coordinators as separate nodes. They end with a `with` block.

    Node N serves clients at port + N, operators at port + 20 + N, and other nodes at port + 50 + N."""

    def __init__(self, brokers=3, coordinators=0, settings=None, machine=None, folder=None, port=None, is_kafka=False):
        self.scratch = None if folder else _scratch()
        self.folder, self.port = Path(folder or self.scratch), port or reserve_ports()
        self.folder.mkdir(parents=True, exist_ok=True)
        port = self.port
        numbers = range(1, brokers + coordinators + 1)
        self.machine = machine or Machine()
        places = {number: self.machine.place(number) for number in numbers}
        voters = [number for number in numbers if not coordinators or number > brokers]
        peers = {number: f"{places[number][0]}:{port + 50 + number}" for number in numbers}
        self.nodes = []
        for number in numbers:
            host, prefix = places[number]
            is_broker = number <= brokers
            roles = ["broker"] * is_broker + ["coordinator"] * (number in voters)
            own = {
                "node.id": number,
                "cluster.id": CLUSTER_ID,
                "process.roles": ",".join(roles),
                "peer.listen": peers[number],
                "admin.listen": f"{host}:{port + 20 + number}",
                **({} if is_broker or host == "127.0.0.1" else {"peer.secret.required": "false"}),
                "coordinator.voters": ",".join(f"{voter}@{peers[voter]}" for voter in voters),
                "shards": 1,
                "memory.bytes": 256 << 20,
                "default.replication.factor": min(3, brokers),
                "offsets.topic.replication.factor": min(3, brokers),
                "transaction.state.log.replication.factor": min(3, brokers),
                **(settings or {}),
            }
            if is_broker:
                own["listen"] = f"{host}:{port + number}"
            if is_kafka:
                ports = " ".join(str(port + each) for each in numbers)
                small = "KAFKA_JAVA_OPTS=-Xms128m -Xmx384m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
                own, prefix = settings or {}, ("env", f"KAFKA_NODE={number}", f"KAFKA_PORTS={ports}", small)
            at = port + number if is_broker else None
            self.nodes.append(Node(number, host, at, self.folder, own, prefix, is_kafka))

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        _leave(self.nodes, self.scratch, kind is not None)

    @property
    def brokers(self):
        return [node for node in self.nodes if node.serves_clients]

    @property
    def has_coordinators_apart(self):
        return len(self.brokers) < len(self.nodes)

    @property
    def bootstrap(self):
        return ",".join(node.address for node in self.brokers)

    def node(self, number):
        return next(node for node in self.nodes if node.number == number)

    def start(self):
        for node in self.nodes:
            node.start()
        wait_for("all brokers are registered", lambda: len(self.metadata().brokers) == len(self.brokers))
        return self

    def metadata(self, topic=None):
        """Describes the cluster as the live brokers report it to kcat."""
        alive = ",".join(node.address for node in self.brokers if node.is_alive())
        words = ["kcat", "-b", alive or self.bootstrap, "-L", "-m", "2", "-X", "socket.timeout.ms=2000"]
        done = subprocess.run([*words, *(["-t", topic] if topic else [])], capture_output=True, text=True)
        return Metadata(done.stdout)

    def in_sync(self, topic):
        """Waits until all replicas of a topic are in sync."""
        def whole():
            partitions = self.metadata(topic).partitions
            return partitions and all(p.leader > 0 and sorted(p.isr) == sorted(p.replicas) for p in partitions)
        wait_for(f"all replicas of {topic} are in sync", whole)


class Partition:
    def __init__(self, leader, replicas, isr):
        self.leader, self.replicas, self.isr = leader, replicas, isr


class Metadata:
    """The parsed output of `kcat -L`."""

    def __init__(self, text):
        self.brokers = [int(number) for number in re.findall(r"^  broker (\d+) at ", text, re.M)]
        found = re.search(r"^  broker (\d+) at .*\(controller\)$", text, re.M)
        self.controller = int(found.group(1)) if found else None
        line = re.compile(r"^    partition \d+, leader (-?\d+), replicas: ([\d,]*), isrs: ([\d,]*)", re.M)
        numbers = lambda words: [int(word) for word in words.split(",") if word]
        self.partitions = [Partition(int(a), numbers(b), numbers(c)) for a, b, c in line.findall(text)]


def hold_ports():
    print(reserve_ports(), flush=True)
    # The shell's `wait` must not wait for the process that holds the ports.
    if os.fork():
        return
    # The pipe reports an error when the script and all its processes have closed the other end.
    pipe = select.poll()
    pipe.register(sys.stdout, 0)
    pipe.poll()


def serve(what, folder, port, *pairs):
    settings = dict(pair.split("=", 1) for pair in pairs)
    Path(folder).mkdir(parents=True, exist_ok=True)
    if what == "broker":
        command = Broker(settings, int(port), folder).command()
        os.execvp(command[0], command)
    stops = []
    signal.signal(signal.SIGTERM, lambda *_: stops.append(True))
    with Cluster(settings=settings, folder=folder, port=int(port)) as cluster:
        for node in cluster.nodes:
            # A shell script may end this process with SIGKILL.
            node.prefix = ["setpriv", "--pdeathsig", "KILL"]
            node.start()
        while not stops:
            assert all(node.is_alive() for node in cluster.nodes), "a node has ended"
            time.sleep(0.1)
        for node in cluster.nodes:
            node.stop()


if __name__ == "__main__":
    if sys.argv[1:] == ["ports"]:
        hold_ports()
    elif len(sys.argv) == 3 and sys.argv[1] == "serves":
        sys.exit(not serves(int(sys.argv[2])))
    elif len(sys.argv) >= 4 and sys.argv[1] in ("broker", "cluster"):
        serve(*sys.argv[1:])
    else:
        sys.exit(__doc__)
