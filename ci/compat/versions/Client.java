import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

/** Uses a broker as a typical program does, with methods that every version since 2.1 has: Client BOOTSTRAP TOPIC */
public class Client {
    public static void main(String[] args) throws Exception {
        Map<String, Object> at = new HashMap<>(Map.of("bootstrap.servers", args[0]));
        String topic = args[1];
        try (AdminClient admin = AdminClient.create(at)) {
            admin.createTopics(List.of(new NewTopic(topic, 2, (short) 1))).all().get();
            check(admin.listTopics().names().get().contains(topic), "the topic isn't listed");
            check(!admin.describeCluster().nodes().get().isEmpty(), "the cluster has no brokers");
        }
        StringSerializer text = new StringSerializer();
        try (KafkaProducer<String, String> plain = new KafkaProducer<>(at, text, text)) {
            for (int i = 0; i < 10; i++) plain.send(new ProducerRecord<>(topic, "k" + i, "plain")).get();
        }
        Map<String, Object> transactional = new HashMap<>(at);
        transactional.put("transactional.id", topic);
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(transactional, text, text)) {
            producer.initTransactions();
            for (String value : List.of("committed", "aborted", "committed")) {
                producer.beginTransaction();
                for (int i = 0; i < 10; i++) producer.send(new ProducerRecord<>(topic, "k" + i, value));
                if (value.equals("aborted")) producer.abortTransaction(); else producer.commitTransaction();
            }
        }
        Map<String, Object> member = new HashMap<>(at);
        member.putAll(Map.of("group.id", topic, "auto.offset.reset", "earliest", "isolation.level", "read_committed"));
        StringDeserializer read = new StringDeserializer();
        Map<String, Integer> seen = new TreeMap<>();
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(member, read, read)) {
            consumer.subscribe(List.of(topic));
            long end = System.currentTimeMillis() + 30_000;
            while (seen.values().stream().mapToInt(n -> n).sum() < 30 && System.currentTimeMillis() < end) {
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(500)))
                    seen.merge(record.value(), 1, Integer::sum);
            }
            consumer.commitSync();
        }
        check(seen.equals(Map.of("plain", 10, "committed", 20)), "read " + seen);
        System.exit(0);
    }

    static void check(boolean holds, String what) {
        if (!holds) throw new AssertionError(what);
    }
}
