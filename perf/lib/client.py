"""Runs the load generator, and reads its results."""
import json
import pathlib
import signal
import subprocess
import sys

from lib.peers import RINGLOG


class Client:
    """A running load generator."""

    def __init__(self, peer, options, words, out, extra=(), prefix=()):
        load = getattr(options, "program", RINGLOG).with_name("ringlog-load")
        command = [load, *words.split(), "--bootstrap", peer.bootstrap, *peer.security(), "--broker-pid",
                   ",".join(map(str, peer.pids)), "--allow-saturated", "--quiet", "--out", out, *extra]
        self.command = [*prefix, "taskset", "-c", str(options.load_core), *map(str, command)]
        self.path = pathlib.Path(f"{out}.json")
        self.path.unlink(missing_ok=True)
        self.process = subprocess.Popen(self.command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def result(self, interrupt=False):
        """Waits for the end of the run, or ends the run. Returns the last phase of its report."""
        if interrupt:
            self.process.send_signal(signal.SIGINT)
        output = self.process.communicate()[0]
        if not self.path.exists():
            sys.exit(f"{' '.join(self.command)}\n{output}")
        report = json.loads(self.path.read_text())
        phase = report["phases"][-1]
        if report["exit"] not in ("Good", "Saturated", "Failed") and not interrupt or phase.get("failures"):
            print(f"  note: {self.path.stem}: {report['exit']}: {output.strip()[-300:]}", flush=True)
        return phase


def run_client(peer, options, words, out, extra=()):
    with Client(peer, options, words, out, extra) as client:
        return client.result()


def timing(seconds, warmup):
    return ["--duration", f"{seconds}s", "--warmup", f"{warmup}s"]


def figures(phase):
    """The figures of a run that are compared. Latencies are in microseconds."""
    latencies = phase["latencies"]
    kind = "e2e" if latencies.get("e2e", {}).get("count") else "ack"
    micros = {f"{name}_us": latencies[kind][f"{name}_ns"] / 1000 for name in ("p50", "p99", "p999")
              if latencies.get(kind, {}).get(f"{name}_ns")}
    flow = phase["acked"] if phase["acked"]["records"] else phase["received"]
    seconds, broker = phase["seconds"], phase["broker"] or {}
    if phase.get("committed"):
        return {"transactions_s": phase["committed"] / seconds, **micros, "void": bool(phase["saturated"])}
    return {"records_s": flow["records"] / seconds, "MB_s": flow["bytes"] / seconds / 1e6, **micros,
            "cpu_percent": broker.get("cpu_seconds", 0) / seconds * 100,
            "cpu_s_per_GB": broker.get("cpu_seconds_per_gb"), "rss_MB": (broker.get("rss_bytes") or 0) / 1e6,
            "void": bool(phase["saturated"])}
