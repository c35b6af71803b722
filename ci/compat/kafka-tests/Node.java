import java.io.*;
import java.net.*;
import java.nio.ByteBuffer;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import kafka.server.*;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.requests.*;

/** The ringlog process that stands for one of Kafka's brokers or controllers. */
class Node {
    static final String RINGLOG = System.getProperty("ringlog");
    /** The tests have a network of their own, so no other script uses these ports. */
    static final int FIRST_PORT = 26100, PORTS = 400;

    static final AtomicInteger NEXT_PORT = new AtomicInteger();
    static final Set<Node> ALL = ConcurrentHashMap.newKeySet();
    static final Set<String> KNOWN =
            new HashSet<>(Arrays.asList(System.getProperty("keys").split(",")));
    /** Settings about addresses and folders, which this class and Listeners choose. */
    static final String OWN =
            "node.id|process.roles|listeners|advertised.listeners|listener.security.protocol.map|sasl\\..*|ssl\\..*"
                    + "|log.cleaner.dedupe.buffer.size|log.dirs";

    static final String PLUGINS = ".*policy.class.name|principal.builder.class|client.quota.callback.class"
            + "|metric.reporters|remote.log.storage.system.enable";
    /** Settings that let the tests of a class get past a difference that other tests show, so that they check more. */
    static final Map<String, Map<String, Object>> SETTINGS_OF_CLASS = Map.of(
            // They continue a fetch session on a new connection, which another shard may get.
            "kafka.server.FetchRequestTest", Map.of("shards", 1),
            // They ask for a deleted topic with auto-creation, and count on the first response not having it.
            "kafka.server.DeleteTopicsRequestTest", Map.of("auto.create.topics.enable", false));

    final String test = Run.TEST.get();
    final SharedServer shared;
    final KafkaConfig config;
    final boolean isBroker;
    final int port = freePort(), peerPort = freePort();
    final Listeners listeners;
    final Path folder;
    volatile Process process;
    volatile MetadataResponseData lastMetadata;
    final List<String> troubles = new CopyOnWriteArrayList<>();

    Node(SharedServer shared, boolean isBroker) throws IOException {
        this.shared = shared;
        this.isBroker = isBroker;
        config = isBroker ? shared.brokerConfig() : shared.controllerConfig();
        config.originals().forEach((key, value) -> {
            String text = String.valueOf(value);
            if (key.matches(PLUGINS) && !text.matches("|false|.*JmxReporter"))
                throw new StandIn.NeedsKafka("setting " + key);
            if (key.equals("authorizer.class.name") && !text.matches("|.*\\.StandardAuthorizer"))
                throw new StandIn.NeedsKafka("setting " + key);
            if (key.equals("group.coordinator.rebalance.protocols") && !text.contains("consumer"))
                throw new StandIn.NeedsKafka("setting " + key);
        });
        listeners = new Listeners(this);
        folder = Path.of(
                System.getProperty("java.io.tmpdir"),
                "node-" + shared.clusterId() + "-" + config.nodeId() + (isBroker ? "b" : "c"));
        Files.createDirectories(folder);
        ALL.removeIf(old -> old.folder.equals(folder) && !old.isAlive());
        ALL.add(this);
    }

    static int freePort() {
        while (true) {
            int port = FIRST_PORT + NEXT_PORT.getAndIncrement() % PORTS;
            if (ALL.stream()
                    .anyMatch(node ->
                            node.port == port || node.peerPort == port || node.listeners.ports.containsValue(port)))
                continue;
            try (ServerSocket probe = new ServerSocket(port, 1, InetAddress.getLoopbackAddress())) {
                return port;
            } catch (IOException busy) {
            }
        }
    }

    List<Node> cluster() {
        return ALL.stream()
                .filter(node -> node.shared.clusterId().equals(shared.clusterId()))
                .toList();
    }

    List<Node> liveBrokers() {
        return cluster().stream()
                .filter(node -> node.isBroker && node.isAlive())
                .toList();
    }

    boolean isAlive() {
        return process != null && process.isAlive();
    }

    boolean isCombined() {
        return config.processRoles().size() == 2;
    }
    /** One combined node is one process. Otherwise coordinators are apart, because tests stop only the broker. */
    boolean isAlone() {
        return isCombined() && cluster().size() == 2;
    }

    int id() {
        return config.nodeId() + (!isBroker && isCombined() ? 3000 : 0);
    }

