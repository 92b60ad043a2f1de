package adapter;

import java.io.IOException;
import java.net.Socket;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.ApiVersionsRequestData;
import org.apache.kafka.common.message.ApiVersionsResponseData;
import org.apache.kafka.common.message.ConsumerGroupHeartbeatRequestData;
import org.apache.kafka.common.message.DescribeUserScramCredentialsResponseData;
import org.apache.kafka.common.message.ProduceRequestData;
import org.apache.kafka.common.message.ShareGroupHeartbeatRequestData;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.protocol.Message;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.AbstractResponse;

/** Everything that the adapter changes in the requests and responses of the JVM's clients. */
public final class Messages {
    private static final List<String> SHARE_SETTINGS = List.of("share.delivery.count.limit",
        "share.heartbeat.interval.ms", "share.record.lock.duration.ms", "share.session.timeout.ms");

    /** The newest version that a node offers, by the key of the API. */
    private static final Map<Short, Short> OFFERED = new ConcurrentHashMap<>();

    /** Start a node only to get its versions: some tests list their variants before they have a cluster. */
    static void learnVersions() throws Exception {
        Cluster cluster = Cluster.begin("versions", Controller.SEPARATE_ID, Map.of());
        cluster.start(cluster.broker(0), Map.of("listeners", "PLAINTEXT://:0"));

        var response = (ApiVersionsResponseData) cluster.anyBroker().call(new ApiVersionsRequestData(), 0).data();
        for (var api : response.apiKeys()) {
            OFFERED.put(api.apiKey(), api.maxVersion());
        }
        Cluster.end();
    }

    /** Tests of single requests do not negotiate: they use the newest version that the jar knows. */
    public static short newestVersion(short api, short known) {
        return (short) Math.min(known, OFFERED.getOrDefault(api, known));
    }

    public static boolean isOffered(ApiKeys api) {
        return OFFERED.containsKey(api.id);
    }

    /** Return what to send in place of the request, which its sender may use again. */
    public static Message sending(Message request) throws Exception {
        Cluster cluster = Cluster.current();
        if (cluster == null || request instanceof ProduceRequestData) {
            return request;
        }

        if (request instanceof ShareGroupHeartbeatRequestData heartbeat) {
            configure(cluster, heartbeat.groupId(), SHARE_SETTINGS);
            restoreKafkaDefaults(cluster, heartbeat.groupId());
        } else if (request instanceof ConsumerGroupHeartbeatRequestData heartbeat) {
            configure(cluster, heartbeat.groupId(), List.of("consumer.heartbeat.interval.ms"));
        }

        Message copy = request.duplicate();
        NodeIds.shift(copy, 1);
        return copy;
    }

    /** Kafka has these as options for all groups. Here only a group has them. */
    private static void configure(Cluster cluster, String group, List<String> keys) throws Exception {
        for (String key : keys) {
            cluster.setOnce(ConfigResource.Type.GROUP, group, key, cluster.settings.get("group." + key));
        }
    }

    /** The tests expect a share group to start at the end, and to get a released record again at once. */
    private static void restoreKafkaDefaults(Cluster cluster, String group) throws Exception {
        if (!group.isEmpty()) {
            cluster.setOnce(ConfigResource.Type.GROUP, group, "share.auto.offset.reset", "latest");
            cluster.setOnce(ConfigResource.Type.GROUP, group, "share.retry.backoff.ms", "0");
        }
    }

    public static void received(AbstractResponse response) throws Exception {
        Cluster cluster = Cluster.current();
        if (cluster == null) {
            return;
        }
        NodeIds.shift(response.data(), -1);

        // A node serves all versions of transactions, and a client takes the one that it sees here.
        if (response.data() instanceof ApiVersionsResponseData versions) {
            var feature = versions.finalizedFeatures().find("transaction.version");
            if (feature != null && cluster.transactionVersion < feature.maxVersionLevel()) {
                feature.setMinVersionLevel(cluster.transactionVersion).setMaxVersionLevel(cluster.transactionVersion);
            }
        }
        if (response.data() instanceof DescribeUserScramCredentialsResponseData users) {
            users.results().removeIf(result -> cluster.users.isOfAdapter(result.user()));
        }
    }

    /** Repeat a single request that a node refuses once on each new connection, as a client does. */
    public static AbstractResponse retried(AbstractRequest request, Socket socket, AbstractResponse response)
            throws IOException {
        boolean isGuarded = request.apiKey() == ApiKeys.END_TXN || request.apiKey() == ApiKeys.TXN_OFFSET_COMMIT;
        if (isGuarded && response.errorCounts().containsKey(Errors.COORDINATOR_LOAD_IN_PROGRESS)) {
            return Wire.call(socket, request.data(), request.version());
        }
        return response;
    }
}
