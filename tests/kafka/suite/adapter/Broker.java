package adapter;

import java.io.File;
import java.io.IOException;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import kafka.server.BrokerServer;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.metadata.BrokerState;

/** Stands in for BrokerServer, and for those of its parts of which tests use only a method or two. */
public final class Broker {
    private final BrokerServer server;
    private final Cluster cluster = Cluster.current();
    private final Node node;

    public Broker(BrokerServer server) {
        this.server = server;
        node = cluster.broker(server.config().nodeId());
    }

    public void startup() throws Exception {
        // The harness lists these folders after it has deleted a topic. They stay empty.
        for (String folder : server.config().originals().getOrDefault("log.dirs", "").toString().split(",")) {
            new File(folder).mkdirs();
        }

        if (!node.isRunning()) {
            cluster.start(node, server.config().originals());
        }
    }

    public void shutdown() throws Exception {
        cluster.stop(node);
    }

    /** `shutdown` has waited already. */
    public void awaitShutdown() {}

    public boolean isShutdown() {
        return !node.isRunning();
    }

    public BrokerState brokerState() {
        return node.isRunning() ? BrokerState.RUNNING : BrokerState.SHUTTING_DOWN;
    }

    public String clusterId() throws IOException {
        return node.metadata().clusterId();
    }

    public Object metadataCache() {
        return new MetadataView(node);
    }

    public Object replicaManager() {
        return new Replicas(node);
    }

    public Object logManager() {
        return new Replicas(node);
    }

    public Object authorizer() {
        return new Rules(cluster).asAuthorizer();
    }

    public Object authorizerPlugin() {
        return new Rules(cluster).asPlugin();
    }

    public Object socketServer() {
        return this;
    }

    public int boundPort(ListenerName listener) {
        return node.port(listener.value());
    }

    public Object dataPlaneRequestProcessor() {
        return this;
    }

    public int brokerId() {
        return node.id;
    }

    public boolean isConsumerGroupProtocolEnabled() {
        return true;
    }

    public Object groupCoordinator() {
        return this;
    }

    public Properties groupMetadataTopicConfigs() {
        return new Properties();
    }

    public Object lifecycleManager() {
        return this;
    }

    /** `startup` has waited already. */
    public Object initialUnfenceFuture() {
        return CompletableFuture.completedFuture(null);
    }
}
