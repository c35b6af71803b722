"""Runs the commands of docs/guide/from-kafka.md, with group members in several clients and a Kafka Streams application.

They stop at Apache Kafka with records left to read, and start at Ringlog. No record may be repeated or missed, and the
application, which has exactly-once and a state store, must book each transfer once.
"""

import argparse
import contextlib
import subprocess

from cluster import Broker, Cluster, wait_for
from common import Client, create_topics, follow, member_command, read_topic, ringlog, write_numbers

import languages

CLIENTS = "java,java-848,confluent-kafka,confluent-kafka-848,franz-go,franz-go-848"
STEP, TRANSFERS = 3000, 100_000


def write(bootstrap, step):
    write_numbers(bootstrap, "orders", range(step * STEP, (step + 1) * STEP))


def consume(stack, folder, clients, bootstrap, steps):
    """Lets a member of each group read until it has the numbers of some steps, and stops it."""
    members = {it: Client(stack, [*member_command(it), bootstrap, "orders", it], folder / it) for it in clients}
    for name, member in members.items():
        with contextlib.suppress(AssertionError):
            wait_for("it has read all", lambda: len(member.numbers("read")) >= steps * STEP, 120, 0.2)
        member.stop()
        read = sorted(member.numbers("read"))
        assert read == list(range(steps * STEP)), f"{name} has read {len(read)} of {steps * STEP}: {member.last_words()}"


def balances(what, bootstrap, folder, *more):
    return [*languages.java("Balances", "streams"), what, bootstrap, str(TRANSFERS), str(folder / "state"), *more]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", default=CLIENTS)
    parser.add_argument("--protocol", default="classic", choices=["classic", "streams"], help="that of Kafka Streams")
    options = parser.parse_args()
    clients = options.clients.split(",")
    with Broker(is_kafka=True) as kafka, Cluster() as copy, contextlib.ExitStack() as stack:
        source, folder = kafka.address, copy.start().folder
        create_topics(source, {"orders": (3, {}), "transfers": (4, {}), "balances": (4, {})})
        write(source, 0)
        consume(stack, folder, clients, source, 1)
        write(source, 1)
        application = Client(stack, balances("app", source, folder, options.protocol), folder / "application")
        feed = Client(stack, balances("feed", source, folder), folder / "feed")
        wait_for("the application books", lambda: read_topic(source, "balances", "read_committed"), 120, 0.5)
        follow(3, source, copy.bootstrap, topics=5)
        application.stop()
        latest = {it[0]: it[1] for _, it in sorted(read_topic(source, "balances", "read_committed").items())}
        booked = sum(int(value.split(b":")[1]) for value in latest.values())
        assert feed.process.wait(120) == 0 and 0 < booked < 2 * TRANSFERS, f"the move must be in the middle: {booked}"
        follow(4, source, copy.bootstrap, topics=5)
        follow(5, source, copy.bootstrap, topics=5)
        kafka.kill()
        write(copy.bootstrap, 2)
        consume(stack, folder, clients, copy.node(1).address, 3)
        print(*(f"== {name}: no record repeated or missed" for name in clients), sep="\n", flush=True)
        application = Client(stack, balances("app", copy.bootstrap, folder, options.protocol), folder / "application")
        judged = subprocess.run(balances("judge", copy.bootstrap, folder), capture_output=True, text=True)
        assert judged.returncode == 0, f"{judged.stdout} {judged.stderr[-300:]} {application.last_words()}"
        assert f'"{options.protocol}"' in ringlog(copy.bootstrap, "group", "describe", "bank", "--json").stdout
        print(f"== Kafka Streams, with its state, after {booked} bookings at the source: {judged.stdout.strip()}")


main()
