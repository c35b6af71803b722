"""Sets the wall clock of single nodes. A library loaded before libc adds an offset that it reads from a file."""

import struct
import subprocess
from pathlib import Path

SOURCE = Path(__file__).parent / "jump.c"


class Clocks:
    """One file for each node, with the number of seconds by which its clock is ahead."""

    def __init__(self, folder, numbers):
        self.files = {number: folder / f"clock-{number}" for number in numbers}
        self.library = folder / "jump.so"
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", str(self.library), str(SOURCE)], check=True)
        for number in self.files:
            self.set(number, 0)

    def prefix(self, number):
        return ("env", f"LD_PRELOAD={self.library}", f"RINGLOG_CLOCK={self.files[number]}")

    def set(self, number, seconds):
        # Written in place, because the node has the file mapped.
        with open(self.files[number], "r+b" if self.files[number].exists() else "w+b") as file:
            file.write(struct.pack("=q", seconds))
