"""A light load that lasts until it is ended, and whose records are checked one by one."""

import subprocess
import threading


class NumberedLoad:
    """Writes numbers, a few hundred each second, until it is ended."""

    def __init__(self, cluster, topic, partition=0):
        self.cluster, self.count, self.is_ending = cluster, 0, threading.Event()
        self.where = ["-t", topic, "-p", str(partition)]
        # With -E, kcat goes on when it has lost all its connections for a moment.
        words = ["kcat", "-E", "-b", cluster.bootstrap, "-P", *self.where, "-X", "enable.idempotence=true"]
        self.kcat = subprocess.Popen([*words, "-X", "linger.ms=5"], stdin=subprocess.PIPE, stderr=subprocess.PIPE)
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self):
        while not self.is_ending.wait(0.004):
            self.kcat.stdin.write(b"%d\n" % self.count)
            self.kcat.stdin.flush()
            self.count += 1

    def end(self):
        """Checks that the partition has every number once and in order."""
        self.is_ending.set()
        self.thread.join()
        _, errors = self.kcat.communicate(timeout=60)
        assert self.kcat.returncode == 0, errors.decode()
        words = ["kcat", "-b", self.cluster.bootstrap, "-C", *self.where, "-o", "beginning", "-eq"]
        found = subprocess.run(words, capture_output=True, timeout=60, check=True).stdout.split()
        assert found == [b"%d" % number for number in range(self.count)], f"{len(found)} of {self.count} numbers"
