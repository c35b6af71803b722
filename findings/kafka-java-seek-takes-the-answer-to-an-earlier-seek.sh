#!/usr/bin/env bash
# After seekToBeginning(), Java's consumer may stand at an offset that was deleted before the call.
#
# Software: Apache Kafka 4.4.0, broker and client, with group.protocol=classic.
# One would expect: a seek asks the broker anew, so it sees a deletion that was acknowledged before.
# What happens: the response to the ListOffsets request of an earlier seek is still unread, and completes the later seek.
# Output seen: low watermark 5, position 0, after another seek 5
# Known: no report was found.
# What it means: call position() after each seek. Kafka's own test testSeekAfterDeleteRecords makes similar calls.
set -euo pipefail
dir=$(mktemp -d) port=${PORT:-24710} broker=
trap '[ -z "$broker" ] || { kill -9 "$broker"; wait "$broker" 2> /dev/null || true; }; rm -rf "$dir"' EXIT
cd "$dir"
echo '<project><modelVersion>4.0.0</modelVersion><groupId>f</groupId><artifactId>f</artifactId><version>1</version>
  <dependencies><dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version>
  </dependency></dependencies></project>' > pom.xml
mvn --quiet --batch-mode dependency:copy-dependencies > mvn.log
java=(java -Xmx400m -XX:TieredStopAtLevel=1 -cp 'target/dependency/*')
printf '%s\n' process.roles=broker,controller node.id=1 controller.listener.names=C "log.dirs=$dir/log" \
    "listeners=PLAINTEXT://127.0.0.1:$port,C://127.0.0.1:$((port + 1))" "controller.quorum.voters=1@127.0.0.1:$((port + 1))" > conf
"${java[@]}" kafka.tools.StorageTool format -t abcdefghijklmnopqrstuv -c conf > format.log 2>&1
"${java[@]}" kafka.Kafka conf > broker.log 2>&1 &
broker=$!

cat > Seek.java <<'JAVA'
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

class Seek {
    public static void main(String[] args) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "default.api.timeout.ms", 300_000);
        var place = new TopicPartition("t", 0);
        try (var admin = Admin.create(settings);
             var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
             var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            admin.createTopics(List.of(new NewTopic("t", 1, (short) 1))).all().get();
            for (int nth = 0; nth < 10; nth++) producer.send(new ProducerRecord<>("t", "record")).get();
            consumer.assign(List.of(place));
            consumer.endOffsets(List.of(place));
            consumer.seekToBeginning(List.of(place));
            consumer.poll(java.time.Duration.ZERO);
            Thread.sleep(2000);
            var deleted = admin.deleteRecords(Map.of(place, RecordsToDelete.beforeOffset(5))).lowWatermarks().get(place).get();
            consumer.seekToBeginning(List.of(place));
            System.out.print("low watermark " + deleted.lowWatermark() + ", position " + consumer.position(place));
            consumer.seekToBeginning(List.of(place));
            System.out.println(", after another seek " + consumer.position(place));
        }
    }
}
JAVA
"${java[@]}" Seek.java "127.0.0.1:$port" 2> client.log | tee seen
grep -qx 'low watermark 5, position 0, after another seek 5' seen
echo reproduced
