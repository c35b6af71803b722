"""Disks that log their writes and flushes, and the images that a power cut can leave of them."""

import collections
import contextlib
import ctypes
import os
import struct
import subprocess
from pathlib import Path

from cluster import wait_for

DISK_BYTES = 1 << 30
MKFS = {
    # Otherwise the kernel would initialize the tables in the background, and fill the log with that.
    "ext4": ["mkfs.ext4", "-q", "-b", "4096", "-N", "8192", "-E", "lazy_itable_init=0,lazy_journal_init=0"],
    "xfs": ["mkfs.xfs", "-q"],
}
# The format of the log, as in recorder.c.
EVENT = struct.Struct("=QQQQ")
WRITE, FLUSH, ZEROS = 1, 2, 3
SECTOR = 512
# Ext4's superblock has one checksum for two sectors, and can't be mounted if it is torn. That is no fault of a broker.
SUPERBLOCK_END = 4096
# What becomes of the writes since the last flush.
FATES = ("none", "all", "prefix", "torn prefix", "some", "torn", "all but one")
PUNCH_HOLE_KEEP_SIZE = 3
LIBC = ctypes.CDLL(None)

# `position` is that of a write's bytes in the log.
Event = collections.namedtuple("Event", "time kind offset length position")


def build_recorder(folder):
    source, program = Path(__file__).with_name("recorder.c"), folder / "recorder"
    subprocess.run(["cc", "-O2", "-Wall", "-D_FILE_OFFSET_BITS=64", "-o", program, source, "-lfuse3"], check=True)
    return program


def make_file_system(image, kind):
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    subprocess.run([*MKFS[kind], image], check=True)
    # XFS fills its log with zeros, which each image would have to copy.
    subprocess.run(["fallocate", "--dig-holes", image], check=True)


def copy(source, target):
    # The target is a new file, because a loop device may still hold the old one for a moment.
    subprocess.run(["cp", "--remove-destination", source, target], check=True)


def unmount(folder):
    # The kernel closes the files of an io_uring only some time after its process has ended.
    is_unmounted = lambda: subprocess.run(["umount", folder], capture_output=True).returncode == 0
    wait_for(f"{folder} is unmounted", is_unmounted, pause=0.02)


@contextlib.contextmanager
def mounted(image, folder):
    folder.mkdir(exist_ok=True)
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)
    try:
        yield
    finally:
        unmount(folder)


@contextlib.contextmanager
def recorded(recorder, image, log, folder):
    """Mounts an image, and logs all that is written to it."""
    fuse = folder.with_suffix(".fuse")
    fuse.mkdir(exist_ok=True)
    process = subprocess.Popen(["setpriv", "--pdeathsig", "TERM", recorder, image, log, fuse])
    try:
        wait_for("the recorder serves its disk", (fuse / "disk").exists, pause=0.01)
        with mounted(fuse / "disk", folder):
            yield
        unmount(fuse)
    finally:
        process.terminate()
        process.wait()


def events_of(log):
    with log.open("rb") as file:
        while head := file.read(EVENT.size):
            event = Event(*EVENT.unpack(head), file.tell())
            if event.kind == WRITE:
                file.seek(event.length, os.SEEK_CUR)
            yield event


def flushes_of(log):
    """Yields the time of each flush, and the number of writes that have waited for it."""
    pending = 0
    for event in events_of(log):
        if event.kind == FLUSH:
            yield event.time, pending
        pending = 0 if event.kind == FLUSH else pending + 1


def tear(write, share, chance):
    """Returns some of the sectors of a write."""
    if write.offset < SUPERBLOCK_END:
        return [write]
    starts = (start for start in range(0, write.length, SECTOR) if chance.random() < share)
    return [write._replace(offset=write.offset + it, length=SECTOR, position=write.position + it) for it in starts]


def survivors(writes, fate, chance):
    """Returns what has reached the disk of writes that weren't flushed."""
    if not writes or fate == "none":
        return []
    nth, share = chance.randrange(len(writes)), chance.random()
    if fate == "prefix":
        return writes[:nth]
    if fate == "torn prefix":
        return writes[:nth] + tear(writes[nth], share, chance)
    if fate == "some":
        return [write for write in writes if chance.random() < share]
    if fate == "torn":
        return [sector for write in writes for sector in tear(write, share, chance)]
    if fate == "all but one":
        return writes[:nth] + writes[nth + 1 :]
    return writes


class Player:
    """Plays a log forward onto `flushed`, an image that begins as the disk was before the log."""

    def __init__(self, log, flushed):
        self.log, self.flushed, self.events, self.pending = log, flushed, collections.deque(events_of(log)), []

    def cut(self, time, image, fate, chance):
        """Makes the image that a power cut leaves, and returns whether it lacks anything that was written."""
        durable = []
        while self.events and self.events[0].time <= time:
            event = self.events.popleft()
            if event.kind == FLUSH:
                durable += self.pending
                self.pending = []
            else:
                self.pending.append(event)
        self.apply(durable, self.flushed)
        copy(self.flushed, image)
        kept = survivors(self.pending, fate, chance)
        self.apply(kept, image)
        return sum(write.length for write in kept) < sum(write.length for write in self.pending)

    def apply(self, writes, image):
        with self.log.open("rb") as log, image.open("r+b") as file:
            for write in writes:
                if write.kind == WRITE:
                    os.pwrite(file.fileno(), os.pread(log.fileno(), write.length, write.position), write.offset)
                else:
                    place = ctypes.c_int64(write.offset), ctypes.c_int64(write.length)
                    assert LIBC.fallocate(file.fileno(), PUNCH_HOLE_KEEP_SIZE, *place) == 0, f"no hole in {image}"
