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


def prime(site: Site, stand: Stand, scale: float) -> None:
    """Fills Ringlog's cache, whose pages are slow at their first use, and lets the JVM compile the path of records."""
    with contextlib.closing(Bench(site, stand, [])) as bench:
        topic, count = bench.topic(), int(min(scale, 1) * MEMORY_BYTES / 1024 / len(stand.nodes) ** 2)
        bench.fill(topic, count)
        bench.read(topic, count, "-f", r"%o\n")
        if len(stand.nodes) == 1:
            groups.await_coordinators(bench)


def samples_of(case: Case, size: int, site: Site, stands: Sequence[Stand], options: argparse.Namespace) -> Iterator[Sample]:
    def run(stand: Stand, is_small: bool) -> list[Sample]:
        try:
            with contextlib.closing(Bench(site, stand, stands)) as bench:
                case.run(bench, size // STEP if is_small else size)
        except (AssertionError, KafkaException, OSError, Refused) as error:
            raise Failed(f"{case.name}, {'Kafka' if stand.is_kafka else f'--shards {stand.side}'}: {error}") from error
        return [dataclasses.replace(sample, is_small=is_small) for sample in bench.samples]

    for stand in stands:
        end = time.monotonic() + options.warmup
        run(stand, is_small=not stand.is_kafka)
        while stand.is_kafka and time.monotonic() < end:
            run(stand, is_small=False)
    for stand in [*stands] * options.runs:
        # The small input only gives Ringlog's growth.
        for is_small in [False] if stand.is_kafka else [True, False]:
            yield from run(stand, is_small)


class Failed(Exception):
    """A case has had an error or a wrong result."""


def measure(cases: Sequence[Case], site: Site, options: argparse.Namespace) -> tuple[list[Row], list[str]]:
    """Returns the rows, the worst first, and the failures."""
    rows, failures = [], []
    for start in dict.fromkeys(case.start for case in cases):
        sides = [*options.shards, KAFKA] if options.peers and start is not Site.open else options.shards
        with contextlib.ExitStack() as stack:
            stands = [stack.enter_context(start(site, side)) for side in sides]
            for stand in stands:
                prime(site, stand, options.scale)
            for case in (it for it in cases if it.start is start):
                began, size = time.monotonic(), max(round(case.size * options.scale / STEP), 1) * STEP
                try:
                    samples = list(samples_of(case, size, site, stands, options))
                    rows += report.rows_of(case.name, f"{size:,} {case.unit}", samples, options.shards)
                    print(f"{case.name}: {time.monotonic() - began:.1f} s", flush=True)
                except Failed as failure:
                    failures.append(str(failure))
                    print(f"FAILED: {failure}", flush=True)
    return sorted(rows, key=report.rank), failures
