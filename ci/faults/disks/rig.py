"""Three brokers with three disks each, and the clients that use them all the time."""
import collections
import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import threading
import time

from cluster import KAFKA, RINGLOG, ROOT, Cluster, wait_for
from disks import Disks
from whole import Whole

TOPICS, PARTITIONS = ("apart", "together"), 9
PLACES = [(topic, index) for topic in TOPICS for index in range(PARTITIONS)]
# Has the records that fill disks, and that make moves take time. No client is timed on it.
BALLAST = "ballast"
# Followers may lag for so long that only leaving by themselves lets a write succeed in time.
SETTINGS = {"min.insync.replicas": 2, "replica.lag.time.max.ms": 600_000}


class Clients:
    """The producers of writer.py, and a consumer for each topic."""

    def __init__(self, cluster, stack):
        self.cluster, self.failures = cluster, []
        # For each record: its number, when it was written, and when it was acknowledged.
        self.acknowledged, self.delivered = collections.defaultdict(list), collections.defaultdict(list)
        command = [ROOT / "target/clients/python/bin/python", pathlib.Path(__file__).with_name("writer.py")]
        self.writer, self.listener = self.start([*command, cluster.bootstrap, str(PARTITIONS)], self.note_written, stack)
        for topic in TOPICS:
            self.start([*self.reader(topic), "-u", "-E", "-X", "auto.offset.reset=error"], self.note_read, stack)

    def reader(self, topic):
        return ["kcat", "-b", self.cluster.bootstrap, "-C", "-q", "-t", topic, "-o", "beginning", "-f", "%t %p %k\n"]

    @staticmethod
    def start(command, note, stack):
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        stack.callback(process.kill)
        listener = threading.Thread(target=lambda: [note(*line.split()) for line in process.stdout], daemon=True)
        listener.start()
        return process, listener

    def note_written(self, topic, *words):
        if topic == "failed":
            self.failures.append(" ".join(words))
        else:
            self.acknowledged[topic, int(words[0])].append((int(words[1]), float(words[2]), float(words[3])))

    def note_read(self, topic, index, number):
        self.delivered[topic, int(index)].append(int(number))

    def catch_up(self):
        """Waits until every partition has acknowledged a record that is written from now on."""
        now = time.monotonic()
        late = lambda: [it for it in PLACES if not self.acknowledged[it] or self.acknowledged[it][-1][1] < now]
        try:
            wait_for("all partitions take records", lambda: not late())
        except AssertionError as error:
            raise AssertionError(f"{error}: {late()} {self.failures[:3]}") from None

    def longest_wait(self, places, began, ended):
        return max((at - written for place in places for _, written, at in self.acknowledged[place] if began < at and written < ended),
                   default=0)

    def end(self):
        """Checks that the running consumers and a new one get every record once and in order. Returns the number of records."""
        self.writer.stdin.close()
        assert self.writer.wait(90) == 0, "records were never acknowledged"
        self.listener.join()
        assert not self.failures, self.failures[:3]
        written = {place: [number for number, *_ in self.acknowledged[place]] for place in PLACES}
        with contextlib.suppress(AssertionError):
            wait_for("the consumers have everything", lambda: all(len(self.delivered[it]) >= len(written[it]) for it in PLACES), 20)
        stored = collections.defaultdict(list)
        for topic in TOPICS:
            for line in subprocess.check_output([*self.reader(topic), "-e"], text=True, timeout=120).splitlines():
                stored[topic, int(line.split()[1])].append(int(line.split()[2]))
        for who, found in (("a new consumer", stored), ("the running consumer", self.delivered)):
            for place, numbers in written.items():
                lost = len(set(numbers) - set(found[place]))
                assert found[place] == numbers, f"{place}: {who} has got {len(found[place])} of {len(numbers)} records, and lacks {lost}"
        return sum(map(len, written.values()))


