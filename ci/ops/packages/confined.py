#!/usr/bin/env python3
"""Runs a command under a seccomp profile for containers, without a container runtime.

confined.py PROFILE.json COMMAND...   as Docker does with --security-opt seccomp=PROFILE.json
confined.py --without-io-uring ERRNO COMMAND...   io_uring fails with this error number, as by default in containers
confined.py --default COMMAND...   as in a container without a profile of its own. The rules allow only what
    packaging/seccomp.json allows besides io_uring, which is a subset of what Docker's default profile allows
"""

import ctypes
import json
import os
import pathlib
import sys

# Constants of libseccomp (seccomp.h).
ALLOW = 0x7FFF0000
ERRNO = 0x00050000
COMPARISONS = {"SCMP_CMP_NE": 1, "SCMP_CMP_LT": 2, "SCMP_CMP_LE": 3, "SCMP_CMP_EQ": 4,
               "SCMP_CMP_GE": 5, "SCMP_CMP_GT": 6, "SCMP_CMP_MASKED_EQ": 7}
IO_URING = ["io_uring_setup", "io_uring_enter", "io_uring_register"]


class Comparison(ctypes.Structure):
    _fields_ = [("arg", ctypes.c_uint), ("op", ctypes.c_int), ("a", ctypes.c_uint64), ("b", ctypes.c_uint64)]


def library():
    lib = ctypes.CDLL("libseccomp.so.2", use_errno=True)
    lib.seccomp_init.restype = ctypes.c_void_p
    lib.seccomp_init.argtypes = [ctypes.c_uint32]
    lib.seccomp_load.argtypes = [ctypes.c_void_p]
    lib.seccomp_syscall_resolve_name.argtypes = [ctypes.c_char_p]
    lib.seccomp_rule_add_array.argtypes = [
        ctypes.c_void_p, ctypes.c_uint32, ctypes.c_int, ctypes.c_uint, ctypes.POINTER(Comparison)]
    return lib


def action(name, errno):
    if name == "SCMP_ACT_ALLOW":
        return ALLOW
    if name == "SCMP_ACT_ERRNO":
        return ERRNO | errno
    sys.exit(f"confined.py: {name} isn't supported")


def comparisons(rule):
    found = []
    for arg in rule.get("args", []):
        value, other = arg["value"], arg.get("valueTwo", 0)
        found.append(Comparison(arg["index"], COMPARISONS[arg["op"]], value, other))
    return found


def apply(profile):
    lib = library()
    context = lib.seccomp_init(action(profile["defaultAction"], profile.get("defaultErrnoRet", 1)))
    for rule in profile["syscalls"]:
        conditions = comparisons(rule)
        for name in rule["names"]:
            number = lib.seccomp_syscall_resolve_name(name.encode())
            if number < 0:
                # libseccomp is older than the call, or this architecture lacks it. Runtimes skip such names, too.
                continue
            array = (Comparison * len(conditions))(*conditions)
            status = lib.seccomp_rule_add_array(
                context, action(rule["action"], rule.get("errnoRet", 1)), number, len(conditions), array)
            if status != 0:
                sys.exit(f"confined.py: {name}: {os.strerror(-status)}")
    status = lib.seccomp_load(context)
    if status != 0:
        sys.exit(f"confined.py: the filter can't be loaded: {os.strerror(-status)}")


def default_profile():
    profile = json.loads((pathlib.Path(__file__).resolve().parents[3] / "packaging/seccomp.json").read_text())
    allowed = [rule | {"names": [name for name in rule["names"] if name not in IO_URING]}
               for rule in profile["syscalls"]]
    # Docker refuses calls with EPERM. The exception is clone3, for which libc needs ENOSYS to fall back to clone.
    clone3 = {"action": "SCMP_ACT_ERRNO", "errnoRet": 38, "names": ["clone3"]}
    return {"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 1, "syscalls": [*allowed, clone3]}


def main():
    if len(sys.argv) > 3 and sys.argv[1] == "--without-io-uring":
        rule = {"action": "SCMP_ACT_ERRNO", "errnoRet": int(sys.argv[2]), "names": IO_URING}
        apply({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]})
        command = sys.argv[3:]
    elif len(sys.argv) > 2 and sys.argv[1] == "--default":
        apply(default_profile())
        command = sys.argv[2:]
    elif len(sys.argv) > 2:
        with open(sys.argv[1], encoding="utf-8") as file:
            apply(json.load(file))
        command = sys.argv[2:]
    else:
        sys.exit(__doc__)
    os.execvp(command[0], command)


if __name__ == "__main__":
    main()
