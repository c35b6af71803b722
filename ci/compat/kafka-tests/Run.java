import java.io.*;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import org.junit.jupiter.api.extension.*;
import org.junit.platform.engine.*;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/** Run CLASS[#REGEX]...: runs tests, and prints a line for each. Failures leave their details in -Dlogs. */
public class Run implements TestExecutionListener {
    static final ThreadLocal<Deque<List<Node>>> STARTED_HERE =
            ThreadLocal.withInitial(() -> new ArrayDeque<>(List.of(new ArrayList<>())));
    static final PrintStream OUT = System.out;
    /** The test with BadIP needs a route to an address outside the machine. */
    static final String WITHOUT = ".*BadIP.*";

    static volatile boolean hasFailed;
    /** These tests expect a segment for each record, and that all but the last are uploaded. ../parity has cases instead. */
    static final String TIERED = "internal.segment.bytes=100, and an active segment that stays out of the object store";

    static final String FILES = "Kafka's segment files", ASSIGNOR = "an assignor in Java";
    /** Tests that need something of Kafka's process without asking a stand-in for it. They don't run. */
    static final Map<String, String> NEEDS = Map.of(
            "testCorruptLz4ProduceRequest", "a metric in the test's own JVM",
            "testDeleteRecordsAfterCorruptRecords", FILES,
            "testAlterStreamsAssignorNameGroupConfigWithCustomAssignor", ASSIGNOR,
            "testDescribeStreamsAssignorNameGroupConfigFallsBackToAssignorName", ASSIGNOR,
            "testStreamsGroupHeartbeatIsInaccessibleWhenDisabledByStaticGroupCoordinatorProtocolConfig",
                    "a switch that turns streams groups off",
            "testGetOffsetsByEarliestLocalSpec", TIERED,
            "testGetOffsetsByLatestTieredSpec", TIERED,
            "testGetOffsetsByEarliestTieredSpec", TIERED);
    /** The JUnit ID of the test that this thread has started last. */
    static final ThreadLocal<String> TEST = ThreadLocal.withInitial(() -> "");

    static Known known = new Known();
    final Map<String, Long> began = new ConcurrentHashMap<>();

    /** Most tests run twice, with controllers apart and combined. One run is enough. */
    public static class Once implements ExecutionCondition {
        static final Map<Object, Boolean> IS_COMBINED = new ConcurrentHashMap<>();

