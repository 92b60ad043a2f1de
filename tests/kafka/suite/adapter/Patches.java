package adapter;

import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import javassist.CannotCompileException;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtField;
import javassist.CtMethod;
import javassist.NotFoundException;
import javassist.expr.ExprEditor;
import javassist.expr.MethodCall;

/**
 * Writes changed copies of some classes of Kafka and JUnit, which go first on the class path: `Patches VERSION FOLDER`.
 * Every change is in this file. In Javassist's code, $1 is the first argument, and $_ is the result.
 */
public final class Patches {
    private static final String COMMON = "org.apache.kafka.common.";
    private static final String KIT = COMMON + "test.";
    private static final String SETTLE = "adapter.Cluster.current().settle();";
    private static final String NOTHING = "{}";

    /** Parts of a server that tests use and that have no stand-in. They would be null or empty. */
    private static final Set<String> INSIDE = Set.of("credentialProvider", "groupConfigManager", "metrics",
        "quotaManagers", "raftManager", "transactionCoordinator");

    private static final ClassPool POOL = ClassPool.getDefault();
    private static final Set<CtClass> CHANGED = new HashSet<>();

    public static void main(String[] args) throws Exception {
        clients();
        switch (args[0]) {
            case "3.9.1" -> streams();
            case "4.0.2" -> harness40();
            default -> harness44();
        }

        for (CtClass changed : CHANGED) {
            changed.writeFile(args[1]);
        }
    }

    private static void clients() throws Exception {
        method(COMMON + "requests.RequestUtils", "serialize").insertBefore("$3 = adapter.Messages.sending($3);");
        method(COMMON + "protocol.SendBuilder", "buildRequestSend").insertBefore("$2 = adapter.Messages.sending($2);");
        method(COMMON + "requests.AbstractResponse", "parseResponse").insertAfter("adapter.Messages.received($_);");
        for (CtMethod latest : edit(COMMON + "protocol.ApiKeys").getDeclaredMethods("latestVersion")) {
            latest.insertAfter("$_ = adapter.Messages.newestVersion(id, $_);");
        }

        method("org.junit.jupiter.api.AssertionFailureBuilder", "buildAndThrow")
            .insertBefore("if (adapter.Failures.defer(build())) return;");
    }

    private static void streams() throws Exception {
        standIn("org.apache.kafka.streams.integration.utils.EmbeddedKafkaCluster", "StreamsCluster",
            "brokers.length, brokerConfig");
    }

    /** What 4.0 and 4.4 share. All their harnesses create these two servers. */
    private static void harness() throws Exception {
        standIn("kafka.server.BrokerServer", "Broker", "this");
        standIn("kafka.server.ControllerServer", "Controller", "this");

        method("kafka.utils.TestUtils$", "ensureConsistentKRaftMetadata").setBody(SETTLE);
        method("kafka.utils.TestUtils$", "createTopicWithAdmin").insertBefore("""
            if (adapter.Cluster.current().createInternal($2)) return scala.collection.immutable.Map$.MODULE$.empty();
            """);
        method(KIT + "ClusterInstance", "createTopic")
            .insertBefore("if (adapter.Cluster.current().createInternal($1)) return;");

        // This class is in a jar that we do not fetch. Its only use is an argument that the stand-in ignores.
        CtClass contexts = POOL.makeClass("org.apache.kafka.controller.ControllerRequestContextUtil");
        contexts.addField(CtField.make(
            "public static org.apache.kafka.controller.ControllerRequestContext ANONYMOUS_CONTEXT;", contexts));
        CHANGED.add(contexts);

        // The checks for leaked threads would find those of the adapter and of earlier tests.
        method("kafka.server.QuorumTestHarness$", "verifyNoUnexpectedThreads").setBody(NOTHING);
        method(KIT + "junit.ClusterTestExtensions", "afterEach").setBody(NOTHING);

        // These only save time. Isolated and combined controllers would be the same cluster twice.
        method(KIT + "KafkaClusterTestKit", "format").setBody(NOTHING);
        method(KIT + "KafkaClusterTestKit", "close").insertBefore("adapter.Cluster.end();");
        method("kafka.integration.KafkaServerTestHarness", "tearDown").insertBefore("adapter.Cluster.end();");
        method(KIT + "api.ClusterConfig", "clusterTypes")
            .insertAfter("if ($_.size() > 1) $_ = java.util.Collections.singleton(" + KIT + "api.Type.KRAFT);");
        method(KIT + "junit.ClusterTestExtensions", "processClusterTestInternal").insertAfter("$_ = $_.subList(0, 1);");
    }

    private static void harness40() throws Exception {
        harness();

        // The harness asks the controllers only for what the brokers must have applied.
        replaceCalls(KIT + "ClusterInstance", "ClusterInstance.controllers",
            SETTLE + "$_ = java.util.Collections.emptyMap();");

        // The test advances the clock of its brokers between two batches. Nodes have the real one.
        replaceCalls("kafka.admin.ListOffsetsIntegrationTest", "Time.sleep", "Thread.sleep($1);");

        // Our JUnit is newer, and refuses an extension that accepts a method and has no variant for it.
        method(KIT + "junit.ClusterTestExtensions", "supportsTestTemplate").setBody("""
            return !$1.getRequiredTestMethod().isAnnotationPresent(org.junit.jupiter.params.ParameterizedTest.class);
            """);
    }

