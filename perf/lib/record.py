"""Writes the record of a run: README.md with its tables, and ratios.json."""
import json
import os
import pathlib
import platform
import subprocess
import sys

from lib import trend
from lib.peers import ROOT

UNITS = {"records_s": "records/s", "transactions_s": "transactions/s", "MB_s": "MB/s", "p50_us": "p50, µs",
         "p99_us": "p99, µs", "p999_us": "p99.9, µs", "cpu_s_per_GB": "CPU s per GB", "rss_MB": "RSS, MB",
         "p50_of_minimum": "p50 / (write + flush + round trip)", "p99_of_minimum": "p99 / (write + flush + round trip)",
         "cpu_percent": "CPU, % of a processor", "cpu_us_per_record": "CPU µs per record",
         "records_per_batch": "records in a batch", "compilers_percent": "JIT compilers, % of the CPU time",
         "idle_cpu_percent": "CPU when idle, %", "start_ms": "start to first connection, ms",
         "create_s": "create all, until each has a record, s", "restart_ms": "restart to first connection, ms",
         "first_ack_ms": "restart to first acknowledged record, ms",
         "all_acks_ms": "restart until each partition took a record, ms",
         "crash_restart_ms": "start after kill -9 to first connection, ms",
         "crash_first_ack_ms": "start after kill -9 to first acknowledged record, ms",
         "of_stream": "MB/s / the disk's flushed stream", "stream_MB_s": "the disk's flushed stream, MB/s",
         "read_share": "records read / written", "unsorted_MB": "unsorted when writing ends, MB",
         "written_per_byte": "bytes written for each byte", "writes_s": "writes/s", "reader_MB_s": "the reader's MB/s",
         "reading_p99_us": "p99 beside the reader, µs", "reading_times": "p99 beside the reader / alone",
         "deleting_p99_us": "p99 beside the deletion, µs", "deleting_times": "p99 beside the deletion / alone",
         "serves_ms": "start after kill -9 until each partition took a record, ms",
         "all_MB_s": "reading all partitions, MB/s", "sixteenth_MB_s": "reading a sixteenth of them, MB/s",
         "one_MB_s": "reading one of them, MB/s", "used_MB": "used disk space, MB",
         "used_max_MB": "used disk space at most, MB", "retained_MB": "retained, MB",
         "used_per_retained": "used / retained"}


def output(*command):
    return subprocess.run(list(map(str, command)), cwd=ROOT, capture_output=True, text=True).stdout.strip()


def repeatable(words):
    """The arguments that repeat this measurement on another machine. Folders are left out, because they only exist
    here."""
    found, words = [], iter(words)
    for word in words:
        if word in ("--work", "--out"):
            next(words, None)
        elif word in ("--before", "--program"):
            found += [word, pathlib.Path(next(words)).name]
        elif word != "--built" and not word.startswith(("--work=", "--out=")):
            found.append(word)
    return found


def origin(script):
    """The commit, the machine, and the command line of this measurement."""
    models = (line.split(":")[1].strip() for line in open("/proc/cpuinfo") if line.startswith("model name"))
    changes = "+changes" if output("git", "status", "--porcelain", "-uno") else ""
    return {"commit": output("git", "rev-parse", "--short", "HEAD") + changes, "processor": next(models, ""),
            "processors": os.cpu_count(), "kernel": platform.release(), "command": " ".join([script, *repeatable(sys.argv[1:])])}


def kafka_version():
    jars = sorted((ROOT / "target/clients/java/broker").glob("kafka_*.jar"))
    return f"Apache Kafka {jars[0].stem.split('-')[-1] if jars else ''}, {output('java', '--version').splitlines()[0]}"


def shown(value):
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def cell(figure):
    if figure is None:
        return "–"
    return f"{shown(figure['median'])} ({shown(figure['min'])}–{shown(figure['max'])})"


def medians(case, row):
    """The most important figures of a case, in one line."""
    sides = lambda figure: ", ".join(f"{side} {shown(of['median'])}" for side, of in figure.items() if side != "ratios")
    return "; ".join(f"{UNITS[name]}: {sides(row[name])}" for name in case.shown if name in row and sides(row[name]))


def several(options):
    links = f", each with a link of {options.link_mbit:,} Mbit/s" if options.link_mbit else ""
    return f" ({options.brokers} of each kind{links})" if options.brokers > 1 else ""


