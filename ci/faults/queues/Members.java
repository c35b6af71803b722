import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Members with default settings, which read one partition: Members BOOTSTRAP TOPIC GROUP MEMBERS
 *
 * <p>Each line of the input has a number of records and the microseconds of work for each. When all members fetch and have
 * done that many more records, the program prints the bytes that they have received since their start.
 */
public class Members {
    static final Set<Long> done = ConcurrentHashMap.newKeySet();
    static volatile long workMicros;

    static void work(KafkaShareConsumer<byte[], byte[]> consumer) {
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            // One sleep for the whole poll, because the kernel lengthens each sleep by 50 microseconds or more.
            long until = System.nanoTime() + records.count() * workMicros * 1000;
            while (System.nanoTime() < until) LockSupport.parkNanos(until - System.nanoTime());
            for (var record : records) done.add(record.offset());
        }
    }

    static long metric(KafkaShareConsumer<?, ?> consumer, String name) {
        return consumer.metrics().values().stream()
            .filter(it -> it.metricName().name().equals(name) && !it.metricName().tags().containsKey("node-id"))
            .map(Metric::metricValue).mapToLong(value -> ((Number) value).longValue()).sum();
    }

    public static void main(String[] args) throws InterruptedException {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "group.id", args[2]);
        var members = new ArrayList<KafkaShareConsumer<byte[], byte[]>>();
        for (int nth = 0; nth < Integer.parseInt(args[3]); nth++) {
            var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.subscribe(List.of(args[1]));
            members.add(consumer);
            new Thread(() -> work(consumer)).start();
        }
        while (members.stream().anyMatch(it -> metric(it, "fetch-total") == 0)) Thread.sleep(100);
        long wanted = 0;
        for (var input = new Scanner(System.in); input.hasNextLong(); ) {
            wanted += input.nextLong();
            workMicros = input.nextLong();
            while (done.size() < wanted) Thread.sleep(2);
            System.out.println(members.stream().mapToLong(it -> metric(it, "incoming-byte-total")).sum());
        }
        System.exit(0);
    }
}
