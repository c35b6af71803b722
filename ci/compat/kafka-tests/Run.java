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

/** Run CLASS[#REGEX]...: runs tests, and prints a line for each. Failures leave their stack and the nodes' logs in -Dlogs. */
public class Run implements TestExecutionListener {
    static final ThreadLocal<Deque<List<Node>>> STARTED_HERE = ThreadLocal.withInitial(() -> new ArrayDeque<>(List.of(new ArrayList<>())));
    static final PrintStream OUT = System.out;
    /** Ringlog has no streams groups. The test with BadIP needs a route to an address outside the machine. */
    static final String WITHOUT = ".*(Streams(Group|Protocol)|BadIP).*";
    static volatile boolean hasFailed;
    /** Tests that fail because of an intended difference. */
    static final List<String> KNOWN = new ArrayList<>();
    final Map<String, Long> began = new ConcurrentHashMap<>();

    /** Most tests run twice, with controllers apart and combined. One run is enough. */
    public static class Once implements ExecutionCondition {
        static final Map<Object, Boolean> IS_COMBINED = new ConcurrentHashMap<>();
        @Override public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext test) {
            String name = test.getDisplayName();
            boolean isCombined = name.contains("Type=Raft-Combined");
            if (name.contains("Type=Raft-") && IS_COMBINED.computeIfAbsent(test.getRequiredTestMethod(), method -> isCombined) != isCombined)
                return ConditionEvaluationResult.disabled("twice");
            return name.matches(WITHOUT) ? ConditionEvaluationResult.disabled("twice") : ConditionEvaluationResult.enabled("");
        }
    }

    public static void main(String[] args) throws Exception {
        System.setOut(System.err);
        for (String line : Files.readAllLines(Path.of(System.getProperty("known")))) if (line.matches("\\w.*")) KNOWN.add(line + "(#\\d+)?");
        Runtime.getRuntime().addShutdownHook(new Thread(() -> ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly)));
        Map<String, String> methods = new LinkedHashMap<>();
        for (String arg : args) methods.put(arg.split("#")[0], arg.contains("#") ? arg.split("#", 2)[1] : ".*");
        PostDiscoveryFilter filter = test -> FilterResult.includedIf(!(test.getSource().orElse(null) instanceof MethodSource source)
            || source.getMethodName().matches(methods.getOrDefault(source.getClassName(), ".*")) && !source.getMethodName().matches(WITHOUT));
        String parallel = "junit.jupiter.execution.parallel.", threads = System.getProperty("threads");
        LauncherDiscoveryRequest request = LauncherDiscoveryRequestBuilder.request().enableImplicitConfigurationParameters(false)
            .selectors(methods.keySet().stream().map(DiscoverySelectors::selectClass).toList()).filters(filter)
            .configurationParameters(Map.of(parallel + "enabled", "" + !threads.equals("1"), parallel + "mode.default", "concurrent",
                parallel + "config.strategy", "fixed", parallel + "config.fixed.parallelism", threads, parallel + "config.fixed.max-pool-size", threads,
                "junit.jupiter.execution.timeout.default", "150 s", "junit.jupiter.extensions.autodetection.enabled", "true",
                "junit.jupiter.extensions.autodetection.include", "Run*,*ClusterTestExtensions", "junit.jupiter.params.displayname.default", "{displayName}.{argumentsWithNames}")).build();
        LauncherFactory.create(LauncherConfig.builder().enablePostDiscoveryFilterAutoRegistration(false).build()).execute(request, new Run());
        System.exit(hasFailed ? 1 : 0);
    }

    @Override public void executionStarted(TestIdentifier test) {
        STARTED_HERE.get().push(new ArrayList<>());
        began.put(test.getUniqueId(), System.nanoTime());
    }

    @Override public void executionFinished(TestIdentifier test, TestExecutionResult result) {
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
                ? source.getJavaClass().getSimpleName() + "." + source.getMethodName() + test.getUniqueId().replaceAll(".*:(#\\d+)]$|.*", "$1") : test.getDisplayName();
            Optional<String> need = stack.lines().filter(line -> line.contains("NeedsKafka: ")).findFirst().map(line -> line.replaceAll(".*NeedsKafka: ", "needs "));
            boolean isSkipped = need.isPresent() || result.getStatus() == TestExecutionResult.Status.ABORTED;
            String verdict = isSkipped ? "SKIP" : stack.isEmpty() && troubles.isEmpty() ? "PASS" : "FAIL";
            String why = need.orElse(stack.lines().findFirst().orElse("").replaceAll("^[a-z0-9.]+\\.", "") + String.join("; ", troubles));
            if (verdict.equals("FAIL") && troubles.isEmpty() && KNOWN.stream().anyMatch(name::matches)) verdict = "KNOWN";
            if (verdict.equals("FAIL")) hasFailed = true;
            OUT.printf("%s %s %ds %s%n", verdict, name, (System.nanoTime() - began.get(test.getUniqueId())) / 1_000_000_000, why.substring(0, Math.min(300, why.length())));
            if (verdict.matches("FAIL|KNOWN")) Files.writeString(Path.of(System.getProperty("logs"), name.replaceAll("[^\\w.#]", "_") + ".log"), test.getDisplayName() + "\n" + details);
        } catch (IOException | InterruptedException error) { throw new IllegalStateException(error); }
    }
}
