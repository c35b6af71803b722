"""Goes back to Apache Kafka and tries again, as docs/guide/from-kafka.md says. No command may succeed over stale data.

attempt         After a promotion the clients return to Kafka. The second move must begin with new copies.
trial-deleted   A trial commits under the name of a group in production. The operator deletes the group in Ringlog.
trial-accepted  The same, but the operator accepts the trial's offsets.
behind          `verify` fails while the copy lacks records, and waits for a copy that catches up.
"""

import argparse
import functools

from cluster import Broker, wait_for
from common import QUIET, create_topics, follow, read_topic, ringlog, write_numbers
from confluent_kafka import Consumer, TopicPartition

# The guide names these topics.
TOPICS = ["orders", "payments"]
PLACES = [(topic, partition) for topic in TOPICS for partition in range(3)]


def consumer(broker, group):
    return Consumer({"bootstrap.servers": broker.address, "group.id": group, **QUIET})


def commit(broker, group, offset):
    with consumer(broker, group) as it:
        done = it.commit(offsets=[TopicPartition(*place, offset) for place in PLACES], asynchronous=False)
        assert not any(place.error for place in done), done


def committed(broker, group):
    with consumer(broker, group) as it:
        return {place.offset for place in it.committed([TopicPartition(*place) for place in PLACES], 60)}


def advance(kafka, offset):
    """Production goes on: each partition gets 100 records, and both groups commit."""
    for topic in TOPICS:
        write_numbers(kafka.address, topic, range(offset * 1000, offset * 1000 + 300))
    for group in ("billing", "shipping"):
        commit(kafka, group, offset)


def refuses(copy, names, command, *words):
    done = ringlog(copy.address, "mirror", command, "old", *words, check=False)
    said = done.stdout + done.stderr
    assert done.returncode and all(name in said for name in names), f"{command} must fail and name {names}:\n{said}"


def expect(kafka, copy, **offsets):
    for topic in TOPICS:
        assert read_topic(copy.address, topic) == read_topic(kafka.address, topic), f"{topic} differs"
    found = {group: committed(copy, group) for group in offsets}
    assert found == {group: {offset} for group, offset in offsets.items()}, f"{found} instead of {offsets}"


def attempt(kafka, copy):
    def go_back(offset):
        # A consumer has run here. Its offsets must not outlive the attempt.
        commit(copy, "billing", offset + 50)
        advance(kafka, offset)

    def move(offset):
        for section in (3, 4):
            follow(section, kafka.address, copy.address, len(TOPICS))
        expect(kafka, copy, billing=offset, shipping=offset)

    follow(4, kafka.address, copy.address, len(TOPICS))
    go_back(20)
    follow(6, kafka.address, copy.address, len(TOPICS))
    move(20)
    # This time the operator forgets the topics.
    go_back(130)
    ringlog(copy.address, "mirror", "delete", "old")
    for nth, topic in enumerate(TOPICS):
        for command in ("plan", "create"):
            refuses(copy, TOPICS[nth:], command, "--source", kafka.address)
        ringlog(copy.address, "topic", "delete", topic)
    move(130)


def trial(kafka, copy, is_accepted):
    commit(copy, "billing", 90)
    commit(copy, "own-name", 90)
    advance(kafka, 30)
    wait_for("status fails", lambda: ringlog(copy.address, "mirror", "status", "old", check=False).returncode, pause=0.5)
    for words in (["status"], ["verify"], ["promote", "--dry-run"], ["promote", "--timeout", "8s"]):
        refuses(copy, ["billing"], *words)
    if is_accepted:
        ringlog(copy.address, "mirror", "promote", "old", "--accept", "group billing")
        return expect(kafka, copy, billing=90, shipping=30)
    ringlog(copy.address, "group", "delete", "billing")
    wait_for("the offsets follow again", lambda: committed(copy, "billing") == {30}, pause=0.5)
    advance(kafka, 40)
    ringlog(copy.address, "mirror", "promote", "old")
    expect(kafka, copy, billing=40, shipping=40)


def behind(kafka, copy):
    ringlog(copy.address, "mirror", "pause", "old", "--topic", "orders")
    advance(kafka, 150)
    refuses(copy, ["orders"], "verify")
    ringlog(copy.address, "mirror", "resume", "old", "--topic", "orders")
    ringlog(copy.address, "mirror", "verify", "old")
    expect(kafka, copy, billing=150, shipping=150)


def main():
    cases = {"attempt": attempt, "trial-deleted": functools.partial(trial, is_accepted=False),
             "trial-accepted": functools.partial(trial, is_accepted=True), "behind": behind}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("cases", nargs="*", default=list(cases))
    for name in parser.parse_args().cases:
        with Broker(is_kafka=True) as kafka, Broker() as copy:
            create_topics(kafka.address, dict.fromkeys(TOPICS, (3, {})))
            advance(kafka, 10)
            follow(3, kafka.address, copy.address, len(TOPICS))
            cases[name](kafka, copy)
        print(f"== {name}: the records and the offsets are exact", flush=True)


main()
