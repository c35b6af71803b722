"""Runs a case on all brokers in turn, and summarizes the results."""
import contextlib
import json
import statistics
import subprocess
import sys
import time

from lib import cases, cluster, real, start, steady, trend
from lib.client import figures, run_client, timing
from lib.peers import BUILT, KAFKA_FLUSHING, drop_caches

ROUND_SECONDS = 5


def limits(folder, options, *only):
    """What the machine can do without a broker."""
    command = [BUILT / "limits", folder, options.broker_core, options.load_core, *only]
    return json.loads(subprocess.run(list(map(str, command)), capture_output=True, text=True, check=True).stdout)


def beside_minimum(found, peer, options):
    """The latencies of a run as multiples of the minimum for one durable record: a write, a flush and a round trip. The
    speed of a virtual disk changes from minute to minute, so the minimum is measured right after the run."""
    least = limits(peer.work, options, "record")
    flush, round_trip = least["write_flush_4k_us"], least["loopback_round_trip_us"]
    minimum = {name: flush[name] + round_trip[name] for name in ("p50", "p99")}
    return {f"{name}_of_minimum": found[f"{name}_us"] / micros for name, micros in minimum.items()}


def rounds(peer, options, words, raw):
    """Repeats a load until the broker gets no faster. Returns the records or transactions per second of each round."""
    rates = []
    while not trend.is_warm(rates) and len(rates) < options.warm_rounds:
        found = figures(run_client(peer, options, words, raw / f"warm-{peer.side}", timing(ROUND_SECONDS, 0)))
        rates.append(found.get("transactions_s") or found["records_s"])
    # With fewer rounds than a decision needs, the user has asked for a quick try. perf/summary refuses its record.
    if len(rates) >= trend.ROUNDS_MIN and not trend.is_warm(rates):
        sys.exit(f"{peer.side} still gets faster after {len(rates)} rounds; raise --warm-rounds: "
                 f"{', '.join(f'{rate:,.0f}' for rate in rates)}")
    return rates


def warm_up(peer, options, raw):
    """Loads a broker until Kafka's JVM has compiled its code, and caches and segments were used for the first time. All
    brokers get the same load. Returns the rate of each round in records per second."""
    rates = rounds(peer, options, cases.WARM, raw)
    # Single records and fetches use other code paths, which need a warm-up, too.
    for case in cases.chosen(["unbatched-200", "e2e-5k"], options) if rates else []:
        run_client(peer, options, words_of(case, peer, {}), raw / f"warm-{peer.side}", timing(ROUND_SECONDS, 0))
    return rates


def words_of(case, peer, rates):
    if "{" not in case.words:
        return case.words
    return case.words.format(half=int(min(rates.values()) / 2), half_own=int(rates[peer.side] / 2))


def fill(peer, options, topic, case, raw):
    extra = ["--topic", topic, "--bytes", case.fill_bytes, "--duration", "120s", "--warmup", "0s"]
    extra += ["--rate", case.fill_rate] if case.fill_rate else []
    run_client(peer, options, cases.FILL, raw / f"fill-{peer.side}", extra)


def run_load(case, peer, options, rates, at, number):
    """Runs a load once, after the necessary preparations."""
    words, last = words_of(case, peer, rates), number == options.runs - 1
    extra, topic = timing(options.seconds, options.warmup), f"{case.name}-{number}"
    if case.cold:
        # Data that is read only once is written only once. There is no warm-up, because it would fill the caches.
        topic, extra = case.name, []
    if case.filled:
        if number == 0 or not case.cold:
            fill(peer, options, topic, case, at.parent)
        extra += ["--topic", topic]
    if case.cold:
        drop_caches(peer)
    phase = run_client(peer, options, words, at, extra)
    if case.filled and (last or not case.cold):
        client = peer.client()
        client.delete([topic])
        client.close()
    return figures(phase)


def run_idle(case, peer, options, at, number):
    """CPU usage of a broker whose consumers wait."""
    topic = f"{case.name}-{number}"
    client = peer.client()
    client.create([topic], case.consumers)
    words = f"consume --consumers {case.consumers} --check none --topic {topic}"
    phase = run_client(peer, options, words, at, timing(2 * options.seconds, options.warmup))
    client.delete([topic])
    client.close()
    return {"cpu_percent": phase["broker"]["cpu_share"] * 100, "rss_MB": phase["broker"]["rss_bytes"] / 1e6}


