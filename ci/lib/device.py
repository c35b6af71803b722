"""A file for a loop device that can hang, crawl or fail below its file system.

The file is served over FUSE by a process of its own. A frozen file system is no substitute: it rejects calls that must not wait,
whereas a file system on a hung device accepts them, and then sleeps on its journal.
"""

import collections
import errno
import json
import os
import select
import struct
import subprocess
import sys
import time
from dataclasses import asdict, dataclass
from pathlib import Path

# From linux/fuse.h.
GETATTR, OPEN, READ, WRITE, RELEASE, FSYNC, FLUSH, INIT = 3, 14, 15, 16, 18, 20, 25, 26
FORGET, INTERRUPT, BATCH_FORGET = 2, 36, 42
FUSE_BIG_WRITES, FUSE_MAX_PAGES, FOPEN_DIRECT_IO = 1 << 5, 1 << 22, 1
HEADER_BYTES, WRITE_DATA_AT, TRANSFER_BYTES_MAX = 40, 80, 1 << 20


@dataclass(frozen=True)
class Behavior:
    """The default is a healthy device."""

    hangs: bool = False
    fails: bool = False
    bytes_per_second: float = float("inf")
    flush_seconds: float = 0


class Device:
    """Makes the image appear at `path` until `close`. Needs root."""

    def __init__(self, image: Path, path: Path) -> None:
        self.path = path
        path.touch()
        with open("/dev/fuse", "r+b", buffering=0) as fuse:
            options, descriptors = f"fd={fuse.fileno()},rootmode=100000,user_id=0,group_id=0", [fuse.fileno()]
            subprocess.run(["mount", "-i", "-t", "fuse", "-o", options, "device", path], pass_fds=descriptors, check=True)
            # The server outlives Ctrl-C, so that the script can still clean up.
            self._server = subprocess.Popen([sys.executable, __file__, image, str(fuse.fileno())], pass_fds=descriptors,
                                            stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, start_new_session=True)

    def behave(self, behavior: Behavior) -> None:
        """Returns when the behavior has begun."""
        assert self._server.stdin and self._server.stdout
        self._server.stdin.write(json.dumps(asdict(behavior)).encode() + b"\n")
        assert self._server.stdout.read(1), "the server of the device has ended"

    def close(self) -> None:
        """Whatever still uses the device gets errors."""
        subprocess.run(["umount", "--lazy", "--no-canonicalize", self.path], check=False)
        self._server.communicate()


def _perform(request: bytes, image: int, behavior: Behavior) -> bytes:
    """Returns the body of the answer, or raises OSError."""
    operation = request[4]
    if operation in (READ, WRITE, FSYNC) and behavior.fails:
        raise OSError(errno.EIO, "the device fails")
    if operation in (READ, WRITE):
        position, length = struct.unpack_from("<8xQI", request, HEADER_BYTES)
        if seconds := length / behavior.bytes_per_second:
            time.sleep(seconds)
        if operation == READ:
            return os.pread(image, length, position)
        return struct.pack("<I4x", os.pwrite(image, memoryview(request)[WRITE_DATA_AT:], position))
    if operation == FSYNC:
        time.sleep(behavior.flush_seconds)
    if operation in (FSYNC, FLUSH, RELEASE):
        return b""
    if operation == INIT:
        flags = FUSE_BIG_WRITES | FUSE_MAX_PAGES
        return struct.pack("<II4xI4xI4xH34x", 7, 31, flags, TRANSFER_BYTES_MAX, TRANSFER_BYTES_MAX // 4096)
    if operation == GETATTR:
        return struct.pack("<Q8xQQ44xII20x", 3600, 1, os.fstat(image).st_size, 0o100600, 1)
    if operation == OPEN:
        return struct.pack("<8xI4x", FOPEN_DIRECT_IO)
    raise OSError(errno.ENOSYS, "a device doesn't need this")


def _answer(fuse: int, request: bytes, image: int, behavior: Behavior) -> None:
    try:
        body, code = _perform(request, image, behavior), 0
    except OSError as error:
        body, code = b"", error.errno or errno.EIO
    os.writev(fuse, [struct.pack("<Ii", 16 + len(body), -code), request[8:16], body])


def _serve(image: int, fuse: int) -> None:
    """Serves until its input ends. Only transfers hang, because `mount` and `losetup` look at the files of all loop devices."""
    behavior, transfers = Behavior(), collections.deque[bytes]()
    while True:
        has_work = bool(transfers) and not behavior.hangs
        ready = select.select([0, fuse], [], [], 0 if has_work else None)[0]
        if 0 in ready:
            if not (line := os.read(0, 4096)):
                return
            behavior = Behavior(**json.loads(line))
            os.write(1, b".")
        elif ready:
            request = os.read(fuse, TRANSFER_BYTES_MAX + 4096)
            if request[4] in (READ, WRITE, FSYNC) and (behavior.hangs or transfers):
                transfers.append(request)
            elif request[4] not in (FORGET, BATCH_FORGET, INTERRUPT):
                _answer(fuse, request, image, behavior)
        else:
            _answer(fuse, transfers.popleft(), image, behavior)


if __name__ == "__main__":
    try:
        _serve(os.open(sys.argv[1], os.O_RDWR), int(sys.argv[2]))
    except OSError as error:
        # The file has been unmounted.
        if error.errno not in (errno.ENODEV, errno.ENOENT, errno.ECONNABORTED):
            raise
