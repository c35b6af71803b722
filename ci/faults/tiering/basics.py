"""One broker keeps the promises of docs/guide/tiered-storage.md. No check depends on the speed of the machine."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

from client import batch
from cluster import Broker, wait_for
from common import COLD, TIERED, arguments, flags, metric, quick, ringlog, store_command, wait_until_empty
from stores import BUCKET, STORES, Server
from topics import (EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING, LATEST, LATEST_TIERED, MAX_TIME, Topic, assert_same,
                    producer, raw)

INVALID_CONFIG, OFFSET_OUT_OF_RANGE = 40, 1
TOPIC_RESOURCE, SET, DELETE = 2, 0, 1
HOUR_MS = 3_600_000


def store_check(store):
    assert "no cluster owns" in store_command(store, "check") and not store.names("check")
    assert "no cluster has saved" in store_command(store, "status", fails=True)
    if isinstance(store, Server):
        said = store_command(store, "check", fails=True, environment={store.secret_variable: "aWrongSecret"})
        assert "Check the credentials" in said and "aWrongSecret" not in said, said
        said = ringlog("store", "check", *flags({"remote.storage.url": store.url.replace(BUCKET, "missing")}), fails=True)
        assert "bucket exists" in said, said


def refusals(broker, _):
    wrong = [{"retention.ms": 1000, "local.retention.ms": 2000}, {"retention.ms": 1000, "local.retention.ms": -1},
             {"retention.bytes": 1000, "local.retention.bytes": 2000}, {"remote.log.copy.disable": "true"},
             {"cleanup.policy": "compact"}, {"remote.copy.lag.ms": 1}]
    topic = Topic(broker.address, "settings", TIERED)
    with raw(broker.address) as client:
        for settings in wrong:
            texts = {key: str(value) for key, value in (COLD | settings).items()}
            assert client.create("refused", 1, 1, **texts)["ErrorCode"] == INVALID_CONFIG, settings
            changes = [(key, SET, value) for key, value in texts.items()]
            assert client.alter(TOPIC_RESOURCE, topic.name, *changes)["ErrorCode"] == INVALID_CONFIG, settings
        for change in [("remote.storage.enable", SET, "false"), ("remote.storage.enable", DELETE, None),
                       ("cleanup.policy", SET, "compact")]:
            assert client.alter(TOPIC_RESOURCE, topic.name, change)["ErrorCode"] == INVALID_CONFIG, change
    return topic


def offsets(broker, _):
    def special():
        return [topic.offset(it) for it in (LATEST, EARLIEST, MAX_TIME, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING)]
    first = int(time.time() * 1000) - HOUR_MS
    times = [first + (100_000 if nth == 5000 else 10 * nth - 35 * (nth % 3)) for nth in range(6000)]
    topic = Topic(broker.address, "offsets", {"segment.bytes": 1 << 20})
    topic.write(6000, fields=lambda nth: {"timestamp": times[nth]})
    assert special() == [6000, 0, 5000, 0, -1, -1], special()
    topic.alter(COLD)
    topic.cold().check()
    assert special() == [6000, 0, 5000, 6000, 5999, -1], special()
    for asked in [0, *range(first, first + 60_000, 2999), times[5000], times[5000] + 1]:
        assert topic.offset(asked) == next((nth for nth, it in enumerate(times) if it >= asked), -1), asked - first
    assert_same("from the middle", topic.read(4321), topic.since(4321))
    return topic


def transactions(broker, _):
    """The marker of the aborted transaction lies several blocks after its first record."""
    topic, writer = Topic(broker.address, "transactions"), producer(broker.address, "writer")
    topic.transact(writer, True, 100)
    writer.begin_transaction()
    _, first = min(topic.send(writer, 100))
    topic.write(5000).send(writer, 100)
    wait_for("uploads reach the open transaction", lambda: topic.offset(EARLIEST_PENDING) == first)
    assert topic.offset(LATEST_TIERED) == first - 1
    writer.abort_transaction(60)
    topic.transact(writer, True, 100)
    topic.cold().check()
    assert_same("from inside the transaction", topic.read(5000), topic.since(5000))
    return topic


def deletions(broker, _):
    topic = Topic(broker.address, "deletions").write(14_000).cold()
    topic.command("delete-records", "--before", 1234, "--yes")
    broker.kill()
    broker.start()
    assert topic.offset(EARLIEST) == topic.offset(0) == 1234
    with raw(broker.address) as client:
        assert client.fetch([(topic.name, 0, 1233)])["Responses"][0]["Partitions"][0]["ErrorCode"] == OFFSET_OUT_OF_RANGE
    assert_same("after DeleteRecords", topic.read(), topic.since(1234))
    topic.alter({"retention.bytes": 3_000_000})
    wait_for("retention.bytes has deleted records", lambda: topic.offset(EARLIEST) > 6000)
    assert_same("what retention.bytes must keep", topic.read(11_100), topic.since(11_100))
    topic.alter({"retention.ms": 1})
    wait_for("retention.ms has deleted all records", lambda: topic.offset(EARLIEST) == 14_000)
    return topic


def no_timestamp(broker, _):
    """A record with the timestamp -1 isn't from 1969."""
    topic = Topic(broker.address, "timeless", {**COLD, "retention.ms": HOUR_MS})
    with raw(broker.address) as client:
        client.wait_for(topic.name)
        assert not client.produce(topic.name, batch(time=-1))["ErrorCode"]
    assert topic.cold().write(1).cold().offset(EARLIEST) == 0, "the record has expired"
    return topic


