"""Gives each node's data a small file system of its own, which can fill up, hang, fail, vanish and be replaced."""

import fcntl
import os
import struct
import subprocess

from cluster import wait_for

# From linux/loop.h: the requests, the size of `struct loop_info64`, and the place of `lo_sizelimit` in it.
LOOP_SET_STATUS64, LOOP_GET_STATUS64, LOOP_INFO_BYTES, SIZE_LIMIT_AT = 0x4C04, 0x4C05, 232, 32


class Disks:
    """A disk image for each node, mounted at the node's data directory. A node's several disks have names such as "1a"."""

    def __init__(self, folder, numbers, megabytes=1024):
        self.folders = {number: folder / f"node-{number}" for number in numbers}
        self.images, self.megabytes = {number: folder / f"disk-{number}" for number in numbers}, megabytes
        for number, place in self.folders.items():
            place.mkdir()
            self.renew(number)
            self.mount(number)

    def renew(self, number):
        """Replaces a disk that isn't mounted by an empty one."""
        self.images[number].unlink(missing_ok=True)
        with open(self.images[number], "wb") as file:
            file.truncate(self.megabytes << 20)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", str(self.images[number])], check=True)

    def mount(self, number):
        subprocess.run(["mount", "-o", "loop", str(self.images[number]), str(self.folders[number])], check=True)

    def vanish(self, number):
        """Leaves an empty mount point. Files that are open stay usable."""
        subprocess.run(["umount", "--lazy", str(self.folders[number])], check=True)

    def unmount(self, number):
        """Takes out the disk of a node that has ended. A disk that has failed works when it is mounted again."""
        if os.path.ismount(self.folders[number]):
            self.vanish(number)
        wait_for(f"nothing uses disk {number}", lambda: not self._device(number))

    def swap(self, one, other):
        """Mounts each of two disks at the place of the other."""
        for number in (one, other):
            self.unmount(number)
        self.images[one], self.images[other] = self.images[other], self.images[one]
        for number in (one, other):
            self.mount(number)

    def _device(self, number):
        return subprocess.check_output(["losetup", "-n", "-O", "NAME", "-j", str(self.images[number])], text=True).strip()

    def fail(self, number):
        """Lets every read and write fail with an I/O error. The device shrinks to one sector, and the image keeps its data."""
        with open(self._device(number), "rb") as device:
            status = bytearray(LOOP_INFO_BYTES)
            fcntl.ioctl(device, LOOP_GET_STATUS64, status)
            struct.pack_into("Q", status, SIZE_LIMIT_AT, 512)
            fcntl.ioctl(device, LOOP_SET_STATUS64, status)

    def _filling(self, number):
        return self.folders[number] / "filling"

    def fill(self, number):
        """Allocates all free space."""
        with open(self._filling(number), "ab") as file:
            step, end = 64 << 20, 0
            while step >= 4096:
                try:
                    os.posix_fallocate(file.fileno(), end, step)
                    end += step
                except OSError:
                    step //= 2

    def free(self, number):
        self._filling(number).unlink(missing_ok=True)

    def hang(self, number):
        """Blocks writes and flushes until go_on() is called."""
        subprocess.run(["fsfreeze", "--freeze", str(self.folders[number])], check=True)

    def go_on(self, number):
        """Ends hang(). Does nothing if the disk doesn't hang."""
        # An empty mount point belongs to the machine's own file system.
        if os.path.ismount(self.folders[number]):
            subprocess.run(["fsfreeze", "--unfreeze", str(self.folders[number])], check=False, stderr=subprocess.DEVNULL)

    def take_down(self):
        for number, place in self.folders.items():
            self.go_on(number)
            # The kernel closes the files of an io_uring only some time after its process has ended.
            subprocess.run(["umount", "--lazy", "--quiet", str(place)], check=False)
