#!/usr/bin/env bash
# After a partition has got another leader, librdkafka's admin client sends each DeleteRecords to the old leader.
#
# Software: confluent-kafka 2.16.2 (PyPI); two brokers of Apache Kafka 4.4.0.
# One would expect: NOT_LEADER_OR_FOLLOWER makes a client look up the leader again, so the next call succeeds at the latest.
# What happens: the client keeps its cached leader, and each call fails at once although the cluster is healthy. A call of
# list_topics() for the topic ends that. The cache may also expire; this script waits only for ten seconds.
# Output seen: before: 1; ten times NOT_LEADER_FOR_PARTITION; after list_topics: 2
# Known: no report was found for librdkafka. Java's client was mended in KAFKA-8982, and kafka-python in its pull request 2976.
# What it means: a service that trims its topics stops doing so after a rolling restart or a move, however often it
# repeats the call. Call list_topics() after an error.
set -euo pipefail
dir=$(mktemp -d)
brokers=()
trap 'for pid in "${brokers[@]}"; do kill -9 "$pid"; wait "$pid" 2> /dev/null || true; done; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check confluent-kafka==2.16.2
cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version>
  </dependency></dependencies>
</project>
XML
mvn --quiet --batch-mode dependency:copy-dependencies > mvn.log

port=${PORT:-24700}
java=(java -Xmx400m -XX:TieredStopAtLevel=1 -cp 'target/dependency/*')
for node in 1 2; do
    roles=broker listeners=PLAINTEXT://127.0.0.1:$((port + node))
    [ "$node" = 2 ] || roles+=,controller listeners+=,CONTROLLER://127.0.0.1:$port
    cat > "$node.properties" <<END
process.roles=$roles
node.id=$node
listeners=$listeners
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$port
log.dirs=$dir/log-$node
END
    "${java[@]}" kafka.tools.StorageTool format -t abcdefghijklmnopqrstuv -c "$node.properties" > format.log 2>&1
    "${java[@]}" kafka.Kafka "$node.properties" > "$node.log" 2>&1 &
    brokers+=($!)
done

cat > Move.java <<'JAVA'
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.TopicPartition;

class Move {
    public static void main(String[] args) throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", args[0]))) {
            var target = Optional.of(new NewPartitionReassignment(List.of(2)));
            admin.alterPartitionReassignments(Map.of(new TopicPartition("t", 0), target)).all().get();
            while (!admin.listPartitionReassignments().reassignments().get().isEmpty()) Thread.sleep(200);
        }
    }
}
JAVA

cat > trim.py <<'PY'
import subprocess, sys, time
from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

settings = {"bootstrap.servers": sys.argv[1]}
admin, producer = AdminClient(settings), Producer(settings)
while len(admin.list_topics(timeout=120).brokers) < 2:
    time.sleep(0.5)
admin.create_topics([NewTopic("t", 1, replica_assignment=[[1]])])["t"].result()
for _ in range(10):
    producer.produce("t", b"record")
producer.flush()


def trim(offset):
    (answer,) = admin.delete_records([TopicPartition("t", 0, offset)]).values()
    try:
        return answer.result(30).low_watermark
    except KafkaException as error:
        return error.args[0].name()


print("before:", trim(1))
subprocess.run([*sys.argv[2:], "Move.java", sys.argv[1]], check=True)
for _ in range(10):
    time.sleep(1)
    print(trim(2))
admin.list_topics("t")
print("after list_topics:", trim(2))
PY
venv/bin/python trim.py "127.0.0.1:$((port + 1))" "${java[@]}" 2> python.log | tee seen

{ echo 'before: 1'; printf 'NOT_LEADER_FOR_PARTITION\n%.0s' {1..10}; echo 'after list_topics: 2'; } | diff - seen
echo reproduced
