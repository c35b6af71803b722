#!/usr/bin/env bash
# While a broker throttles kafka-python's admin client, its calls fail at once instead of waiting.
#
# Software: kafka-python 3.0.13 and confluent-kafka 2.16.2 (PyPI); one broker of Apache Kafka 4.4.0.
# One would expect: a client that is over controller_mutation_rate waits for the time that the broker names (KIP-599), and
# can still list topics, which the quota doesn't limit. confluent-kafka creates both topics and lists them.
# What happens: kafka-python doesn't retry the second topic, and pauses the connection. Until the pause is over, calls
# that need this connection raise NodeNotReadyError.
# Output seen: ThrottlingQuotaExceededError, and then from list_topics(): NodeNotReadyError: No node_id provided
# Known: no report was found.
# What it means: a script that creates topics and checks the result fails with an error that looks like a broker that is
# down, and doesn't mention the quota. Catch both errors, and repeat the call.
set -euo pipefail
dir=$(mktemp -d)
broker=
trap '[ -z "$broker" ] || { kill -9 "$broker"; wait "$broker" 2> /dev/null || true; }; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check kafka-python==3.0.13 confluent-kafka==2.16.2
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

port=${PORT:-24692}
cat > server.properties <<END
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$((port + 1))
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$((port + 1))
log.dirs=$dir/log
END
java=(java -Xmx400m -XX:TieredStopAtLevel=1 -cp 'target/dependency/*')
"${java[@]}" kafka.tools.StorageTool format -t abcdefghijklmnopqrstuv -c server.properties > format.log 2>&1
"${java[@]}" kafka.Kafka server.properties > broker.log 2>&1 &
broker=$!

cat > Limit.java <<'JAVA'
import java.util.*;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.quota.*;

class Limit {
    public static void main(String[] args) throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", args[0]))) {
            var everyClient = new ClientQuotaEntity(Collections.singletonMap("client-id", null));
            var rate = new ClientQuotaAlteration.Op("controller_mutation_rate", 1.0);
            admin.alterClientQuotas(List.of(new ClientQuotaAlteration(everyClient, List.of(rate)))).all().get();
        }
    }
}
JAVA
"${java[@]}" Limit.java "127.0.0.1:$port" 2> java.log

cat > create.py <<'PY'
import sys
from confluent_kafka import admin as confluent
from kafka import admin as python

first = confluent.AdminClient({"bootstrap.servers": sys.argv[1]})
for name, partitions in ("a", 16), ("b", 1):
    first.create_topics([confluent.NewTopic(name, partitions, 1)])[name].result()
print("confluent-kafka:", sorted(first.list_topics().topics))

second = python.KafkaAdminClient(bootstrap_servers=sys.argv[1])
second.create_topics([python.NewTopic("c", 16, 1)])
for call in lambda: second.create_topics([python.NewTopic("d", 1, 1)]), second.list_topics:
    try:
        print("kafka-python:", call())
    except Exception as error:
        print("kafka-python:", str(error)[:60])
PY
venv/bin/python create.py "127.0.0.1:$port" 2> python.log | tee seen

grep -q ThrottlingQuotaExceededError seen
grep -q 'NodeNotReadyError: No node_id provided' seen
echo reproduced
