import java.time.Duration;
import java.util.*;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.serialization.*;

/** Uses a secured broker. ci/compat/clients/secured.py describes what it does and its environment variables. */
public class Secured {
    static final String NAME = System.getenv("NAME");

    /** Settings of a client. The secret is a password, a token or the file of a certificate. */
    static Map<String, Object> login(String secret) throws Exception {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", System.getenv("AT"),
                "ssl.truststore.type", "PEM", "ssl.truststore.location", System.getenv("CA")));
        String mechanism = System.getenv("MECHANISM");
        if (mechanism.equals("TLS")) {
            settings.put("security.protocol", "SSL");
            if (secret != null) settings.putAll(Map.of("ssl.keystore.type", "PEM", "ssl.keystore.location", secret));
            return settings;
        }
        settings.putAll(Map.of("security.protocol", "SASL_SSL", "sasl.mechanism", mechanism));
        String module = "org.apache.kafka.common.security." + switch (mechanism) {
            case "PLAIN" -> "plain.PlainLoginModule";
            case "OAUTHBEARER" -> "oauthbearer.OAuthBearerLoginModule";
            default -> "scram.ScramLoginModule";
        };
        String user = " required username=\"" + NAME + "\" password=\"" + secret + "\";";
        if (mechanism.equals("OAUTHBEARER")) {
            java.nio.file.Path file = java.nio.file.Files.createTempFile("token", "");
            java.nio.file.Files.writeString(file, secret);
            file.toFile().deleteOnExit();
            System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", file.toUri().toString());
            settings.put("sasl.oauthbearer.token.endpoint.url", file.toUri().toString());
            settings.put("sasl.login.callback.handler.class",
                    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler");
            user = " required;";
        }
        settings.put("sasl.jaas.config", module + user);
        return settings;
    }

    static void write(String secret, String topic) throws Exception {
        Map<String, Object> settings = login(secret);
        settings.put("max.block.ms", 30_000);
        StringSerializer text = new StringSerializer();
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(settings, text, text)) {
            for (int i = 0; i < 10; i++) producer.send(new ProducerRecord<>(topic, "" + i)).get();
        }
    }

    static void read(String secret, String group, String protocol) throws Exception {
        Map<String, Object> settings = login(secret);
        settings.putAll(Map.of("group.id", group, "auto.offset.reset", "earliest", "group.protocol", protocol));
        StringDeserializer text = new StringDeserializer();
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(settings, text, text)) {
            consumer.subscribe(List.of(NAME));
            long end = System.currentTimeMillis() + 30_000;
            for (int count = 0; count < 10; count += consumer.poll(Duration.ofMillis(500)).count())
                if (System.currentTimeMillis() > end) throw new AssertionError("read " + count + " of 10 records");
            consumer.commitSync();
        }
    }

    interface Attempt {
        void run() throws Exception;
    }

    static void refused(String what, Class<?> wanted, Attempt attempt) {
        try {
            attempt.run();
        } catch (Exception error) {
            Throwable cause = error instanceof ExecutionException ? error.getCause() : error;
            if (wanted.isInstance(cause)) return;
            throw new AssertionError(what + ": " + cause, cause);
        }
        throw new AssertionError(what + " isn't refused");
    }

    public static void main(String[] args) throws Exception {
        String secret = System.getenv("SECRET");
        write(secret, NAME);
        read(secret, NAME, "classic");
        refused("another topic", TopicAuthorizationException.class, () -> write(secret, "forbidden"));
        for (String protocol : List.of("classic", "consumer"))
            refused("another group", GroupAuthorizationException.class, () -> read(secret, "forbidden", protocol));
        refused("a wrong secret", AuthenticationException.class, () -> write(System.getenv("WRONG_SECRET"), NAME));
        System.exit(0);
    }
}
