package adapter;

import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.internals.Topic;

/** Stands in for the EmbeddedKafkaCluster of Streams 3.9, which would start ZooKeeper and no BrokerServer. */
public final class StreamsCluster {
    private final int brokerCount;
    private final Properties testSettings;
    private Cluster cluster;

    public StreamsCluster(int brokerCount, Properties testSettings) {
        this.brokerCount = brokerCount;
        this.testSettings = testSettings;
    }

    public void start() throws Exception {
        Map<Object, Object> settings = new HashMap<>(Map.of(
            "listeners", "PLAINTEXT://:0",
            "group.min.session.timeout.ms", 0,
            "group.initial.rebalance.delay.ms", 0,
            "log.message.timestamp.after.max.ms", Long.MAX_VALUE)); // the default of Kafka 3.9
        settings.putAll(testSettings);

        cluster = Cluster.begin(toString(), Controller.SEPARATE_ID, settings);
        for (int id = 0; id < brokerCount; id++) {
            cluster.start(cluster.broker(id), settings);
        }
    }

    public void stop() {
        Cluster.end();
    }

    public String bootstrapServers() {
        return "localhost:" + cluster.broker(0).port("PLAINTEXT");
    }

    public void createTopic(String name, int partitions, int replicas, Map<String, String> settings) throws Exception {
        var topic = new NewTopic(name, partitions, (short) replicas).configs(settings);
        cluster.admin().createTopics(Set.of(topic)).all().get();
        cluster.settle();
    }

    public void deleteTopicsAndWait(long timeoutMs, String[] names) throws Exception {
        var existing = Stream.of(names).filter(getAllTopicsInCluster()::contains);
        cluster.admin().deleteTopics(existing.filter(name -> !Topic.isInternal(name)).toList()).all().get();
        cluster.settle();
    }

    /** Kafka's harness also deletes the topic with the offsets. A node refuses that. */
    public void deleteAllTopicsAndWait(long timeoutMs) throws Exception {
        deleteTopicsAndWait(timeoutMs, getAllTopicsInCluster().toArray(String[]::new));
    }

    public Set<String> getAllTopicsInCluster() throws Exception {
        cluster.settle();
        return cluster.admin().listTopics(new ListTopicsOptions().listInternal(true)).names().get();
    }

    public Properties getLogConfig(String topic) throws Exception {
        return new MetadataView(cluster.anyBroker()).topicConfig(topic);
    }
}
