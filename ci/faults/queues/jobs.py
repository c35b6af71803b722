"""Queues, their workers, and what the workers have done.

All workers take the arguments MODE BOOTSTRAP TOPIC GROUP RECORDS_MAX. In the mode `strict`, a client asks the broker to keep
to RECORDS_MAX. The value of a record begins with the milliseconds of its job, and with `accept`, `reject` or `release`.
Only the first delivery is released. A worker prints lines of the form EVENT MICROSECONDS PARTITION OFFSET DETAIL:

  start    the job begins; the detail is the delivery count
  end      the job is over; the detail is the acknowledgement that follows
  answer   the client reports what became of the acknowledgement: `ok`, or an error
"""
import dataclasses
import functools
import json
import math
import pathlib
import subprocess
import sys
import time

from cluster import KAFKA, RINGLOG, ROOT, wait_for

HERE = pathlib.Path(__file__).resolve().parent
JARS, BUILT = ROOT / "target/clients/java/broker", ROOT / "target/clients/queues"


@functools.cache
def java():
    """Compiles once, because each start from the source would cost seconds."""
    subprocess.run([KAFKA, "jars", "broker"], check=True)
    subprocess.run(["javac", "-proc:none", "-d", BUILT, "-cp", f"{JARS}/*", *HERE.glob("*.java")], check=True)
    return ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{JARS}/*:{BUILT}"]


@functools.cache
def program(client):
    if client == "franz-go":
        subprocess.run(["go", "build", "-C", ROOT / "ci/compat/clients/go", "-o", BUILT / "worker", HERE / "worker.go"],
                       check=True)
        return [BUILT / "worker"]
    return [*java(), "Worker"] if client == "java" else [sys.executable, HERE / "worker.py"]


def ringlog(bootstrap, *words):
    """Repeats a command until it succeeds, because a broker may just be starting or stopping."""
    tries = []

    def succeeds():
        tries.append(subprocess.run([RINGLOG, *map(str, words), "--json", "-b", bootstrap], capture_output=True, text=True))
        return tries[-1].returncode == 0
    try:
        wait_for(f"ringlog {words} succeeds", succeeds, pause=0.3)
    except AssertionError as error:
        raise AssertionError(f"{error}: {tries[-1].stderr}") from None
    return json.loads(tries[-1].stdout)


def create_topic(bootstrap, name, partitions, *flags):
    ringlog(bootstrap, "topic", "create", name, "--partitions", partitions, "--if-not-exists", *flags)


def configure_group(bootstrap, name, settings):
    pairs = {"share.auto.offset.reset": "earliest", **settings}.items()
    ringlog(bootstrap, "config", "alter", "--group", name, *(f"--set={key}={value}" for key, value in pairs))


@dataclasses.dataclass
class Job:
    """One attempt at a record. The times are in seconds since 1970."""
    worker: str
    place: tuple
    deliveries: int
    start: float
    end: float
    outcome: str = None
    answer: str = None
    answered: float = None


class Worker:
    """A process that ends with `stack` at the latest."""

    def __init__(self, stack, cluster, client, topic, group, records_max, mode="default"):
        self.client, self.group, self.killed = client, group, math.inf
        self.name = f"{client}-{len(list(cluster.folder.glob('*.jobs')))}"
        self.output = cluster.folder / f"{self.name}.jobs"
        words = [*program(client), mode, cluster.bootstrap, topic, group, str(records_max)]
        with open(self.output, "w") as output, open(self.output.with_suffix(".log"), "w") as log:
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=log)
        stack.callback(self.kill)

    def kill(self):
        self.killed = min(self.killed, time.time())
        self.process.kill()
        self.process.wait()

    def jobs(self):
        assert self.process.poll() is None or self.killed < math.inf, \
            f"{self.name} has ended: {self.output.with_suffix('.log').read_text()[-2000:]}"
        jobs, unanswered = [], {}
        for line in self.output.read_text().split("\n")[:-1]:
            event, micros, partition, offset, detail = line.split(maxsplit=4)
            place, at = (int(partition), int(offset)), int(micros) / 1e6
            if event == "start":
                jobs.append(Job(self.name, place, int(detail), at, max(at, self.killed)))
                unanswered[place] = jobs[-1]
            elif event == "end":
                jobs[-1].end, jobs[-1].outcome = at, detail
            elif job := unanswered.pop(place, None):
                job.answered, job.answer = at, detail
        return jobs


def jobs_of(workers):
    return sorted((job for worker in workers for job in worker.jobs()), key=lambda job: job.start)
