import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Writes and reads a topic with default settings, and prints a line for each record. Arguments: BOOTSTRAP TOPIC. */
public class Traffic {
    public static void main(String[] arguments) throws Exception {
        String servers = arguments[0], topic = arguments[1];
        new Thread(() -> read(servers, topic)).start();
        var bytes = new ByteArraySerializer();
        var producer = new KafkaProducer<>(Map.of("bootstrap.servers", servers), bytes, bytes);
        for (int n = 0; ; n++) {
            producer.send(new ProducerRecord<>(topic, n % 3, null, new byte[2000]), (record, error) ->
                System.out.println(error == null ? "acknowledged " + record.partition() : "failed " + error));
            Thread.sleep(30);
        }
    }

    static void read(String servers, String topic) {
        var bytes = new ByteArrayDeserializer();
        var consumer = new KafkaConsumer<>(Map.of("bootstrap.servers", servers, "group.id", topic), bytes, bytes);
        consumer.subscribe(List.of(topic));
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println("delivered " + record.partition()));
        }
    }
}