    void start() throws Exception {
        if (isAlive() || !isBroker && isAlone()) return;
        Map<String, Object> set =
                new TreeMap<>(Map.of("broker.session.timeout.ms", 9000, "broker.heartbeat.interval.ms", 500));
        config.originals().forEach((key, value) -> {
            if (KNOWN.contains(key) && !key.matches(OWN)) set.put(key, value);
        });
        set.computeIfPresent("log.segment.bytes", (key, value) -> Math.max(1 << 20, Long.parseLong(value.toString())));
        set.putAll(Map.of(
                "node.id",
                id(),
                "cluster.id",
                shared.clusterId(),
                "admin.listen",
                "",
                "memory.bytes",
                128 << 20,
                "shards",
                isBroker ? 2 : 1));
        if (isBroker) set.putAll(Map.of("listen", "127.0.0.1:" + port, "advertise", "localhost:" + port));
        if (!isAlone())
            set.putAll(Map.of(
                    "process.roles",
                    isBroker ? "broker" : "coordinator",
                    "peer.listen",
                    "127.0.0.1:" + peerPort,
                    "coordinator.voters",
                    String.join(
                            ",",
                            cluster().stream()
                                    .filter(node -> !node.isBroker)
                                    .map(node -> node.id() + "@127.0.0.1:" + node.peerPort)
                                    .sorted()
                                    .toList())));
        SETTINGS_OF_CLASS.forEach((name, own) -> {
            if (test.contains("[class:" + name + "]")) set.putAll(own);
        });
        listeners.addTo(set);
        // Ringlog refuses to begin in a folder of Kafka, and the harness reads that file again for a restart.
        renameInLogDirs("meta.properties", "meta.hidden");
        listeners.addUsers();
        List<String> command = new ArrayList<>(List.of("start"));
        set.forEach((key, value) -> command.addAll(List.of("--set", key + "=" + value)));
        process = run(command);
        if (isBroker)
            await("the start", () -> {
                if (!isAlive())
                    throw new AssertionError(
                            "ringlog doesn't start: " + log().lines().reduce("", (a, b) -> b));
                return metadata().brokers().find(id()) != null;
            });
        renameInLogDirs("meta.hidden", "meta.properties");
    }

    /** The folders that a test has chosen for a broker with several disks. Other nodes keep their data in `folder`. */
    List<String> logDirs() {
        List<String> dirs = List.of(String.valueOf(config.originals().get("log.dirs")).split(","));
        return isBroker && dirs.size() > 1 ? dirs : List.of();
    }

    void renameInLogDirs(String from, String to) throws IOException {
        for (String dir : logDirs()) if (Files.exists(Path.of(dir, from))) Files.move(Path.of(dir, from), Path.of(dir, to));
    }

    Process run(List<String> arguments) throws IOException {
        List<String> command = new ArrayList<>(List.of(RINGLOG));
        command.addAll(arguments);
        command.addAll(List.of("--data-dir", folder + "/data", "--set", "log.dirs=" + String.join(",", logDirs())));
        return new ProcessBuilder(command)
                .redirectErrorStream(true)
                .redirectOutput(
                        ProcessBuilder.Redirect.appendTo(folder.resolve("log").toFile()))
                .start();
    }

    void stop() throws InterruptedException {
        if (!isAlive()) return;
        process.destroy();
        if (!process.waitFor(60, TimeUnit.SECONDS)) troubles.add("node " + id() + " runs 60 s after SIGTERM");
        else if (process.exitValue() != 0) troubles.add("node " + id() + " ended with status " + process.exitValue());
        process.destroyForcibly().waitFor();
    }

    String log() throws IOException {
        return Files.exists(folder.resolve("log")) ? Files.readString(folder.resolve("log")) : "";
    }

    /** This broker's answer to a Metadata request for all topics, or its last one if it has stopped. */
    MetadataResponseData metadata() throws IOException {
        if (!isAlive() && lastMetadata != null) return lastMetadata;
        return lastMetadata = (MetadataResponseData)
                ask(MetadataRequest.Builder.allTopics().build((short) 12)).data();
    }

    AbstractResponse ask(AbstractRequest question) throws IOException {
        try (Socket socket = new Socket("127.0.0.1", port)) {
            socket.setSoTimeout(20_000);
            for (AbstractRequest step : listeners.login()) exchange(socket, step);
            return exchange(socket, question);
        }
    }

    static AbstractResponse exchange(Socket socket, AbstractRequest question) throws IOException {
        RequestHeader header = new RequestHeader(question.apiKey(), question.version(), "stand-in", 1);
        ByteBuffer request = question.serializeWithHeader(header);
        socket.getOutputStream()
                .write(ByteBuffer.allocate(4 + request.remaining())
                        .putInt(request.remaining())
                        .put(request)
                        .array());
        DataInputStream in = new DataInputStream(socket.getInputStream());
        return AbstractResponse.parseResponse(ByteBuffer.wrap(in.readNBytes(in.readInt())), header);
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        for (long end = System.nanoTime() + 60_000_000_000L; System.nanoTime() < end; Thread.sleep(50))
            try {
                if (condition.call()) return;
            } catch (IOException notYet) {
            }
        throw new AssertionError("waited 60 s for " + what);
    }
}
