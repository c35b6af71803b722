"""An exactly-once application with three instances copies records while all brokers are killed and their disks are deleted.
After each restore, every input before the group's position must have its result. In every third life, another producer has a
transaction open in the output, which holds up its uploads."""

import contextlib
import itertools
import multiprocessing
import random
import shutil
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

from cluster import Cluster, wait_for
from common import TIERED, arguments, flags, quick, ringlog
from confluent_kafka import KafkaException, TopicPartition
from stores import STORES
from topics import Topic, consumer, producer

GROUP = {"group.id": "copier", "auto.offset.reset": "earliest", "enable.partition.eof": False}
PARTITIONS = range(3)


def feed(bootstrap: str) -> None:
    writer = producer(bootstrap)
    while True:
        writer.produce("in", uuid.uuid4().bytes, partition=random.choice(PARTITIONS))
        writer.poll(0.01)


def copy(bootstrap: str, partition: int) -> None:
    writer = producer(bootstrap, f"copier-{partition}")
    with consumer(bootstrap, GROUP) as reader:
        reader.assign([TopicPartition("in", partition)])
        while True:
            if inputs := [it for it in reader.consume(100, 0.05) if not it.error()]:
                writer.begin_transaction()
                for it in inputs:
                    writer.produce("out", it.value(), partition=random.choice(PARTITIONS))
                position = TopicPartition("in", partition, inputs[-1].offset() + 1)
                writer.send_offsets_to_transaction([position], reader.consumer_group_metadata())
                writer.commit_transaction()


def hold_up(bootstrap: str) -> None:
    writer = producer(bootstrap, "holder")
    writer.begin_transaction()
    writer.produce("out", b"never committed", partition=0)
    writer.flush()
    time.sleep(3600)


@contextlib.contextmanager
def running(work: Callable[..., None], *words: object) -> Iterator[None]:
    """A client has a process of its own, because it would wait for minutes for its lost cluster."""
    process = multiprocessing.get_context("spawn").Process(target=work, args=words)
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()


def positions(bootstrap: str) -> list[int]:
    def ask() -> list[int] | None:
        """The client doesn't repeat the request while a coordinator moves."""
        with consumer(bootstrap, {**GROUP, "isolation.level": "read_uncommitted"}) as reader, contextlib.suppress(KafkaException):
            return [max(it.offset, 0) for it in reader.committed([TopicPartition("in", it) for it in PARTITIONS], 120)]
        return None

    return wait_for("the coordinator answers", ask, 120, 0.5)


def work_until_lost(cluster: Cluster, is_held_up: bool) -> None:
    at, before = cluster.bootstrap, positions(cluster.bootstrap)
    with contextlib.ExitStack() as stack:
        stack.enter_context(running(feed, at))
        for partition in PARTITIONS:
            stack.enter_context(running(copy, at, partition))
        wait_for("all instances work", lambda: all(now > was for now, was in zip(positions(at), before, strict=True)), 180, 0.2)
        time.sleep(random.uniform(2, 3))
        if is_held_up:
            stack.enter_context(running(hold_up, at))
            time.sleep(random.uniform(2, 4))
        for node in cluster.nodes:
            node.kill()
    for node in cluster.nodes:
        shutil.rmtree(node.data)


def check(cluster: Cluster, topics: list[Topic]) -> int:
    """Returns the number of inputs that the group has passed."""
    for topic in topics:
        cluster.in_sync(topic.name)
    found, (inputs, outputs) = positions(cluster.bootstrap), (it.read() for it in topics)
    results = {value for _, value, _ in outputs.values()}
    passed = {place: value for place, (_, value, _) in inputs.items() if place[1] < found[place[0]]}
    skipped = sorted(place for place, value in passed.items() if value not in results)
    assert not skipped, f"the group is at {found}, and has skipped {len(skipped)} inputs: {skipped[:5]}"
    assert len(passed) == sum(found), f"the group is at {found}, beyond its input"
    print(f"== {len(passed)} of {len(inputs)} inputs are passed, none is skipped, {len(outputs) - len(results)} were repeated")
    return len(passed)


def main() -> None:
    args = arguments(__doc__, restores=50)
    new_store: Any = STORES[args.store]
    with new_store() as store, Cluster(3, settings={**quick(store), "shards": 1}) as cluster:
        cluster.start()
        topics, passed = [Topic(cluster.bootstrap, name, TIERED, 3) for name in ("in", "out")], [0]
        for life in range(args.restores):
            work_until_lost(cluster, life % 3 == 1)
            first = cluster.nodes[0]
            ringlog("restore", "--yes", "--take-over", "--data-dir", first.data, *flags(first.settings))
            cluster.start()
            wait_for("the cluster is restored",
                     lambda: sum(it.log.read_text().count("the cluster is restored") for it in cluster.nodes) >= len(passed), 120)
            passed.append(check(cluster, topics))
        # A restore that always went back to the start would skip nothing either.
        advances = sum(now > was for was, now in itertools.pairwise(passed))
        assert advances > args.restores // 2, f"the restored group has hardly advanced: {passed}"


if __name__ == "__main__":
    main()
