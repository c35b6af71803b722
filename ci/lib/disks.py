"""Gives each node's data a small file system of its own, which can fill up, hang, crawl, fail, vanish and be replaced."""

import os
import subprocess

from cluster import wait_for
from device import Behavior, Device


class Disks:
    """A disk image for each node, mounted at the node's data directory. A node's several disks have names such as "1a"."""

    def __init__(self, folder, numbers, megabytes=1024, file_system="ext4"):
        self.devices, self.file_system = {}, file_system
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
        subprocess.run([f"mkfs.{self.file_system}", "-q", *["-m", "0"] * (self.file_system == "ext4"), self.images[number]], check=True)

    def mount(self, number):
        self.devices[number] = Device(self.images[number], self.images[number].with_suffix(".device"))
        subprocess.run(["mount", "-o", "loop", str(self.devices[number].path), str(self.folders[number])], check=True)

    def vanish(self, number):
        """Leaves an empty mount point. Files that are open stay usable."""
        subprocess.run(["umount", "--lazy", str(self.folders[number])], check=True)

    def unmount(self, number):
        """Takes out the disk of a node that has ended. A disk that has failed works when it is mounted again."""
        # It may have vanished already. `ismount` can't tell, because XFS answers nothing after a failure.
        subprocess.run(["umount", "--lazy", "--quiet", str(self.folders[number])], check=False)
        wait_for(f"nothing uses disk {number}", lambda: not self._device(number))
        self.devices.pop(number).close()

    def swap(self, one, other):
        """Mounts each of two disks at the place of the other."""
        for number in (one, other):
            self.unmount(number)
        self.images[one], self.images[other] = self.images[other], self.images[one]
        for number in (one, other):
            self.mount(number)

    def _device(self, number):
        return subprocess.check_output(["losetup", "-n", "-O", "NAME", "-j", str(self.devices[number].path)], text=True).strip()

    def fail(self, number):
        """Lets every read and write fail with an I/O error. The image keeps its data."""
        self.devices[number].behave(Behavior(fails=True))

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
        """Lets the device end no read, write or flush until go_on() is called."""
        self.devices[number].behave(Behavior(hangs=True))

    def slow(self, number, **limits):
        """Gives the device the limits of `Behavior` until go_on() is called."""
        self.devices[number].behave(Behavior(**limits))

    def go_on(self, number):
        """Makes the device healthy, if it is there."""
        if number in self.devices:
            self.devices[number].behave(Behavior())

    def take_down(self):
        for number in list(self.devices):
            self.go_on(number)
            # The kernel closes the files of an io_uring only some time after its process has ended.
            subprocess.run(["umount", "--lazy", "--quiet", str(self.folders[number])], check=False)
            self.devices.pop(number).close()
