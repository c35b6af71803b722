"""Runs the program as a container runtime would: with a network, a root directory, a user and a seccomp filter of its
own. The caller must be root, in new namespaces for the network, mounts and processes, with which everything ends."""

import contextlib
import ctypes
import json
import os
import pathlib
import re
import select
import socket
import subprocess
import sys
import threading

import confined
from cluster import RINGLOG, ROOT

HOST_IP = "10.88.0.1"
CLONE_NEWNET = 0x40000000
RUNTIME_DEFAULT = confined.default_profile()


def shell(command):
    subprocess.run(command, shell=True, check=True)


class Image:
    """What packaging/Containerfile says about its containers."""

    def __init__(self):
        text = (ROOT / "packaging/Containerfile").read_text()
        last = lambda instruction: re.findall(rf"^{instruction} (.*)", text, re.MULTILINE)[-1]  # noqa: E731
        self.user = int(last("USER").split(":")[0])
        self.environment = dict(pair.split("=") for pair in last("ENV").split())
        self.entrypoint, self.health_check = json.loads(last("ENTRYPOINT")), json.loads(last("HEALTHCHECK .* CMD"))
        self.command = json.loads(last("CMD"))


IMAGE = Image()


class Network:
    """A bridge between this machine and the containers, with the same names for all."""

    def __init__(self, folder):
        self.folder, self.hosts, self.count = folder, folder / "hosts", 1
        self.hosts.write_text("127.0.0.1 localhost\n")
        self.hosts.chmod(0o644)
        shell(f"mount --bind {self.hosts} /etc/hosts && mount -t tmpfs tmpfs /run && ip link set lo up && "
              f"ip link add bridge0 type bridge && ip address add {HOST_IP}/24 dev bridge0 && ip link set bridge0 up")
        # Otherwise a new container may change the bridge's address, which cuts the others off from this machine for a while.
        shell("ip link set bridge0 address 02:00:00:00:00:01")

    def new_address(self):
        self.count += 1
        return f"10.88.0.{self.count}"

    def name(self, address, *names):
        with self.hosts.open("a") as file:
            print(address, *names, file=file)

    def load_balancer(self, name):
        address = self.new_address()
        shell(f"ip address add {address}/24 dev bridge0")
        self.name(address, name)
        return address


def forward(address, target):
    """Does the work of a published port or a Service."""
    def copy(client):
        with contextlib.suppress(OSError), client, socket.create_connection(target) as server:
            while True:
                sender = select.select([client, server], [], [])[0][0]
                if not (data := sender.recv(65536)):
                    return
                (server if sender is client else client).sendall(data)

    def accept(listener):
        while True:
            threading.Thread(target=copy, args=[listener.accept()[0]], daemon=True).start()
    threading.Thread(target=accept, args=[socket.create_server(address)], daemon=True).start()


class Sandbox:
    """The network and the files of a pod or a container. Its user can write only to volumes."""

    def __init__(self, network, name, profile):
        self.name, self.profile, self.address = name, profile, network.new_address()
        self.space = f"space{network.count}"
        self.root, self.log = network.folder / self.space, network.folder / f"{self.space}.log"
        self.process = None
        inside = f"ip -n {self.space}"
        shell(f"ip netns add {self.space} && ip link add {self.space} type veth peer eth0 netns {self.space} && "
              f"ip link set {self.space} master bridge0 up && {inside} address add {self.address}/24 dev eth0 && "
              f"{inside} link set eth0 up && {inside} link set lo up")
        libraries = [path for path in ("/lib", "/lib64") if os.path.exists(path)]
        for path in [*libraries, "/proc", "/sys", "/dev", "/etc/hosts", "/etc/ssl/certs/ca-certificates.crt"]:
            self.mount(path, path)
        self.mount(RINGLOG, IMAGE.entrypoint[0])

    def place(self, path):
        return self.root / path.lstrip("/")

    def mount(self, source, path):
        place = self.place(path)
        place.parent.mkdir(parents=True, exist_ok=True)
        place.mkdir(exist_ok=True) if os.path.isdir(source) else place.touch()
        subprocess.run(["mount", "--rbind", source, place], check=True)

    def volume(self, path, owner, group, mode, files=None, file_mode=None):
        place = self.place(path)
        place.mkdir(parents=True, exist_ok=True)
        os.chown(place, owner, group)
        place.chmod(mode)
        for name, content in (files or {}).items():
            (place / name).write_bytes(content)
            os.chown(place / name, owner, group)
            (place / name).chmod(file_mode)

    def filter(self, allowed):
        """Refuses new connections from other addresses, except `allowed`: pairs of a network and a port."""
        rules = "".join(f"ip saddr {source} tcp dport {port} accept\n" for source, port in allowed)
        chain = f"type filter hook input priority 0\niif lo accept\n{rules}tcp flags == syn reject with tcp reset\n"
        subprocess.run(["ip", "netns", "exec", self.space, "nft", "-f", "-"], check=True, text=True,
                       input=f"table ip pod {{\nchain arriving {{\n{chain}}}\n}}\n")

    def reaches(self, address, port):
        probe = f"import socket, sys; sys.exit(socket.socket().connect_ex(('{address}', {port})) != 0)"
        return subprocess.run(["ip", "netns", "exec", self.space, sys.executable, "-c", probe]).returncode == 0

    def run(self, command, environment, user):
        def enter():
            with open(f"/run/netns/{self.space}") as space:
                assert ctypes.CDLL(None).setns(space.fileno(), CLONE_NEWNET) == 0
            os.chroot(self.root)
            os.chdir("/")
            confined.apply(self.profile)
            os.setgroups([])
            os.setgid(user)
            os.setuid(user)
        # The library may be missing in the new root directory.
        confined.library()
        with self.log.open("a") as log:
            return subprocess.Popen(command, env={**IMAGE.environment, **environment}, preexec_fn=enter,
                                    stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self, seconds):
        self.process.terminate()
        assert self.process.wait(seconds) == 0, f"{self.name} ended with status {self.process.returncode}"


def show_logs(folder):
    for log in sorted(pathlib.Path(folder).glob("space*.log"))[-3:]:
        print(f"-- {log.name}", *log.read_text().splitlines()[-12:], sep="\n")