class Rig:
    """`victim` is the broker that gets the trouble. `disk` names its first disk, and `path` is where that is mounted."""

    def __init__(self, cluster, disks, breaks_controller, stack):
        self.cluster, self.disks, self.whole, self.windows = cluster, disks, Whole(cluster), []
        for topic in (*TOPICS, BALLAST):
            self.whole.create(topic, PARTITIONS, 3)
        self.settle()
        controller = json.loads(self.must("cluster", "quorum", "--json"))["leader"]
        self.victim = cluster.node(controller if breaks_controller and controller <= 3 else controller % 3 + 1)
        self.others = [node for node in cluster.brokers if node is not self.victim]
        self.names = [f"{self.victim.number}{letter}" for letter in "abc"]
        self.paths = [str(disks.folders[name]) for name in self.names]
        self.disk, self.path = self.names[0], self.paths[0]
        self.arrange()
        self.clients = Clients(cluster, stack)
        self.clients.catch_up()
        time.sleep(2)

    def ringlog(self, *words):
        return subprocess.run([RINGLOG, *map(str, words), "--bootstrap", self.cluster.bootstrap], capture_output=True, text=True,
                              stdin=subprocess.DEVNULL, timeout=180)

    def must(self, *words):
        done = self.ringlog(*words)
        assert done.returncode == 0, f"ringlog {words}: {done.stdout}{done.stderr}"
        return done.stdout

    def kafka_tool(self, name, *words):
        done = subprocess.run([KAFKA, "tool", name, "--bootstrap-server", self.cluster.bootstrap, *map(str, words)],
                              capture_output=True, text=True, timeout=180)
        assert done.returncode == 0, f"{name} {words}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stdout

    def ask_victim(self, api, version, **fields):
        return self.whole.settled(lambda: self.whole.at(self.victim.number).call(api, version, **fields))

    def dirs(self):
        """What DescribeLogDirs says about each path of the victim."""
        self.whole.forget()
        return {it["LogDir"]: it for it in self.ask_victim("DescribeLogDirs", 5, Topics=None)["Results"]}

    def homes(self, are_copies=False):
        """The path of each of the victim's replicas, or of each copy that a move is writing."""
        return {(topic["Name"], it["PartitionIndex"]): path for path, found in self.dirs().items()
                for topic in found["Topics"] for it in topic["Partitions"] if it["IsFutureKey"] == are_copies}

    def replicas_in(self, path):
        return {place for place, home in self.homes().items() if home == path}

    def partitions(self):
        """The leader and the in-sync replicas of each partition."""
        return {(topic, index): it for topic in (*TOPICS, BALLAST) for index, it in enumerate(self.cluster.metadata(topic).partitions)}

    def move(self, wanted):
        """Asks for moves, and doesn't wait for them."""
        dirs = [{"Path": path, "Topics": [{"Name": topic, "Partitions": [index]}]} for (topic, index), path in wanted.items()]
        for one in dirs:
            answer = self.ask_victim("AlterReplicaLogDirs", 2, Dirs=[one])
            assert not answer["Results"][0]["Partitions"][0]["ErrorCode"], (one, answer)

    def arrange(self):
        """Gives each disk of the victim one leader and two followers of each topic."""
        wait_for("the victim has all replicas", lambda: len(self.homes()) == 3 * PARTITIONS)
        found = self.partitions()
        order = sorted(found, key=lambda place: (place[0], found[place].leader, place[1]))
        wanted = {place: self.paths[nth % 3] for nth, place in enumerate(order)}
        self.move(wanted)
        wait_for("the replicas are arranged", lambda: self.homes() == wanted)

    def write_ballast(self, index, megabytes):
        command = ["kcat", "-b", self.cluster.bootstrap, "-P", "-t", BALLAST, "-p", str(index), "-X", "enable.idempotence=true"]
        subprocess.run(command, input=(b"x" * 100_000 + b"\n") * 10 * megabytes, check=True, timeout=120)

    def settle(self):
        self.whole.forget()
        wait_for("all replicas are in sync", self.whole.is_whole, 90)

    def start_victim(self):
        self.victim.start()

        def is_back():
            assert self.victim.is_alive(), "the broker has ended while starting"
            return self.victim.number in self.cluster.metadata().brokers
        self.whole.forget()
        self.dirs()
        wait_for("the broker is registered", is_back)

    def only_lacks(self, places):
        """Waits until the victim is in sync for all partitions but these, which other brokers lead."""
        def wrong():
            found = self.partitions()
            return {place: vars(it) for place, it in found.items()
                    if it.leader < 1 or (self.victim.number in it.isr) == (place in places)} if len(found) == 3 * PARTITIONS else "no answer"
        try:
            wait_for("the disk takes exactly its own partitions", lambda: not wrong(), pause=0.3)
        except AssertionError as error:
            raise AssertionError(f"{error}: {wrong()}") from None

    def is_named(self, state, words):
        """Checks that `cluster disks` has this state for the disk alone, and that doctor says these words about it.
        Another broker is asked, as by an operator who doesn't know yet where the trouble is."""
        admin, seen = ("--admin", self.others[0].settings["admin.listen"]), {}

        def shows_state():
            seen["text"] = self.ringlog("cluster", "disks", "--json", *admin).stdout
            rows = json.loads(seen["text"] or "{}").get("directories", [])
            return len(rows) == 9 and all(it["state"] == (state if it["directory"] == self.path else "online") for it in rows)

        def has_finding():
            seen["text"] = " ".join(self.ringlog("doctor", *admin).stdout.split())
            return f"{self.path} of broker {self.victim.number} {words}" in seen["text"]
        try:
            wait_for(f"`cluster disks` shows the disk as {state}", shows_state, pause=1)
            wait_for(f"doctor says that the disk {words}", has_finding, pause=1)
        except AssertionError as error:
            raise AssertionError(f"{error}: {seen['text']}") from None

    @contextlib.contextmanager
    def timed(self, what):
        """Notes the waits of the producers while the body runs, by what their partitions have to do with the disk."""
        here, found = self.replicas_in(self.path), self.partitions()
        apart = [place for place in PLACES if place[0] == "apart"]
        groups = {
            "leader on the disk": [it for it in apart if it in here and found[it].leader == self.victim.number],
            "follower on it": [it for it in apart if it in here and found[it].leader != self.victim.number],
            "other disks": [it for it in apart if it not in here],
            "a producer of all": [it for it in PLACES if it not in apart],
        }
        began = time.monotonic()
        yield
        time.sleep(2)
        ended = time.monotonic()
        self.clients.catch_up()
        waits = {name: self.clients.longest_wait(places, began, ended) for name, places in groups.items() if places}
        print(f"-- {what}:", ", ".join(f"{name} {wait:.1f} s" for name, wait in waits.items()), flush=True)
        self.windows.append((what, waits))

    def end(self):
        """Checks that everything has healed, and that nothing is lost. Returns the number of records."""
        self.settle()
        self.clients.catch_up()
        count = self.clients.end()
        # Consumers only show the leaders' logs.
        for topic, index in PLACES:
            same = lambda: self.whole.contents(topic, index, self.victim.number) == self.whole.contents(topic, index)  # noqa: B023
            wait_for(f"the victim's replica of {topic}-{index} equals the leader's", same, 10)
        assert all(node.is_alive() for node in self.cluster.nodes), "a node has ended"
        return count


@contextlib.contextmanager
def started(breaks_controller, shards, coordinators=0):
    folder = pathlib.Path(tempfile.mkdtemp(prefix="ringlog-ci."))
    names = [f"{number}{letter}" for number in (1, 2, 3) for letter in "abc"]
    with contextlib.ExitStack() as stack:
        def remove(kind, *_):
            if kind and os.environ.get("KEEP"):
                print(f"kept: {folder}", file=sys.stderr)
            else:
                shutil.rmtree(folder)
        stack.push(remove)
        disks = Disks(folder, names)
        stack.callback(disks.take_down)
        cluster = stack.enter_context(Cluster(coordinators=coordinators, settings={**SETTINGS, "shards": shards}, folder=folder))
        # A process that waits for its disk can't be ended.
        stack.callback(lambda: [disks.go_on(name) for name in names])
        for node in cluster.brokers:
            node.settings["log.dirs"] = ",".join(str(disks.folders[f"{node.number}{letter}"]) for letter in "abc")
        yield Rig(cluster.start(), disks, breaks_controller, stack)
