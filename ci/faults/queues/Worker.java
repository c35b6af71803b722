import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The worker with Java's client. jobs.py describes its arguments and its output. */
public class Worker {
    static void say(String event, ConsumerRecord<?, ?> record, Object detail) {
        long micros = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
        System.out.println(event + " " + micros + " " + record.partition() + " " + record.offset() + " " + detail);
    }

    static AcknowledgeType work(ConsumerRecord<String, String> record) throws InterruptedException {
        String[] words = record.value().split(" ");
        int deliveries = record.deliveryCount().orElseThrow();
        String outcome = words[1].equals("release") && deliveries > 1 ? "accept" : words[1];
        say("start", record, deliveries);
        Thread.sleep(Long.parseLong(words[0]));
        say("end", record, outcome);
        return AcknowledgeType.valueOf(outcome.toUpperCase());
    }

    public static void main(String[] args) throws InterruptedException {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", args[1],
            "group.id", args[3],
            "max.poll.records", args[4],
            "share.acknowledgement.mode", "explicit",
            "share.acquire.mode", args[0].equals("strict") ? "record_limit" : "batch_optimized");
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(args[2]));
        while (true) {
            try {
                var records = consumer.poll(Duration.ofSeconds(1));
                if (records.isEmpty()) continue;
                for (var record : records) consumer.acknowledge(record, work(record));
                consumer.commitSync().forEach((partition, error) -> {
                    for (var record : records.records(partition.topicPartition())) {
                        say("answer", record, error.map(why -> why.getClass().getSimpleName()).orElse("ok"));
                    }
                });
            } catch (KafkaException error) {
                System.err.println(error);
            }
        }
    }
}
