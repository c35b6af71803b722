"""Gives each node's data a small file system of its own, which can be filled up and made to hang."""

import os
import subprocess


class Disks:
    """A disk image for each node, mounted at the node's data directory."""

    def __init__(self, folder, numbers, megabytes=1024):
        self.folders = {number: folder / f"node-{number}" for number in numbers}
        for number, place in self.folders.items():
            image = folder / f"disk-{number}"
            place.mkdir()
            with open(image, "wb") as file:
                file.truncate(megabytes << 20)
            subprocess.run(["mkfs.ext4", "-q", "-m", "0", str(image)], check=True)
            subprocess.run(["mount", "-o", "loop", str(image), str(place)], check=True)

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
        subprocess.run(["fsfreeze", "--unfreeze", str(self.folders[number])], check=False, stderr=subprocess.DEVNULL)

    def take_down(self):
        for number, place in self.folders.items():
            self.go_on(number)
            # The kernel closes the files of an io_uring only some time after its process has ended.
            subprocess.run(["umount", "--lazy", str(place)], check=False)
