import java.util.ArrayList;
import java.util.List;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.containers.Network;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/**
 * Starts an image with each Kafka module of Testcontainers for Java, in a network in which it is named `kafka`. Then runs
 * a command with the bootstrap servers for the host, the network, and the bootstrap servers in the network.
 *
 * <p>usage: Modules IMAGE COMMAND...
 */
public class Modules {
    @SuppressWarnings("deprecation")
    public static void main(String[] words) throws Exception {
        var image = DockerImageName.parse(words[0]);
        var command = List.of(words).subList(1, words.length);
        var apache = image.asCompatibleSubstituteFor("apache/kafka");
        var confluent = image.asCompatibleSubstituteFor("confluentinc/cp-kafka");
        use(new KafkaContainer(apache), 9092, "kafka:9093", command);
        use(new KafkaContainer(apache).withListener("kafka:19092"), 9092, "kafka:19092", command);
        use(new ConfluentKafkaContainer(confluent), 9092, "kafka:9093", command);
        use(new org.testcontainers.containers.KafkaContainer(confluent), 9093, "kafka:9092", command);
    }

    static void use(GenericContainer<?> container, int port, String inside, List<String> command) throws Exception {
        try (var network = Network.newNetwork(); container) {
            container.withNetwork(network).withNetworkAliases("kafka").start();
            var words = new ArrayList<>(command);
            words.addAll(List.of(container.getHost() + ":" + container.getMappedPort(port), network.getId(), inside));
            if (new ProcessBuilder(words).inheritIO().start().waitFor() != 0) {
                throw new IllegalStateException(container.getLogs());
            }
        }
    }
}