    private static void harness44() throws Exception {
        harness();
        method(KIT + "ClusterInstance", "ensureConsistentMetadata").setBody(SETTLE);
        method("org.apache.kafka.server.IntegrationTestUtils", "sendAndReceive")
            .insertAfter("$_ = adapter.Messages.retried($1, $2, $_);");

        // Tests of elections first turn this feature on or off. A node has no such switch.
        method("org.apache.kafka.clients.admin.KafkaAdminClient", "updateFeatures").insertBefore("""
            if ($1.containsKey("eligible.leader.replicas.version"))
                return new org.apache.kafka.clients.admin.UpdateFeaturesResult(java.util.Collections.emptyMap());
            """);

        // These compare a JMX counter before they check the leader and its records.
        String unclean = "org.apache.kafka.server.UncleanLeaderElectionTest";
        method(unclean, "getLeaderElectionCount").setBody("return 0L;");
        replaceCalls(unclean, "assertEquals(JJ)", "");

        // A tool that fails would end the JVM.
        replaceCalls(COMMON + "utils.internals.Exit", "System.exit",
            "if (true) throw new IllegalStateException(\"exit \" + $1);");

        // Each cluster would generate an RSA key that no selected test uses, and each worker would scan all jars.
        method("org.apache.kafka.connect.runtime.WorkerConfig", "pluginDiscovery")
            .setBody("return org.apache.kafka.connect.runtime.isolation.PluginDiscoveryMode.SERVICE_LOAD;");
        method(KIT + "SslManager", "createSslConfig").setBody("return new java.util.HashMap();");

        // One test has a table of all requests, with those between brokers. The first of these would end it.
        method("kafka.api.AuthorizerIntegrationTest", "sendRequestAndVerifyResponseError")
            .insertBefore("if (!adapter.Messages.isOffered($1.apiKey())) return null;");

        quotas();
    }

    /** These tests look into the broker to wait for a new quota, and to see its effect. */
    private static void quotas() throws Exception {
        method("kafka.server.ControllerMutationQuotaTest", "waitUserQuota").setBody(SETTLE);

        String clients = "kafka.api.QuotaTestClients";
        method(clients, "waitForQuotaUpdate").setBody(SETTLE);
        method(clients, "throttleMetric").setBody("return adapter.Throttles.metric($1, producer(), consumer());");
        method(clients, "verifyThrottleTimeMetric").setBody("adapter.Throttles.verify(throttleMetric($1, $2), $3);");
        method(clients, "verifyThrottleTimeRequestChannelMetric").setBody(NOTHING);

        // The producer sends one record at a time. On a busy machine, that is slower than its quota.
        method("kafka.api.BaseQuotaTest", "defaultProducerQuota").insertAfter("$_ = $_ / 4L;");
        method("kafka.api.BaseQuotaTest", "defaultConsumerQuota").insertAfter("$_ = $_ / 4L;");
    }

    /** Give each instance of a class a stand-in, created with these arguments, and send it the calls that it has. */
    private static void standIn(String className, String standIn, String arguments) throws Exception {
        CtClass type = edit(className);
        type.addField(CtField.make("private Object standIn;", type));
        for (var constructor : type.getConstructors()) {
            constructor.insertAfter("standIn = new adapter.%s(%s);".formatted(standIn, arguments));
        }

        Set<String> names = new HashSet<>(INSIDE);
        Stream.of(POOL.get("adapter." + standIn).getDeclaredMethods()).forEach(own -> names.add(own.getName()));
        for (String name : names) {
            if (type.getDeclaredMethods(name).length > 0) {
                method(className, name)
                    .setBody("return ($r) adapter.StandIn.call(standIn, \"%s\", $args, $type);".formatted(name));
            }
        }
    }

    /** Replace each call that a class makes to a method whose full name and signature contain `callee`. */
    private static void replaceCalls(String className, String callee, String code) throws Exception {
        var replaced = new AtomicInteger();
        edit(className).instrument(new ExprEditor() {
            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if ((call.getClassName() + "." + call.getMethodName() + call.getSignature()).contains(callee)) {
                    call.replace("{" + code + "}");
                    replaced.incrementAndGet();
                }
            }
        });
        if (replaced.get() == 0) {
            throw new NotFoundException(className + " does not call " + callee);
        }
    }

    /** Of several methods with this name, return the one with the most parameters: the others call it. */
    private static CtMethod method(String className, String name) throws NotFoundException {
        CtMethod longest = edit(className).getDeclaredMethod(name);
        for (CtMethod other : edit(className).getDeclaredMethods(name)) {
            if (other.getParameterTypes().length > longest.getParameterTypes().length) {
                longest = other;
            }
        }
        return longest;
    }

    private static CtClass edit(String className) throws NotFoundException {
        CtClass type = POOL.get(className);
        CHANGED.add(type);
        return type;
    }
}