def header(options, started, machine, peers):
    if options.profiles:
        title, mode = "The profiles beside balanced", "one broker for each profile"
    else:
        builds = {"before": "an earlier build", "release": "its quick start's build"}
        own = lambda side: "other settings" if "=" in side else builds.get(side)
        others = [own(peer.side) or peer.title for peer in peers[1:] if peer.side != "plain"]
        title = "Ringlog beside " + " and ".join(dict.fromkeys(others)) if others else "Ringlog alone"
        if options.tls:
            title = f"{title}, both with TLS" if options.peers else "Ringlog with and without TLS"
        mode = "equal durability: all flush before they acknowledge" if options.equal else "defaults against defaults"
    lines = [f"# {title}, {started:%Y-%m-%d %H:%M} UTC", "",
             f"{mode[0].upper()}{mode[1:]}. Commit {machine['commit']}; {machine['processor']}, "
             f"{machine['processors']} processors, Linux {machine['kernel']}; brokers on processor "
             f"{options.broker_core}{several(options)}, load on {options.load_core}; all brokers run, one is under "
             f"load; {options.runs} runs of each case and broker, in turn, {options.warmup} s of warm-up and "
             f"{options.seconds} s measured; in the steady state, the second half of {options.steady_seconds} s. "
             "Medians; in brackets the smallest and the largest. Latencies of open loops are from the intended send "
             "time.", "", "Made by `" + machine["command"] + "`.", ""]
    lines += [f"- **{peer.side}**: {machine['versions'][peer.side]}; {peer.told()}." for peer in peers]
    return lines, mode


def conditions(machine, is_cluster):
    """Cases that share a warm-up or their settings are named together."""
    warm_ups, settings = {}, {}
    is_warm = trend.is_quiet if is_cluster else trend.is_warm
    unit = ("The JIT compilers' share of the processor time in each pass over all loads, in per cent" if is_cluster
            else "Records or transactions per second in rounds of 5 s")
    for case, sides in machine["conditions"].items():
        for side, found in sides.items():
            settings.setdefault((side, ", ".join(f"`{each}`" for each in found["settings"])), []).append(case)
            for rounds in filter(None, found["warm_ups"]):
                verdict = "" if is_warm(rounds) else " (**not known to be warm**)"
                warm_ups.setdefault((side, ", ".join(map(shown, rounds)) + verdict), []).append(case)
    listed = lambda found: [f"- {side} in {', '.join(names)}: {what}" for (side, what), names in found.items() if what]
    return ["", "## Warm-up", "", f"{unit}, before the first run:", "",
            *(listed(warm_ups) or ["- none"]), "", "## Settings that aren't defaults", "", *listed(settings)]


def limits(machine):
    if not machine["limits"]:
        return []
    lines = ["", "## Limits of the machine", "", "| limit | |", "|---|---|"]
    for name, value in sorted(machine["limits"].items()):
        text = f"p50 {shown(value['p50'])}, p99 {shown(value['p99'])}" if isinstance(value, dict) else shown(value)
        lines.append(f"| {name.replace('_', ' ')} | {text} |")
    return lines


def table(peers, pairs, rows, measured):
    sides = [peer.side for peer in peers]
    names = [f"{one}/{other}" for one, other in pairs]
    heads = [name.replace("/", " / ") for name in names]
    lines = ["", "## Figures", "", f"| case | figure | {' | '.join(sides + heads)} |",
             f"|---|---|{'---:|' * (len(sides) + len(names))}"]
    for case in measured:
        row = rows[case.name]
        for name, figure in row.items():
            if name == "void" or list(figure) == ["ratios"]:
                continue
            ratios = [shown(figure["ratios"][pair]) if pair in figure["ratios"] else "–" for pair in names]
            lines.append(f"| {case.name} | {UNITS[name]} | {' | '.join(cell(figure.get(side)) for side in sides)} | "
                         f"{' | '.join(ratios)} |")
        if any(row["void"].values()):
            late = [str(row["void"].get(side, 0)) for side in sides]
            lines.append(f"| {case.name} | runs with a generator that was too slow | {' | '.join(late)} | "
                         f"{' | '.join(' ' for _ in names)} |")
    return lines


def told(measured):
    return ["", "## Cases", ""] + [f"- `{case.name}`: {case.about}." for case in measured]


def write(out, options, started, machine, peers, pairs, rows, measured):
    lines, mode = header(options, started, machine, peers)
    lines += table(peers, pairs, rows, measured) + limits(machine) + conditions(machine, options.brokers > 1)
    lines += told(measured)
    (out / "README.md").write_text("\n".join(lines).rstrip() + "\n")
    summary = {"machine": machine, "mode": mode, "steady_seconds": options.steady_seconds, "brokers": options.brokers,
               "sides": [peer.side for peer in peers], "cases": rows}
    (out / "ratios.json").write_text(json.dumps(summary, indent=1) + "\n")
