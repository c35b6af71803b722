import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.*;

/**
 * Counts words with Kafka Streams and exactly_once_v2, as a user who gets one permission after the other. Until the
 * user has all of them, the application must end with the error that names what is missing.
 * WordCount OPEN_ADDRESS SETTINGS_FILE STATE_FOLDER, where the file has the settings of the user's clients.
 */
public class WordCount {
    /** Each run has an application of its own, so that it waits for no members of the run before. */
    static final String APPLICATION = "count-";
    static Properties login = new Properties();
    static Admin admin;

    /** What the user gets, and how the application fails without it. */
    record Step(ResourceType type, String name, PatternType pattern, List<AclOperation> operations, Class<?> failure) {}

    static final List<Step> STEPS = List.of(
            new Step(ResourceType.TOPIC, "text", PatternType.LITERAL, List.of(AclOperation.READ),
                    TopicAuthorizationException.class),
            new Step(ResourceType.TOPIC, APPLICATION, PatternType.PREFIXED,
                    List.of(AclOperation.CREATE, AclOperation.READ, AclOperation.WRITE, AclOperation.DELETE),
                    TopicAuthorizationException.class),
            new Step(ResourceType.GROUP, APPLICATION, PatternType.PREFIXED, List.of(AclOperation.READ),
                    GroupAuthorizationException.class),
            new Step(ResourceType.TRANSACTIONAL_ID, APPLICATION, PatternType.PREFIXED, List.of(AclOperation.WRITE),
                    TransactionalIdAuthorizationException.class),
            new Step(ResourceType.TOPIC, "counts", PatternType.LITERAL, List.of(AclOperation.WRITE),
                    TopicAuthorizationException.class));

    static void allow(Step step) throws Exception {
        List<AclBinding> acls = new ArrayList<>();
        for (AclOperation operation : step.operations)
            acls.add(new AclBinding(new ResourcePattern(step.type, step.name, step.pattern),
                    new AccessControlEntry("User:streams", "*", operation, AclPermissionType.ALLOW)));
        admin.createAcls(acls).all().get();
    }

    static Topology topology() {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("text").flatMapValues(line -> List.of(line.split(" ")))
                .groupBy((key, word) -> word).count().toStream().mapValues(String::valueOf).to("counts");
        return builder.build();
    }

    static KafkaStreams start(int run, String state, CompletableFuture<Throwable> failure) {
        Properties settings = new Properties();
        settings.putAll(login);
        settings.putAll(Map.of("application.id", APPLICATION + run, "state.dir", state, "commit.interval.ms", 100,
                "processing.guarantee", "exactly_once_v2", "default.key.serde", Serdes.StringSerde.class,
                "default.value.serde", Serdes.StringSerde.class));
        KafkaStreams streams = new KafkaStreams(topology(), settings);
        streams.setUncaughtExceptionHandler(error -> {
            failure.complete(error);
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        streams.start();
        return streams;
    }

    static void mustFail(int run, String state, Step missing) throws Exception {
        CompletableFuture<Throwable> failure = new CompletableFuture<>();
        try (KafkaStreams streams = start(run, state, failure)) {
            Throwable cause = failure.get(60, TimeUnit.SECONDS);
            while (cause != null && !missing.failure.isInstance(cause)) cause = cause.getCause();
            if (cause == null) throw new AssertionError("without " + missing, failure.get());
            System.out.println("without " + missing.type + " " + missing.name + ": " + cause);
        } catch (TimeoutException late) {
            throw new AssertionError("the application doesn't fail without " + missing);
        }
    }

    static Map<String, String> counts(String open, int words) {
        StringDeserializer text = new StringDeserializer();
        Map<String, Object> settings = Map.of("bootstrap.servers", open, "isolation.level", "read_committed",
                "group.id", "judge", "auto.offset.reset", "earliest");
        Map<String, String> found = new TreeMap<>();
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(settings, text, text)) {
            consumer.subscribe(List.of("counts"));
            long end = System.currentTimeMillis() + 60_000;
            while (found.size() < words && System.currentTimeMillis() < end)
                consumer.poll(Duration.ofMillis(200)).forEach(record -> found.put(record.key(), record.value()));
        }
        return found;
    }

    public static void main(String[] args) throws Exception {
        String open = args[0];
        try (var file = new java.io.FileReader(args[1])) {
            login.load(file);
        }
        admin = Admin.create(Map.of("bootstrap.servers", open));
        for (String topic : List.of("text", "counts"))
            admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all().get();
        StringSerializer text = new StringSerializer();
        try (var producer = new KafkaProducer<>(Map.of("bootstrap.servers", open), text, text)) {
            producer.send(new ProducerRecord<>("text", "to be or not to be")).get();
        }
        int run = 0;
        for (Step step : STEPS) {
            mustFail(run++, args[2], step);
            allow(step);
        }
        CompletableFuture<Throwable> failure = new CompletableFuture<>();
        KafkaStreams streams = start(run, args[2], failure);
        Map<String, String> found = counts(open, 4);
        if (failure.isDone()) throw new AssertionError("the application failed", failure.get());
        if (!found.equals(Map.of("to", "2", "be", "2", "or", "1", "not", "1"))) throw new AssertionError("" + found);
        streams.close();
        System.exit(0);
    }
}
