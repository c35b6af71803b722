#!/usr/bin/env bash
# Raising min.insync.replicas above a topic's number of replicas stops producers in Apache Kafka 3.6, but not in 3.9 or 4.4.
#
# Software: Apache Kafka 3.6.2, 3.9.1 and 4.4.0, each as one broker, with the client of the same release.
# One would expect: with acks=all, a topic that has fewer replicas in sync than min.insync.replicas refuses records.
# What happens: the newer releases accept the setting and show it, but use the number of replicas instead if that is lower.
# Output seen: 3.6.2 NotEnoughReplicasException; 3.9.1 and 4.4.0 "written at offset 0"
# Known: it is intended, and part of KIP-966.
# What it means: the setting no longer makes a topic read-only with an error that producers retry, as one would want
# before moving it to another cluster. And a topic with one replica takes records on a cluster whose default demands two.
set -euo pipefail
dir=$(mktemp -d) port=${PORT:-24720} broker=
stop() { [ -z "$broker" ] || { kill -9 "$broker"; wait "$broker" 2> /dev/null || true; }; broker=; }
trap 'stop; rm -rf "$dir"' EXIT
cd "$dir"
cat > Write.java <<'JAVA'
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.StringSerializer;

class Write {
    public static void main(String[] args) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "default.api.timeout.ms", 300_000,
            "acks", "all", "enable.idempotence", false);
        var once = new HashMap<>(settings);
        once.put("retries", 0);
        try (var admin = Admin.create(settings);
             var producer = new KafkaProducer<>(once, new StringSerializer(), new StringSerializer())) {
            var topic = new NewTopic("t", 1, (short) 1).configs(Map.of("min.insync.replicas", "99"));
            admin.createTopics(List.of(topic)).all().get();
            Thread.sleep(5000);
            System.out.println("written at offset " + producer.send(new ProducerRecord<>("t", "record")).get().offset());
        } catch (java.util.concurrent.ExecutionException error) {
            System.out.println(error.getCause().getClass().getSimpleName());
        }
    }
}
JAVA
for version in 3.6.2 3.9.1 4.4.0; do
    echo "<project><modelVersion>4.0.0</modelVersion><groupId>f</groupId><artifactId>f</artifactId><version>1</version>
      <dependencies><dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId>
      <version>$version</version></dependency></dependencies></project>" > pom.xml
    mvn --quiet --batch-mode dependency:copy-dependencies -DoutputDirectory="$version" > mvn.log
    java=(java -Xmx400m -XX:TieredStopAtLevel=1 -cp "$version/*")
    printf '%s\n' process.roles=broker,controller node.id=1 controller.listener.names=C "log.dirs=$dir/log-$version" \
        "listeners=PLAINTEXT://127.0.0.1:$port,C://127.0.0.1:$((port + 1))" \
        "controller.quorum.voters=1@127.0.0.1:$((port + 1))" > conf
    "${java[@]}" kafka.tools.StorageTool format -t abcdefghijklmnopqrstuv -c conf > format.log 2>&1
    "${java[@]}" kafka.Kafka conf > broker.log 2>&1 &
    broker=$!
    echo "$version $("${java[@]}" Write.java "127.0.0.1:$port" 2> client.log)" | tee -a seen
    stop
done
printf '%s\n' '3.6.2 NotEnoughReplicasException' {3.9.1,4.4.0}' written at offset 0' | cmp - seen
echo reproduced
