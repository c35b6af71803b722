import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A worker of a share group. Start as many as you like, however few partitions the topic has.
 *
 * <p>usage: java -cp 'KAFKA/libs/*' Worker.java HOST:PORT TOPIC GROUP (kafka-clients 4.2 or newer)
 *
 * <p>Each record is a job. Here its value is a number of milliseconds to sleep. A job may be done twice after a crash.
 */
public class Worker {
    static void work(ConsumerRecord<String, String> record) throws IOException, InterruptedException {
        Thread.sleep(Long.parseLong(record.value()));
        System.out.println("worked " + record.partition() + " " + record.offset());
    }

    static AcknowledgeType outcome(ConsumerRecord<String, String> record) throws InterruptedException {
        try {
            work(record);
            return AcknowledgeType.ACCEPT;
        } catch (IllegalArgumentException e) {
            // No further attempt can succeed. The record becomes a dead letter.
            return AcknowledgeType.REJECT;
        } catch (IOException e) {
            // Another attempt may succeed, here or in another worker.
            return AcknowledgeType.RELEASE;
        }
    }

    public static void main(String[] args) throws InterruptedException {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", args[0],
            "group.id", args[2],
            "share.acknowledgement.mode", "explicit",
            // Further jobs would wait for the first, while their locks run and other workers are idle. Raise it for quick jobs.
            "share.acquire.mode", "record_limit",
            "max.poll.records", 1);
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(args[1]));
            while (true) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) consumer.acknowledge(record, outcome(record));
                consumer.commitSync().forEach((partition, error) ->
                    error.ifPresent(why -> System.err.println("jobs of " + partition + " may come again: " + why)));
            }
        }
    }
}
