"""What `flink` and `spark` share: a job copies numbers from the topic `input` to the same partition of `output`."""

import contextlib
import pathlib
import subprocess
import sys
import time

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[2] / "lib"))

from cluster import IS_KAFKA, KAFKA, ROOT, Cluster, wait_for  # noqa: E402
from numbered import NumberedLoad  # noqa: E402
from whole import Whole  # noqa: E402

PARTITIONS = [0, 1, 2]
# Several times the minute for which a client may wait for a dead broker.
PATIENCE_S = 300


class Copying:
    """Three brokers, a load on each partition of the input, and the job's process."""

    def __init__(self, cluster, source, java_options):
        self.cluster, self.folder, self.whole = cluster, cluster.folder / "job", Whole(cluster)
        self.source, self.java_options, self.log = HERE / source, java_options, cluster.folder / "job.log"
        self.jars = ROOT / "target/clients/java" / self.source.parent.name
        self.loads, self.job, self.began = [], None, time.monotonic()

    def prepare(self):
        subprocess.run([KAFKA, "jars", self.jars.name], check=True)
        # The frameworks load a job's classes by name, which fails if `java` runs the source file.
        subprocess.run(["javac", "-proc:none", "-cp", f"{self.jars}/*", "-d", self.folder, self.source], check=True)
        for node in self.cluster.nodes:
            node.start()
        self.wait_until_whole()
        for topic in ("input", "output"):
            self.whole.create(topic, len(PARTITIONS), 3)
        # Apache Kafka responds to CreateTopics before all its brokers know the topic.
        wait_for("each broker knows the topics", lambda: all(map(self.knows_topics, self.cluster.brokers)), PATIENCE_S)
        self.loads = [NumberedLoad(self.cluster, "input", partition) for partition in PARTITIONS]

    def knows_topics(self, node):
        answer = self.whole.settled(lambda: self.whole.at(node.number).call("Metadata", 12, Topics=None))
        return {"input", "output"} <= {topic["Name"] for topic in answer["Topics"]}

    def say(self, words):
        print(f"{time.monotonic() - self.began:4.0f} s  {words}", flush=True)

    def start_job(self, *arguments):
        words = ["java", "-Xmx768m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"-Djava.io.tmpdir={self.folder}",
                 *self.java_options, "-cp", f"{self.folder}:{self.jars}/*", self.source.stem]
        with open(self.log, "ab") as log:
            self.job = subprocess.Popen([*words, self.cluster.bootstrap, self.folder, *arguments], cwd=self.folder,
                                        stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill_job(self):
        self.job.kill()
        self.job.wait()

    def wait_for(self, what, holds):
        """Fails at once if the job ends meanwhile."""
        def holds_in_time():
            has_ended = self.job.poll() is not None
            found = holds()
            assert found or not has_ended, f"{what}: the job has ended with status {self.job.returncode}"
            return found
        return wait_for(what, holds_in_time, PATIENCE_S, 0.5)

    def order(self, name):
        """Asks the job for a fault. It takes the order by deleting the file."""
        (self.folder / name).touch()
        self.wait_for(f"the job takes the order '{name}'", lambda: not (self.folder / name).exists())

    def wait_until_whole(self):
        wait_for("all replicas are in sync", self.whole.is_whole, PATIENCE_S, 0.2)

    @contextlib.contextmanager
    def without(self, node):
        """Kills a broker, and starts it again after the body."""
        node.kill()
        self.whole.forget()
        yield
        node.start()
        self.wait_until_whole()

    def output(self, isolation="read_committed"):
        """Returns the numbers in each partition."""
        alive = ",".join(node.address for node in self.cluster.brokers if node.is_alive())
        words = ["kcat", "-E", "-b", alive, "-C", "-t", "output", "-o", "beginning", "-eq", "-f", "%p %s\n", "-m", "60",
                 "-X", f"isolation.level={isolation}", "-X", "fetch.wait.max.ms=50"]
        found = [[] for _ in PARTITIONS]
        for line in subprocess.run(words, stdout=subprocess.PIPE, timeout=PATIENCE_S, check=True).stdout.splitlines():
            partition, number = map(int, line.split())
            found[partition].append(number)
        return found

    def counts(self):
        return [load.count for load in self.loads]

    def catch_up(self):
        """Waits until the newest numbers of this moment are in the output, and returns the output."""
        counts = self.counts()

        def output_with_them():
            found = self.output()
            return all(max(numbers, default=-1) >= count - 1 for numbers, count in zip(found, counts)) and found
        return self.wait_for("the job catches up", output_with_them)

    def finish(self):
        """Ends the load, and returns the output when the job has copied the last numbers."""
        for load in self.loads:
            load.end()
        return self.catch_up()

    def missing(self, output):
        return sum(len(set(range(count)) - set(numbers)) for numbers, count in zip(output, self.counts()))


def repeated(output):
    return sum(len(numbers) - len(set(numbers)) for numbers in output)


@contextlib.contextmanager
def copying(source, java_options):
    with Cluster(settings={"min.insync.replicas": 2}, is_kafka=IS_KAFKA) as cluster:
        run = Copying(cluster, source, java_options)
        try:
            run.prepare()
            yield run
        except BaseException:
            if run.job:
                lines = run.log.read_text(errors="replace").splitlines()
                print("-- the job:", *[it for it in lines if not it.startswith("\t")][-20:], sep="\n", file=sys.stderr)
            raise
        finally:
            if run.job:
                run.kill_job()
            for load in run.loads:
                load.is_ending.set()
                load.kcat.kill()
                load.thread.join()