def takes_part(case, side):
    return not (side == "kafka" and getattr(case, "is_ours", False))


def place(case):
    """Cases with the same place use the same running brokers."""
    return case.kind if case.kind in ("steady", "expiry") else "disk"


@contextlib.contextmanager
def warmed(peers, group, options, raw):
    """Yields the brokers for cases with the same place, and the rounds of the warm-up of those that were started."""
    peers = [peer for peer in peers if any(takes_part(case, peer.side) for case in group)]
    # These cases start a new Ringlog for each run.
    is_steady = all(case.kind in steady.RUN for case in group)
    with contextlib.ExitStack() as stack:
        if place(group[0]) != "disk":
            peers = stack.enter_context(steady.on_volume(peers, options, group[0]))
        started = [peer for peer in peers if peer.side == "kafka" or not (is_steady or peer.side == KAFKA_FLUSHING)]
        for peer in started:
            stack.callback(peer.stop)
            peer.start()
        if group[0].kind == "cluster":
            at = raw / "warm-cluster"
            yield peers, {peer.side: cluster.warm_up(group, peer, options, ROUND_SECONDS, at) for peer in started}
        else:
            yield peers, {peer.side: warm_up(peer, options, raw) for peer in started}


def prepare(case, peers, options, warm, raw):
    """Warms Kafka up for this case, if it needs that. Returns by side what a reader must know to judge the figures: the
    rounds of each warm-up, and the settings that aren't defaults."""
    found = {}
    for peer in (peer for peer in peers if takes_part(case, peer.side)):
        is_kafka = peer.side == "kafka"
        warm_ups = [warm[peer.side]] if peer.side in warm and (is_kafka or case.kind not in steady.RUN) else []
        if is_kafka and (words := getattr(case, "warm_words", None)):
            warm_ups.append(rounds(peer, options, words, raw))
        settings = peer.changed() + [f"{key}={value}" for key, value in getattr(case, "settings", {}).items()]
        settings = [f"--shards {getattr(case, 'shards', 1)}" if it == "--shards 1" else it for it in settings]
        found[peer.side] = {"warm_ups": warm_ups, "settings": settings}
    return found


def measure(case, peers, options, rates, raw):
    """All runs of a case by side. A side that doesn't take part has none."""
    runs = {peer.side: [] for peer in peers}
    count = options.runs if case.kind != "start" else min(options.runs, start.RUNS_MAX[case.name])
    peers = [peer for peer in peers if takes_part(case, peer.side)]
    for number in range(count):
        for peer in peers if number % 2 == 0 else peers[::-1]:
            at = raw / f"{case.name}-{peer.side}-{number}"
            began = time.monotonic()
            if case.kind == "start":
                found = start.life(peer, case, options, at)
            elif case.kind == "idle":
                found = run_idle(case, peer, options, at, number)
            elif case.kind == "cluster":
                found = cluster.run(case, peer, options, at)
            elif case.kind == "disk":
                # The speed of a virtual disk changes from minute to minute.
                stream = limits(peer.work, options, "stream")["flushed_stream_MB_s"]
                found = steady.disk(case, peer, options, at)
                found |= {"stream_MB_s": stream, "of_stream": found["MB_s"] / stream}
            elif run := (real.RUN | steady.RUN).get(case.kind):
                found = run(case, peer, options, at)
            else:
                found = run_load(case, peer, options, rates, at, number)
                if case.name == "unbatched-1":
                    found |= beside_minimum(found, peer, options)
            found["took_s"] = time.monotonic() - began
            runs[peer.side].append(found)
    return runs


def summed(runs, pairs):
    """Median, smallest, largest and all runs of each figure by side, and the ratios of pairs of sides."""
    row = {}
    names = dict.fromkeys(name for side in runs.values() for run in side for name in run)
    for name in names:
        if name in ("void", "took_s"):
            continue
        values = {side: [run[name] for run in found if run.get(name) is not None] for side, found in runs.items()}
        values = {side: found for side, found in values.items() if found}
        row[name] = {side: {"median": statistics.median(found), "min": min(found), "max": max(found),
                            "runs": found} for side, found in values.items()}
        row[name]["ratios"] = {f"{one}/{other}": row[name][one]["median"] / row[name][other]["median"]
                               for one, other in pairs
                               if one in values and other in values and row[name][other]["median"] > 0}
    row["void"] = {side: sum(bool(run.get("void")) for run in found) for side, found in runs.items()}
    return row
