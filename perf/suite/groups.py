"""Cases for consumer groups and share groups."""

import contextlib
import itertools
import re
import shlex
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaException, TopicPartition

from suite.bench import Bench, Case, until
from suite.stand import Site
from suite.tools import PATIENCE, counted, expect, outcomes


def commits(bench: Bench, count: int, partitions: int) -> None:
    topic = bench.topic(partitions)
    with contextlib.closing(Consumer(bench.client_settings({"group.id": bench.name("group")}))) as consumer:
        def commit(offset: int) -> None:
            consumer.commit(offsets=[TopicPartition(topic, it, offset) for it in range(partitions)], asynchronous=False)

        commit(0)
        with bench.timed_flushes(f"commit offsets, {counted(partitions, 'partition')}"):
            for offset in range(count):
                commit(offset + 1)
        expect("the committed offset", consumer.committed([TopicPartition(topic, partitions - 1)], PATIENCE)[0].offset, count)


def rebalance(bench: Bench, count: int, protocol: str) -> None:
    """All members subscribe at once. The time ends when each has two partitions of its own."""
    topic = bench.topic(2 * count)
    settings = {"group.id": bench.name("group"), "group.protocol": protocol, "enable.auto.commit": False}
    settings |= {"heartbeat.interval.ms": 250} if protocol == "classic" else {}
    members = [Consumer(bench.client_settings(settings)) for _ in range(count)]

    def is_balanced() -> bool:
        for member in members:
            member.poll(0)
        held = [member.assignment() for member in members]
        return {len(it) for it in held} == {2} and len({it.partition for own in held for it in own}) == 2 * count

    try:
        for member in members:
            member.list_topics(topic, PATIENCE)
        with bench.timed(f"rebalance, {protocol} protocol"):
            for member in members:
                member.subscribe([topic])
            until("the group is balanced", is_balanced)
    finally:
        with ThreadPoolExecutor(count) as threads:
            threads.map(Consumer.close, members)


def create_groups(bench: Bench, groups: Sequence[str], topics: Sequence[str]) -> None:
    """Commits an offset for each group, in the topics in turn."""
    asked = [bench.admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0, 0)])])
             for group, topic in zip(groups, itertools.cycle(topics))]
    expect("errors", {outcomes(it)[0].topic_partitions[0].error for it in asked}, {None})


def count_offsets(bench: Bench, groups: Sequence[str]) -> int:
    asked = [bench.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)]) for group in groups]
    return sum(len(outcomes(it)[0].topic_partitions) for it in asked)


def list_groups(bench: Bench, prefix: str) -> list[str]:
    return [it.group_id for it in bench.admin.list_consumer_groups().result(PATIENCE).valid if it.group_id.startswith(prefix)]


def await_coordinators(bench: Bench) -> None:
    """The first commit creates the topic of the offsets, and Kafka refuses commits until it has loaded its partitions."""
    topics, groups = bench.create(1), [bench.name("group") for _ in range(200)]

    def all_commit() -> bool:
        with contextlib.suppress(AssertionError, KafkaException):
            create_groups(bench, groups, topics)
            return True
        return False

    until("the coordinators take commits", all_commit)
    outcomes(bench.admin.delete_consumer_groups(groups))


def many_groups(bench: Bench, count: int) -> None:
    topics, prefix = bench.create(4), f"{bench.name('group')}."
    groups = [f"{prefix}{number}" for number in range(count)]
    with bench.timed_flushes("groups, first commit"):
        create_groups(bench, groups, topics)
    with bench.timed("groups, list 20 times"):
        for _ in range(20):
            expect("groups", len(list_groups(bench, prefix)), count)
    with bench.timed("groups, describe"):
        expect("groups", len(outcomes(bench.admin.describe_consumer_groups(groups))), count)
    with bench.timed("groups, fetch offsets"):
        expect("offsets", count_offsets(bench, groups), count)
    with bench.timed_flushes("groups, delete"):
        outcomes(bench.admin.delete_consumer_groups(groups))
    expect("groups", list_groups(bench, prefix), [])


def queue(bench: Bench, count: int, label: str, words: str, is_one_at_a_time: bool = False) -> None:
    """ringlog-load verifies the deliveries. Its time leaves out the writing of the backlog; the processor time includes it."""
    with (bench.timed_flushes if is_one_at_a_time else bench.timed)(f"queue, {label}") as sample:
        report = bench.load("share", "--records", count, *shlex.split(words))
        found = re.search(r"(\d+) records/s: (\d+) records", report)
        assert found, report
        expect("finished records", int(found[2]), count)
        sample.seconds = count / int(found[1])


CASES = [
    Case("commits-1", partial(commits, partitions=1), 1000, "commits"),
    Case("commits-100", partial(commits, partitions=100), 400, "commits"),
    *(Case(f"rebalance-{it}", partial(rebalance, protocol=it), 100, "members") for it in ("classic", "consumer")),
    Case("groups", many_groups, 1000, "groups"),
    Case("queue-16", partial(queue, label="16 workers, 16 partitions", words="--partitions 16"), 300_000),
    Case("queue-retries", partial(queue, label="zstd, a tenth released once", words="--release 10% --compression zstd"), 50_000),
    Case("queue-single", partial(queue, label="one worker, one record at a time", words="--workers 1 --poll-records 1 --batch 0",
                                 is_one_at_a_time=True), 500),
    Case("queue-by-key", partial(queue, label="order by key", words="--keys 'uniform 10k' --group-config share.order=key"),
         100_000, start=Site.open),
]
