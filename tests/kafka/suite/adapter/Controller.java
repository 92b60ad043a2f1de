package adapter;

import java.io.IOException;
import java.util.Collection;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;
import kafka.server.ControllerServer;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponseTopic;
import org.apache.kafka.controller.ResultOrError;

/** Stands in for ControllerServer and its parts. Each harness creates it before the brokers, so it begins a cluster. */
public final class Controller {
    /** The id of the voter if the test wants none, or wants one in the process of a broker. */
    static final int SEPARATE_ID = 3000;

    private final ControllerServer server;
    private final Cluster cluster;

    public Controller(ControllerServer server) throws IOException {
        this.server = server;
        Map<String, Object> settings = server.config().originals();
        boolean isCombined = settings.get("process.roles").toString().contains("broker");
        int id = isCombined ? SEPARATE_ID : server.config().nodeId();

        cluster = Cluster.begin(server.sharedServer().clusterId(), id, settings);
        cluster.transactionVersion = server.bootstrapMetadata().featureLevel("transaction.version");
    }

    /** The process starts with the first broker. */
    public void startup() {
        server.socketServerFirstBoundPortFuture().complete(boundPort());
    }

    public void shutdown() {
        cluster.controller.kill();
    }

    /** `shutdown` has waited already. */
    public void awaitShutdown() {}

    public String clusterId() throws IOException {
        return cluster.anyBroker().metadata().clusterId();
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

    public int boundPort() {
        return cluster.controller.port("CONTROLLER");
    }

    public Object controller() {
        return this;
    }

    public boolean isActive() {
        return true;
    }

    public Object waitForReadyBrokers(int count) throws Exception {
        Cluster.until(count + " brokers run", () -> cluster.running().size() >= count);
        return CompletableFuture.completedFuture(null);
    }

    public CompletableFuture<Map<String, Uuid>> findAllTopicIds() throws Exception {
        cluster.settle();
        return CompletableFuture.completedFuture(cluster.anyBroker().metadata().topics().stream()
            .collect(Collectors.toMap(MetadataResponseTopic::name, MetadataResponseTopic::topicId)));
    }

    public Object findTopicIds(Object context, Collection<String> names) throws Exception {
        return findAllTopicIds().thenApply(ids -> names.stream()
            .collect(Collectors.toMap(name -> name, name -> ResultOrError.of(ids.get(name)))));
    }
}
