"""A store that lacks any one object, a damaged block, and rclone's copies of a store in use are restored. Each restore has every
record of every remaining block at its offset, and names the others. Also: rehearsals, --undo, and the cost of a quiet partition."""

import contextlib
import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from client import batch
from cluster import Broker, reserve_ports, wait_for
from common import TIERED, arguments, findings, flags, metric, quick, ringlog, store_command, wait_for_finding, wait_for_sweep
from restore import restore, stated_time
from stores import STORES, program
from topics import Topic, assert_same, producer, raw

# A process can reserve fewer blocks of ports than there are restores.
RESTORED_PORT = reserve_ports()


def rclone(*words):
    """A single pass, whose status doesn't matter: objects vanish while it runs."""
    places = [str(it).replace("s3://", "store:").replace("file://", "") for it in words]
    return subprocess.run([program("rclone"), *places, "--retries", "1", "--low-level-retries", "1"], capture_output=True).stdout


def settings_for(store, url):
    return {**quick(store, 1000), "remote.storage.url": url}


@contextlib.contextmanager
def copy_of(store, *words):
    url = f"{store.url}-copy"
    rclone("sync", store.url, url, *words)
    try:
        yield url
    finally:
        rclone("purge", url)


def named_offsets(said, topic):
    found = re.findall(rf"records of {topic.name}-(\d+), offsets (\d+) to (\d+)", said)
    return {(int(partition), offset) for partition, first, last in found for offset in range(int(first), int(last) + 1)}


def check_restore(store, url, topics, damaged=b""):
    """Returns what the command has said. The records of a `damaged` block don't count as stored."""
    stored, broker = rclone("cat", f"{url}/data"), Broker(settings_for(store, url), RESTORED_PORT)
    said = restore(broker, "--take-over", "--skip-damaged")
    with broker:
        wait_for("the cluster is restored", lambda: "is restored" in broker.log.read_text())
        for topic in topics:
            topic.bootstrap = broker.address
            wanted = {place: it for place, it in topic.records.items() if it[1] in stored and it[1] not in damaged}
            assert_same(f"{said}\n{topic.name}", topic.read(), wanted)
            named, missing = named_offsets(said, topic), topic.records.keys() - wanted.keys()
            ends = [max((offset for own, offset in wanted if own == partition), default=0) for partition in topic.partitions]
            assert {it for it in missing if it[1] < ends[it[0]]} <= named and not named & wanted.keys(), said
            assert all(topic.acknowledged[it] >= stated_time(said) for it in missing) or "except" in said, said
    return said


class Producers:
    """Writes to a plain, a transactional and a compacted topic."""

    def __init__(self, address):
        self.topics = [Topic(address, "orders", partitions=2), Topic(address, "payments"),
                       Topic(address, "table", {**TIERED, "cleanup.policy": "compact"})]
        self.plain, self.payer = producer(address), producer(address, "payer")
        for topic in self.topics:
            topic.acknowledged = {}

    def write(self):
        orders, payments, table = self.topics
        orders.records |= orders.send(self.plain, 4, 100)
        table.records |= table.send(self.plain, 2, 100, lambda nth: {"key": b"%d" % (len(table.records) + nth)})
        for commits in (False, True):
            payments.transact(self.payer, commits, 2, 100)
        for topic in self.topics:
            topic.acknowledged = dict.fromkeys(topic.records, time.time()) | topic.acknowledged

    @contextlib.contextmanager
    def running(self):
        def go_on():
            while not ended.wait(0.2):
                self.write()
        with ThreadPoolExecutor() as pool:
            ended = threading.Event()
            work = pool.submit(go_on)
            try:
                yield
            finally:
                ended.set()
            work.result()


def any_one_object(store, broker, producers):
    for _ in range(3):
        producers.write()
        for topic in producers.topics:
            topic.uploaded()
    wait_for_sweep(store)
    broker.kill()
    names = store.names("cluster") + store.names("data")
    for name in names:
        with copy_of(store, "--exclude", name) as url:
            content = store.get(name)
            has_records = any(it[1] in content for topic in producers.topics for it in topic.records.values())
            ringlog("restore", "--rehearse", "--max-age", "1h", *flags({"remote.storage.url": url}), fails=b"RINGBLK1" in content)
            said = check_restore(store, url, producers.topics)
            assert not has_records or name in said, said
    print(f"== a store without any one of its {len(names)} objects is restored")