def expired_table(broker, _):
    topic = Topic(broker.address, "table", {**TIERED, "cleanup.policy": "compact,delete"})
    topic.write(100, fields=lambda _: {"key": b"key"}).uploaded().alter({"retention.ms": 1})
    wait_for("no record is left", lambda: (topic.offset(EARLIEST), topic.offset(MAX_TIME)) == (100, -1))
    return topic


def off_and_on(broker, _):
    """Apache Kafka loses the records that were both uploaded and local."""
    topic = Topic(broker.address, "switched").write(1000).cold()
    topic.alter({"local.retention.ms": -2})
    topic.write(3000).uploaded().check()
    off = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
    assert "WOULD DESTROY" in topic.command("alter", "--dry-run", *flags(off)), "the command gives no warning"
    topic.alter(off)
    wait_for("the log starts on the disk", lambda: (topic.offset(EARLIEST), topic.offset(LATEST_TIERED)) == (1000, -1))
    topic.write(100).alter(COLD)
    assert_same("after off and on", topic.cold().read(), topic.since(1000))
    return topic


def damage(broker, store):
    """The consumer stops before the object, and goes on when it is back."""
    before = set(store.names("data"))
    topic = Topic(broker.address, "damaged").write(500).cold().write(500).cold()
    value = topic.records[0, 250][1]
    sound = {name: it for name in set(store.names("data")) - before if value in (it := store.get(name) or b"")}
    for spoil in (lambda name: store.put(name, sound[name].replace(value, b"!" + value[1:])),
                  lambda name: store.put(name, b""), store.delete):
        broker.stop()
        store_command(store, "verify")
        for name in sound:
            spoil(name)
        said = store_command(store, "verify", fails=True)
        assert any(int(a) <= 250 <= int(b) for a, b in re.findall(r"damaged-0, offsets (\d+) to (\d+)", said)), said
        broker.start()
        spoiled = dict(sound)

        def mend(found):
            assert not spoiled or all(offset < 250 for _, offset in found), "the consumer has passed the damage"
            while spoiled and metric(broker, "remote_errors_total") >= 2:
                store.put(*spoiled.popitem())
        topic.check(meanwhile=mend)
    return topic


def main():
    with STORES[arguments(__doc__).store]() as store:
        store_check(store)
        print("== store check")
        with Broker(quick(store, 250)) as broker:
            def run(case):
                topic = case(broker, store)
                print(f"== {case.__name__.replace('_', ' ')}\n", end="")
                return topic
            # These two restart the broker. The others mostly wait, so they run side by side.
            topics = [run(damage), run(deletions)]
            with ThreadPoolExecutor() as pool:
                topics += pool.map(run, (refusals, offsets, transactions, off_and_on, no_timestamp, expired_table))
            assert "A cluster owns" in store_command(store, "check")
            store_command(store, "verify")
            for topic in topics:
                topic.command("delete", "--yes")
            wait_until_empty(store)
            print("== deleted topics leave no objects")
            broker.stop()


if __name__ == "__main__":
    main()
