"""A real Kubernetes of one machine: etcd, the control plane, the kubelet, containerd, kube-proxy and CoreDNS. The caller
must be root, in new namespaces for the network, mounts, processes and control groups, with which everything ends."""

import contextlib
import hashlib
import io
import json
import os
import pathlib
import re
import secrets
import shutil
import subprocess
import tarfile

from cluster import RINGLOG, ROOT, wait_for
from containers import HOST_IP, IMAGE, shell
from credentials import Authority

TOOLS = ROOT / "target/tools/kubernetes"
PACKAGES = ["kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "etcd", "cni-plugins=1.3.0", "coredns=1.8.4"]
ZONE = "zone-b"
# The kubelet would give these settings, which the whole machine shares, these values.
KERNEL_SETTINGS = {"vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
                   "kernel/keys/root_maxkeys": 1000000, "kernel/keys/root_maxbytes": 25000000}


def install_tools():
    done = TOOLS / ".done"
    if not done.exists() or done.read_text() != str(PACKAGES):
        shutil.rmtree(TOOLS, ignore_errors=True)
        subprocess.run(["micromamba", "create", "-qy", "--prefix", TOOLS, "--channel", "conda-forge", *PACKAGES], check=True)
        done.write_text(str(PACKAGES))


def hierarchies():
    """The mount point, type and options of each hierarchy of control groups."""
    mounts = [line.split() for line in pathlib.Path("/proc/mounts").read_text().splitlines()]
    return [(it[1], it[2], it[3]) for it in mounts if it[2] in ("cgroup", "cgroup2")]


@contextlib.contextmanager
def own_control_groups():
    """Yields a function that moves its caller to new groups below the present ones. The groups of pods go there too."""
    present = dict(line.split(":", 2)[1:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
    groups = []
    for point, kind, options in hierarchies():
        [path] = [path for names, path in present.items()
                  if (set(names.split(",")) <= set(options.split(",")) if kind == "cgroup" else not names)]
        # In version 2, a group with processes can't hand its controllers down.
        parent = pathlib.Path(point + (path if kind == "cgroup" else ""))
        groups.append(parent / f"ringlog-kubernetes-{os.getpid()}")
        groups[-1].mkdir()
        for name in ("cpuset.cpus", "cpuset.mems") if "cpuset" in options else ():
            (groups[-1] / name).write_text((parent / name).read_text())
    try:
        yield lambda: [(group / "cgroup.procs").write_text("0") for group in groups]
    finally:
        for group in groups:
            for folder, *_ in os.walk(group, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(folder)


def mount_control_groups():
    """Mounts the hierarchies again, so that they show only the groups of this namespace."""
    found = hierarchies()
    shell("umount --recursive /sys/fs/cgroup")
    if len(found) > 1:
        shell("mount -t tmpfs tmpfs /sys/fs/cgroup")
    for point, kind, options in found:
        shell(f"mkdir -p {point} && mount -t {kind} -o {options} {kind} {point}")
    if len(found) == 1:
        shell("cd /sys/fs/cgroup && mkdir init && for it in $(cat cgroup.procs); do echo $it > init/cgroup.procs; done 2>&-;"
              "sed -E 's/(^| )/&+/g' cgroup.controllers > cgroup.subtree_control")


def image(name, files, config):
    """An image of one layer, as `docker save` writes it."""
    def archive(add):
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w", dereference=True) as tar:
            add(tar)
        return buffer.getvalue()

    def add_parts(tar):
        for part, content in parts.items():
            entry = tarfile.TarInfo(part)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    layer = archive(lambda tar: [tar.add(source, path.lstrip("/")) for path, source in files.items()])
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
    about = {"os": "linux", "architecture": architecture, "config": config,
             "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}}
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    parts = {"layer.tar": layer, "config.json": json.dumps(about).encode(), "manifest.json": json.dumps(manifest).encode()}
    return archive(add_parts)


class Kubernetes:
    """Has the image ringlog:latest, with the program, its libraries, and the settings of packaging/Containerfile."""

    def __init__(self, folder):
        self.folder = folder
        os.environ["PATH"] = f"{TOOLS}/bin:{os.environ['PATH']}"
        self.isolate()
        self.start_control_plane()
        self.start_runtime()
        self.start_machine()

    def write(self, name, content):
        path = self.folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def start(self, program, *arguments):
        with (self.folder / f"{program}.log").open("w") as log:
            subprocess.Popen([program, *map(str, arguments)], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def isolate(self):
        mount_control_groups()
        for path in ("/var/lib", "/var/log"):
            shell(f"mkdir -p {self.folder}{path} && mount --bind {self.folder}{path} {path}")
        for name, value in KERNEL_SETTINGS.items():
            if os.path.exists(f"/proc/sys/{name}"):
                shell(f"mount --bind {self.write(name.replace('/', '.'), str(value))} /proc/sys/{name}")
        shell(f"mount --bind {self.write('resolv.conf', f'nameserver {HOST_IP}')} /etc/resolv.conf && "
              "mount -t tmpfs tmpfs /run && mount --make-rshared / && ip link set lo up && "
              f"ip link add bridge0 type bridge && ip address add {HOST_IP}/24 dev bridge0 && ip link set bridge0 up && "
              "ip route add default dev bridge0")

    def start_control_plane(self):
        (self.folder / "api").mkdir()
        authority, token = Authority(self.folder / "api"), secrets.token_hex()
        key = authority.issue("api", f"IP:{HOST_IP}")
        self.config = os.environ["KUBECONFIG"] = str(self.write("kubeconfig", {
            "apiVersion": "v1", "kind": "Config", "current-context": "it", "users": [{"name": "it", "user": {"token": token}}],
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it", "namespace": "queues"}}],
            "clusters": [{"name": "it", "cluster": {"server": f"https://{HOST_IP}:6443",
                                                    "certificate-authority": str(authority.certificate)}}]}))
        os.chmod(self.config, 0o600)
        os.environ["KUBECACHEDIR"] = str(self.folder / "cache")
        self.start("etcd", "--data-dir=/run/etcd")
        # The gate is on by default from Kubernetes 1.35.
        self.start("kube-apiserver", "--etcd-servers=http://localhost:2379", f"--advertise-address={HOST_IP}",
                   f"--tls-cert-file={key}", f"--tls-private-key-file={key}", "--service-cluster-ip-range=10.96.0.0/24",
                   f"--token-auth-file={self.write('tokens', f'{token},admin,admin,system:masters')}",
                   f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
                   "--service-account-issuer=test", "--kubelet-preferred-address-types=InternalIP",
                   "--feature-gates=PodTopologyLabelsAdmission=true")
        wait_for("the API server", lambda: succeeds("kubectl", "get", "--raw=/readyz"), 240, 2)
        for program in ("kube-controller-manager", "kube-scheduler"):
            self.start(program, f"--kubeconfig={self.config}", "--leader-elect=false", "--secure-port=0")

    def start_runtime(self):
        self.write("cni/bridge.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [
            {"type": "bridge", "bridge": "bridge0", "hairpinMode": True,
             "ipam": {"type": "host-local", "subnet": f"{HOST_IP[:-1]}0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]})
        self.start("containerd", "--config", self.write("containerd.toml", f"""version = 2
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "pause:latest"
            restrict_oom_score_adj = true
            disable_apparmor = true
            cni = {{bin_dir = "{TOOLS}/lib/cni", conf_dir = "{self.folder}/cni"}}"""))
        wait_for("containerd", lambda: succeeds("ctr", "version"), pause=1)
        shell(f"strip -o {self.folder}/ringlog {RINGLOG}")
        libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", RINGLOG], text=True))
        settings = {"User": f"{IMAGE.user}:{IMAGE.user}", "Entrypoint": IMAGE.entrypoint, "Cmd": IMAGE.command,
                    "Env": ["PATH=/usr/bin", *map("=".join, IMAGE.environment.items())]}
        for content in (
            image("pause:latest", {"/sleep": shutil.which("busybox")}, {"Entrypoint": ["/sleep", "inf"]}),
            image("ringlog:latest", {IMAGE.entrypoint[0]: self.folder / "ringlog", **dict(zip(libraries, libraries))}, settings),
        ):
            subprocess.run(["ctr", "-n", "k8s.io", "images", "import", "-"], input=content, check=True, stdout=subprocess.DEVNULL)

    def start_machine(self):
        settings = self.write("kubelet.json", {
            "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "failSwapOn": False,
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"}, "clusterDNS": [HOST_IP], "clusterDomain": "cluster.local",
            "oomScoreAdj": 0, "evictionHard": {"nodefs.available": "0%"}, "imageGCHighThresholdPercent": 100,
            "makeIPTablesUtilChains": False})
        self.start("kubelet", f"--config={settings}", f"--kubeconfig={self.config}", "--hostname-override=machine",
                   f"--node-ip={HOST_IP}", f"--node-labels=topology.kubernetes.io/zone={ZONE}")
        wait_for("the machine", lambda: succeeds("kubectl", "wait", "node/machine", "--for=condition=Ready"), 240, 2)
        self.start("kube-proxy", f"--kubeconfig={self.config}", "--hostname-override=machine", "--conntrack-max-per-core=0",
                   "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0", "--oom-score-adj=0")
        # As in a cluster from kubeadm, a name keeps its old address for up to 30 s.
        self.start("coredns", "-conf", self.write(
            "Corefile", f". {{\n kubernetes cluster.local {{\n kubeconfig {self.config} it\n ttl 30\n }}\n cache 30\n}}\n"))

    def show_logs(self):
        for log in [*self.folder.glob("*.log"), *self.folder.glob("var/log/pods/*/ringlog/*.log")]:
            print(f"-- {log.relative_to(self.folder)}", *log.read_text().splitlines()[-8:], sep="\n")


def succeeds(*command):
    return subprocess.run(command, capture_output=True).returncode == 0
