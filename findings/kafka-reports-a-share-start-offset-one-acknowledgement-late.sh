#!/usr/bin/env bash
# Apache Kafka reports the start offset that a share group had before its last acknowledgement, while the lag is current.
#
# Software: Apache Kafka 4.4.0 as one broker, with the Java client of the same release.
# One would expect: when all records are accepted in order, the start offset plus the lag is the end offset.
# What happens: a worker accepts three batches of ten records. After each commitSync, the start offset is still the first
# offset of the batch that was just accepted. That stays so after the worker has closed.
# Output seen: "closed: end 30, start 20, lag 0"
# What it means: a tool that saves and restores start offsets repeats the last batch, and end minus start never reaches 0.
set -euo pipefail
dir=$(mktemp -d) port=${PORT:-24740} broker=
trap '[ -z "$broker" ] || { kill "$broker"; wait "$broker" || true; }; rm -rf "$dir"' EXIT
cd "$dir"
cat > Work.java <<'JAVA'
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

class Work {
    static void show(Admin admin, String when, int end) throws Exception {
        Thread.sleep(3000);
        var all = admin.listShareGroupOffsets(Map.of("g", new ListShareGroupOffsetsSpec())).all().get();
        var found = all.get("g").get(new TopicPartition("t", 0));
        System.out.println(when + ": end " + end + ", start " + found.startOffset() + ", lag " + found.lag().get());
    }

    public static void main(String[] args) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "group.id", "g", "linger.ms", 60_000, "default.api.timeout.ms", 300_000);
        try (var admin = Admin.create(settings);
             var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            admin.createTopics(List.of(new NewTopic("t", 1, (short) 1))).all().get();
            var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, "g"), List.of(earliest))).all().get();
            try (var worker = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
                worker.subscribe(List.of("t"));
                for (int end = 10, got = 0; end <= 30; end += 10) {
                    for (int nth = 0; nth < 10; nth++) producer.send(new ProducerRecord<>("t", "job"));
                    producer.flush();
                    while (got < end) got += worker.poll(Duration.ofSeconds(1)).count();
                    worker.commitSync();
                    show(admin, "accepted", end);
                }
            }
            show(admin, "closed", 30);
        }
    }
}
JAVA
echo "<project><modelVersion>4.0.0</modelVersion><groupId>f</groupId><artifactId>f</artifactId><version>1</version>
  <dependencies><dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId>
  <version>4.4.0</version></dependency></dependencies></project>" > pom.xml
mvn --quiet --batch-mode dependency:copy-dependencies -DoutputDirectory=jars > mvn.log
java=(java -Xmx400m -XX:TieredStopAtLevel=1 -cp "jars/*")
printf '%s\n' process.roles=broker,controller node.id=1 controller.listener.names=C "log.dirs=$dir/log" \
    "listeners=PLAINTEXT://127.0.0.1:$port,C://127.0.0.1:$((port + 1))" "controller.quorum.voters=1@127.0.0.1:$((port + 1))" \
    share.coordinator.state.topic.{replication.factor,min.isr,num.partitions}=1 offsets.topic.{replication.factor,num.partitions}=1 > conf
"${java[@]}" kafka.tools.StorageTool format -t abcdefghijklmnopqrstuv -c conf > format.log 2>&1
"${java[@]}" kafka.Kafka conf > broker.log 2>&1 &
broker=$!
"${java[@]}" Work.java "127.0.0.1:$port" | tee seen
diff - seen <<'SEEN'
accepted: end 10, start 0, lag 0
accepted: end 20, start 10, lag 0
accepted: end 30, start 20, lag 0
closed: end 30, start 20, lag 0
SEEN
