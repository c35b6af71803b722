#!/usr/bin/env bash
# Closing Java's admin client now and then drops a call that was made just before, although close() should wait for it.
#
# Software: kafka-clients 4.4.0; one broker of Apache Kafka 4.4.0.
# One would expect: the documentation of Admin.close() says that current operations may complete, without a time limit.
# So `try (Admin admin = ...) { admin.createTopics(...); }` has created the topics when the block ends.
# What happens: the client's thread takes the new calls from a queue, and then checks whether it should end. It doesn't
# count a call that was queued between these two steps, so nothing is sent, and only the call's future has an error. On
# a very busy machine that happened once in 1,187 attempts, and in two longer runs not at all. This script uses a
# debugger to pause the thread between the steps for two seconds, as a scheduler may do.
# Output seen: without a pause: created, topics [t]; with a pause: The AdminClient thread has exited, topics [t]
# Known: no report was found. Kafka's own GetOffsetShellTest creates its topics in this way.
# What it means: a setup job that doesn't wait for the future rarely leaves a topic missing, and the broker has no trace
# of a request. Call get() on the result before closing the client.
set -euo pipefail
dir=$(mktemp -d)
pids=()
trap 'for pid in "${pids[@]}"; do kill -9 "$pid"; wait "$pid" 2> /dev/null || true; done; rm -rf "$dir"' EXIT
cd "$dir"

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

port=${PORT:-24710}
java=(java -Xmx400m -XX:TieredStopAtLevel=1 -cp 'target/dependency/*')
cat > broker.properties <<END
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://127.0.0.1:$((port + 1)),CONTROLLER://127.0.0.1:$port
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$port
log.dirs=$dir/log
END
"${java[@]}" kafka.tools.StorageTool format -t abcdefghijklmnopqrstuv -c broker.properties > format.log 2>&1
"${java[@]}" kafka.Kafka broker.properties > broker.log 2>&1 &
pids+=($!)

cat > Setup.java <<'JAVA'
import java.util.*;
import org.apache.kafka.clients.admin.*;

class Setup {
    public static void main(String[] args) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0]);
        CreateTopicsResult result;
        try (Admin admin = Admin.create(settings)) {
            Thread.sleep(1000);
            result = admin.createTopics(List.of(new NewTopic(args[1], 1, (short) 1)));
        }
        String outcome = result.all().toCompletionStage().handle((none, error) -> error == null ? "created" : "" + error)
                .toCompletableFuture().get();
        Thread.sleep(3000);
        try (Admin admin = Admin.create(settings)) {
            System.out.println(outcome + ", topics " + admin.listTopics().names().get());
        }
    }
}
JAVA
cat > Pause.java <<'JAVA'
import com.sun.jdi.*;
import com.sun.jdi.event.*;
import com.sun.jdi.request.*;

class Pause {
    public static void main(String[] args) throws Exception {
        var connector = Bootstrap.virtualMachineManager().defaultConnector();
        var arguments = connector.defaultArguments();
        arguments.get("options").setValue("-cp .:target/dependency/*");
        arguments.get("main").setValue("Setup " + String.join(" ", args));
        VirtualMachine machine = connector.launch(arguments);
        EventRequestManager requests = machine.eventRequestManager();
        ClassPrepareRequest loaded = requests.createClassPrepareRequest();
        loaded.addClassFilter("*.KafkaAdminClient$AdminClientRunnable");
        loaded.enable();
        while (true) {
            EventSet events = machine.eventQueue().remove();
            if (events.iterator().next() instanceof ClassPrepareEvent event) {
                // The third statement of the thread's loop follows the one that takes the new calls.
                Location between = event.referenceType().methodsByName("processRequests").get(0).allLineLocations().get(2);
                BreakpointRequest pause = requests.createBreakpointRequest(between);
                pause.setSuspendPolicy(EventRequest.SUSPEND_EVENT_THREAD);
                pause.enable();
            } else if (events.iterator().next() instanceof BreakpointEvent) {
                Thread.sleep(2000);
                break;
            }
            events.resume();
        }
        machine.dispose();
        machine.process().getInputStream().transferTo(System.out);
    }
}
JAVA
javac -proc:none -cp 'target/dependency/*' Setup.java
address=127.0.0.1:$((port + 1))
echo "without a pause: $(java -cp '.:target/dependency/*' Setup "$address" t 2> java.log)" | tee seen
echo "with a pause: $(timeout --foreground 120 java Pause.java "$address" u)" | tee -a seen
grep -qx 'without a pause: created, topics \[t]' seen
grep -qx 'with a pause: .*The AdminClient thread has exited. Call: createTopics, topics \[t]' seen
echo reproduced
