"""Checks in a trace of strace that the code outside of the shards flushes each change before the next step relies on it.

That code writes the identity of the data directory and the marker of a clean stop. It uses system calls, so the
simulator can't run it. The shards use io_uring, which the trace doesn't show.
"""

import os
import re

CALLS = "openat,write,pwrite64,ftruncate,fsync,/^rename,/^unlink"
MARKERS = ("clean-shutdown", "running")
# Files that have no data.
IGNORED = (".direct-io-probe", "admin.sock")
# Each of these steps is followed by a flush. The check must notice if that flush is missing.
FLUSHED = {
    *(f"{operation} {name}.new" for operation in ("write", "rename") for name in ("ringlog.toml", "ringlog.toml.copy")),
    "rename clean-shutdown", "write running", "rename running",
}
LINE = re.compile(r"(\d+) +(\w+)\((.*)\) += \d")


def tracer(trace):
    """The words before a command that trace it. The command keeps its process ID."""
    return ["strace", "-D", "-f", "-z", "-y", "-s", "0", "--seccomp-bpf", "-e", f"trace={CALLS}", "-o", str(trace)]


def read_steps(trace, data):
    """The changes and flushes below `data`, as (operation, path): all of the main thread, and those of the markers."""
    steps, main, has_marker = [], None, set()
    for thread, call, arguments in (it.groups() for it in map(LINE.match, trace.read_text().splitlines()) if it):
        main, by_name = main or thread, call.startswith(("open", "rename", "unlink"))
        paths = re.findall(r'"(.*?)"' if by_name else r"^\d+<(.*?)>", arguments)
        if not paths or not f"{paths[0]}/".startswith(f"{data}/") or call == "openat" and "O_CREAT" not in arguments:
            continue
        path = os.path.relpath(paths[0], data)
        if path.startswith(IGNORED):
            continue
        if path in MARKERS:
            has_marker.add(thread)
        if thread == main or path in MARKERS or (call, path) == ("fsync", ".") and thread in has_marker:
            operation = {"openat": "create", "pwrite64": "write", "ftruncate": "write"}.get(call, call[:6])
            steps.append((operation, path))
    return steps


def first_violation(steps):
    """A rename or a removal makes a change count, so all earlier changes must be durable by then, and at the end."""
    contents, names = set(), {}
    for operation, path in [*steps, ("end", "")]:
        if operation in ("rename", "unlink", "end"):
            # The name of a temporary file doesn't matter, and files may be removed in any order.
            late = contents | {name for name, how in names.items()
                               if not (name == path and how == "create") and not how == operation == "unlink"}
            if late:
                return f"{sorted(late)} isn't flushed at: {operation} {path}"
        if operation == "write":
            contents.add(path)
        elif operation == "fsync":
            contents.discard(path)
            names = {name: how for name, how in names.items() if (os.path.dirname(name) or ".") != path}
        else:
            names[path] = operation
    return None


def check(steps):
    """Also leaves out each flush in turn, as a planted fault would."""
    assert not (violation := first_violation(steps)), violation
    unnoticed = set(FLUSHED)
    for at, (operation, path) in enumerate(steps[:-1]):
        step = f"{operation} {path}"
        if step in unnoticed and steps[at + 1][0] == "fsync" and first_violation(steps[:at + 1] + steps[at + 2:]):
            unnoticed.remove(step)
    assert not unnoticed, f"a missing flush wouldn't be noticed after {unnoticed}"
