"""What a broker does unasked: it writes tiered records once, replaces lost offsets of groups, and explains a silent store.
A leader whose clock is a year ahead, or whose file has a short retention, lets nothing expire in the store."""

import json
import signal
import tempfile
import time
import urllib.request
from pathlib import Path

from clocks import Clocks
from cluster import Broker, Cluster, Machine, reserve_ports, wait_for
from common import COLD, TIERED, arguments, metric, quick, ringlog, store_command, wait_for_sweep
from confluent_kafka import TopicPartition
from stores import STORES
from topics import EARLIEST, Topic, consumer


def written_once(broker, _):
    topic = Topic(broker.address, "once", TIERED).write(300, 20_000).uploaded()
    time.sleep(10)
    assert metric(broker, "journal_sorted_bytes_total") == 0
    topic.command("alter", "--set", "remote.storage.enable=false", "--set", "remote.log.delete.on.disable=true", "--yes")
    wait_for("the idle broker sorts records that aren't tiered", lambda: metric(broker, "journal_sorted_bytes_total") > 0)


def lost_offsets(broker, store):
    def objects():
        return {name for name in store.names("data") if b"unlucky" in (store.get(name) or b"")}
    Topic(broker.address, "read").write(10).cold()
    with consumer(broker.address, {"group.id": "unlucky"}) as reader:
        reader.commit(offsets=[TopicPartition("read", 0, 5)], asynchronous=False)
    wait_for("the offset is uploaded", objects)
    wait_for_sweep(store)
    for name in objects():
        store.delete(name)
    wait_for("the offset is uploaded again", objects, 120, 1)
    wait_for("the store is sound", lambda: "__consumer_offsets" not in store_command(store, "verify", fails=None))
    wait_for_sweep(store)


def silent_store(broker, store):
    def browse():
        with urllib.request.urlopen(f"http://{broker.settings['admin.listen']}/api/messages?topic=cold&from=oldest") as page:
            return json.load(page)
    Topic(broker.address, "cold").write(10).cold()
    store.process.send_signal(signal.SIGSTOP)
    assert "object store" in (page := browse())["problem"], page
    store.process.send_signal(signal.SIGCONT)
    assert len((page := browse())["messages"]) == 10 and not page["problem"], page


def fast_clock(store):
    year = 365 * 86400
    with tempfile.TemporaryDirectory() as folder:
        clocks, settings = Clocks(Path(folder), (1, 2, 3)), {**quick(store), "remote.storage.url": f"{store.url}-clock"}
        with Cluster(3, settings=settings, machine=Machine(clocks=clocks)) as cluster:
            topic = Topic(cluster.start().bootstrap, "month", {**COLD, "retention.ms": 30 * 86_400_000}, 3).write(30).cold()
            clocks.set(1, year)
            time.sleep(10)
            # A server refuses signatures from the future.
            clocks.set(1, 0)
            topic.check()
            for number in (1, 2, 3):
                clocks.set(number, year)
            wait_for("the records expire by all clocks", lambda: all(topic.offset(EARLIEST, it) == 10 for it in topic.partitions))
    print("== fast clock")


def short_retention(store):
    def restart(broker):
        broker.stop()
        broker.settings["log.retention.ms"] = 1000
        broker.start()
    with Cluster(3, settings={**quick(store), "remote.storage.url": f"{store.url}-short"}) as cluster:
        inheriting = {key: value for key, value in COLD.items() if key != "retention.ms"}
        topic = Topic(cluster.start().bootstrap, "week", inheriting, 3).write(30).cold()
        restart(cluster.node(1))
        cluster.in_sync("week")
        ringlog("cluster", "elect", "-b", cluster.bootstrap)
        wait_for("the broker leads again", lambda: any(it.leader == 1 for it in cluster.metadata("week").partitions))
        time.sleep(5)
        topic.check()
        restart(cluster.node(2))
        restart(cluster.node(3))
        wait_for("the records expire by all files", lambda: all(topic.offset(EARLIEST, it) == 10 for it in topic.partitions))
    print("== short retention in one file")


def main():
    with STORES[arguments(__doc__).store]() as store:
        with Broker({**quick(store), "admin.listen": f"127.0.0.1:{reserve_ports()}"}) as broker:
            for case in [written_once, lost_offsets] + [silent_store] * hasattr(store, "process"):
                case(broker, store)
                print("==", case.__name__.replace("_", " "))
        fast_clock(store)
        short_retention(store)


if __name__ == "__main__":
    main()
