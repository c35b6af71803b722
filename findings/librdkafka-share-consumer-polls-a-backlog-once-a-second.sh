#!/usr/bin/env bash
# A share consumer of librdkafka gets one poll of a backlog a second, if two of its three brokers have no records for it.
#
# Software: confluent-kafka 2.16.2 (PyPI), which bundles librdkafka; Apache Kafka 4.4.0 with three brokers.
# One would expect: a backlog in one partition is drained as fast as if the topic had no other partitions.
# What happens: the client asks one broker at a time, in turn. Each broker without records holds the request for
# `fetch.wait.max.ms`, 500 ms, while the records wait at the third. With `max.poll.records=1` that is one job a second.
# Output seen: 20 jobs take under 5 s from a topic with one partition, and over 15 s from a topic with two more, empty ones.
# Known: reports weren't searched.
# What it means: a queue with few keys or uneven partitions is slow although workers are idle, and gets slower with each
# broker. A shorter `fetch.wait.max.ms` shortens the waits. Ringlog ends such a wait when another broker has records.
set -euo pipefail

dir=$(mktemp -d)
brokers=()
trap 'kill -9 "${brokers[@]}" 2> /dev/null; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check confluent-kafka==2.16.2
cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>broker</groupId><artifactId>broker</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version>
  </dependency></dependencies>
</project>
XML
mvn --quiet --batch-mode dependency:copy-dependencies > mvn.log

java=(java -Xmx384m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp 'target/dependency/*')
for id in 1 2 3; do
    cat > "$id.properties" <<TEXT
node.id=$id
process.roles=broker,controller
controller.quorum.voters=1@127.0.0.1:29191,2@127.0.0.1:29192,3@127.0.0.1:29193
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://127.0.0.1:2909$id,CONTROLLER://127.0.0.1:2919$id
log.dirs=$dir/data-$id
offsets.topic.num.partitions=1
share.coordinator.state.topic.num.partitions=1
TEXT
    "${java[@]}" kafka.tools.StorageTool format -t MkU3OEVBNTcwNTJENDM2Qg -c "$id.properties" > "$id.log" 2>&1
    "${java[@]}" kafka.Kafka "$id.properties" >> "$id.log" 2>&1 &
    brokers+=($!)
done

cat > drain.py <<'PY'
import sys
import time

from confluent_kafka import Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, NewTopic

settings = {"bootstrap.servers": "127.0.0.1:29091", "log_level": 0}
admin, producer = AdminClient(settings), Producer(settings)
while len(admin.list_topics(timeout=120).brokers) < 3:
    time.sleep(1)
for topic, leaders in ("one-partition", [[1]]), ("three-partitions", [[1], [2], [3]]):
    admin.create_topics([NewTopic(topic, len(leaders), replica_assignment=leaders)])[topic].result()

    def send(value):
        producer.produce(topic, value, partition=0)
        producer.flush()

    with ShareConsumer({**settings, "group.id": topic, "max.poll.records": 1}) as consumer:
        consumer.subscribe([topic])
        while not consumer.poll(2):
            send("has the group begun?")
        # The member has all partitions after its next heartbeats.
        until = time.monotonic() + 12
        while time.monotonic() < until:
            consumer.poll(1)
        for _ in range(20):
            send("job")
        began, jobs = time.monotonic(), 0
        while jobs < 20:
            jobs += sum(record.value() == b"job" for record in consumer.poll(1))
        took = time.monotonic() - began
    print(f"{topic}: {took:.1f} s", file=sys.stderr)
    print(topic, "under 5 s" if took < 5 else "over 15 s" if took > 15 else "between")
PY
timeout 240 venv/bin/python drain.py | tee seen

cat > expected <<'TEXT'
one-partition under 5 s
three-partitions over 15 s
TEXT
diff expected seen && echo 'as described'
