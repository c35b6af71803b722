#!/usr/bin/env bash
# Apache Kafka gives aborted records to read_committed consumers if only a segment's .txnindex file is missing.
#
# Software: Apache Kafka 4.4.0 as one broker, with the Java client of the same release.
# One would expect: the indexes are derived from the segments, so a start rebuilds any index that a copy has left out.
# What happens: after a clean stop, removing all three kinds of indexes (t-0) or the time indexes (t-1) changes nothing for
# consumers. Removing only the indexes of transactions (t-2) makes an aborted record visible, and no client gets an error.
# Output seen: "before t-2 [a, b], by time: 0", and "after t-2 [aborted, a, b], by time: 0"
# Known: a short search found no report.
# What it means: a backup of *.log, *.index and *.timeindex restores wrong data, although one of only *.log would be rebuilt.
set -euo pipefail
dir=$(mktemp -d) port=${PORT:-24730} broker=
stop() { [ -z "$broker" ] || { kill "$broker"; wait "$broker" || true; }; broker=; }
trap 'stop; rm -rf "$dir"' EXIT
cd "$dir"
cat > Read.java <<'JAVA'
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/** Each partition gets an aborted record and two committed records, and each record fills a segment. */
class Read {
    static final long TIME = 1_767_225_600_000L;

    static void write(String address) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "transactional.id", "w", "default.api.timeout.ms", 300_000);
        try (var admin = Admin.create(settings);
             var producer = new KafkaProducer<>(settings, new StringSerializer(), new ByteArraySerializer())) {
            var topic = new NewTopic("t", 3, (short) 1).configs(Map.of("segment.bytes", "1048576", "retention.ms", "-1"));
            admin.createTopics(List.of(topic)).all().get();
            producer.initTransactions();
            for (var key : List.of("aborted", "a", "b")) {
                producer.beginTransaction();
                for (int index = 0; index < 3; index++) producer.send(new ProducerRecord<>("t", index, key, new byte[600_000])).get();
                if (key.equals("aborted")) producer.abortTransaction(); else producer.commitTransaction();
            }
        }
    }

    public static void main(String[] args) throws Exception {
        if (args[1].equals("before")) write(args[0]);
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "isolation.level", "read_committed", "default.api.timeout.ms", 300_000);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new ByteArrayDeserializer())) {
            for (int index = 0; index < 3; index++) {
                var partition = new TopicPartition("t", index);
                var found = consumer.offsetsForTimes(Map.of(partition, TIME)).get(partition);
                consumer.assign(List.of(partition));
                consumer.seekToBeginning(List.of(partition));
                var keys = new ArrayList<String>();
                while (!keys.contains("b")) consumer.poll(Duration.ofSeconds(1)).forEach(it -> keys.add(it.key()));
                System.out.println(args[1] + " " + partition + " " + keys + ", by time: " + (found == null ? null : found.offset()));
            }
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
    transaction.state.log.{replication.factor,min.isr,num.partitions}=1 > conf
"${java[@]}" kafka.tools.StorageTool format -t abcdefghijklmnopqrstuv -c conf > format.log 2>&1
run() {
    "${java[@]}" kafka.Kafka conf > broker.log 2>&1 &
    broker=$!
    "${java[@]}" Read.java "127.0.0.1:$port" "$1" 2> client.log | tee -a seen
    stop
}
run before
rm log/t-0/*.{index,timeindex,txnindex} log/t-1/*.timeindex log/t-2/*.txnindex
run after
diff - seen <<'SEEN'
before t-0 [a, b], by time: 0
before t-1 [a, b], by time: 0
before t-2 [a, b], by time: 0
after t-0 [a, b], by time: 0
after t-1 [a, b], by time: 0
after t-2 [aborted, a, b], by time: 0
SEEN
