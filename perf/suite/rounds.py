"""Warms the brokers up, and lets them take turns at each case."""

import argparse
import contextlib
import dataclasses
import time
from collections.abc import Iterator, Sequence

from confluent_kafka import KafkaException
from lib.wire import Refused

from suite import access, commands, copies, groups, records, report, topics
from suite.bench import Bench, Case
from suite.report import KAFKA, STEP, Row, Sample
from suite.stand import MEMORY_BYTES, Site, Stand

CASES = [case for module in (records, access, groups, topics, commands, copies) for case in module.CASES]


class Failed(Exception):
    """A case has had an error or a wrong result."""


def is_interruption(error: BaseException | None) -> bool:
    """Ctrl-C ends the brokers too, so the cleaning up then fails with an error of its own."""
    return error is not None and (not isinstance(error, Exception) or is_interruption(error.__context__))


def prime(site: Site, stand: Stand, scale: float) -> None:
    """Fills Ringlog's cache, whose pages are slow at their first use, and lets the JVM compile the path of records."""
    with contextlib.closing(Bench(site, stand, [])) as bench:
        is_single = len(stand.nodes) == 1
        topic, count = bench.topic(16), int(min(scale, 1) * MEMORY_BYTES / 1024 / (1 if is_single and not stand.is_kafka else 4))
        bench.fill(topic, count)
        if stand.is_kafka:
            bench.read(topic, count, "-f", r"%o\n")
        if is_single:
            groups.await_coordinators(bench)


def samples_of(case: Case, size: int, site: Site, stands: Sequence[Stand], options: argparse.Namespace) -> Iterator[Sample]:
    def run(stand: Stand, is_small: bool) -> list[Sample]:
        try:
            with contextlib.closing(Bench(site, stand, stands)) as bench:
                case.run(bench, size // STEP if is_small else size)
        except (AssertionError, KafkaException, OSError, Refused) as error:
            raise Failed(f"{case.name}, {'Kafka' if stand.is_kafka else f'--shards {stand.side}'}: {error}") from error
        return [dataclasses.replace(sample, is_small=is_small) for sample in bench.samples]

    end = time.monotonic() + options.warmup
    while stands[-1].is_kafka and time.monotonic() < end:
        run(stands[-1], is_small=False)
    for stand in [*stands] * options.runs:
        # The small input only gives Ringlog's growth.
        for is_small in [False] if stand.is_kafka else [True, False]:
            yield from run(stand, is_small)


def measure(cases: Sequence[Case], site: Site, options: argparse.Namespace) -> tuple[list[Row], list[str]]:
    """Returns the rows, the worst first, and the failures."""
    rows: list[Row] = []
    failures: list[str] = []
    for start in dict.fromkeys(case.start for case in cases):
        sides = [*options.shards, KAFKA] if options.peers and start is not Site.open else options.shards
        with contextlib.ExitStack() as stack:
            began = time.monotonic()
            stands = [stack.enter_context(start(site, side)) for side in sides]
            for stand in stands:
                prime(site, stand, options.scale)
            print(f"the brokers have started: {time.monotonic() - began:.1f} s", flush=True)
            for case in (it for it in cases if it.start is start):
                began, size = time.monotonic(), max(round(case.size * options.scale / STEP), 1) * STEP
                try:
                    samples = list(samples_of(case, size, site, stands, options))
                    rows += report.rows_of(case.name, f"{size:,} {case.unit}", samples, options.shards)
                    print(f"{case.name}: {time.monotonic() - began:.1f} s", flush=True)
                except (Failed, KeyboardInterrupt, SystemExit) as failure:
                    if is_interruption(failure):
                        return sorted(rows, key=report.rank), [*failures, f"{case.name} and all later cases: interrupted"]
                    failures.append(str(failure))
                    print(f"FAILED: {failure}", flush=True)
    return sorted(rows, key=report.rank), failures
