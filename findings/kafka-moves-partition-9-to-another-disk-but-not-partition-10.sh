#!/usr/bin/env bash
# Whether Apache Kafka can move a replica to another log directory depends on the digits of its partition's number.
#
# Software: Apache Kafka 4.4.0, as one broker with two directories, with the admin client of the same release.
# One would expect: every replica of a topic that the broker has accepted can be moved, so that a disk can be emptied.
# What happens: with a name of 213 characters, partition 9 moves and partition 10 is refused. With 214, neither moves.
# Topics may have 249. The folder of the copy gets 40 more characters than the replica's own, and may have at most 255.
# Output seen: 213 9 moved; 213 10 InvalidTopicException; 214 9 InvalidTopicException; 214 10 InvalidTopicException
# Known: the refusal is intended (KAFKA-4893). Its error names neither the limit nor the partition's number as the cause.
# What it means: a disk with such a topic, as Kafka Streams or MirrorMaker can build from prefixes, can't be drained within
# its broker. The replicas have to move to another broker.
set -euo pipefail
dir=$(mktemp -d) port=${PORT:-24760} broker=
trap '[ -z "$broker" ] || { kill -9 "$broker"; wait "$broker" 2> /dev/null || true; }; rm -rf "$dir"' EXIT
cd "$dir"
cat > Move.java <<'JAVA'
import java.util.*;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.TopicPartitionReplica;

class Move {
    static String home(Admin admin, TopicPartitionReplica replica) throws Exception {
        return admin.describeReplicaLogDirs(List.of(replica)).all().get().get(replica).getCurrentReplicaLogDir();
    }

    public static void main(String[] args) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", args[0], "default.api.timeout.ms", 300_000))) {
            for (int length : new int[] {213, 214}) {
                String name = "t".repeat(length);
                admin.createTopics(List.of(new NewTopic(name, 11, (short) 1))).all().get();
                Thread.sleep(3000);
                for (int partition : new int[] {9, 10}) {
                    var replica = new TopicPartitionReplica(name, partition, 1);
                    String other = home(admin, replica).equals(args[1]) ? args[2] : args[1], outcome = "hasn't moved";
                    try {
                        admin.alterReplicaLogDirs(Map.of(replica, other)).all().get();
                        for (int tries = 0; tries < 300 && !other.equals(home(admin, replica)); tries++) Thread.sleep(100);
                        if (other.equals(home(admin, replica))) outcome = "moved";
                    } catch (ExecutionException error) {
                        outcome = error.getCause().getClass().getSimpleName();
                    }
                    System.out.println(length + " " + partition + " " + outcome);
                }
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
printf '%s\n' process.roles=broker,controller node.id=1 controller.listener.names=C "log.dirs=$dir/a,$dir/b" \
    "listeners=PLAINTEXT://127.0.0.1:$port,C://127.0.0.1:$((port + 1))" "controller.quorum.voters=1@127.0.0.1:$((port + 1))" > conf
"${java[@]}" kafka.tools.StorageTool format -t abcdefghijklmnopqrstuv -c conf > format.log 2>&1
"${java[@]}" kafka.Kafka conf > broker.log 2>&1 &
broker=$!
"${java[@]}" Move.java "127.0.0.1:$port" "$dir/a" "$dir/b" 2> client.log | tee seen
printf '%s\n' '213 9 moved' {'213 10','214 9','214 10'}' InvalidTopicException' | cmp - seen
echo reproduced
