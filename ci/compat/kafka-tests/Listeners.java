import java.io.IOException;
import java.nio.file.*;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.*;
import java.util.stream.Collectors;
import javax.security.auth.login.Configuration;
import org.apache.kafka.common.Endpoint;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.requests.*;

/** The listeners of a broker whose test uses TLS or SASL, with their keys and users. */
class Listeners {
    static final String USER = "stand-in";
    final Node node;
    final List<Endpoint> all;
    /** By the listener's name. Empty if all are PLAINTEXT: then they share the node's own port. */
    final Map<String, Integer> ports = new TreeMap<>();

    Listeners(Node node) {
        this.node = node;
        all = node.isBroker
                ? scala.jdk.javaapi.CollectionConverters.asJava(node.config.dataPlaneListeners())
                : List.of();
        if (uses("SSL") || uses("SASL")) all.forEach(listener -> ports.put(listener.listener(), Node.freePort()));
        if (uses("SASL")
                && !node.config.getList("sasl.enabled.mechanisms").stream()
                        .allMatch(name -> name.matches("PLAIN|SCRAM.*")))
            throw new StandIn.NeedsKafka("Kerberos or unsigned bearer tokens");
    }

    boolean uses(String protocol) {
        return all.stream()
                .anyMatch(listener -> listener.securityProtocol().name.contains(protocol));
    }

    /** The stand-ins ask their questions on the node's own port, as a superuser of their own. */
    void addTo(Map<String, Object> set) throws IOException {
        if (ports.isEmpty()) return;
        set.keySet().removeAll(List.of("listen", "advertise"));
        String addresses = "STANDIN://HOST:" + node.port
                + ports.entrySet().stream()
                        .map(it -> "," + it.getKey() + "://HOST:" + it.getValue())
                        .collect(Collectors.joining());
        set.put("listeners", addresses.replace("//HOST", "//127.0.0.1"));
        set.put("advertised.listeners", addresses.replace("//HOST", "//localhost"));
        set.put(
                "listener.security.protocol.map",
                "STANDIN:SASL_PLAINTEXT"
                        + all.stream()
                                .map(it -> "," + it.listener() + ":" + it.securityProtocol())
                                .collect(Collectors.joining()));
        set.put("listener.name.standin.sasl.enabled.mechanisms", "PLAIN");
        set.merge("super.users", "User:" + USER, (theirs, own) -> theirs + ";" + own);
        // Unlike Kafka, Ringlog checks permissions as soon as a listener authenticates.
        if (set.getOrDefault("authorizer.class.name", "").equals("")) set.put("allow.everyone.if.no.acl.found", true);
        for (var setting : node.config.originals().entrySet()) {
            String key = setting.getKey();
            if (!Node.KNOWN.contains(key)
                    || !(key.startsWith("ssl.") && uses("SSL") || key.startsWith("sasl.") && uses("SASL"))) continue;
            String value = setting.getValue() instanceof Password secret
                    ? secret.value()
                    : setting.getValue() instanceof List<?> list
                            ? list.stream().map(String::valueOf).collect(Collectors.joining(","))
                            : setting.getValue().toString();
            if (key.endsWith(".location")) makePrivate(Path.of(value));
            set.put(key, value);
        }
    }

    /** Kafka finds its first users in the JAAS configuration of the JVM. Ringlog finds them in its data directory. */
    void addUsers() throws Exception {
        if (ports.isEmpty() || Files.exists(node.folder.resolve("log"))) return;
        Map<String, Object> users = new TreeMap<>(Map.of(USER, USER));
        if (uses("SASL"))
            for (var module : Configuration.getConfiguration().getAppConfigurationEntry("KafkaServer"))
                module.getOptions().forEach((key, value) -> {
                    if (key.startsWith("user_")) users.put(key.substring("user_".length()), value);
                    if (key.equals("username"))
                        users.put(value.toString(), module.getOptions().get("password"));
                });
        for (var user : users.entrySet()) {
            Path password = makePrivate(Files.writeString(
                    node.folder.resolve("password"), user.getValue().toString()));
            Process add = node.run(List.of("user", "add", user.getKey(), "--password-file", password.toString()));
            if (add.waitFor() != 0) throw new AssertionError("ringlog adds no user: " + node.log());
        }
    }

    List<AbstractRequest> login() {
        return ports.isEmpty()
                ? List.of()
                : List.of(
                        new SaslHandshakeRequest(new SaslHandshakeRequestData().setMechanism("PLAIN"), (short) 1),
                        new SaslAuthenticateRequest(
                                new SaslAuthenticateRequestData().setAuthBytes(("\0" + USER + "\0" + USER).getBytes()),
                                (short) 1));
    }

    static Path makePrivate(Path file) throws IOException {
        return Files.setPosixFilePermissions(file, PosixFilePermissions.fromString("rw-------"));
    }
}
