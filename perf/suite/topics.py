"""Cases for many topics."""

from confluent_kafka.admin import ConfigResource

from suite import tools
from suite.bench import Bench, Case, until
from suite.tools import PATIENCE, expect, outcomes

DAY_MS = 86_400_000


def many_topics(bench: Bench, count: int) -> None:
    def listed() -> int:
        return tools.pipe(tools.kcat(bench.address, "-L")).count('topic "topic-')

    with bench.timed("topics, create at once"):
        topics = bench.create(count)
    with bench.timed("topics, list 10 times"):
        for _ in range(10):
            expect("topics", listed(), count)
    with bench.timed("topics, look up one by one"):
        for topic in topics:
            expect("partitions", len(bench.admin.list_topics(topic, PATIENCE).topics[topic].partitions), 1)
    with bench.timed("topics, alter a tenth one by one"):
        bench.alter(topics[::10], {"retention.ms": DAY_MS})
    with bench.timed("topics, describe settings"):
        described = outcomes(bench.admin.describe_configs([ConfigResource("topic", it) for it in topics]))
    expect("altered topics", sum(it["retention.ms"].value == str(DAY_MS) for it in described), len(topics[::10]))
    with bench.timed("topics, create a tenth more one by one"):
        for _ in topics[::10]:
            bench.topics.append(bench.name("topic"))
            bench.connection.create(bench.topics[-1:], 1)
    with bench.timed("topics, delete until the broker is idle"):
        bench.delete_topics()
        until("the topics are gone", lambda: not listed())
        bench.await_quiet(PATIENCE)


CASES = [Case("topics", many_topics, 1000, "topics")]
