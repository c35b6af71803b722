"""A narrow link to a port of the loopback interface. The kernel shapes it, in a network namespace. Needs `tc`."""

import json
import os
import subprocess
import sys

UP, DOWN = 1, 2


def enter_namespace():
    """Starts the script again in a network namespace of its own."""
    if not os.environ.get("RINGLOG_IN_NAMESPACE"):
        os.environ["RINGLOG_IN_NAMESPACE"] = "1"
        os.execvp("unshare", ["unshare", "-n" if os.getuid() == 0 else "-rn", sys.executable, *sys.argv])
    subprocess.run("ip link set lo up mtu 1500".split(), check=True)


def tc(words):
    return subprocess.check_output(["tc", *words.split()])


class Link:
    """Inside a `with` block, each direction carries so many megabits per second, and has a queue of 100 ms."""

    def __init__(self, port, megabits):
        self.port, self.bytes_per_second = port, int(megabits * 125_000)

    def __enter__(self):
        rate, burst = self.bytes_per_second, max(self.bytes_per_second // 200, 3000)
        tc("qdisc add dev lo root handle 9: htb")
        for way, side in ((UP, "dport"), (DOWN, "sport")):
            tc(f"class add dev lo parent 9: classid 9:{way} htb rate {rate}bps burst {burst} cburst {burst} quantum 65536")
            tc(f"qdisc add dev lo parent 9:{way} handle {way}: bfifo limit {max(rate // 10, 100_000)}")
            tc(f"filter add dev lo parent 9: protocol ip u32 match ip {side} {self.port} 0xffff flowid 9:{way}")
        return self

    def __exit__(self, *_):
        tc("qdisc del dev lo root")

    def carried_bytes(self):
        """Counts both directions, with the headers of all packets."""
        return sum(it["bytes"] for it in json.loads(tc("-json -statistics qdisc show dev lo")) if it["kind"] == "bfifo")