        @Override
        public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext test) {
            String name = test.getDisplayName();
            String need = test.getTestMethod()
                    .map(method -> NEEDS.get(method.getName()))
                    .orElse(null);
            if (need != null) {
                String method = test.getRequiredTestMethod().getName();
                OUT.printf("SKIP %s.%s 0s needs %s%n", nameOf(test.getRequiredTestClass()), method, need);
                return ConditionEvaluationResult.disabled(need);
            }
            boolean isCombined = name.contains("Type=Raft-Combined");
            if (name.contains("Type=Raft-")
                    && IS_COMBINED.computeIfAbsent(test.getRequiredTestMethod(), method -> isCombined) != isCombined)
                return ConditionEvaluationResult.disabled("twice");
            return name.matches(WITHOUT)
                    ? ConditionEvaluationResult.disabled("twice")
                    : ConditionEvaluationResult.enabled("");
        }
    }

    public static void main(String[] args) throws Exception {
        System.setOut(System.err);
        String list = System.getProperty("known");
        if (!list.isEmpty()) known = new Known(Path.of(list), Path.of(System.getProperty("protocol")));
        Runtime.getRuntime()
                .addShutdownHook(
                        new Thread(() -> ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly)));
        Map<String, String> methods = new LinkedHashMap<>();
        for (String arg : args) methods.put(arg.split("#")[0], arg.contains("#") ? arg.split("#", 2)[1] : ".*");
        PostDiscoveryFilter filter =
                test -> FilterResult.includedIf(!(test.getSource().orElse(null) instanceof MethodSource source)
                        || source.getMethodName().matches(methods.getOrDefault(source.getClassName(), ".*"))
                                && !source.getMethodName().matches(WITHOUT));
        String parallel = "junit.jupiter.execution.parallel.", threads = System.getProperty("threads");
        LauncherDiscoveryRequest request = LauncherDiscoveryRequestBuilder.request()
                .enableImplicitConfigurationParameters(false)
                .selectors(methods.keySet().stream()
                        .map(DiscoverySelectors::selectClass)
                        .toList())
                .filters(filter)
                .configurationParameters(Map.of(
                        parallel + "enabled",
                        "" + !threads.equals("1"),
                        parallel + "mode.default",
                        "concurrent",
                        parallel + "config.strategy",
                        "fixed",
                        parallel + "config.fixed.parallelism",
                        threads,
                        parallel + "config.fixed.max-pool-size",
                        threads,
                        "junit.jupiter.execution.timeout.default",
                        "150 s",
                        "junit.jupiter.extensions.autodetection.enabled",
                        "true",
                        "junit.jupiter.extensions.autodetection.include",
                        "Run*,*ClusterTestExtensions",
                        "junit.jupiter.params.displayname.default",
                        "{displayName}.{argumentsWithNames}"))
                .build();
        LauncherFactory.create(LauncherConfig.builder()
                        .enablePostDiscoveryFilterAutoRegistration(false)
                        .build())
                .execute(request, new Run());
        System.exit(hasFailed ? 1 : 0);
    }

    /** Variants of a class are nested in it, and have the same names in all classes. */
    static String nameOf(Class<?> type) {
        return type.getName().replaceAll(".*\\.|\\$.*", "");
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        TEST.set(test.getUniqueId());
        STARTED_HERE.get().push(new ArrayList<>());
        began.put(test.getUniqueId(), System.nanoTime());
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        try {
            List<String> troubles = new ArrayList<>();
            StringWriter details = new StringWriter();
            result.getThrowable().ifPresent(error -> error.printStackTrace(new PrintWriter(details)));
            String stack = details.toString();
            for (Node node : STARTED_HERE.get().pop()) {
                if (node.process != null) node.process.destroyForcibly().waitFor();
                troubles.addAll(node.troubles);
                node.log().lines().filter(line -> line.contains("panicked")).forEach(troubles::add);
                details.append("\n-- node " + node.id() + "\n" + node.log());
                org.apache.kafka.common.utils.Utils.delete(node.folder.toFile());
                Node.ALL.remove(node);
                StandIn.NODES.values().remove(node);
            }
            if (!test.isTest() && stack.isEmpty() && troubles.isEmpty()) return;
            String name = test.getSource().orElse(null) instanceof MethodSource source
                    ? nameOf(source.getJavaClass()) + "." + source.getMethodName()
                            + test.getUniqueId().replaceAll(".*:(#\\d+)]$|.*", "$1")
                    : test.getDisplayName();
            Optional<String> need = stack.lines()
                    .filter(line -> line.contains("NeedsKafka: "))
                    .findFirst()
                    .map(line -> line.replaceAll(".*NeedsKafka: ", "needs "));
            boolean isSkipped = need.isPresent() || result.getStatus() == TestExecutionResult.Status.ABORTED;
            String verdict = !troubles.isEmpty() ? "FAIL" : isSkipped ? "SKIP" : stack.isEmpty() ? "PASS" : "FAIL";
            String why = need.orElse(stack.lines().findFirst().orElse("").replaceAll("^[a-z0-9.]+\\.", ""))
                    + String.join("; ", troubles);
            List<Known.Entry> entries = known.of(name);
            Optional<Known.Entry> match = entries.stream()
                    .filter(entry -> stack.contains(entry.text()))
                    .findFirst();
            if (verdict.equals("FAIL") && troubles.isEmpty() && match.isPresent()) {
                verdict = "KNOWN";
                why = "(line " + match.get().line() + ") " + why;
            } else if (!entries.isEmpty()) {
                why = "doesn't fail as line " + entries.get(0).line() + " of `known` says: " + verdict + " " + why;
                verdict = "FAIL";
            }
            if (verdict.equals("FAIL")) hasFailed = true;
            OUT.printf(
                    "%s %s %ds %s%n",
                    verdict,
                    name,
                    (System.nanoTime() - began.get(test.getUniqueId())) / 1_000_000_000,
                    why.substring(0, Math.min(300, why.length())));
            if (verdict.matches("FAIL|KNOWN"))
                Files.writeString(
                        Path.of(System.getProperty("logs"), name.replaceAll("[^\\w.#]", "_") + ".log"),
                        test.getDisplayName() + "\n" + details);
        } catch (IOException | InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }
}
