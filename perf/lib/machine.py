"""Makes this machine look like a cloud: a volume with limits, and brokers behind links with limits. Both need root."""
import contextlib
import ctypes
import os
import pathlib
import subprocess
import sys
import time

CGROUPS = pathlib.Path("/sys/fs/cgroup")
# The baseline of a usual cloud volume. The kernel limits reads and writes separately.
VOLUME_BYTES_S, VOLUME_OPERATIONS_S = 125_000_000, 3000
# By default the kernel allows a fifth of the memory, which would hide the volume for most of a run.
DIRTY_BYTES = 1 << 30
UNMOUNT_TRIES = 600
CLONE_NEWNET = 0x40000000


def run(*words):
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{' '.join(map(str, words))}: {done.stderr.strip()}")
    return done.stdout.strip()


def limit_v1(number, bytes_s, stack):
    """The limits of version 1 bind only the group that has them. The broker is in the group of this program, and the
    kernel's own threads, which write the file system's journal, are in the root."""
    lines = pathlib.Path("/proc/self/cgroup").read_text().splitlines()
    own = next(line.split(":", 2)[2] for line in lines if "blkio" in line.split(":")[1].split(","))
    limits = {"read_bps": bytes_s, "write_bps": bytes_s, "read_iops": VOLUME_OPERATIONS_S, "write_iops": VOLUME_OPERATIONS_S}
    for group in {CGROUPS / "blkio", CGROUPS / "blkio" / own.lstrip("/")}:
        for name, limit in limits.items():
            if (file := group / f"blkio.throttle.{name}_device").exists():
                file.write_text(f"{number} {limit}")
                stack.callback(file.write_text, f"{number} 0")


def limit_v2(number, bytes_s, group, stack):
    limits = group / "io.max"
    limits.write_text(f"{number} rbps={bytes_s} wbps={bytes_s} riops={VOLUME_OPERATIONS_S} wiops={VOLUME_OPERATIONS_S}")
    stack.callback(limits.write_text, f"{number} rbps=max wbps=max riops=max wiops=max")


def limit_dirty_pages(number, stack):
    """Without `strict_limit`, a device's limit only binds when the whole machine has many dirty pages."""
    folder = pathlib.Path("/sys/class/bdi") / number
    if not (folder / "max_bytes").exists():
        sys.exit("limiting the dirty pages of a volume needs Linux 6.2")
    for name in ("strict_limit", "max_ratio"):
        stack.callback((folder / name).write_text, (folder / name).read_text())
    (folder / "strict_limit").write_text("1")
    (folder / "max_bytes").write_text(str(DIRTY_BYTES))


class Volume:
    """A mounted volume. `prefix` has the words that a broker's command must begin with."""

    def __init__(self, device, stack):
        self.device, self.group, self.prefix = device, None, ()
        if not (CGROUPS / "blkio").is_dir():
            # The root of version 2 can't have limits, so the brokers get a group.
            (CGROUPS / "cgroup.subtree_control").write_text("+io")
            self.group = CGROUPS / f"ringlog-perf-{os.getpid()}"
            # Several volumes share it.
            if not self.group.exists():
                self.group.mkdir()
                stack.callback(self.group.rmdir)
            self.prefix = ("sh", "-c", 'echo $$ > "$0" && exec "$@"', self.group / "cgroup.procs")

    @contextlib.contextmanager
    def limited(self, bytes_s=VOLUME_BYTES_S):
        """The limits only hold during a run. In a warm-up they would hide that a broker still gets faster."""
        number = pathlib.Path(f"/sys/block/{self.device}/dev").read_text().strip()
        with contextlib.ExitStack() as stack:
            if self.group:
                limit_v2(number, bytes_s, self.group, stack)
            else:
                limit_v1(number, bytes_s, stack)
            limit_dirty_pages(number, stack)
            yield


def unmount(folder):
    """The kernel closes the files of an io_uring some time after their process has ended."""
    for _ in range(UNMOUNT_TRIES):
        if subprocess.run(["umount", folder], capture_output=True).returncode == 0:
            return
        time.sleep(0.1)
    run("umount", folder)


@contextlib.contextmanager
def volume(folder, size):
    """Mounts an empty volume at `folder`."""
    with contextlib.ExitStack() as stack:
        image = folder.with_name(f"{folder.name}.image")
        with open(image, "wb") as file:
            stack.callback(image.unlink)
            os.posix_fallocate(file.fileno(), 0, size)
        device = pathlib.Path(run("losetup", "--find", "--show", "--direct-io=on", image))
        stack.callback(run, "losetup", "--detach", device)
        # Tables that are initialized in the background would count as the broker's writes.
        run("mkfs.ext4", "-q", "-m", "0", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", device)
        run("mount", device, folder)
        stack.callback(unmount, folder)
        yield Volume(device.name, stack)


class Links:
    """Moves this program into a network of its own, in which each node has a network namespace and a link to a bridge.
    The network ends with this program."""

    def __init__(self, nodes, mbit):
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
            sys.exit(f"no network namespace for --link-mbit: {os.strerror(ctypes.get_errno())}")
        run("ip", "link", "add", "switch", "up", "type", "bridge")
        run("ip", "address", "add", "10.79.0.254/24", "dev", "switch")
        run("ip", "link", "set", "lo", "up")
        self.holders = {}
        for node in range(1, nodes + 1):
            # `cat` keeps the namespace until its input is closed. It echoes only after the namespace exists.
            holder = subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                      bufsize=0)
            holder.stdin.write(b"\n")
            holder.stdout.readline()
            self.holders[node], port, inside = holder, f"port{node}", self.enter
            run("ip", "link", "add", port, "up", "master", "switch", "type", "veth", "peer", "name", "eth", "netns",
                holder.pid)
            run(*inside(node), "ip", "address", "add", f"{self.host(node)}/24", "dev", "eth")
            for device in ("lo", "eth"):
                run(*inside(node), "ip", "link", "set", device, "up")
            for prefix, device in (((), port), (inside(node), "eth")):
                run(*prefix, "tc", "qdisc", "add", "dev", device, "root", "tbf", "rate", f"{mbit}mbit",
                    "burst", "256kb", "latency", "20ms")

    @staticmethod
    def host(node):
        return f"10.79.0.{node}"

    def enter(self, node):
        """The words that run a command in the namespace of a node."""
        return ("nsenter", f"--net=/proc/{self.holders[node].pid}/ns/net")