def damaged_block(store, producers):
    value = producers.topics[0].records[0, 2][1]
    name, content = next((name, it) for name in store.names("data") if value in (it := store.get(name)))
    store.put(name, content.replace(value, b"!" + value[1:]))
    with copy_of(store) as url:
        check_restore(store, url, producers.topics, next(it for it in content.split(b"RINGBLK1") if value in it))
    store.put(name, content)
    print("== a damaged block costs only its own records")


def live_copies(store, producers):
    for order in ("modtime,ascending", "modtime,descending", "name,ascending", "name,descending"):
        with contextlib.ExitStack() as stack:
            with producers.running():
                time.sleep(2)
                assert "Nothing was written" in ringlog("restore", "--rehearse", *flags({"remote.storage.url": store.url}))
                before = stated_time(store_command(store, "status"))
                url = stack.enter_context(copy_of(store, "--order-by", order, "--check-first", "--transfers", 1, "--tpslimit", 30))
            stated = stated_time(said := check_restore(store, url, producers.topics))
            assert stated and "except" not in said, said
        print(f"== a copy by {order} restores to {stated - before:+.0f} s from the state before the copy")
    assert len([name for name in store.names("cluster") if re.search("owner|takeover", name)]) == 1, "a rehearsal has written"


def undo(store, broker, producers):
    second, orders = Broker(quick(store, 1000)), producers.topics[0]
    restore(second, "--take-over")
    with second:
        wait_for("the cluster is restored", lambda: "is restored" in second.log.read_text())
        orders.send(producer(second.address), 10)
        wait_for_finding(broker, "store_fault", "--undo")
        wait_for_sweep(store)
    for words in ("owns the place again", "undone already"):
        assert words in restore(second, "--undo")
    producers.write()
    for topic in producers.topics:
        topic.bootstrap = broker.address
        topic.uploaded().check()
    wait_for("the store is sound", lambda: "the store lacks" not in store_command(store, "verify", fails=None), 120, 1)
    assert re.search(r"[1-9]\d* objects? with", ringlog("store", "release", "--yes", *flags({"remote.storage.url": store.url})))
    wait_for_sweep(store)
    orders.cold().check()
    print("== a takeover is undone, and what it has left is released")


def undo_two_restores(store, broker, producers):
    """The second restore follows an undo before the first cluster has saved anything, and the third follows the second."""
    broker.stop()
    first = Broker(quick(store, 1000))
    restore(first, "--take-over")
    restore(first, "--undo")
    for _ in range(2):
        check_restore(store, store.url, producers.topics)
    broker.start()
    wait_for_finding(broker, "store_fault", "--undo --to")
    advice = re.findall(r"--undo --to (\d+)", findings(broker, "store_fault"))
    assert "owns the place again" in restore(first, "--undo", "--to", advice[0])
    producers.write()
    for topic in producers.topics:
        topic.bootstrap = broker.address
        topic.uploaded().check()
    wait_for("the store is sound", lambda: "the store lacks" not in store_command(store, "verify", fails=None), 120, 1)
    print("== a restore after an undo is complete, and two restores are undone at once")


def quiet_partition(store, uploads=140):
    """The count includes the snapshots, and one upload of all producers."""
    with Broker({**quick(store, 200), "remote.storage.url": f"{store.url}-quiet"}) as broker, raw(broker.address) as client:
        def write(number, sequence):
            assert not client.produce(topic.name, batch(producer_id=number, producer_epoch=0, sequence=sequence))["ErrorCode"]
        topic = Topic(broker.address, "quiet", TIERED)
        client.wait_for(topic.name)
        for nth in range(1500):
            write(nth % 300, nth // 300)
        before = topic.uploaded() and metric(broker, "remote_uploaded_bytes_total")
        for nth in range(uploads):
            write(nth, 5)
            topic.uploaded()
        size = (metric(broker, "remote_uploaded_bytes_total") - before) / uploads
    rclone("purge", f"{store.url}-quiet")
    assert size <= 4900, f"{size:.0f} bytes"
    print(f"== a quiet partition with 300 producers costs {size:.0f} bytes in each interval")


def main():
    with STORES[arguments(__doc__).store]() as store:
        quiet_partition(store)
        with Broker(quick(store, 1000)) as broker:
            producers = Producers(broker.address)
            any_one_object(store, broker, producers)
            damaged_block(store, producers)
            broker.start()
            live_copies(store, producers)
            undo(store, broker, producers)
            undo_two_restores(store, broker, producers)


if __name__ == "__main__":
    main()
