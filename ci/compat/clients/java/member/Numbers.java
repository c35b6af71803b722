import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * An idempotent producer that writes numbers until SIGTERM: {@code Numbers ADDRESS TOPIC FIRST}. It prints
 * {@code acked NUMBER} or {@code failed NUMBER} for each.
 */
public final class Numbers {
    public static void main(String[] arguments) throws InterruptedException {
        var stop = new CountDownLatch(1);
        var main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stop.countDown();
            try {
                main.join();
            } catch (InterruptedException error) {
                throw new IllegalStateException(error);
            }
        }));
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0]);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            for (long number = Long.parseLong(arguments[2]); !stop.await(10, TimeUnit.MILLISECONDS); number++) {
                String value = Long.toString(number);
                producer.send(new ProducerRecord<>(arguments[1], value, value),
                    (metadata, error) -> System.out.println((error == null ? "acked" : "failed " + error) + " " + value));
            }
        }
    }
}
