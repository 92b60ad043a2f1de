package adapter;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.TestSource;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.Launcher;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.TestPlan;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * Runs tests for run.py. Each line of the input is "list CLASS" or "run CLASS METHOD...". Each line of the output is an
 * event in JSON, and the event "done" ends an answer. All that tests and nodes print goes to stderr.
 */
public final class Main implements TestExecutionListener {
    private static final PrintStream EVENTS = System.out;
    private static final ObjectMapper JSON = new ObjectMapper();

    /** The id of the running test, with its class and method. */
    static volatile String testName = "";

    private boolean hadCluster;
    private int startsBefore;

    public static void main(String[] args) throws Exception {
        Isolation.require();
        System.setOut(System.err);
        Messages.learnVersions();

        Launcher launcher = LauncherFactory.create();
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            List<String> words = List.of(line.split(" "));
            var request = LauncherDiscoveryRequestBuilder.request()
                .selectors(DiscoverySelectors.selectClass(words.get(1)))
                .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                .configurationParameter("junit.jupiter.params.displayname.default",
                    "{displayName}.{argumentsWithNames}");

            if (words.get(0).equals("list")) {
                list(launcher.discover(request.build()));
            } else {
                PostDiscoveryFilter named = test -> FilterResult.includedIf(words.contains(method(test.getSource())));
                launcher.execute(request.filters(named).build(), new Main());
                Cluster.endAll();
            }
            emit(Map.of("event", "done"));
        }
        Runtime.getRuntime().halt(0);
    }

    private static void list(TestPlan plan) {
        for (TestIdentifier root : plan.getRoots()) {
            plan.getDescendants(root).stream().map(test -> method(test.getSource())).filter(name -> !name.isEmpty())
                .forEach(name -> emit(Map.of("event", "method", "method", name)));
        }
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        testName = test.getUniqueId();
        hadCluster = Cluster.exists();
        startsBefore = Node.STARTS.get();
        Failures.begin();
        emit(Map.of("event", "start", "method", method(test.getSource())));
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        report(test, "skipped", List.of("disabled by Kafka"));
        finish(test);
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        if (test.isTest() && !hadCluster) {
            Cluster.endAll();
        }
        boolean aborted = result.getStatus() == TestExecutionResult.Status.ABORTED;
        if (!aborted) {
            result.getThrowable().ifPresent(Failures::add);
        }

        List<String> failures = Failures.take();
        boolean usedNode = hadCluster || Node.STARTS.get() != startsBefore;
        if (Node.CRASHES.getAndSet(0) > 0) {
            report(test, "broken", List.of("a node has crashed, or did not start or stop"));
        } else if (!failures.isEmpty()) {
            report(test, "failed", failures);
        } else if (aborted) {
            report(test, "skipped", List.of("an assumption of the test does not hold"));
        } else if (test.isTest()) {
            report(test, usedNode ? "passed" : "skipped", usedNode ? List.of() : List.of("uses no broker"));
        }
        finish(test);
    }

    private static void report(TestIdentifier test, String status, List<String> details) {
        emit(Map.of("event", "run", "method", method(test.getSource()), "variant", variant(test),
            "title", test.getDisplayName(), "status", status, "details", details));
    }

    /** A method ends after its last variant. */
    private static void finish(TestIdentifier test) {
        if (variant(test) == 0) {
            emit(Map.of("event", "end", "method", method(test.getSource())));
        }
    }

    /** The number of a run of a parameterized test, from 1. Returns 0 for a method or a class. */
    private static int variant(TestIdentifier test) {
        var last = test.getUniqueIdObject().getLastSegment();
        return last.getType().equals("test-template-invocation") ? Integer.parseInt(last.getValue().substring(1)) : 0;
    }

    /** The name is empty for a class. */
    private static String method(Optional<TestSource> source) {
        return source.orElse(null) instanceof MethodSource method ? method.getMethodName() : "";
    }

    private static void emit(Map<String, Object> event) {
        EVENTS.println(JSON.valueToTree(event).toString());
    }
}
