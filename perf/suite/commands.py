"""Cases for Ringlog's commands and its console, beside the tools that do the same."""

import http.client
import json
import re
import subprocess
import time
import urllib.parse
from functools import partial

from suite import groups, tools
from suite.bench import Bench, Case
from suite.report import BESIDE_NOTHING
from suite.stand import ADMIN, Site
from suite.tools import PATIENCE, count_lines, expect, outcomes, pipe


def lines(bench: Bench, count: int, label: str, form: str = "values", codec: str = "none", partitions: int = 1) -> None:
    """kcat can't parse JSON. It gets the same keys and values with a tab between them, which is less work."""
    ours, theirs = bench.create(2, partitions)
    reads = {"values": [], "keyed": ["--separator", "\t"], "json": ["--input", "json"]}[form]
    produce = bench.ringlog("produce", ours, "--compression", codec, *reads)
    bench.race(f"`produce`, {label}", "kcat", partial(pipe, produce, source=bench.input(count, form)),
               partial(bench.write, theirs, bench.input(count, form.replace("json", "keyed")), "-z", codec))
    for topic in (ours, theirs):
        bench.expect_records(topic, count, partitions)
    our_format, their_format = {"values": ([], []), "keyed": (["-f", r"%p %o %k %s\n"],) * 2, "json": (["--json"], ["-J"])}[form]
    found = bench.race(f"`consume`, {label}", "kcat", partial(count_lines, bench.ringlog("consume", theirs, "-e", *our_format)),
                       partial(count_lines, tools.reader(bench.address, theirs, *their_format)))
    expect("lines", found, (count, count))


def get(bench: Bench, path: str) -> bytes:
    connection = http.client.HTTPConnection(bench.stand.address(ADMIN), timeout=PATIENCE)
    connection.request("GET", path)
    with connection.getresponse() as response:
        expect(f"the status of {path}", response.status, 200)
        return response.read()


def count_messages(bench: Bench, topic: str, start: str, **more: object) -> int:
    """Follows the cursors as the console's page does. Parsing the JSON in Python would take longer than writing it."""
    query, count = {"topic": topic, "from": start, **more}, 0
    while True:
        page = get(bench, f"/api/messages?{urllib.parse.urlencode(query)}")
        count += page.count(b'"offset":')
        if not (cursor := re.search(rb'"cursor":"([^"]+)"', page)):
            return count
        query["cursor"] = cursor[1].decode()


def filled(bench: Bench, count: int, codec: str, partitions: int) -> tuple[str, str]:
    """Returns a topic, and its description."""
    topic = bench.topic(partitions)
    bench.write(topic, bench.input(count, "keyed"), "-z", codec)
    return topic, f"{'' if codec == 'none' else f'{codec}, '}{partitions} partitions"


def search(bench: Bench, count: int, codec: str, partitions: int) -> None:
    (topic, label), text = filled(bench, count, codec, partitions), f'"event":{count // 2},'
    for start in ("oldest", "newest"):
        found = bench.race(f"console, search from the {start}, {label}", "kcat and grep",
                           partial(count_messages, bench, topic, start, value=text),
                           partial(count_lines, tools.reader(bench.address, topic), ["grep", "-F", text]))
        expect("matches", found, (1, 1))


def export(bench: Bench, count: int, codec: str, partitions: int) -> None:
    topic, label = filled(bench, count, codec, partitions)
    found = bench.race(f"console, export, {label}", "kcat",
                       partial(count_messages, bench, topic, "oldest", export="true", limit=count),
                       partial(count_lines, tools.reader(bench.address, topic, "-J")))
    expect("exported records", found, (count, count))


def overviews(bench: Bench, count: int) -> None:
    """Each topic has a record, and a group that hasn't read it."""
    topics, prefix = bench.create(count), f"{bench.name('group')}."
    names, producer = [f"{prefix}{number}" for number in range(count)], bench.producer(topics[0])
    producer.list_topics(timeout=PATIENCE)
    for topic in topics:
        producer.produce(topic, "unread")
    producer.flush(PATIENCE)
    del producer
    groups.create_groups(bench, names, topics)

    def lags() -> int:
        """Asks for what `group list` shows."""
        listed = groups.list_groups(bench, prefix)
        outcomes(bench.admin.describe_consumer_groups(listed))
        groups.count_offsets(bench, listed)
        return sum(tools.offsets(bench.connection, topic)[0] for topic in topics)

    found = bench.race("`topic list`", "kcat", lambda: pipe(bench.ringlog("topic", "list")).count("topic-"),
                       lambda: pipe(tools.kcat(bench.address, "-L")).count('"topic-'))
    expect("topics", found, (count, count))
    found = bench.race("`group list`", "Python's client", lambda: pipe(bench.ringlog("group", "list")).count(prefix), lags)
    expect("groups", found, (count, count))
    # Consoles share a response for 3 s, and that of the smaller input must not be timed.
    time.sleep(3)
    for path, name in (("/metrics", "topic-"), ("/api/topics", "topic-"), ("/api/groups", prefix)):
        with bench.timed(f"`GET {path}`", BESIDE_NOTHING):
            page = get(bench, path)
        expect(f"names in {path}", len(set(re.findall(rf'"{name}\d+"'.encode(), page))), count)
    doctor(bench)
    outcomes(bench.admin.delete_consumer_groups(names))


def doctor(bench: Bench) -> None:
    bundle = bench.site.work / bench.name("bundle")
    for row, words in (("`doctor`", []), ("`doctor --bundle`", ["--bundle", bundle])):
        command = bench.ringlog("doctor", "--json", "--admin", bench.stand.address(ADMIN), *words)
        # Its exit status says how grave the findings are.
        with bench.timed(row, BESIDE_NOTHING):
            done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False, timeout=PATIENCE)
        assert '"findings"' in done.stdout, f"doctor has failed: {done.stderr}"
    expect("brokers in the bundle", len(json.loads(bundle.read_text())["brokers"]), 1)
    bundle.unlink()


without_kafka = partial(Case, start=Site.open)
CASES = [
    without_kafka("commands-text", partial(lines, label="text"), 200_000),
    without_kafka("commands-json", partial(lines, label="JSON", form="json"), 200_000),
    without_kafka("commands-gzip", partial(lines, label="gzip", codec="gzip"), 100_000),
    without_kafka("commands-zstd", partial(lines, label="zstd", codec="zstd"), 200_000),
    without_kafka("commands-500", partial(lines, label="keys, 500 partitions", form="keyed", partitions=500), 200_000),
    without_kafka("console-search-4", partial(search, codec="none", partitions=4), 200_000),
    without_kafka("console-search-500", partial(search, codec="zstd", partitions=500), 200_000),
    without_kafka("console-export-4", partial(export, codec="none", partitions=4), 50_000),
    without_kafka("console-export-500", partial(export, codec="zstd", partitions=500), 10_000),
    without_kafka("overviews", overviews, 1000, "topics and groups"),
]
