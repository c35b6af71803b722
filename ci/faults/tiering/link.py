"""Single transfers that take longer than the limit for a stall: with limited uploads, and over a narrow link."""

import time

from cluster import Broker, wait_for
from common import COLD, arguments, metric, quick, ringlog, store_command
from narrow import Link, enter_namespace
from stores import STORES, program
from topics import Topic

BYTES, SECONDS = 3_000_000, 50


def main():
    kind = STORES[arguments(__doc__).store]
    program(kind.name)
    enter_namespace()
    with kind() as store, Broker(quick(store, 2000)) as broker:
        ringlog("config", "alter", "--broker", 1, "--set", f"remote.log.manager.copy.max.bytes.per.second={BYTES // SECONDS}",
                "-b", broker.address)
        began = time.monotonic()
        topic = Topic(broker.address, "slow", {**COLD, "max.message.bytes": 8 << 20, "segment.bytes": 16 << 20}).write(1, BYTES)
        wait_for("the batch is uploaded", lambda: metric(broker, "remote_log_bytes"), 300, 1)
        assert time.monotonic() - began > SECONDS - 1, "the limit has no effect"
        assert metric(broker, "remote_uploaded_bytes_total") < 1.2 * BYTES and not metric(broker, "remote_errors_total")
        print("== a limited upload")
        topic.cold()
        with Link(store.port, BYTES / SECONDS / 125_000) as link:
            store_command(store, "verify")
            assert BYTES < link.carried_bytes() < 2 * BYTES
        topic.check()
        print("== a slow download")


if __name__ == "__main__":
    main()
